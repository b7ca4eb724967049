// Turns the bytes of a log into lines, over as many connections as it takes.

import { parseLogLine } from "./log-line.js";

/** @typedef {import("./log-line.js").LogLine} LogLine */

/** A longer line is shown in pieces. */
export const MAX_LINE_LENGTH = 65536;

/** Reads one response. A resumed one starts at a whole second, and so repeats lines. */
export class LogDecoder {
  #decoder = new TextDecoder();
  #resumesAfter;
  #partial = "";
  /** Whether `#partial` is the rest of a long line. */
  #isContinued = false;
  #timeOfPrevious = "";

  /** @param {string} resumesAfter the `lastTime` of the response before; empty for the first */
  constructor(resumesAfter) {
    this.#resumesAfter = resumesAfter;
    /** Not always that of the last line: a runtime stamps stdout and stderr separately. */
    this.lastTime = resumesAfter;
  }

  /** @param {string[]} raw */
  #newLines(raw) {
    const lines = raw.map(parseLogLine);
    for (const line of lines) {
      this.#timeOfPrevious = line.time ||= this.#timeOfPrevious;
      if (line.time > this.lastTime) this.lastTime = line.time;
    }
    return lines.filter(({ time }) => !this.#resumesAfter || time > this.#resumesAfter);
  }

  /**
   * @param {BufferSource} data
   * @returns {LogLine[]}
   */
  push(data) {
    const raw = (this.#partial + this.#decoder.decode(data, { stream: true })).split("\n");
    const isTooLong = raw[raw.length - 1].length > MAX_LINE_LENGTH;
    this.#partial = isTooLong ? "" : (raw.pop() ?? "");
    if (raw.length) this.#isContinued = isTooLong;
    return this.#newLines(raw);
  }

  /**
   * For a response that is complete. After a broken one, the next has the unfinished line in full.
   * @returns {{lines: LogLine[], failure: string}}
   */
  end() {
    if (!this.#partial) return { lines: [], failure: "" };
    // The kubelet has sent the status 200 before it opens the log. So its errors are in the body, without a time.
    const isLine = this.#isContinued || parseLogLine(this.#partial).time;
    return isLine ? { lines: this.#newLines([this.#partial]), failure: "" } : { lines: [], failure: this.#partial };
  }
}
