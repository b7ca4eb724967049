// The lines of several containers, in the order of time. They stay when their pod is gone.

/** @typedef {{namespace: string, pod: string, container: string}} Source */
/** @typedef {import("./log-line.js").LogLine} LogLine */
/** @typedef {LogLine & {id: number, source: Source}} Entry */

export const MAX_LINES = 5000;
/** A log starts with this many of its last lines. */
export const TAIL_LINES = 1000;

export const keyOf = (/** @type {Source} */ source) => `${source.pod}/${source.container}`;

export class LogBuffer {
  /**
   * Those of the selected pod and container.
   * @type {Entry[]}
   */
  entries = [];
  /**
   * They have a limit of their own, so that a busy container that is not shown displaces nothing.
   * @type {Entry[]}
   */
  #unselected = [];
  #nextId = 0;
  #hasDropped = false;

  /** @param {Entry[]} entries */
  #newest(entries) {
    this.#hasDropped ||= entries.length > MAX_LINES;
    return entries.sort((a, b) => (a.time < b.time ? -1 : Number(a.time > b.time))).slice(-MAX_LINES);
  }

  /**
   * @param {string} pod all if empty
   * @param {string} container all if empty
   */
  select(pod, container) {
    const { yes = [], no = [] } = Object.groupBy([...this.entries, ...this.#unselected], ({ source }) =>
      [source.pod, ""].includes(pod) && [source.container, ""].includes(container) ? "yes" : "no",
    );
    [this.entries, this.#unselected] = [this.#newest(yes), this.#newest(no)];
  }

  /**
   * @param {Source} source a selected one
   * @param {LogLine[]} lines
   */
  add(source, lines) {
    const added = lines.slice(-MAX_LINES).map((line) => ({ ...line, source, id: this.#nextId++ }));
    if (added.length) this.entries = this.#newest([...this.entries, ...added]);
  }

  /**
   * How to read a log again: after a time, or from its tail if that time is empty, and without the known lines.
   * @param {Source} source
   * @returns {{resumesAfter: string, isKnown: (line: LogLine) => boolean}}
   */
  snapshot(source) {
    const times = this.entries.filter((entry) => keyOf(entry.source) === keyOf(source)).map(({ time }) => time);
    const [first, last] = [times[0], times[times.length - 1]];
    const lacksLines = this.#hasDropped && times.length < TAIL_LINES;
    return { resumesAfter: lacksLines ? "" : (last ?? ""), isKnown: ({ time }) => time >= first && time <= last };
  }

  /** The names of the pods that have lines here. */
  pods() {
    return new Set([...this.entries, ...this.#unselected].map(({ source }) => source.pod));
  }
}
