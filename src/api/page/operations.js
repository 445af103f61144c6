// Buttons for routine operations: drain, maintenance and restart.

import { button, may } from "./acts.js";
import { get, packagePath } from "./api.js";
import { h } from "./dom.js";

/** @typedef {import("./api.js").Asker} Asker */
/** @typedef {import("./api.js").ClusterNode} ClusterNode */
/** @typedef {import("./api.js").PackageView} PackageView */

/**
 * @param {ClusterNode} node
 * @param {Asker} asker
 */
export async function nodeButtons(node, asker) {
  if (asker.role !== "admin" || node.witness) return null;
  const path = `v1/nodes/${encodeURIComponent(node.name)}`;
  const maintenance = await maintenanceButton("node", node.name, path, node.owns);
  return h("p", { class: "acts" }, node.drained ? undrainButton(node, path) : drainButton(node, path), maintenance);
}

/**
 * @param {PackageView} view
 * @param {Asker} asker
 */
export async function packageButtons(view, asker) {
  if (!may(asker, view.name)) return [];
  const maintenance = await maintenanceButton("package", view.name, packagePath(view.name), [view.name]);
  return [view.state === "running" && restartButton(view), maintenance];
}

/** @param {PackageView} view */
function restartButton({ name, owner }) {
  return button("Restart", {
    title: `Restart ${name}?`,
    verb: "Restart package",
    note: `${name} stops and starts again on ${owner}. It is unavailable meanwhile, as are packages that depend on it.`,
    path: packagePath(name, "/restart"),
    body: {},
    operation: { operation: "restart", package: name },
  });
}

/**
 * @param {ClusterNode} node
 * @param {string} path
 */
function drainButton({ name }, path) {
  return button("Drain", {
    title: `Drain ${name}?`,
    verb: "Drain node",
    note: `No packages are assigned to ${name} until it is undrained.`,
    plan: `drain=${name}`,
    path: `${path}/drain`,
    body: {},
    operation: { operation: "drain", node: name },
    advise: async () => {
      /** @type {import("pkgctl-api").Status | null} */
      const status = await get("v1/status").catch(() => null);
      if (!status?.needed_voters)
        return [`Check \`pkgctl status\` before you shut down ${name}: quorum may depend on it.`];
      return status.needed_voters.includes(name) ? [`Do not shut down ${name}: quorum depends on its vote.`] : [];
    },
  });
}

/**
 * @param {ClusterNode} node
 * @param {string} path
 */
function undrainButton({ name }, path) {
  return button("Undrain", {
    title: `Undrain ${name}?`,
    verb: "Undrain node",
    note: `Packages can be assigned to ${name} again.`,
    plan: `undrain=${name}`,
    path: `${path}/undrain`,
    body: {},
    operation: { operation: "undrain", node: name },
  });
}

/**
 * Starts or ends maintenance, whichever applies.
 * @param {"node" | "package"} kind
 * @param {string} name
 * @param {string} path
 * @param {string[]} affected The packages that maintenance would cover.
 */
async function maintenanceButton(kind, name, path, affected) {
  /** @type {import("pkgctl-api").Maintenance[]} */
  const current = await get("v1/maintenance");
  const request = { path: `${path}/maintenance`, body: {} };
  const scope = kind === "node" ? { node: name } : { package: name };
  if (current.some((one) => JSON.stringify(one.scope) === JSON.stringify(scope))) {
    return button("End maintenance", {
      ...request,
      title: `End the maintenance of ${name}?`,
      verb: "Turn maintenance off",
      plan: `${kind === "node" ? "resume_node" : "resume"}=${name}`,
      method: "DELETE",
      operation: { operation: "end_maintenance", scope },
    });
  }
  const effects = [
    kind === "node" && `no packages are assigned to ${name}`,
    affected.length > 0 && `${affected.join(", ")} will not be started, stopped, restarted or failed over`,
  ];
  return button("Start maintenance", {
    ...request,
    title: `Put ${name} in maintenance?`,
    verb: "Turn maintenance on",
    note: `Nothing stops now. Until you end the maintenance, ${effects.filter(Boolean).join(", and ")}.`,
    operation: { operation: "begin_maintenance", scope },
  });
}
