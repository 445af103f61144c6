// Formatting of durations, times, counts, states and messages.

import { now } from "./api.js";
import { h } from "./dom.js";

/**
 * @param {number} ms
 * @returns {string}
 */
export function duration(ms) {
  if (ms < 1_000) return `${Math.round(ms)} ms`;
  if (ms < 10_000) return `${(ms / 1_000).toFixed(1)} s`;
  if (ms < 120_000) return `${Math.round(ms / 1_000)} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  if (ms < 172_800_000) return `${Math.round(ms / 3_600_000)} h`;
  return `${Math.round(ms / 86_400_000)} days`;
}

/**
 * Formats a state name from the API as `pkgctl status` prints it.
 * @param {string} state
 */
export function plain(state) {
  return state.replaceAll("_", " ");
}

/**
 * A package's state. One that runs but serves no clients is not called running.
 * @param {{state: string, missed?: boolean}} summary
 */
export function stateWord({ state, missed }) {
  return missed && state === "running" ? "not serving" : plain(state);
}

/**
 * The badges of a package's state and its maintenance.
 * @param {{state: string, missed?: boolean, in_maintenance?: boolean}} summary
 * @param {boolean} isStale Whether the summary is only the last known state.
 */
export function badges(summary, isStale) {
  const style = summary.missed ? "missed" : summary.state;
  const state = h("span", { class: `badge ${isStale ? "" : style}` }, isStale && "was ", stateWord(summary));
  return summary.in_maintenance ? [state, " ", h("span", { class: "badge maintenance" }, "maintenance")] : [state];
}

/**
 * An element with the time elapsed since `at`, which `refreshTimes` keeps current.
 * @param {number | null | undefined} at
 * @returns {HTMLElement | string}
 */
export function ago(at) {
  if (!at) return "";
  const date = new Date(at);
  return h("time", { datetime: date.toISOString(), title: date.toLocaleString() }, since(at));
}

/**
 * An element with a timestamp in the browser's locale and time zone.
 * @param {number} at
 */
export function when(at) {
  const date = new Date(at);
  return h("span", { title: date.toISOString() }, date.toLocaleString([], { dateStyle: "short", timeStyle: "medium" }));
}

/** @param {number} at */
function since(at) {
  const past = now() - at;
  return past < 5_000 ? "just now" : duration(past);
}

/** Updates all relative times on the page. */
export function refreshTimes() {
  for (const element of document.querySelectorAll("time[datetime]")) {
    const text = since(Date.parse(element.getAttribute("datetime") ?? ""));
    if (element.textContent !== text) element.textContent = text;
  }
}

/**
 * Formats a count with the singular or plural noun.
 * @param {number} number
 * @param {string} one
 * @param {string} [several]
 */
export function count(number, one, several = `${one}s`) {
  return `${number} ${number === 1 ? one : several}`;
}

/**
 * A resource's name with the unit, image or program that it runs, as in `pkgctl status`.
 * @param {import("./api.js").PackageView} view
 * @param {string} name
 */
export function resourceLabel(view, name) {
  const resource = view.resources.find((one) => one.resource.name === name)?.resource;
  const subject = resource?.image ?? resource?.unit ?? resource?.script ?? resource?.agent ?? resource?.command?.[0];
  return subject ? `${name} (${subject})` : name;
}

/**
 * A message of the agent, with its commands set as code. Backticks in a program's quoted output mark no command.
 * @param {string} text
 */
export function prose(text) {
  const parts = text.split(/(‹[^›]*›|`[^`]+`)/);
  return parts.map((part, at) => (at % 2 === 1 && part.startsWith("`") ? h("code", {}, part.slice(1, -1)) : part));
}

/**
 * Orders by name, with numbers by value: n2 precedes n10.
 * @param {{name: string}} a
 * @param {{name: string}} b
 */
export function byName(a, b) {
  return a.name.localeCompare(b.name, "en", { numeric: true });
}
