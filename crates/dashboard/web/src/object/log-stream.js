// Reads the logs of several containers into one buffer.

import { useLayoutEffect, useMemo } from "preact/hooks";
import { ApiError, noteFailure, openSocket } from "../lib/api.js";
import { useRedraw } from "../lib/hooks.js";
import { MAX_LINES, TAIL_LINES, keyOf } from "./log-buffer.js";
import { LogDecoder } from "./log-decoder.js";

/** @typedef {import("./log-buffer.js").Source} Source */
/** @typedef {import("./log-buffer.js").LogBuffer} LogBuffer */
/** @typedef {{stop: () => void, failure: string}} Reader */

const DRAW_INTERVAL_MS = 100;
const MAX_RETRY_MS = 15000;
/** RFC 6455's code for a connection that has ended without a Close frame. */
const ABNORMAL_CLOSURE = 1006;

/**
 * Reads one log. While following, it resumes after the container restarts or the connection breaks.
 * @param {Source} source
 * @param {boolean} previous
 * @param {LogBuffer} buffer
 * @param {() => void} changed
 * @returns {Reader}
 */
function read(source, previous, buffer, changed) {
  /** @type {WebSocket} */
  let socket;
  const { resumesAfter, isKnown } = buffer.snapshot(source);
  let [timer, retryMs, lastTime] = [0, 1000, resumesAfter];
  const stop = () => {
    clearTimeout(timer);
    socket.onclose = socket.onmessage = null;
    socket.close();
  };
  const reader = { stop, failure: "" };
  const connect = () => {
    const query = new URLSearchParams({
      container: source.container,
      timestamps: "true",
      // If more lines than the buffer holds were missed, the older ones go, and so no gap remains.
      tailLines: String(lastTime ? MAX_LINES : TAIL_LINES),
    });
    query.set(previous ? "previous" : "follow", "true");
    if (lastTime) query.set("sinceTime", `${lastTime.slice(0, 19)}Z`);
    const path = `/api/v1/namespaces/${source.namespace}/pods/${source.pod}/log?${query}`;
    const decoder = new LogDecoder(lastTime);
    let failure = "";
    /** @param {import("./log-line.js").LogLine[]} lines */
    const add = (lines) => {
      lastTime = decoder.lastTime;
      if (lines.length) retryMs = 1000;
      buffer.add(
        source,
        lines.filter((line) => !isKnown(line)),
      );
      reader.failure = failure;
      changed();
    };
    socket = openSocket(`/ui/log?${new URLSearchParams({ path })}`);
    socket.onmessage = ({ data }) => {
      if (typeof data === "string") {
        const error = new ApiError(JSON.parse(data).error);
        noteFailure(error);
        failure = error.message;
        return;
      }
      add(decoder.push(data));
    };
    socket.onclose = ({ code }) => {
      const isComplete = !failure && code !== ABNORMAL_CLOSURE;
      const rest = isComplete ? decoder.end() : { lines: [], failure };
      failure = rest.failure;
      add(rest.lines);
      if (!previous || failure || !isComplete)
        timer = setTimeout(connect, (retryMs = Math.min(2 * retryMs, MAX_RETRY_MS)));
    };
  };
  connect();
  return reader;
}

/**
 * Fills the buffer. Sources can come and go, as pods do in a rollout.
 * @param {LogBuffer} buffer
 * @param {Source[]} sources
 * @param {boolean} previous
 * @param {string} selection when it changes, the logs are read again for the lines that the buffer has dropped
 * @returns {string[]} errors
 */
export function useLogs(buffer, sources, previous, selection) {
  const redraw = useRedraw();
  const readers = useMemo(() => /** @type {Map<string, Reader>} */ (new Map()), [buffer, selection]);
  const keys = sources.map(keyOf);
  useLayoutEffect(() => () => readers.forEach(({ stop }) => stop()), [readers]);
  useLayoutEffect(() => {
    let timer = 0;
    const changed = () => (timer ||= setTimeout(() => ((timer = 0), redraw()), DRAW_INTERVAL_MS));
    for (const [key, { stop }] of readers) {
      if (keys.includes(key)) continue;
      stop();
      readers.delete(key);
    }
    for (const source of sources) {
      if (!readers.has(keyOf(source))) readers.set(keyOf(source), read(source, previous, buffer, changed));
    }
  }, [readers, keys.join()]);
  return [...new Set(keys.map((key) => readers.get(key)?.failure ?? ""))].filter(Boolean);
}
