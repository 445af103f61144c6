// Client for the agent's API. An error response is thrown as a `Refusal` with the agent's message.

// The type check generates "pkgctl-api" from openapi.json.
/** @typedef {import("pkgctl-api").Node} ClusterNode */
/** @typedef {import("pkgctl-api").Overview} Overview */
/** @typedef {Overview["packages"][number]} PackageSummary */
/** @typedef {import("pkgctl-api").Findings[number]} Finding */
/** @typedef {import("pkgctl-api").Package} PackageView */
/** @typedef {PackageView["resources"][number]} ResourceView */
/** @typedef {PackageView["nodes"][number]} NodeView */
/** @typedef {import("pkgctl-api").Incident} Incident */
/** @typedef {Incident["phases"][number]} Phase */
/** @typedef {import("pkgctl-api").Forecast} Forecast */
/** @typedef {import("pkgctl-api").Asker} Asker */

/** How long a long poll waits for a change. */
const QUIET_MS = 4_000;
/** Additional time allowed for a response before the agent counts as unreachable. */
const LATE_MS = 5_000;
/** Delay before a failed request is retried. */
const PAUSE_MS = 1_000;
/** How long a failed request is retried while an action is followed. */
const RETRY_MS = 30_000;

/** The request header, and the storage key, of the secret that `pkgctl ui` requires. */
const SECRET = "x-pkgctl-secret";

/** The page's secret; none on the listeners without authentication. */
let secret = "";

/** How far this machine's clock is behind the agent's. */
let clockAhead = 0;

/** The agent's time now, in milliseconds since 1970. */
export function now() {
  return Date.now() + clockAhead;
}

/** Exchanges the one-time token in the URL for the secret. Unlike a cookie, local storage is private to this port. */
export async function signIn() {
  const token = new URLSearchParams(location.search).get("token");
  try {
    if (token) {
      history.replaceState(null, "", location.pathname + location.hash);
      secret = await (await request("session", { method: "POST", headers: { [SECRET]: token } })).text();
      localStorage.setItem(SECRET, secret);
    }
    secret = localStorage.getItem(SECRET) ?? "";
  } catch {
    // Without storage the secret lasts until a reload. Without a secret, the next request shows why access is denied.
  }
}

/** An error response. */
export class Refusal extends Error {
  /**
   * @param {string} message
   * @param {number} status
   * @param {string} [code] The API's error code.
   */
  constructor(message, status, code) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/**
 * @param {string} path
 * @param {RequestInit} [how]
 * @param {number} [within]
 * @returns {Promise<Response>}
 */
async function request(path, how = {}, within = QUIET_MS) {
  const headers = { ...(secret && { [SECRET]: secret }), ...how.headers };
  const signal = AbortSignal.timeout(within + LATE_MS);
  const answer = await fetch(path, { ...how, headers, signal, cache: "no-store" });
  const date = Date.parse(answer.headers.get("date") ?? "");
  // The header counts whole seconds.
  if (date && Math.abs(date - now()) > 2_000) clockAhead = date - Date.now();
  if (answer.ok || answer.status === 304) return answer;
  const text = await answer.text();
  /** @type {Partial<import("pkgctl-api").Failure>} */
  let failure = {};
  try {
    failure = JSON.parse(text) ?? {};
  } catch {
    // Not JSON, for example a proxy's error page.
  }
  const message = failure.message ?? text.trim();
  throw new Refusal(message || `the agent returned HTTP status ${answer.status}`, answer.status, failure.code);
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
export async function get(path) {
  return (await request(path)).json();
}

/**
 * Repeats a read after network and server errors: an action can move an address or the leadership while it is followed.
 * @template T
 * @param {() => Promise<T>} read
 * @returns {Promise<T>}
 */
export async function retrying(read) {
  const deadline = performance.now() + RETRY_MS;
  for (;;) {
    try {
      return await read();
    } catch (error) {
      if ((error instanceof Refusal && error.status < 500) || performance.now() > deadline) throw error;
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
  }
}

/**
 * Fetches plain text, such as the tail of a log.
 * @param {string} path
 * @returns {Promise<string>}
 */
export async function text(path) {
  return (await request(path)).text();
}

/**
 * Sends a change request with a JSON body.
 * @param {string} path
 * @param {unknown} body
 * @param {string} [method]
 * @returns {Promise<any>}
 */
export async function send(path, body, method = "POST") {
  const headers = { "content-type": "application/json" };
  return (await request(path, { method, headers, body: JSON.stringify(body) }, 120_000)).json();
}

/**
 * The API path of a package.
 * @param {string} name
 * @param {string} [rest]
 */
export function packagePath(name, rest = "") {
  return `v1/packages/${encodeURIComponent(name)}${rest}`;
}

/**
 * Follows the overview for as long as the page is open.
 * @param {(overview: Overview) => void} changed
 * @param {(error: Error | null) => void} lost Called with the error of a failed request, and with null after a success.
 */
export async function follow(changed, lost) {
  let tag = "";
  for (;;) {
    try {
      const answer = await request(`v1/overview?within_ms=${QUIET_MS}`, {
        headers: tag ? { "if-none-match": tag } : {},
      });
      lost(null);
      if (answer.status !== 304) {
        tag = answer.headers.get("etag") ?? "";
        changed(await answer.json());
      }
    } catch (error) {
      lost(error instanceof Refusal ? error : new Error("the agent is unreachable"));
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
  }
}
