// Sends a confirmed action, and shows the agent's verdict on it. The page never derives an outcome from a package's state.

import { get, Refusal, retrying, send } from "./api.js";
import { h } from "./dom.js";
import { duration, prose } from "./words.js";

/** @typedef {import("pkgctl-api").Outcome} Outcome */

/** @type {Record<Outcome["outcome"] | "refused" | "unknown", string>} */
const HEADINGS = {
  succeeded: "Succeeded",
  rolled_back: "Rolled back",
  failed: "Failed",
  waiting: "Waiting",
  refused: "Refused",
  unknown: "Outcome unknown",
};
/** The pause between two queries, so that a drain of many packages does not cause one for each log entry. */
const PAUSE_MS = 200;

/**
 * @param {keyof typeof HEADINGS} outcome
 * @param {string} reason
 */
function result(outcome, reason) {
  return h("p", { class: `result ${outcome}` }, h("b", {}, `${HEADINGS[outcome]}: `), prose(reason));
}

/**
 * Shows each step with the elapsed time, until the outcome is final or `steps` has left the page.
 * @param {import("./acts.js").Act} act
 * @param {HTMLElement} steps
 */
export async function perform(act, steps) {
  const began = performance.now();
  /** @param {...(import("./dom.js").Child | import("./dom.js").Child[])} content */
  const add = (...content) => {
    const step = h("li", {}, h("small", {}, duration(performance.now() - began)), h("div", {}, ...content));
    steps.append(step);
    step.scrollIntoView({ block: "nearest" });
  };
  const warn = (/** @type {string[]} */ warnings) => {
    for (const warning of warnings) add(h("b", { class: "badge warning" }, "warning"), " ", prose(warning));
  };
  add("requested");
  /** @type {import("pkgctl-api").Effects} */
  let response;
  try {
    response = await send(act.path, act.body, act.method);
  } catch (error) {
    // After any other error, the request may have been applied.
    const isUnchanged = error instanceof Refusal && (error.status < 500 || error.status === 503);
    add(result(isUnchanged ? "refused" : "unknown", explain(error)));
    return;
  }
  warn(response.warnings ?? []);
  try {
    let shown = "";
    while (steps.isConnected) {
      /** @type {Outcome} */
      const now = await retrying(() => send("v1/outcome", { ...response, ...act.operation }));
      if (now.final) {
        warn([...now.warnings, ...(now.outcome === "succeeded" ? ((await act.advise?.()) ?? []) : [])]);
        add(result(now.outcome, now.reason));
        return;
      }
      if (now.reason !== shown) add(prose(now.reason));
      shown = now.reason;
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
      await retrying(() => get(`v1/changes?after=${now.applied}&within_ms=1000`));
    }
  } catch (error) {
    add(result("unknown", `the request was accepted, but ${explain(error)}; see \`pkgctl status\``));
  }
}

/** @param {unknown} error */
function explain(error) {
  if (!(error instanceof Refusal)) return "the agent does not respond";
  if (error.code === "no_such_route")
    return "the agent is too old to report outcomes until it is upgraded and restarted";
  return error.message;
}
