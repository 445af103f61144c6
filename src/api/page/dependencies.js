// A package's dependencies in both directions, each with the other package's state.

import { h, section } from "./dom.js";
import { byName, stateWord } from "./words.js";

/** @typedef {import("./api.js").PackageSummary} PackageSummary */

/**
 * Returns null if the package is related to no other.
 * @param {string} name
 * @param {PackageSummary[]} packages
 */
export function dependencies(name, packages) {
  const own = packages.find((one) => one.name === name);
  /** @type {[string, (other: PackageSummary) => boolean | undefined][]} */
  const relations = [
    ["Runs after", (other) => own?.after?.includes(other.name)],
    ["Runs with", (other) => own?.with?.includes(other.name)],
    ["Needed by", (other) => other.after?.includes(name) || other.with?.includes(name)],
    ["Apart from", (other) => own?.apart_from?.includes(other.name) || other.apart_from?.includes(name)],
  ];
  const rows = relations.flatMap(([label, applies]) => {
    const related = packages.filter(applies).sort(byName);
    return related.length > 0 ? [h("dt", {}, label), h("dd", {}, h("ul", { class: "names" }, related.map(link)))] : [];
  });
  return rows.length > 0 ? section("Dependencies", h("dl", { class: "dependencies" }, rows)) : null;
}

/** @param {PackageSummary} summary */
function link({ name, state, owner, missed }) {
  const where = h("small", { class: missed && "alarm" }, stateWord({ state, missed }), owner && ` on ${owner}`);
  return h("li", {}, h("a", { href: `#package/${name}` }, name), " ", where);
}
