// The audit trail: the latest changes that users have made.

import { get, Refusal } from "./api.js";
import { h, section } from "./dom.js";
import { plain, prose, when } from "./words.js";

const PERIOD_MS = 7 * 24 * 60 * 60 * 1000;
const SHOWN_MAX = 200;

/** @type {Record<string, string>} What a user has done, by event name. The package or node follows. */
const ACTIONS = {
  adopted: "adopted a copy of",
  ca_replaced: "replaced the CA",
  ca_rotation: "rotated the CA",
  capacities: "set the capacities of",
  certificate: "issued a certificate",
  cleared: "cleared a failure of",
  created: "created the cluster",
  ending: "announced or cancelled the shutdown of",
  fence_confirmed: "confirmed the power-off of",
  fence_deleted: "deleted the fence devices of",
  fence_ordered: "requested fencing of",
  fence_set: "set the fence devices of",
  gives_way: "displaced",
  joined: "added the node",
  key: "rotated the datagram key",
  maintained: "ended the maintenance of",
  maintenance: "started the maintenance of",
  moving: "requested a move of",
  operator: "changed a remote user",
  profile: "changed the timing profile",
  ready: "found a standby ready for",
  rebuilding: "rebuilt a copy of",
  removing: "began to remove",
  restart: "restarted",
  revoked: "revoked a remote user",
  run: "started",
  seeded: "seeded",
  standalone: "forced standalone mode on",
  token: "issued a join token",
  token_cancelled: "cancelled a join token",
  two_node: "changed two-node mode",
  unready: "found a standby not ready for",
  whole: "ended standalone mode",
};

/** Returns null on the listeners without authentication, which serve no audit trail. */
export async function auditTrail() {
  const heading = "Changes in the last 7 days";
  try {
    // The additional event shows whether there are more.
    /** @type {import("pkgctl-api").Event[]} */
    const events = await get(`v1/audit?last_ms=${PERIOD_MS}&limit=${SHOWN_MAX + 1}`);
    const items = events.slice(-SHOWN_MAX).reverse().map(item);
    const more = `Showing only the latest ${SHOWN_MAX} changes; \`pkgctl history --changes\` lists all of them.`;
    return section(
      heading,
      items.length > 0 ? h("ol", { class: "incidents changes" }, items) : h("p", {}, "No changes."),
      events.length > SHOWN_MAX && h("p", { class: "cut" }, prose(more)),
    );
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    return error.status === 404 ? null : section(heading, h("p", { class: "alarm" }, prose(error.message)));
  }
}

/** @param {import("pkgctl-api").Event} event */
function item({ index, wall, by, what, why, package: name, node }) {
  const action = ACTIONS[what] ?? plain(what);
  const subject = name ?? node ?? (what === "maintenance" || what === "maintained" ? "the cluster" : "");
  const text = `: ${[action, subject].join(" ").trim()} (${why})`;
  return h("li", { "data-key": `${index} ${what} ${subject}` }, when(wall), " ", h("strong", {}, by), prose(text));
}
