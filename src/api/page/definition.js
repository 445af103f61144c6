// A package's definition. The agent masks the values that may be secret, except for admins.

import { get, packagePath, Refusal } from "./api.js";
import { h, section } from "./dom.js";
import { prose } from "./words.js";

/** The keys whose numbers are milliseconds. */
const DURATION = /^(every|failback_after|monitor|start|stop|time|restart_window|(\w+_)?timeout)$/;

/**
 * The section is collapsed, so that opening a panel does not put an admin's secrets on the screen. Returns null on the
 * listeners without authentication, which serve no definitions.
 * @param {import("./api.js").PackageView} view
 */
export async function definition({ name }) {
  try {
    // A stale read also works without quorum.
    /** @type {import("pkgctl-api").PackageDetail} */
    const detail = await get(packagePath(name, "?stale=true"));
    const { resources, ...settings } = detail.definition;
    const blocks = resources.map(({ name, ...rest }) => [`\nresource ${name}`, ...lines(rest, "  ")]);
    return h(
      "details",
      { class: "definition", "data-key": "definition" },
      h("summary", {}, h("h3", {}, "Definition")),
      h(
        "p",
        {},
        h("small", {}, prose(`Revision ${detail.view.revision}; \`pkgctl show ${name}\` prints it as a file.`)),
      ),
      h("pre", {}, [...lines(settings, ""), ...blocks.flat()].join("\n")),
    );
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    return error.status === 404 ? null : section("Definition", h("p", { class: "alarm" }, prose(error.message)));
  }
}

/**
 * One line per setting, with nested settings indented.
 * @param {object} settings
 * @param {string} indent
 * @returns {string[]}
 */
function lines(settings, indent) {
  return Object.entries(settings).flatMap(([key, value]) => {
    if (value === null) return [];
    if (typeof value === "object" && !Array.isArray(value)) return [`${indent}${key}:`, ...lines(value, `${indent}  `)];
    return `${indent}${key}: ${shown(key, value)}`;
  });
}

/**
 * @param {string} key
 * @param {unknown} value
 */
function shown(key, value) {
  if (Array.isArray(value)) return `[${value.map((item) => JSON.stringify(item)).join(", ")}]`;
  if (typeof value !== "number" || !DURATION.test(key)) return String(value);
  return value % 1000 === 0 ? `${value / 1000}s` : `${value}ms`;
}
