// The agent's findings, one line each. A line expands to the full cause and its remedy.

import { byId, h } from "./dom.js";
import { patch } from "./patch.js";
import { prose } from "./words.js";

/** @typedef {import("./api.js").Finding} Finding */
/** @typedef {import("./api.js").Overview} Overview */

/** How many findings are visible without expanding the rest. */
const FIRST = 3;

/** @param {Overview} overview */
export function showFindings(overview) {
  const findings = listed(overview);
  const items = findings.map(item);
  // An expander for a single finding would save no space.
  const rest = items.length > FIRST + 1 ? items.splice(FIRST) : [];
  const more =
    rest.length > 0 &&
    h("details", { class: "more", "data-key": "more" }, h("summary", {}, `${rest.length} more`), h("ul", {}, rest));
  const place = byId("findings");
  place.hidden = findings.length === 0;
  patch(place, h("ul", {}, items), more);
}

/**
 * The findings that the headline and the table do not already show.
 * @param {Overview} overview
 * @returns {Finding[]}
 */
function listed({ findings = [], packages }) {
  const missed = new Set(packages.filter((one) => one.missed).map((one) => one.name));
  const isShown = (/** @type {Finding} */ { kind, subject }) =>
    kind === "package" ||
    kind === "stale" ||
    (kind === "unavailable" && subject.packages.some((name) => missed.has(name)));
  return findings.filter((finding) => !isShown(finding));
}

/** @param {Finding} finding */
function item({ kind, severity, subject, cause, remedy }) {
  const links = [
    ...subject.packages.map((name) => h("li", {}, h("a", { href: `#package/${name}` }, name))),
    ...subject.nodes.map((name) => h("li", {}, h("a", { href: `#node/${name}` }, name))),
  ];
  const details = h(
    "details",
    {},
    h("summary", {}, h("b", { class: `badge ${severity}` }, severity), " ", h("span", {}, prose(cause))),
    remedy && h("p", {}, prose(remedy)),
    links.length > 0 && h("ul", { class: "names" }, links),
  );
  return h("li", { class: "finding", "data-key": `${kind} ${subject.packages} ${subject.nodes}` }, details);
}
