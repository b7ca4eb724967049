// The geometry of charts: scales, outlines, the time axis, and groups of marks.

/** @typedef {{start: number, end: number}} Period in milliseconds */
/** @typedef {(number | null)[]} Values null where nothing was measured */

export const [WIDTH, HEIGHT] = [600, 100];
/** At a phone's width, this many marks fit side by side. */
const MAX_MARKS = 11;
const MAX_TICKS = 6;
const TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 240, 360];

/**
 * The top of the scale: a half, a quarter and so on of the capacity, so that low usage still has a shape.
 * @param {number} highest
 * @param {number} capacity
 */
export function scaleTop(highest, capacity) {
  if (!capacity || highest > capacity) return highest * 1.25 || 1;
  const halvings = Math.floor(Math.log2(capacity / (highest * 1.25 || capacity)));
  return capacity / 2 ** Math.max(0, halvings);
}

/**
 * From 0 at the period's start to 1 at its end.
 * @param {number} time
 * @param {Period} period
 */
export function position(time, { start, end }) {
  return end > start ? Math.min(1, Math.max(0, (time - start) / (end - start))) : 1;
}

/**
 * The SVG paths of a line and of the area below it. Both are broken where there is no value.
 * @param {number[]} positions
 * @param {Values} values
 * @param {number} top
 */
export function outline(positions, values, top) {
  let [line, area] = ["", ""];
  values.forEach((value, index) => {
    if (value === null) return;
    const [isFirst, isLast] = [index - 1, index + 1].map((other) => (values[other] ?? null) === null);
    const [x, y] = [positions[index] * WIDTH, HEIGHT - (value / top) * HEIGHT].map((it) => Number(it.toFixed(1)));
    // A single value needs a width to be seen.
    const points = isFirst && isLast ? `${x - 1},${y} ${x + 1},${y}` : `${x},${y}`;
    line += `${isFirst ? "M" : " "}${points}`;
    area += `${isFirst ? `M${x},${HEIGHT}` : ""} ${points}${isLast ? `V${HEIGHT}Z` : ""}`;
  });
  return { line, area };
}

/**
 * Round times of the local clock within a period.
 * @param {Period} period
 */
export function ticks({ start, end }) {
  const step = 60_000 * (TICK_MINUTES.find((minutes) => end - start <= minutes * 60_000 * MAX_TICKS) ?? 720);
  const offset = new Date(end).getTimezoneOffset() * 60_000;
  const first = Math.ceil((start - offset) / step) * step + offset;
  return Array.from({ length: Math.max(0, Math.ceil((end - first) / step)) }, (_, index) => first + index * step);
}

/**
 * Groups the marks that would cover each other. Each group is at the position of its first mark.
 * @template T
 * @param {T[]} marks
 * @param {(mark: T) => number} positionOf
 * @returns {{position: number, marks: T[]}[]}
 */
export function groupMarks(marks, positionOf) {
  /** @type {{position: number, marks: T[]}[]} */
  const groups = [];
  for (const mark of marks.toSorted((a, b) => positionOf(a) - positionOf(b))) {
    const last = groups.at(-1);
    if (last && positionOf(mark) - last.position < 1 / MAX_MARKS) last.marks.push(mark);
    else groups.push({ position: positionOf(mark), marks: [mark] });
  }
  return groups;
}
