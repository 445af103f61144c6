// Operator actions: their buttons, and the dialog that previews them.

import { get, packagePath } from "./api.js";
import { byId, fill, h } from "./dom.js";
import { pastOf } from "./history.js";
import { perform } from "./outcome.js";
import { count, duration, prose } from "./words.js";

/** @typedef {import("./api.js").PackageView} PackageView */
/** @typedef {import("./api.js").Forecast} Forecast */
/** @typedef {import("./api.js").Asker} Asker */

/**
 * An action that the user can confirm.
 * @typedef {object} Act
 * @property {PackageView} [view] The package that it may move.
 * @property {string} title The title of the confirmation dialog.
 * @property {string} verb The label of the confirmation button.
 * @property {string} [plan] The query that previews it.
 * @property {string} [note] Additional text for the preview.
 * @property {string} path The request path.
 * @property {unknown} body The request body.
 * @property {string} [method] POST by default.
 * @property {Partial<import("pkgctl-api").Action>} operation What `v1/outcome` needs besides the response to the request.
 * @property {() => Promise<string[]>} [advise] Fetches warnings to show with a success.
 */

/** Maximum number of packages that a preview lists by name. */
const NAMED_MAX = 12;

/**
 * Whether the user may operate a package.
 * @param {Asker} asker
 * @param {string} name
 */
export function may(asker, name) {
  const isCovered = asker.packages?.includes(name) ?? !asker.no_packages;
  return asker.role === "admin" || (asker.role === "operator" && isCovered);
}

/**
 * The buttons that apply to a package in its current state.
 * @param {PackageView} view
 * @param {Asker} asker
 * @param {import("./dom.js").Child[]} more Further buttons for the same row.
 */
export function buttons(view, asker, more) {
  const { name, owner, state } = view;
  if (!may(asker, name)) return null;
  /** @type {Act} */
  const run = {
    view,
    title: `Run ${name}?`,
    verb: "Run package",
    plan: `run=${name}`,
    path: packagePath(name, "/run"),
    body: {},
    operation: { operation: "run", package: name },
  };
  /** @type {Act} */
  const halt = {
    view,
    title: `Stop ${name} everywhere?`,
    verb: "Stop package",
    plan: `halt=${name}`,
    path: packagePath(name, "/stop"),
    body: { scope: "everywhere" },
    operation: { operation: "halt", package: name },
  };
  // A package that waits for a halted dependency has the state `halted` too, but starts with that dependency.
  const halted = view.desired === "halted";
  const again = halted || view.nodes.some((node) => !node.permitted);
  return h(
    "p",
    { class: "acts", "data-key": "acts" },
    again && button(halted || state === "halted" ? "Run" : "Retry on all nodes", run),
    more,
    !halted && owner && leaveButton(view, owner),
    !halted && button("Stop everywhere", halt, "destructive"),
  );
}

/**
 * @param {PackageView} view
 * @param {string} owner
 */
function leaveButton(view, owner) {
  const { name } = view;
  /** @type {Act} */
  const stop = {
    view,
    title: `Stop ${name} on ${owner}?`,
    verb: "Stop package",
    plan: `stop=${name}&node=${owner}`,
    path: packagePath(name, "/stop"),
    body: { scope: { node: owner } },
    operation: { operation: "stop", package: name },
  };
  return button(`Stop on ${owner}`, stop);
}

/**
 * @param {PackageView} view
 * @param {import("./api.js").NodeView} node
 * @param {Asker} asker
 */
export function moveButton(view, node, asker) {
  if (!view.owner || !may(asker, view.name)) return null;
  const { name } = view;
  /** @type {Act} */
  const move = {
    view,
    title: `Move ${name} to ${node.name}?`,
    verb: "Move package",
    plan: `move=${name}&node=${node.name}`,
    path: packagePath(name, "/move"),
    body: { to: node.name },
    operation: { operation: "move" },
  };
  return button("Move here", move);
}

/**
 * @param {string} words
 * @param {Act} act
 * @param {string} [style]
 */
export function button(words, act, style) {
  // With the key, an update never turns the focused button into another one.
  return h("button", { type: "button", class: style, "data-key": words, click: () => preview(act) }, words);
}

/**
 * Renders a forecast: which packages move where, and why.
 * @param {Forecast} forecast
 */
export function renderForecast({ majority, survives, packages, staying = [] }) {
  const named = packages.slice(0, NAMED_MAX).map(({ package: name, from, to, why }) => {
    const starts = from === to ? `restarts on ${to}` : from ? `moves from ${from} to ${to}` : `starts on ${to}`;
    const way = to ? starts : from ? `stops on ${from} and does not start elsewhere` : "does not run on any node";
    return h("li", { class: to ? "" : "nowhere" }, h("b", {}, name), ` ${way}`, why && h("small", {}, prose(why)));
  });
  const stay = staying
    .slice(0, NAMED_MAX)
    .map(({ package: name, why }) =>
      h("li", { class: "nowhere" }, h("b", {}, name), " cannot move, and stays", h("small", {}, prose(why))),
    );
  const rest = packages.length - named.length;
  const nowhere = packages.filter((one) => !one.to).length;
  const spare =
    survives === 0
      ? "Afterwards, one node failure would stop the cluster."
      : `Afterwards, the cluster can tolerate ${count(survives, "node failure")}.`;
  return h(
    "div",
    { class: "forecast" },
    !majority &&
      h(
        "p",
        { class: "alarm" },
        // Only in two-node mode do packages outlast the loss of quorum.
        nowhere === 0
          ? "The cluster would lose quorum: no failover and no changes would be possible without an operator."
          : "The cluster would lose quorum: packages would stop and no changes would be possible.",
      ),
    staying.length > 0 && [
      h("p", { class: "alarm" }, `${count(staying.length, "package")} would stay on the node.`),
      h("ul", {}, stay, staying.length > stay.length && h("li", {}, `and ${staying.length - stay.length} more`)),
    ],
    packages.length === 0 && staying.length === 0 && h("p", {}, "No packages are affected."),
    packages.length > NAMED_MAX &&
      h("p", {}, `${count(packages.length, "package")} would move or stop; ${nowhere} would not run on any node.`),
    h("ul", {}, named, rest > 0 && h("li", {}, `and ${rest} more`)),
    majority && h("p", {}, h("small", {}, spare)),
  );
}

/**
 * Previews an action, and performs it when the user confirms.
 * @param {Act} act
 */
async function preview(act) {
  const dialog = /** @type {HTMLDialogElement} */ (byId("act"));
  const close = h("button", { type: "button", click: () => dialog.close() }, "Cancel");
  const body = h("div", { class: "content", "aria-live": "polite" }, "Loading preview …");
  const choices = h("p", { class: "acts" }, close);
  // The title has the focus, so that no key confirms by accident, and a long preview opens at its beginning.
  fill(dialog, h("h2", { id: "act-title", tabindex: "-1", autofocus: true }, act.title), body, choices);
  dialog.showModal();
  const confirm = () => {
    const steps = h("ol", { class: "steps" });
    fill(body, steps);
    close.textContent = "Close";
    fill(choices, close);
    close.focus();
    perform(act, steps);
  };
  try {
    /** @type {Forecast | null} */
    const forecast = act.plan ? await get(`v1/plan?${act.plan}`) : null;
    const downtime = forecast?.packages.some((one) => one.to) && (await lastDowntime(act));
    fill(body, act.note && h("p", {}, act.note), forecast && renderForecast(forecast), downtime);
    choices.prepend(h("button", { type: "button", class: "go", click: confirm }, act.verb));
  } catch (error) {
    const message = error instanceof Error ? error.message : String(error);
    fill(body, h("p", { class: "alarm" }, h("b", {}, "Not possible now: "), prose(message)));
    close.textContent = "Close";
  }
}

/**
 * Renders the downtime of the package's last switchover.
 * @param {Act} act
 */
async function lastDowntime({ view }) {
  if (!view?.owner) return null;
  const moved = (await pastOf(view)).find((incident) => incident.kind === "move" && incident.away !== undefined);
  return moved?.away === undefined
    ? null
    : h("p", {}, h("small", {}, `The last switchover caused ${duration(moved.away)} of downtime.`));
}
