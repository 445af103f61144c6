// Incident history: one row per cause, which expands to the timelines of its incidents.

import { get } from "./api.js";
import { auditTrail } from "./audit.js";
import { byCause, causeOf } from "./causes.js";
import { fill, h } from "./dom.js";
import { phaseBars, sharedAxis } from "./timeline.js";
import { count, duration, plain, prose, resourceLabel, when } from "./words.js";

/** @typedef {import("./api.js").Incident} Incident */
/** @typedef {import("./api.js").Phase} Phase */

const DAY_MS = 24 * 60 * 60 * 1000;
/** Maximum number of rows shown. */
const SHOWN_MAX = 200;
/** Maximum number of incidents fetched. One row can stand for an incident of every package. */
const FETCHED_MAX = 5_000;
/** What a promotion meant for the data, as `pkgctl history ID` says it. */
const WRITES = {
  kept: "No acknowledged write was lost, because the promoted copy was in sync.",
  may_be_lost: "The latest writes may be lost, because replication is asynchronous.",
  lost: "Acknowledged writes were lost, because the promoted copy lacked them.",
};

/**
 * The latest incidents, the newest first.
 * @param {{package?: string, days?: number}} [which]
 * @returns {Promise<Incident[]>}
 */
export async function incidents({ package: name, days = 7 } = {}) {
  const of = name ? `&package=${encodeURIComponent(name)}` : "";
  return (await get(`v1/incidents?last_ms=${days * DAY_MS}&limit=${FETCHED_MAX}${of}`)).reverse();
}

/** @type {{of: string, list: Incident[]}} */
let past = { of: "", list: [] };

/**
 * A package's incidents. The agent reads them from disk, so they are cached until the token or state changes.
 * @param {import("./api.js").PackageView} view
 */
export async function pastOf(view) {
  const of = `${view.name} ${view.token} ${view.state}`;
  if (past.of !== of) past = { of, list: await incidents({ package: view.name, days: 30 }) };
  const labelled = (/** @type {Phase} */ phase) =>
    phase.resource ? { ...phase, resource: resourceLabel(view, phase.resource) } : phase;
  // An earlier definition may have run something else under the same name.
  return past.list.map((one) => (one.id > view.revision ? { ...one, phases: one.phases.map(labelled) } : one));
}

/**
 * @param {HTMLElement} panel
 * @param {import("./api.js").Overview} overview
 */
export async function showAll(panel, overview) {
  const all = await incidents();
  const groups = byCause(all, overview.packages);
  const rows = groups
    .slice(0, SHOWN_MAX)
    .map((group) => h("li", { "data-key": `${group[0]?.id} ${group[0]?.package}` }, groupRow(group)));
  const more = `Showing only the latest ${rows.length}; \`pkgctl history\` lists all incidents.`;
  fill(
    panel,
    h("h2", { tabindex: "-1" }, "Incidents in the last 7 days"),
    await gaps(),
    groups.length === 0 && h("p", {}, "No incidents in the last 7 days."),
    h("ol", { class: "incidents" }, rows),
    (groups.length > SHOWN_MAX || all.length === FETCHED_MAX) && h("p", {}, prose(more)),
    await auditTrail(),
  );
}

/** A note for each period of the last week for which this node may lack events. An agent of 0.7.0 does not know them. */
async function gaps() {
  /** @type {{since?: number, until: number}[]} */
  const all = await get(`v1/history/gaps?last_ms=${7 * DAY_MS}`).catch(() => []);
  return all.map(({ since, until }) => {
    const period = since === undefined ? ["before ", when(until)] : ["from ", when(since), " to ", when(until)];
    return h("p", {}, "The history of this node has a gap: events ", period, " may be missing. Other nodes have them.");
  });
}

/**
 * The incidents of one package.
 * @param {Incident[]} all
 */
export function list(all) {
  const rows = all.map((one) => h("li", { "data-key": one.id }, incidentRow(one, one.kind, causeLine(one))));
  return h("ol", { class: "incidents" }, rows);
}

/**
 * One row for all incidents with the same cause. It expands to a row per incident.
 * @param {Incident[]} group
 */
function groupRow(group) {
  // Among the incidents of one log entry, those with a typed reason name the cause best.
  const [first] = /** @type {[Incident]} */ (group);
  const lead = group.find((one) => one.id === first.id && one.reason !== "other") ?? first;
  if (group.length === 1) return incidentRow(lead, `${lead.package} ${lead.kind}`, causeLine(lead));
  const packages = count(new Set(group.map((one) => one.package)).size, "package");
  const unfinished = group.filter((one) => one.until === undefined).length;
  const downtimes = group.flatMap((one) => one.away ?? []);
  const bound = group.some((one) => one.away_is_lower_bound) ? "at least" : "up to";
  const longest = downtimes.length > 0 ? `downtime ${bound} ${duration(Math.max(...downtimes))}` : plain(lead.outcome);
  const isRequested = lead.kind === "start" || lead.kind === "stop";
  const track = sharedAxis(group);
  const rows = group
    .toSorted(slowestFirst)
    .map((one) => h("li", { "data-key": `${one.id} ${one.package}` }, incidentRow(one, one.package, track(one))));
  return h(
    "details",
    { class: "group", "data-key": `group ${first.id} ${first.package}` },
    h(
      "summary",
      {},
      h("span", {}, h("b", {}, `${lead.kind} of ${packages}`)),
      h("span", { class: "took" }, unfinished > 0 ? `${unfinished} under way` : longest),
      h("small", { class: "why" }, isRequested ? `by ${lead.by}` : prose(causeOf(lead))),
      h("small", { class: "when" }, when(lead.since)),
    ),
    h("ol", {}, rows),
  );
}

/**
 * @param {Incident} a
 * @param {Incident} b
 */
function slowestFirst(a, b) {
  return (b.until ?? Number.MAX_VALUE) - (a.until ?? Number.MAX_VALUE);
}

/** @param {Incident} incident */
function causeLine(incident) {
  return [h("small", { class: "why" }, prose(causeOf(incident))), h("small", { class: "when" }, when(incident.since))];
}

/**
 * A row that expands to the incident's timeline.
 * @param {Incident} incident
 * @param {string} title
 * @param {HTMLElement | HTMLElement[]} below The second line of the row.
 */
function incidentRow(incident, title, below) {
  const { id, from, to, away, outcome } = incident;
  const way = from && to && from !== to ? `${from} → ${to}` : (to ?? from) && `on ${to ?? from}`;
  const atLeast = incident.away_is_lower_bound ? "at least " : "";
  const took = away === undefined ? plain(outcome) : `downtime ${atLeast}${duration(away)}`;
  return h(
    "details",
    { "data-key": `${id} ${incident.package}` },
    h("summary", {}, h("span", {}, h("b", {}, title), " ", way), h("span", { class: "took" }, took), below),
    h("p", {}, prose(incident.why), " ", h("small", {}, prose(`(by ${incident.by}; \`pkgctl history ${id}\`)`))),
    incident.writes && h("p", {}, WRITES[incident.writes]),
    phaseBars(incident),
  );
}
