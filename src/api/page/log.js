// The end of a package's log, on a node of the user's choice.

import { packagePath, text } from "./api.js";
import { nodeState } from "./board.js";
import { h } from "./dom.js";
import { prose } from "./words.js";

/** @typedef {import("./api.js").PackageView} PackageView */

/** How many of the log's last bytes are shown. */
const TAIL = 4096;

/** The user's last choice, which outlasts updates of the panel. */
let chosen = { name: "", node: "" };

/**
 * Shows the log of the owner or, without one, of the node where the package failed or ran last.
 * @param {PackageView} view
 * @param {import("./api.js").Overview} overview
 * @param {import("./api.js").Incident[]} past The newest first.
 */
export async function log(view, overview, past) {
  // A request for the log of a lost node would hold up the panel until it times out.
  const lost = overview.cluster?.nodes.filter((node) => ["down", "unresponsive"].includes(nodeState(node))) ?? [];
  const nodes = view.nodes.map((node) => node.name).filter((name) => !lost.some((node) => node.name === name));
  const failed = view.nodes.filter((node) => node.failures).sort((a, b) => (b.since ?? 0) - (a.since ?? 0));
  const lastOwner = past.map((incident) => incident.to ?? incident.from).find(Boolean);
  const wanted = [
    chosen.name === view.name && chosen.node,
    view.owner,
    view.state === "halted" && lastOwner,
    ...failed.map((node) => node.name),
    lastOwner,
    nodes[0],
  ];
  const shown = wanted.find((node) => node && nodes.includes(node));
  const buttons = nodes.map((node) => {
    const click = () => {
      chosen = { name: view.name, node };
      dispatchEvent(new Event("refresh"));
    };
    const title = `Load the log on ${node}`;
    return h(
      "button",
      { type: "button", title, "data-key": node, "aria-pressed": String(node === shown), click },
      node,
    );
  });
  return h(
    "section",
    { class: "log", "data-key": "log" },
    h("h3", {}, shown ? `Log on ${shown}` : "Log"),
    h("p", { class: "acts" }, buttons),
    h(
      "div",
      { "data-key": shown },
      shown ? await tail(view.name, shown) : h("p", {}, "None of the package's nodes is up."),
    ),
  );
}

/**
 * @param {string} name
 * @param {string} node
 */
async function tail(name, node) {
  try {
    const lines = await text(packagePath(name, `/log?tail=${TAIL}&journal=true&node=${encodeURIComponent(node)}`));
    return lines ? h("pre", { tabindex: "0" }, lines) : h("p", {}, "The log is empty.");
  } catch (error) {
    return h("p", { class: "alarm" }, prose(error instanceof Error ? error.message : String(error)));
  }
}
