// Buttons for routine operations: drain, maintenance and restart.

import { button, may, PATIENCE_MS, until } from "./acts.js";
import { get, packagePath, poll } from "./api.js";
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
    finish: async (index, step, forecast) => {
      const deadline = performance.now() + PATIENCE_MS;
      let [said, after] = ["", index - 1];
      while (performance.now() < deadline) {
        ({ applied: after } = await poll(`v1/changes?after=${after}&within_ms=1000`));
        const rollout = await poll(packagePath(name, "/rollout"));
        if (rollout.began !== index) throw new Error("the restart was superseded by another change");
        if (rollout.failure) throw new Error(rollout.failure);
        if (!rollout.step) return until(name, (now) => now.state === "running", true)(index, step, forecast);
        if (rollout.step !== said) step(rollout.step);
        said = rollout.step;
      }
      return null;
    },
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
    finish: async (index, step, forecast) => {
      for (const moving of forecast?.packages.filter((one) => one.from === name && one.to) ?? []) {
        const hasMoved = (/** @type {PackageView} */ now) => now.owner !== name && now.state === "running";
        const result = await until(moving.package, hasMoved, true)(index, step, forecast);
        if (!result) return null;
        step(result);
      }
      const status = await poll("v1/status");
      /** @type {ClusterNode[]} */
      const nodes = status.cluster.nodes;
      const left = nodes.find((one) => one.name === name)?.owns ?? [];
      if (left.length > 0) throw new Error(`${name} is drained, but still owns ${left.join(", ")}`);
      const warning = status.needed_voters?.includes(name) ? ". Do not shut it down: quorum depends on its vote" : "";
      return `${name} is drained and owns no packages${warning}`;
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
    finish: async () => `${name} is no longer drained`,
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
  /** @type {{scope: {node?: string, package?: string}}[]} */
  const current = await get("v1/maintenance");
  const request = { path: `${path}/maintenance`, body: {} };
  if (current.some(({ scope }) => scope[kind] === name)) {
    return button("End maintenance", {
      ...request,
      title: `End the maintenance of ${name}?`,
      verb: "Turn maintenance off",
      plan: `${kind === "node" ? "resume_node" : "resume"}=${name}`,
      method: "DELETE",
      finish: async () => `the maintenance of ${name} has ended`,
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
    finish: async () => `${name} is in maintenance`,
  });
}
