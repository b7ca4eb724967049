// Finds where the user was, after the text or the rows around that place have changed.

/**
 * The place in `after` of a selection in `before`: in the nearest copy of its lines, or else at the same line and column.
 * @param {string} before
 * @param {string} after
 * @param {number} start
 * @param {number} end
 * @returns {[number, number]}
 */
export function relocate(before, after, start, end) {
  const [oldLines, newLines] = [before.split("\n"), after.split("\n")];
  const [from, to] = [start, end].map((offset) => {
    const lines = before.slice(0, offset).split("\n");
    return { line: lines.length - 1, column: lines[lines.length - 1].length };
  });
  const [shift = 0] = newLines
    .flatMap((text, line) => (text === oldLines[from.line] ? [line - from.line] : []))
    .filter((shift) => newLines[to.line + shift] === oldLines[to.line])
    .sort((a, b) => Math.abs(a) - Math.abs(b));
  /** @param {{line: number, column: number}} position */
  const offsetOf = ({ line, column }) => {
    const index = Math.min(line + shift, newLines.length - 1);
    const lineStart = newLines.slice(0, index).reduce((sum, text) => sum + text.length + 1, 0);
    return lineStart + Math.min(column, newLines[index].length);
  };
  return [offsetOf(from), offsetOf(to)];
}

/** @typedef {{key: string, version: string, index: number}} Anchor a row that was in view */

/**
 * How many places the rows in view have moved down. A row that has changed may be sorted elsewhere, and does not count.
 * @param {Anchor[]} anchors
 * @param {{key: string, version: string}[]} rows
 */
export function rowShift(anchors, rows) {
  for (const { key, version, index } of anchors) {
    const found = rows[index]?.key === key ? index : rows.findIndex((row) => row.key === key);
    if (rows[found]?.version === version) return found - index;
  }
  return 0;
}
