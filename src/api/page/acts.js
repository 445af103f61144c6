// Operator actions: the dialog that shows a preview, the progress and the result.

import { get, packagePath, poll, Refusal, send } from "./api.js";
import { byId, fill, h } from "./dom.js";
import { pastOf } from "./history.js";
import { count, duration, plain, prose } from "./words.js";

/** @typedef {import("./api.js").PackageView} PackageView */
/** @typedef {import("./api.js").Forecast} Forecast */
/** @typedef {import("./api.js").Asker} Asker */

/**
 * An action that the user can confirm.
 * @typedef {object} Act
 * @property {PackageView} [view] The package that it may move.
 * @property {string} title The title of the confirmation dialog.
 * @property {string} verb The label of the confirmation button.
 * @property {string} [plan] The query that previews it.
 * @property {string} [note] Additional text for the preview.
 * @property {string} path The request path.
 * @property {unknown} body The request body.
 * @property {string} [method] POST by default.
 * @property {Finish} finish
 */

/**
 * Waits for the outcome of an accepted request, and describes it. Null if it is still in progress; throws if it failed.
 * @callback Finish
 * @param {number} index The log entry of the request.
 * @param {(words: string) => void} step Shows progress.
 * @param {Forecast | null} forecast What the preview showed.
 * @returns {Promise<string | null>}
 */

/** How long to wait for the outcome of an action. */
export const PATIENCE_MS = 120_000;
/** Maximum number of packages that a preview lists by name. */
const NAMED_MAX = 12;

/**
 * Whether the user may operate a package.
 * @param {Asker} asker
 * @param {string} name
 */
export function may(asker, name) {
  const isCovered = asker.packages?.includes(name) ?? !asker.no_packages;
  return asker.role === "admin" || (asker.role === "operator" && isCovered);
}

/**
 * The buttons that apply to a package in its current state.
 * @param {PackageView} view
 * @param {Asker} asker
 * @param {import("./dom.js").Child[]} more Further buttons for the same row.
 */
export function buttons(view, asker, more) {
  const { name, owner, state } = view;
  if (!may(asker, name)) return null;
  const runs = (/** @type {PackageView} */ now) => now.state === "running" && !now.unreached;
  /** @type {Act} */
  const run = {
    view,
    title: `Run ${name}?`,
    verb: "Run package",
    plan: `run=${name}`,
    path: packagePath(name, "/run"),
    body: {},
    finish: until(name, runs, true),
  };
  /** @type {Act} */
  const halt = {
    view,
    title: `Stop ${name} everywhere?`,
    verb: "Stop package",
    plan: `halt=${name}`,
    path: packagePath(name, "/stop"),
    body: { scope: "everywhere" },
    finish: until(name, (now) => now.state === "halted"),
  };
  const halted = view.desired === "halted" || state === "halted";
  const again = halted || view.nodes.some((node) => !node.permitted);
  return h(
    "p",
    { class: "acts" },
    again && button(halted ? "Run" : "Retry on all nodes", run),
    more,
    !halted && owner && leaveButton(view, owner),
    !halted && h("button", { type: "button", class: "destructive", click: () => preview(halt) }, "Stop everywhere"),
  );
}

/**
 * @param {PackageView} view
 * @param {string} owner
 */
function leaveButton(view, owner) {
  const { name } = view;
  /** @type {Act} */
  const stop = {
    view,
    title: `Stop ${name} on ${owner}?`,
    verb: "Stop package",
    plan: `stop=${name}`,
    path: packagePath(name, "/stop"),
    body: { scope: { node: owner } },
    finish: until(name, (now) => now.owner !== owner && now.state !== "failing_over" && now.state !== "starting"),
  };
  return button(`Stop on ${owner}`, stop);
}

/**
 * @param {PackageView} view
 * @param {import("./api.js").NodeView} node
 * @param {Asker} asker
 */
export function moveButton(view, node, asker) {
  if (!view.owner || !may(asker, view.name)) return null;
  const { name } = view;
  /** @type {Act} */
  const move = {
    view,
    title: `Move ${name} to ${node.name}?`,
    verb: "Move package",
    plan: `move=${name}&node=${node.name}`,
    path: packagePath(name, "/move"),
    body: { to: node.name },
    finish: until(name, (now) => now.owner === node.name && now.state === "running"),
  };
  return button("Move here", move);
}

/**
 * @param {string} words
 * @param {Act} act
 */
export function button(words, act) {
  return h("button", { type: "button", click: () => preview(act) }, words);
}

/**
 * Renders a forecast: which packages move where, and why.
 * @param {Forecast} forecast
 */
export function outcome({ majority, survives, packages }) {
  const named = packages.slice(0, NAMED_MAX).map(({ package: name, from, to, why }) => {
    const starts = from === to ? `restarts on ${to}` : from ? `moves from ${from} to ${to}` : `starts on ${to}`;
    const way = to ? starts : from ? `stops on ${from} and does not start elsewhere` : "does not run on any node";
    return h("li", { class: to ? "" : "nowhere" }, h("b", {}, name), ` ${way}`, why && h("small", {}, prose(why)));
  });
  const rest = packages.length - named.length;
  const nowhere = packages.filter((one) => !one.to).length;
  const spare =
    survives === 0
      ? "Afterwards, one node failure would stop the cluster."
      : `Afterwards, the cluster can tolerate ${count(survives, "node failure")}.`;
  return h(
    "div",
    { class: "forecast" },
    !majority &&
      h(
        "p",
        { class: "alarm" },
        // Only in two-node mode do packages outlast the loss of quorum.
        nowhere === 0
          ? "The cluster would lose quorum: no failover and no changes would be possible without an operator."
          : "The cluster would lose quorum: packages would stop and no changes would be possible.",
      ),
    packages.length === 0 && h("p", {}, "No packages are affected."),
    packages.length > NAMED_MAX &&
      h("p", {}, `${count(packages.length, "package")} would move or stop; ${nowhere} would not run on any node.`),
    h("ul", {}, named, rest > 0 && h("li", {}, `and ${rest} more`)),
    majority && h("p", {}, h("small", {}, spare)),
  );
}

/**
 * Previews an action, and performs it when the user confirms.
 * @param {Act} act
 */
async function preview(act) {
  const dialog = /** @type {HTMLDialogElement} */ (byId("act"));
  const close = h("button", { type: "button", click: () => dialog.close() }, "Cancel");
  const body = h("div", { "aria-live": "polite" }, "Loading preview …");
  const choices = h("p", { class: "acts" }, close);
  fill(dialog, h("h2", { id: "act-title" }, act.title), body, choices);
  dialog.showModal();
  try {
    /** @type {Forecast | null} */
    const forecast = act.plan ? await get(`v1/plan?${act.plan}`) : null;
    const moves = forecast?.packages.some((one) => one.to);
    fill(body, act.note && h("p", {}, act.note), forecast && outcome(forecast), moves && (await lastDowntime(act)));
    const click = () => perform(act, forecast, body, choices, dialog);
    const go = h("button", { type: "button", class: "go", click }, act.verb);
    choices.prepend(go);
    go.focus();
  } catch (error) {
    fill(body, refusal(error, "Not possible now"));
    close.textContent = "Close";
  }
}

/**
 * Renders the downtime of the package's last switchover.
 * @param {Act} act
 */
async function lastDowntime({ view }) {
  if (!view?.owner) return null;
  const moved = (await pastOf(view)).find((incident) => incident.kind === "move" && incident.away !== undefined);
  return moved?.away === undefined
    ? null
    : h("p", {}, h("small", {}, `The last switchover caused ${duration(moved.away)} of downtime.`));
}

/**
 * @param {unknown} error
 * @param {string} words
 */
function refusal(error, words) {
  const message = error instanceof Error ? error.message : String(error);
  return h("p", { class: "alarm" }, h("b", {}, `${words}: `), prose(message));
}

/**
 * Performs an action, and shows each state of the package with the elapsed time.
 * @param {Act} act
 * @param {Forecast | null} forecast
 * @param {HTMLElement} body
 * @param {HTMLElement} choices
 * @param {HTMLDialogElement} dialog
 */
async function perform(act, forecast, body, choices, dialog) {
  const began = performance.now();
  const steps = h("ol", { class: "steps" });
  const close = h("button", { type: "button", click: () => dialog.close() }, "Close");
  fill(body, steps);
  fill(choices, close);
  const step = (/** @type {string} */ words, kind = "") =>
    steps.append(h("li", { class: kind }, h("small", {}, duration(performance.now() - began)), " ", prose(words)));
  step("requested");
  let isAccepted = false;
  try {
    const { index } = await send(act.path, act.body, act.method);
    isAccepted = true;
    const result = await act.finish(index, step, forecast);
    if (result) step(`done: ${result}`, "done");
    else step("Still in progress. The operation continues in the background.");
  } catch (error) {
    const unsure = error instanceof Refusal && !isAccepted ? "Request refused" : "Could not confirm success";
    steps.append(h("li", {}, refusal(error, unsure)));
  }
  close.focus();
}

/**
 * Follows a package until it is in the wanted state.
 * @param {string} name
 * @param {(view: PackageView) => boolean} done
 * @param {boolean} [starts] Whether to give up once the package has failed on every eligible node.
 * @returns {Finish}
 */
export function until(name, done, starts = false) {
  return async (index, step) => {
    const deadline = performance.now() + PATIENCE_MS;
    let [said, after] = ["", index - 1];
    while (performance.now() < deadline) {
      ({ applied: after } = await poll(`v1/changes?after=${after}&within_ms=1000`));
      /** @type {PackageView} */
      const view = await poll(packagePath(name, "/view"));
      const words = `${name} is ${plain(view.state)}${view.owner ? ` on ${view.owner}` : ""}`;
      if (done(view)) return words;
      if (view.state === "held") throw new Error(`${name} is held: ${view.reason}`);
      const tried = view.nodes.filter((node) => node.permitted || node.failures);
      if (starts && tried.length > 0 && tried.every((node) => node.failures)) {
        throw new Error(`${name} has failed on every eligible node and will be retried: ${view.reason}`);
      }
      if (words !== said) step(words);
      said = words;
    }
    return null;
  };
}
