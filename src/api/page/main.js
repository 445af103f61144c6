// Entry point of the web UI. The URL fragment selects the detail panel, and all views update automatically.

import { follow, get, Refusal, signIn } from "./api.js";
import { listen, show, showLost } from "./board.js";
import { byId, fill, h } from "./dom.js";
import { showFindings } from "./findings.js";
import { showAll } from "./history.js";
import { showNode } from "./node.js";
import { showPackage } from "./package.js";
import { patch } from "./patch.js";
import { prose, refreshTimes } from "./words.js";

/** @typedef {import("./api.js").Overview} Overview */

/** Refresh interval of relative times. */
const TICK_MS = 5_000;
/** Refresh interval of the log and the history, which change without the overview. */
const REFRESH_MS = 2_000;

/** @type {Overview | null} */
let overview = null;
/** @type {import("./api.js").Asker} */
let asker = { who: "", role: "viewer", now: 0 };
/** The last log entry that the agent had applied when the history was last refreshed. */
let applied = 0;
/** Sequence number of the latest panel render, so that a late response does not overwrite a newer one. */
let wanted = 0;
/** Whether the panel is being rendered, and whether it must be rendered again afterwards. */
let [busy, again] = [false, false];
/** Where the focus was before the panel was opened. */
let before = "";

/**
 * Renders the panel that the URL fragment selects. The content stays detached until it is complete.
 * @param {boolean} opened True if the user has just opened the panel, false for a refresh.
 */
async function panel(opened) {
  // Let a render finish, or frequent changes would keep the panel from ever updating.
  again = busy && !opened;
  if (again) return;
  busy = true;
  await draw(opened);
  busy = false;
  if (again) panel(false);
}

/** @param {boolean} opened */
async function draw(opened) {
  const place = byId("panel");
  const [, kind = "", given = ""] = /^#(package|node|history)(?:\/(.*))?$/.exec(location.hash) ?? [];
  const name = given.includes("%") ? given : decodeURIComponent(given);
  const turn = ++wanted;
  byId("to-history").toggleAttribute("aria-current", kind === "history");
  byId("to-board").toggleAttribute("aria-current", kind !== "history");
  document.body.classList.toggle("has-panel", kind !== "");
  place.hidden = kind === "";
  if (kind === "" || !overview) return;
  const next = h("div");
  try {
    if (kind === "package") await showPackage(next, name, overview, asker);
    else if (kind === "node") await showNode(next, name, overview, asker);
    else await showAll(next, overview);
  } catch (error) {
    if (!opened && !(error instanceof Refusal)) return;
    fill(
      next,
      h("h2", { tabindex: "-1" }, name),
      h("p", { class: "alarm" }, prose(error instanceof Error ? error.message : String(error))),
    );
  }
  if (turn !== wanted) return;
  const old = opened ? null : place.querySelector(".log pre");
  const wasAtEnd = !old || old.scrollHeight - old.scrollTop - old.clientHeight < 2;
  const hadFocus = place.contains(document.activeElement);
  if (opened) fill(place);
  patch(place, h("a", { class: "close", href: "#packages", "aria-label": "Close" }, "×"), next);
  const log = place.querySelector(".log pre");
  if (log && (wasAtEnd || log !== old)) log.scrollTop = log.scrollHeight;
  // If the focused button is gone, the title takes the focus, and not another button.
  if (opened || (hadFocus && !place.contains(document.activeElement))) focusPanel(opened);
}

/** @param {boolean} scrolls Whether to bring the title into view. */
function focusPanel(scrolls) {
  /** @type {HTMLElement | null} */ (document.querySelector("#panel h2"))?.focus({ preventScroll: !scrolls });
}

async function refresh() {
  if (document.hidden || document.body.classList.contains("lost")) return;
  if (location.hash === "#history") {
    // The agent reads the history from disk, so it is fetched only after a change.
    const progress = await get("v1/changes").catch(() => null);
    if (!progress || progress.applied === applied) return;
    applied = progress.applied;
  } else if (!document.querySelector("#panel:not([hidden]) .log")) {
    return;
  }
  panel(false);
}

/** @param {Overview} now */
function changed(now) {
  const first = overview === null;
  if (!asker.who) loadIdentity();
  overview = now;
  show(now);
  showFindings(now);
  panel(first);
}

/** @param {Error | null} error */
function lost(error) {
  const was = document.body.classList.contains("lost");
  document.body.classList.toggle("lost", error !== null);
  if (error === null) {
    if (was && overview) changed(overview);
  } else if (error instanceof Refusal && error.status < 500) {
    showLost("No access", `This page has no access, which says nothing about the cluster's health: ${error.message}`);
  } else {
    const title = `No status from ${overview?.node ?? "the agent"}`;
    showLost(title, `${title}: ${error.message}. This page may be out of date. Retrying every second.`);
  }
}

function close() {
  if (location.hash) location.hash = "#packages";
  /** @type {HTMLElement | null} */ (document.querySelector(`#packages a[href="${CSS.escape(before)}"]`))?.focus();
}

document.addEventListener("click", (event) => {
  const link = /** @type {Element} */ (event.target).closest("#packages a");
  if (link) before = link.getAttribute("href") ?? "";
});
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape" && !document.querySelector("dialog[open]")) close();
  // A key that is held down must not press the next button that gets the focus.
  if (event.key === "Enter" && event.repeat) event.preventDefault();
});
addEventListener("hashchange", () => panel(true));
addEventListener("refresh", () => panel(false));
byId("act").addEventListener("close", () => {
  // The next dialog may already be open.
  if (byId("act").hasAttribute("open")) return;
  // This also stops following the action.
  fill(byId("act"));
  // The button that opened the dialog may be gone.
  if (!byId("panel").contains(document.activeElement)) focusPanel(false);
});
setInterval(refresh, REFRESH_MS);
setInterval(refreshTimes, TICK_MS);
listen();

/** Fetches the user's identity and role. Called on each update until it succeeds. */
async function loadIdentity() {
  try {
    asker = await get("v1/whoami");
    byId("who").textContent = asker.role === "viewer" ? `${asker.who} (read-only)` : asker.who;
  } catch {
    // The UI stays read-only until a later attempt succeeds.
  }
}

await signIn();
await loadIdentity();
follow(changed, lost);
