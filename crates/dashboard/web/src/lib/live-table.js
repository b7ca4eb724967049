// Follows a resource's table over WebSockets, one for each namespace, and reconnects.

import { useLayoutEffect, useMemo } from "preact/hooks";
import { ApiError, kubernetes, noteFailure, openSocket, outage } from "./api.js";
import { polls, useRedraw } from "./hooks.js";
import { collectionPath } from "./resources.js";
import { Rows } from "./rows.js";

const RETRY_MS = 2000;

/** @typedef {{rows: Rows, pending: Set<string>, errors: Map<string, ApiError>}} LiveTable */

/**
 * @param {LiveTable} table
 * @param {string} path
 * @param {boolean} canWatch
 * @param {() => void} changed
 * @returns {() => void} stops following
 */
function follow(table, path, canWatch, changed) {
  /** @type {WebSocket | undefined} */
  let socket;
  let timer = 0;
  /** After an error that only a change of the cluster ends, such as Forbidden. */
  let waitsForPoll = false;
  const connect = () => {
    waitsForPoll = false;
    // After each failed WebSocket, Firefox delays the next one further, by up to a minute.
    if (outage.value) return void (timer = setTimeout(connect, RETRY_MS));
    /** @type {ApiError | undefined} */
    let error;
    socket = openSocket(`/ui/table?${new URLSearchParams({ path, watch: String(canWatch) })}`);
    socket.onmessage = (event) => {
      const message = JSON.parse(event.data);
      if (message.error) {
        error = new ApiError(message.error);
        noteFailure(error);
        table.errors.set(path, error);
        table.pending.delete(path);
      } else {
        table.rows.apply(path, message, Date.now());
        if (message.endsList) [table.pending, table.errors].forEach((paths) => paths.delete(path));
      }
      changed();
    };
    socket.onclose = () => {
      // A socket does not say why it failed. A request reports a lost session or connection.
      if (!error) kubernetes("/version").catch(() => {});
      waitsForPoll = Boolean(error && error.code < 500);
      if (!waitsForPoll) timer = setTimeout(connect, RETRY_MS);
    };
  };
  connect();
  const unsubscribe = polls.subscribe(() => waitsForPoll && connect());
  return () => {
    unsubscribe();
    clearTimeout(timer);
    if (!socket) return;
    socket.onclose = socket.onmessage = null;
    socket.close();
  };
}

/**
 * @param {import("./resources.js").Resource | undefined} resource
 * @param {string[]} namespaces all if there are none
 * @param {{labelSelector?: string, fieldSelector?: string}} [selectors]
 * @returns {{rows: Rows, loading: boolean, errors: ApiError[]}}
 */
export function useLiveTable(resource, namespaces, selectors = {}) {
  const scopes = resource?.namespaced && namespaces.length ? namespaces : [""];
  const paths = resource ? scopes.map((namespace) => collectionPath(resource, namespace, selectors)) : [];
  /** @type {LiveTable} */
  const table = useMemo(() => ({ rows: new Rows(), pending: new Set(paths), errors: new Map() }), [paths.join(" ")]);
  const redraw = useRedraw();
  useLayoutEffect(() => {
    // Drawing waits for a frame, so a hidden tab does no work.
    let frame = 0;
    const changed = () => (frame ||= requestAnimationFrame(() => ((frame = 0), redraw())));
    const stops = paths.map((path) => follow(table, path, Boolean(resource?.verbs.includes("watch")), changed));
    return () => stops.forEach((stop) => stop());
  }, [table]);
  return { rows: table.rows, loading: table.pending.size > 0, errors: [...table.errors.values()] };
}
