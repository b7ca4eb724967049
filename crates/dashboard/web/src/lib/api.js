// Requests and WebSockets to the dashboard's server, and the state of the connection.

import { Store } from "./store.js";

/** @typedef {Record<string, any>} Json */

/** The dashboard's address, with a slash at its end. A proxy may publish it under a path. */
export const ROOT = new URL("../..", import.meta.url);
/** Dashboards under different paths of one host share the storage. */
const STORAGE_KEY = `corten.session${ROOT.pathname.slice(0, -1)}`;
const PROBE_INTERVAL_MS = 1500;

/** Is stored in place of a key after Sign out, so that the other tabs can tell that from an expiry. */
const SIGNED_OUT = "signed-out";

export const hasSignedOut = () => localStorage.getItem(STORAGE_KEY) === SIGNED_OUT;
const storedKey = () => (hasSignedOut() ? "" : (localStorage.getItem(STORAGE_KEY) ?? ""));

/** The session that this page uses; empty if it has none. */
export const sessionKey = new Store(storedKey());
/** The session of the last sign-in in any tab. session-gate.js decides whether this page takes it. */
export const latestKey = new Store(storedKey());
addEventListener("storage", ({ key, newValue }) =>
  key === STORAGE_KEY && newValue === SIGNED_OUT ? discardPage() : latestKey.set(storedKey()),
);
// A page that returns from the browser's back/forward cache may have missed those events.
addEventListener("pageshow", ({ persisted }) => {
  if (persisted && hasSignedOut()) discardPage();
  else if (persisted) latestKey.set(storedKey());
});

/** Why the cluster cannot be reached; empty if it can. */
export const outage = new Store("");
/** Counts the ends of outages. Everything that was loaded is loaded again after one. */
export const reconnects = new Store(0);

export class ApiError extends Error {
  /** @param {{code: number, reason?: string, message: string}} status */
  constructor({ code, reason = "", message }) {
    super(message);
    this.code = code;
    this.reason = reason;
  }
}

/** To the page, the time until the next sign-in is an outage: it keeps what it has, and loads again afterwards. */
const SESSION_ENDED = new ApiError({
  code: 502,
  reason: "Unreachable",
  message: "Your session had ended, so this was not done",
});

/**
 * @param {string} path one of the server's ways to sign in
 * @param {unknown} body
 */
export async function signInWith(path, body) {
  localStorage.setItem(STORAGE_KEY, (await send(path, { body })).key);
  latestKey.set(storedKey());
}

export const signIn = (/** @type {string} */ secret) => signInWith("/ui/sign-in", { secret });
export const signInWithLink = (/** @type {string} */ secret) => signInWith("/ui/sign-in", { secret, isFromLink: true });

export async function signOut() {
  await send("/ui/session", { method: "DELETE" }).finally(() => {
    localStorage.setItem(STORAGE_KEY, SIGNED_OUT);
    discardPage();
  });
}

/** @param {string} key of a session that has ended */
function forget(key) {
  if (key && key === storedKey()) localStorage.removeItem(STORAGE_KEY);
  latestKey.set(storedKey());
}

/**
 * @param {string} key
 * @returns {Promise<{user: string, server: string} | undefined>} undefined if that cannot be known
 */
export function describeSession(key) {
  return send("/ui/session", {}, key).catch((error) => void (error.reason === "NoSession" && forget(key)));
}

/** Whether the page is about to be loaded anew, because its user has left. */
export const isDiscarded = new Store(false);

/** Nothing that a user typed or was shown may stay in memory for the next one. */
export function discardPage() {
  isDiscarded.set(true);
  location.reload();
}

/** @typedef {{method?: string, body?: unknown, contentType?: string, accept?: string, signal?: AbortSignal}} Options */

/**
 * @param {string} path
 * @param {Options} options
 * @returns {Promise<any>}
 */
async function send(path, options, key = sessionKey.value) {
  const { body, method = body ? "POST" : "GET", contentType = "application/json", signal } = options;
  const headers = {
    accept: options.accept ?? "application/json",
    authorization: `Bearer ${key}`,
    "content-type": contentType,
  };
  const payload = body instanceof Blob ? body : JSON.stringify(body);
  let response, text;
  try {
    response = await fetch(ROOT + path.slice(1), { method, headers, body: payload, signal });
    text = await response.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw noResponse();
  }
  if (response.ok) return JSON.parse(text);
  const code = response.status;
  const status = text.startsWith("{") ? JSON.parse(text) : {};
  // Each of the dashboard's responses has this header. A proxy in front makes its own while the dashboard is down.
  const isOfProxy = !response.headers.has("cross-origin-resource-policy");
  if (isOfProxy && [502, 503, 504].includes(code)) throw noResponse();
  const message = status.message ?? (isOfProxy ? `A proxy has responded with ${code} ${response.statusText}` : text);
  throw new ApiError({ code, reason: status.reason, message });
}

const noResponse = () =>
  new ApiError({ code: 502, reason: "Unreachable", message: "corten dashboard does not respond" });

/**
 * Sends JSON and returns JSON. The method is POST if there is a body.
 * @param {string} path
 * @param {Options} [options]
 * @returns {Promise<any>}
 */
export async function request(path, options = {}) {
  const key = sessionKey.value;
  try {
    return await send(path, options);
  } catch (error) {
    if (error instanceof ApiError && key === sessionKey.value) noteFailure(error);
    throw error instanceof ApiError && error.reason === "NoSession" ? SESSION_ENDED : error;
  }
}

/**
 * A request to the API server.
 * @param {string} path
 * @param {Options} [options]
 */
export function kubernetes(path, options) {
  return request(`/k8s${path}`, options);
}

/**
 * Sends a merge patch. The server refuses it if another object has taken the name of the one with this uid.
 * @param {string} path
 * @param {string} uid
 * @param {Json} fields
 */
export function patch(path, uid, fields) {
  const body = { metadata: { uid }, ...fields };
  return kubernetes(path, { method: "PATCH", body, contentType: "application/merge-patch+json" });
}

/** @param {ApiError} error */
export function noteFailure(error) {
  if (error.reason === "NoSession") {
    forget(sessionKey.value);
  } else if (error.reason === "Unreachable" && error !== SESSION_ENDED && !outage.value) {
    outage.set(error.message);
    void probeUntilBack();
  }
}

async function probeUntilBack() {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, PROBE_INTERVAL_MS));
    const error = await request("/k8s/version").then(
      () => undefined,
      (error) => error,
    );
    if (error?.reason !== "Unreachable" || error === SESSION_ENDED) break;
    outage.set(error.message);
  }
  outage.set("");
  reconnects.set(reconnects.value + 1);
}

/**
 * @param {string} path
 * @param {string[]} [protocols]
 */
export function openSocket(path, protocols = ["stream"]) {
  const socket = new WebSocket(ROOT.href.replace(/^http/, "ws") + path.slice(1), [
    ...protocols,
    `session.${sessionKey.value}`,
  ]);
  socket.binaryType = "arraybuffer";
  return socket;
}
