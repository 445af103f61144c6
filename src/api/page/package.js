// The package panel: state, resources, eligible nodes, dependencies, history, definition and log.

import { buttons, may, moveButton } from "./acts.js";
import { get, packagePath } from "./api.js";
import { nodeState } from "./board.js";
import { definition } from "./definition.js";
import { dependencies } from "./dependencies.js";
import { fill, h, section } from "./dom.js";
import { list, pastOf } from "./history.js";
import { log } from "./log.js";
import { packageButtons } from "./operations.js";
import { role } from "./standby.js";
import { ago, badges, count, prose, resourceLabel } from "./words.js";

/** @typedef {import("./api.js").PackageView} PackageView */
/** @typedef {import("./api.js").Asker} Asker */
/** @typedef {import("./api.js").Overview} Overview */

/** @type {Record<string, string>} Description of each guarantee. */
const GUARANTEES = {
  kernel: "if the lease expires, the kernel stops it",
  storage: "after a takeover, the storage rejects the old owner's writes",
  systemd: "if the lease expires, systemd stops it",
  none: "if the lease expires, it is not guaranteed to stop",
};

/**
 * @param {HTMLElement} panel
 * @param {string} name
 * @param {Overview} overview
 * @param {Asker} asker
 */
export async function showPackage(panel, name, overview, asker) {
  /** @type {PackageView} */
  const view = await get(packagePath(name, "/view"));
  const up = overview.cluster?.nodes.filter((node) => nodeState(node) === "up").map((node) => node.name) ?? [];
  const summary = overview.packages.find((one) => one.name === name);
  // The view can be newer than the overview.
  const missed = view.unreached || (summary?.missed && summary.state === view.state);
  const badge = badges({ ...summary, state: view.state, missed }, overview.stale);
  const past = await pastOf(view);
  const [more, defined, output] = await Promise.all([
    packageButtons(view, asker),
    definition(view),
    may(asker, name) && log(view, overview, past),
  ]);
  fill(
    panel,
    h("h2", { tabindex: "-1" }, name, " ", badge),
    h(
      "p",
      {},
      view.owner && ["On ", h("a", { href: `#node/${view.owner}` }, view.owner), ", "],
      ago(view.since),
      view.reason && prose(`: ${view.reason}`),
    ),
    buttons(view, asker, more),
    section("Resources", resources(view)),
    section("Nodes, in order of preference", summary && nodes(view, summary, up, overview.stale, asker)),
    dependencies(name, overview.packages),
    section("History", past.length > 0 ? list(past.slice(0, 5)) : h("p", {}, "No incidents in the last 30 days.")),
    defined,
    output,
  );
}

/** @param {PackageView} view */
function resources(view) {
  const row = (/** @type {import("./api.js").ResourceView} */ { resource, state, detail, guarantee }) => {
    const everywhere = resource.on === "every-node";
    const ends = everywhere ? "runs on every node" : (GUARANTEES[guarantee ?? ""] ?? "");
    const shown = everywhere ? "" : h("span", { class: `badge ${state}` }, state);
    const label = resourceLabel(view, resource.name);
    return h("li", {}, h("b", {}, label), " ", shown, h("small", {}, ends), detail && h("p", {}, prose(detail)));
  };
  return h("ol", { class: "resources" }, view.resources.map(row));
}

/**
 * @param {PackageView} view
 * @param {import("./api.js").PackageSummary} summary
 * @param {string[]} up The nodes that are up.
 * @param {boolean} isStale
 * @param {Asker} asker
 */
function nodes(view, summary, up, isStale, asker) {
  const row = (/** @type {import("./api.js").NodeView} */ node) => {
    const owns = node.name === view.owner;
    const { mark, why } = role(summary, node.name, isStale);
    const failures = mark === "ready" && node.failures ? `; has failed ${count(node.failures, "time")}` : "";
    const local = (node.resources ?? []).map((said) =>
      h("small", {}, `${resourceLabel(view, said.name)} ${said.state}${said.detail && `: ${said.detail}`}`),
    );
    return h(
      "li",
      { class: mark, "data-key": node.name },
      h("a", { href: `#node/${node.name}` }, node.name),
      " ",
      h("span", {}, prose(why + failures)),
      local,
      !owns && up.includes(node.name) && moveButton(view, node, asker),
    );
  };
  return h("ol", { class: "places" }, view.nodes.map(row));
}
