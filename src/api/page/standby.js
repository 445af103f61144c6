// What each node is to a package, as the agent has judged it.

import { stateWord } from "./words.js";

/** @typedef {import("./api.js").Overview} Overview */

/**
 * The class that draws a node's role, and a phrase that follows the node's name.
 * @param {import("./api.js").PackageSummary} summary
 * @param {string} node One of the package's nodes.
 * @param {boolean} isStale Whether the summary is only the last known state.
 * @returns {{mark: string, why: string}}
 */
export function role(summary, node, isStale) {
  const { name, owner, missed, out, unready, standbys } = summary;
  if (node === owner && isStale) return { mark: "unknown", why: `was the last known owner of ${name}` };
  if (node === owner)
    return { mark: missed ? "owns missed" : "owns", why: `owns ${name}, which is ${stateWord(summary)}` };
  if (out[node]) return { mark: "out", why: `cannot run ${name}: ${out[node]}` };
  if (isStale) return { mark: "unknown", why: `is not known to be able to run ${name}` };
  if (unready?.[node]) return { mark: "unready", why: `is not ready for ${name}: ${unready[node]}` };
  if (standbys?.includes(node)) return { mark: "ready", why: `can run ${name}` };
  return { mark: "unknown", why: `may be able to run ${name}; the agent is too old to tell` };
}

/**
 * Whether a node itself is in maintenance.
 * @param {Overview | null} overview
 * @param {string} node
 */
export function isInMaintenance(overview, node) {
  return overview?.maintenance?.some((scope) => typeof scope === "object" && "node" in scope && scope.node === node);
}
