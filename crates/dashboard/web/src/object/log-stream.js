// Reads the logs of several containers into one buffer, in the order of time.

import { useLayoutEffect, useMemo } from "preact/hooks";
import { ApiError, noteFailure, openSocket } from "../lib/api.js";
import { useRedraw } from "../lib/hooks.js";
import { parseLogLine } from "./log-line.js";

/** @typedef {{namespace: string, pod: string, container: string}} Source */
/** @typedef {import("./log-line.js").LogLine & {id: number, source: Source}} Entry */

export const MAX_LINES = 5000;
const TAIL_LINES = 1000;
const MAX_LINE_LENGTH = 65536;
const DRAW_INTERVAL_MS = 100;
const MAX_RETRY_MS = 15000;

class LogBuffer {
  /** @type {Entry[]} */
  entries = [];
  /**
   * By pod and container: the last error, or an empty text once the log has been read.
   * @type {Map<string, string>}
   */
  outcomes = new Map();
  #nextId = 0;

  /**
   * @param {Source} source
   * @param {import("./log-line.js").LogLine[]} lines
   */
  add(source, lines) {
    for (const line of lines.slice(-MAX_LINES)) this.entries.push({ ...line, source, id: this.#nextId++ });
    this.entries.sort((a, b) => (a.time < b.time ? -1 : Number(a.time > b.time)));
    this.entries.splice(0, this.entries.length - MAX_LINES);
  }
}

const keyOf = (/** @type {Source} */ source) => `${source.pod}/${source.container}`;

/**
 * Reads one log. While following, it resumes after the container restarts or the connection breaks.
 * @param {Source} source
 * @param {boolean} previous
 * @param {LogBuffer} buffer
 * @param {() => void} changed
 * @returns {() => void} stops reading
 */
function read(source, previous, buffer, changed) {
  /** @type {WebSocket} */
  let socket;
  let [timer, retryMs, lastTime] = [0, 1000, ""];
  const connect = () => {
    const query = new URLSearchParams({
      container: source.container,
      timestamps: "true",
      tailLines: String(TAIL_LINES),
    });
    query.set(previous ? "previous" : "follow", "true");
    if (lastTime) query.set("sinceTime", `${lastTime.slice(0, 19)}Z`);
    const path = `/api/v1/namespaces/${source.namespace}/pods/${source.pod}/log?${query}`;
    const [decoder, resumesAfter] = [new TextDecoder(), lastTime];
    let [partial, failure] = ["", ""];
    /** @param {string[]} raw */
    const add = (raw) => {
      const lines = raw.map(parseLogLine).filter((line) => !resumesAfter || line.time > resumesAfter);
      for (const line of lines) lastTime = line.time ||= lastTime;
      if (lines.length) retryMs = 1000;
      buffer.add(source, lines);
      buffer.outcomes.set(keyOf(source), failure);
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
      const raw = (partial + decoder.decode(data, { stream: true })).split("\n");
      partial = raw[raw.length - 1].length > MAX_LINE_LENGTH ? "" : (raw.pop() ?? "");
      add(raw);
    };
    socket.onclose = () => {
      add(partial ? [partial] : []);
      if (!previous || failure) timer = setTimeout(connect, (retryMs = Math.min(2 * retryMs, MAX_RETRY_MS)));
    };
  };
  connect();
  return () => {
    clearTimeout(timer);
    socket.onclose = socket.onmessage = null;
    socket.close();
  };
}

/**
 * Sources can come and go, as pods do in a rollout; the lines start anew only when `selection` or `previous` changes.
 * @param {Source[]} sources
 * @param {string} selection
 * @param {boolean} previous
 * @returns {{entries: Entry[], errors: string[]}}
 */
export function useLogs(sources, selection, previous) {
  const redraw = useRedraw();
  const { buffer, readers } = useMemo(
    () => ({ buffer: new LogBuffer(), readers: /** @type {Map<string, () => void>} */ (new Map()) }),
    [selection, previous],
  );
  const keys = sources.map(keyOf);
  useLayoutEffect(() => () => readers.forEach((stop) => stop()), [readers]);
  useLayoutEffect(() => {
    let timer = 0;
    const changed = () => (timer ||= setTimeout(() => ((timer = 0), redraw()), DRAW_INTERVAL_MS));
    for (const [key, stop] of readers) {
      if (keys.includes(key)) continue;
      stop();
      readers.delete(key);
    }
    for (const source of sources) {
      if (!readers.has(keyOf(source))) readers.set(keyOf(source), read(source, previous, buffer, changed));
    }
  }, [readers, keys.join()]);
  return {
    entries: buffer.entries,
    errors: [...new Set(keys.map((key) => buffer.outcomes.get(key) ?? ""))].filter(Boolean),
  };
}
