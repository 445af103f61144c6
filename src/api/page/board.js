// The main view: cluster health, and a table with a row per package and a column per node.

import { byId, fill, h } from "./dom.js";
import { patch } from "./patch.js";
import { isInMaintenance, role } from "./standby.js";
import { ago, badges, byName, count, plain, prose, stateWord } from "./words.js";

/** @typedef {import("./api.js").Overview} Overview */
/** @typedef {import("./api.js").PackageSummary} PackageSummary */
/** @typedef {import("./api.js").ClusterNode} ClusterNode */

/** @type {Map<string, {said: string, row: HTMLElement}>} Rendered rows by package name, each with its cache key. */
let rows = new Map();
/** The node names of the current table columns. */
let columns = "";
/** @type {Overview | null} */
let last = null;

/** @param {Overview} overview */
export function show(overview) {
  byId("cluster").textContent = overview.cluster?.name ?? "";
  showBoard(overview);
  showHeadline(overview.headline.health, overview.headline.sentence, overview.headline.sentence);
}

/**
 * Shows that there is no current status. What the page has is drawn as the last known state.
 * @param {string} title For the browser's tab.
 * @param {string} sentence
 */
export function showLost(title, sentence) {
  if (last && !last.stale) showBoard({ ...last, stale: true });
  showHeadline("down", title, sentence);
}

/**
 * @param {Overview["headline"]["health"]} health
 * @param {string} title
 * @param {string} sentence
 */
function showHeadline(health, title, sentence) {
  document.title = `${health === "well" ? "" : "! "}${last?.cluster?.name ?? "pkgctl"}: ${title}`;
  const line = byId("headline");
  line.className = `headline ${health}`;
  // Assigning the same text would make a screen reader announce it again.
  patch(line, prose(sentence));
}

/** @param {Overview} overview */
function showBoard(overview) {
  last = overview;
  const nodes = sortedNodes(overview);
  patch(
    byId("nodes"),
    nodes.map((node) => h("li", { "data-key": node.name }, nodeLink(node, overview.cluster?.leader === node.name))),
  );
  table(nodes, overview.packages);
}

/** @param {Overview} overview */
function sortedNodes({ cluster }) {
  return cluster?.nodes.toSorted(byName) ?? [];
}

/**
 * A node's state as a single word.
 * @param {ClusterNode} node
 */
export function nodeState(node) {
  if (node.session === null) return "down";
  if (node.silent) return "unresponsive";
  if (node.leaving) return "leaving";
  return node.ending ? "stopping" : "up";
}

/**
 * @param {ClusterNode} node
 * @param {boolean} leads
 */
function nodeLink(node, leads) {
  const state = nodeState(node);
  const owns = node.owns.length > 0 ? count(node.owns.length, "package") : "no packages";
  const has = node.witness ? "witness" : owns;
  const maintenance = isInMaintenance(last, node.name) && "maintenance";
  const isKnown = !last?.stale || state !== "up";
  const facts = [isKnown ? state : "was up", node.drained && "drained", maintenance, has, isKnown && leads && "leader"];
  const words = facts.filter(Boolean).join(", ");
  const isExcluded = state === "up" && (node.drained || maintenance);
  const style = isKnown ? (isExcluded ? "excluded" : state) : "unknown";
  return h(
    "a",
    { class: `node ${style}`, href: `#node/${node.name}`, title: words },
    h("b", {}, node.name),
    h("small", {}, words),
  );
}

/**
 * @param {ClusterNode[]} nodes
 * @param {PackageSummary[]} packages
 */
function table(nodes, packages) {
  const head = nodes.map((node) => node.name).join();
  const links = nodes.map((node) => nodeLink(node, last?.cluster?.leader === node.name));
  const place = byId("packages");
  if (packages.length === 0) {
    const file = h("code", {}, "pkgctl init NAME -f NAME.toml");
    fill(
      place,
      h(
        "p",
        { class: "empty" },
        "No packages are defined yet. ",
        file,
        " creates one, and ",
        h("code", {}, "pkgctl run NAME"),
        " starts it.",
      ),
    );
    [rows, columns] = [new Map(), ""];
    return;
  }
  if (head !== columns || !place.querySelector("tbody")) {
    columns = head;
    rows = new Map();
    const cells = links.map((link) => h("th", { scope: "col", class: "on" }, link));
    const first = h(
      "tr",
      {},
      h("th", { scope: "col" }, "Package"),
      h("th", { scope: "col" }, "State"),
      h("th", { scope: "col", class: "owner" }, "Node"),
      cells,
    );
    fill(place, h("table", {}, h("thead", {}, first), h("tbody", {})));
    place.classList.toggle("many", nodes.length > 6);
  } else {
    for (const [at, cell] of place.querySelectorAll("th.on").entries()) {
      patch(cell, links[at]);
    }
  }
  const wanted = filtered(packages).sort((a, b) => urgency(b) - urgency(a) || byName(a, b));
  byId("shown").textContent =
    wanted.length === packages.length
      ? count(packages.length, "package")
      : `${wanted.length} of ${packages.length} packages`;
  const next = new Map();
  const order = wanted.map((summary) => {
    const said = `${last?.stale} ${JSON.stringify(summary)}`;
    const known = rows.get(summary.name);
    const entry = known?.said === said ? known : { said, row: row(summary, nodes) };
    next.set(summary.name, entry);
    return entry.row;
  });
  rows = next;
  const body = /** @type {HTMLElement} */ (place.querySelector("tbody"));
  const same = body.children.length === order.length && order.every((row, at) => body.children[at] === row);
  if (!same) keepFocus(() => body.replaceChildren(...order));
}

/**
 * Restores the keyboard focus after `change` recreates or moves the focused row.
 * @param {() => void} change
 */
function keepFocus(change) {
  const focused = document.activeElement?.getAttribute("href");
  change();
  const lost = focused && document.activeElement === document.body;
  const link = lost && document.querySelector(`#packages a[href="${CSS.escape(focused)}"]`);
  if (link instanceof HTMLElement) link.focus({ preventScroll: true });
}

/**
 * Unavailable packages come first, then those with a standby that is not ready.
 * @param {PackageSummary} summary
 */
function urgency({ missed, unready = {} }) {
  return missed ? 2 : Math.min(1, Object.keys(unready).length);
}

/** @param {PackageSummary[]} packages */
function filtered(packages) {
  const words = /** @type {HTMLInputElement} */ (byId("filter")).value.toLowerCase().split(/\s+/).filter(Boolean);
  const text = (/** @type {PackageSummary} */ summary) =>
    [
      summary.name,
      plain(summary.state),
      stateWord(summary),
      summary.owner ?? "nowhere",
      summary.missed ? "unavailable" : "",
      summary.in_maintenance ? "maintenance" : "",
    ].join(" ");
  return packages.filter((summary) => words.every((word) => text(summary).toLowerCase().includes(word)));
}

/**
 * @param {PackageSummary} summary
 * @param {ClusterNode[]} nodes
 */
function row(summary, nodes) {
  const { name, owner, missed } = summary;
  const why = missed && summary.reason ? h("small", {}, prose(summary.reason)) : null;
  const link = h("a", { href: `#package/${name}` }, name);
  const cells = nodes.map((node) => cell(summary, node));
  const unready = nodes.flatMap((node) => (summary.unready?.[node.name] ? node.name : [])).join(", ");
  return h(
    "tr",
    { class: missed && "missed" },
    h("th", { scope: "row" }, link, why),
    h("td", {}, badges(summary, last?.stale ?? false), " ", h("small", {}, ago(summary.since))),
    h("td", { class: "owner" }, owner ?? "–", unready && h("small", { class: "unready" }, `${unready} not ready`)),
    cells,
  );
}

/**
 * The cell that shows whether a node is the package's owner, a standby that is ready or not, or ineligible.
 * @param {PackageSummary} summary
 * @param {ClusterNode} member
 */
function cell(summary, member) {
  if (member.name !== summary.owner && !summary.nodes.includes(member.name)) return h("td", { class: "on" });
  const { mark, why } = role(summary, member.name, last?.stale ?? false);
  const words = `${member.name} ${why}`;
  return h("td", { class: `on ${mark}`, title: words }, h("span", {}, words));
}

/** Installs the event listeners: arrow keys move between rows, and "/" focuses the filter. */
export function listen() {
  byId("filter").addEventListener("input", () => last && table(sortedNodes(last), last.packages));
  document.addEventListener("keydown", (event) => {
    const target = /** @type {HTMLElement} */ (event.target);
    const types = target.matches("input, textarea, select");
    if (event.key === "/" && !types) {
      event.preventDefault();
      byId("filter").focus();
    }
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const links = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("#packages th[scope=row] a")]);
    const at = links.indexOf(target);
    if (!step || (at < 0 && target.id !== "filter")) return;
    event.preventDefault();
    if (at + step < 0) byId("filter").focus();
    else links[at + step]?.focus();
  });
}
