// Client for the agent's API. An error response is thrown as a `Refusal` with the agent's message.

/** @typedef {{name: string, address: string, voter: boolean, witness?: boolean, session: number | null, owns: string[], silent: boolean, leaving: boolean, ending: boolean, drained?: object}} ClusterNode */
/** @typedef {{name: string, profile: string, leader: string | null, survives: number, warnings: string[], nodes: ClusterNode[]}} Cluster */
/** @typedef {{name: string, state: string, missed: boolean, owner: string | null, token: number | null, since: number | null, reason: string, nodes: string[], out: Record<string, string>, unready?: Record<string, string>, after?: string[], with?: string[], apart_from?: string[]}} PackageSummary */
/** @typedef {{kind: string, severity: string, subject: {packages: string[], nodes: string[]}, cause: string, remedy?: string}} Finding */
/** @typedef {{node: string, stale: boolean, headline: {health: string, sentence: string}, cluster: Cluster | null, packages: PackageSummary[], findings?: Finding[]}} Overview */
/** @typedef {{resource: {name: string, kind: string, on?: string, image?: string, unit?: string, script?: string, agent?: string, command?: string[]}, state: string, detail: string, guarantee: string}} ResourceView */
/** @typedef {{name: string, eligible: boolean, permitted: boolean, why: string, since: number | null, failures?: number, resources?: {name: string, state: string, detail: string}[]}} NodeView */
/** @typedef {{name: string, revision: number, desired: string, state: string, owner: string | null, token: number | null, since: number | null, reason: string, unreached?: boolean, resources: ResourceView[], nodes: NodeView[]}} PackageView */
/** @typedef {{what: string, resource?: string, node?: string, began: number, took: number, why?: string}} Phase */
/** @typedef {{id: number, package: string, kind: string, from?: string, to?: string, since: number, until?: number, away?: number, away_is_lower_bound?: boolean, outcome: string, why: string, reason: string, by: string, phases: Phase[], left_out?: number}} Incident */
/** @typedef {{majority: boolean, survives: number, packages: {package: string, from: string | null, to: string | null, why: string}[]}} Forecast */
/** @typedef {{who: string, role: "viewer" | "operator" | "admin", packages?: string[], no_packages?: boolean}} Asker */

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
   */
  constructor(message, status) {
    super(message);
    this.status = status;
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
  let said = text;
  try {
    said = JSON.parse(text).message ?? text;
  } catch {
    // Not JSON, for example a proxy's error page.
  }
  throw new Refusal(said || `the agent returned HTTP status ${answer.status}`, answer.status);
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
export async function get(path) {
  return (await request(path)).json();
}

/**
 * Like `get`, but retries network and server errors: an action can move an address or the leadership while it is followed.
 * @param {string} path
 * @returns {Promise<any>}
 */
export async function poll(path) {
  const deadline = performance.now() + RETRY_MS;
  for (;;) {
    try {
      return await get(path);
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
 * @param {(why: string | null) => void} lost Called with the error of a failed request, and with null after a success.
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
      lost(error instanceof Refusal ? error.message : "the agent is unreachable");
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
  }
}
