// Requests and WebSockets to the dashboard's server, and the state of the connection.

import { Store } from "./store.js";

/** @typedef {Record<string, any>} Json */

/** The dashboard's address, with a slash at its end. A proxy may publish it under a path. */
export const ROOT = new URL("../..", import.meta.url);
/** Dashboards under different paths of one host share the storage. */
const STORAGE_KEY = `corten.session${ROOT.pathname.slice(0, -1)}`;
const PROBE_INTERVAL_MS = 1500;

export const sessionKey = new Store(localStorage.getItem(STORAGE_KEY) ?? "");
addEventListener("storage", () => sessionKey.set(localStorage.getItem(STORAGE_KEY) ?? ""));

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

/** @param {string} key */
function setSessionKey(key) {
  localStorage.setItem(STORAGE_KEY, key);
  sessionKey.set(key);
}

/** @param {string} secret a one-time code or a token */
export async function signIn(secret) {
  setSessionKey((await send("/ui/sign-in", { body: { secret } })).key);
}

export async function signOut() {
  await send("/ui/session", { method: "DELETE" }).finally(() => setSessionKey(""));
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
async function send(path, options) {
  const { body, method = body ? "POST" : "GET", contentType = "application/json", signal } = options;
  const headers = {
    accept: options.accept ?? "application/json",
    authorization: `Bearer ${sessionKey.value}`,
    "content-type": contentType,
  };
  let response, text;
  try {
    response = await fetch(ROOT + path.slice(1), { method, headers, body: JSON.stringify(body), signal });
    text = await response.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new ApiError({ code: 502, reason: "Unreachable", message: "corten dashboard does not respond" });
  }
  if (response.ok) return JSON.parse(text);
  const status = text.startsWith("{") ? JSON.parse(text) : {};
  throw new ApiError({ code: response.status, reason: status.reason, message: status.message ?? text });
}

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
    throw error;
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
    setSessionKey("");
  } else if (error.code === 401) {
    // This ends a session whose token has expired.
    request("/ui/session").catch(() => {});
  } else if (error.reason === "Unreachable" && !outage.value) {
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
    if (error?.reason !== "Unreachable") break;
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
