// The node panel: state, owned packages, and a preview of the node's failure.

import { renderForecast } from "./acts.js";
import { get } from "./api.js";
import { nodeState } from "./board.js";
import { fill, h } from "./dom.js";
import { nodeButtons } from "./operations.js";
import { isInMaintenance } from "./standby.js";
import { count, prose } from "./words.js";

/** @typedef {import("./api.js").Overview} Overview */

/**
 * @param {HTMLElement} panel
 * @param {string} name
 * @param {Overview} overview
 * @param {import("./api.js").Asker} asker
 */
export async function showNode(panel, name, overview, asker) {
  const node = overview.cluster?.nodes.find((one) => one.name === name);
  if (!node) {
    fill(panel, h("h2", { tabindex: "-1" }, name), h("p", {}, "The cluster has no such node."));
    return;
  }
  const state = nodeState(node);
  const lost = state === "down" ? null : await get(`v1/plan?lose=${encodeURIComponent(name)}`).catch((error) => error);
  const has = h(
    "ul",
    { class: "names" },
    node.owns.map((owned) => h("li", { "data-key": owned }, h("a", { href: `#package/${owned}` }, owned))),
  );
  const votes = node.witness ? "witness (vote-only)" : node.voter && "voter";
  const roles = [votes, overview.cluster?.leader === name && "leader"].filter(Boolean).join(" and ");
  fill(
    panel,
    h("h2", { tabindex: "-1" }, name, " ", h("span", { class: `badge node-${state}` }, state)),
    h(
      "p",
      {},
      node.address,
      roles && `, ${roles}`,
      node.drained && ", drained",
      isInMaintenance(overview, name) && ", in maintenance",
    ),
    await nodeButtons(node, asker),
    h(
      "section",
      {},
      h("h3", {}, node.owns.length > 0 ? `Owns ${count(node.owns.length, "package")}` : "Owns no packages"),
      has,
    ),
    lost &&
      h(
        "section",
        {},
        h("h3", {}, `If ${name} failed now`),
        lost instanceof Error ? h("p", {}, prose(lost.message)) : renderForecast(lost),
      ),
  );
}
