// The timeline of an incident as bars, as `pkgctl history ID` prints it.

import { now } from "./api.js";
import { h } from "./dom.js";
import { duration, plain, prose } from "./words.js";

/** @typedef {import("./api.js").Incident} Incident */
/** @typedef {import("./api.js").Phase} Phase */

/** @type {Record<string, string>} Phase labels, matching those of `pkgctl history`. */
const PHASES = {
  silence: "failure detection",
  agreement: "waiting for lease expiry",
  assignment: "waiting for an owner",
  stop: "stopping",
  start: "starting",
  failure: "failed",
};

/**
 * A bar for each phase of an incident.
 * @param {Incident} incident
 */
export function phaseBars(incident) {
  const end = length(incident);
  return h(
    "table",
    { class: "phases" },
    h("caption", {}, `${duration(end)} in total`),
    incident.phases.map((phase) => phaseRow(phase, end)),
    incident.left_out &&
      h("tr", {}, h("th", { scope: "row", colspan: "3" }, `${incident.left_out} intermediate phases omitted`)),
  );
}

/**
 * @param {Phase} phase
 * @param {number} end
 */
function phaseRow(phase, end) {
  const label = phase.what === "silence" && !phase.node && phase.why ? "no quorum" : PHASES[phase.what];
  const what = [phase.resource, label ?? plain(phase.what)].filter(Boolean).join(" ");
  return h(
    "tr",
    {},
    h(
      "th",
      { scope: "row" },
      what,
      phase.node && h("small", {}, ` on ${phase.node}`),
      phase.why && h("small", { class: "cause" }, prose(phase.why)),
    ),
    h("td", { class: "bar" }, bar(phase.what, phase.began, phase.took, end)),
    h("td", {}, duration(phase.took)),
  );
}

/**
 * Returns a function that draws an incident's phases in one line, on a time axis that all of the group share.
 * @param {Incident[]} group
 */
export function sharedAxis(group) {
  const start = Math.min(...group.map((one) => one.since));
  const end = Math.max(1, ...group.map((one) => one.since - start + length(one)));
  return (/** @type {Incident} */ one) =>
    h(
      "span",
      { class: "bar track", "aria-hidden": "true" },
      bar("waiting", one.since - start, length(one), end),
      one.phases.map((phase) => bar(phase.what, one.since - start + phase.began, phase.took, end)),
    );
}

/** @param {Incident} incident */
function length({ since, until, phases }) {
  return Math.max(1, (until ?? now()) - since, ...phases.map((phase) => phase.began + phase.took));
}

/**
 * @param {string} what
 * @param {number} began
 * @param {number} took
 * @param {number} end The length of the axis.
 */
function bar(what, began, took, end) {
  const element = h("i", { class: what });
  element.style.setProperty("--from", `${(100 * began) / end}%`);
  element.style.setProperty("--for", `${(100 * took) / end}%`);
  return element;
}
