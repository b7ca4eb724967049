// Charts that share a time axis and a cursor, which the pointer and the arrow keys move.

import { useState } from "preact/hooks";
import { html } from "../lib/html.js";
import { HEIGHT, WIDTH, outline, position, scaleTop, ticks } from "../lib/plot.js";

/** @typedef {import("../lib/plot.js").Period} Period */
/** @typedef {import("../lib/plot.js").Values} Values */
/** @typedef {{values: Values, label?: string, tone?: string}} Line */
/**
 * @typedef {object} ChartSpec
 * @property {string} title
 * @property {Line[]} lines the first one is the main one
 * @property {(value: number) => string} format
 * @property {number} [capacity]
 * @property {boolean} [isCount] bars, whose sum is shown while there is no cursor
 */

/** @param {number} time */
export const clockTime = (time) => new Date(time).toLocaleTimeString([], { hour: "numeric", minute: "2-digit" });

/** @param {number} share */
export const left = (share) => ({ left: `${100 * share}%` });

/**
 * @param {ChartSpec} spec
 * @param {number} index
 * @returns {[main: string, rest: string]}
 */
function readout({ lines: [main, ...others], format, capacity }, index) {
  const value = main.values[index] ?? null;
  if (value === null) return ["–", "not measured"];
  const share = capacity ? `${Math.round((100 * value) / capacity)}% of ${format(capacity)}` : main.label;
  const more = others.map(({ label, values }) => `${format(values[index] ?? 0)} ${label}`);
  return [format(value), [share, ...more].filter(Boolean).join(" · ")];
}

/**
 * @param {{spec: ChartSpec, positions: number[], rules: number[], index: number, isAtCursor: boolean, when: string,
 *   moveTo: (index?: number) => void}} props `rules` are the positions of vertical lines
 */
function Chart({ spec, positions, rules, index, isAtCursor, when, moveTo }) {
  const { title, lines, format, capacity = 0, isCount } = spec;
  const known = lines.flatMap(({ values }) => values.filter((value) => value !== null));
  const top = isCount ? Math.max(1, ...known) : scaleTop(Math.max(0, ...known), capacity);
  const atIndex = readout(spec, index);
  const [main, rest] = isCount && !isAtCursor ? [format(known.reduce((a, b) => a + b, 0)), "in this range"] : atIndex;
  const last = positions.length - 1;
  /** @param {PointerEvent & {currentTarget: Element}} event */
  const follow = ({ clientX, currentTarget }) => {
    const box = currentTarget.getBoundingClientRect();
    const distances = positions.map((share) => Math.abs(box.left + share * box.width - clientX));
    moveTo(distances.indexOf(Math.min(...distances)));
  };
  /** @param {KeyboardEvent} event */
  const step = (event) => {
    const by = { ArrowLeft: -1, ArrowRight: 1, PageDown: -10, PageUp: 10, Home: -Infinity, End: Infinity }[event.key];
    if (!by || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    moveTo(Math.min(last, Math.max(0, index + by)));
  };
  const vertical = (/** @type {number} */ share, height = HEIGHT) => `M${share * WIDTH},${HEIGHT}v${-height}`;
  /** @param {Line} line */
  const draw = ({ values, tone }) => {
    if (isCount) {
      const bars = values.map((value, at) => (value ? vertical(positions[at], (value / top) * HEIGHT) : ""));
      return html`<path class="bars ${tone}" d=${bars.join("")} />`;
    }
    const { line, area } = outline(positions, values, top);
    return html`<g class=${tone}><path class="area" d=${area} /><path class="line" d=${line} /></g>`;
  };
  return html`<figure class="chart ${isCount ? "counts" : ""}" aria-label=${title}>
    <figcaption>
      <h3>${title}</h3><strong>${main}</strong><span class="muted">${rest}</span>
      <span class="axis">${!isCount && format(top)}</span>
    </figcaption>
    <div class="plot" role="slider" tabindex="0" aria-label="${title} over time" aria-valuemin="0"
      aria-valuemax=${last} aria-valuenow=${index} aria-valuetext=${[`${when}:`, ...atIndex].join(" ").trim()}
      onPointerMove=${follow} onPointerDown=${follow} onKeyDown=${step} onBlur=${() => moveTo()}
      onPointerLeave=${(/** @type {PointerEvent} */ event) => event.pointerType === "touch" || moveTo()}>
      <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
        <path class="grid" d="M0 0H${WIDTH}M0 ${HEIGHT}H${WIDTH}${isCount ? "" : `M0 ${HEIGHT / 2}H${WIDTH}`}" />
        <path class="rule" d=${rules.map((share) => vertical(share)).join("")} />
        ${lines.map(draw)}
        ${isAtCursor && html`<path class="cursor" d=${vertical(positions[index])} />`}
      </svg>
    </div>
  </figure>`;
}

/**
 * @param {{period: Period, times: number[], step?: number, charts: ChartSpec[], partial?: Values, marked?: number[],
 *   controls?: unknown, children?: unknown}} props the lines have a value for the `step` from each of `times`;
 *   `marked` are the times of vertical lines; `children` go below the time axis
 */
export function Charts({ period, times, step = 0, charts, partial = [], marked = [], controls, children }) {
  // A time, so that the cursor stays where it is when new values arrive.
  const [cursor, setCursor] = useState(/** @type {number | undefined} */ (undefined));
  const atCursor = times.findIndex((time) => time === cursor);
  const latest = Math.max(0, ...charts.map(({ lines }) => lines[0].values.findLastIndex((value) => value !== null)));
  const index = atCursor < 0 ? latest : atCursor;
  const date = new Date(times[index]);
  const day = date.toDateString() === new Date(period.end).toDateString() ? "" : "Yesterday ";
  const when = `${day}${clockTime(times[index])}`;
  const shared = {
    positions: times.map((time) => position(time + step / 2, period)),
    rules: [...new Set(marked.map((time) => position(time, period)))],
    isAtCursor: atCursor >= 0,
    moveTo: (/** @type {number | undefined} */ index) => setCursor(index === undefined ? index : times[index]),
  };
  return html`<div class="charts">
    <div class="chart-controls">
      <span class="muted">${when}${partial[index] ? " · some nodes were not measured" : ""}</span>${controls}
    </div>
    ${charts.map((spec) => html`<${Chart} key=${spec.title} spec=${spec} index=${index} when=${when} ...${shared} />`)}
    <div class="axis time" aria-hidden="true">
      ${ticks(period)
        .filter((time) => Math.abs(position(time, period) - 0.5) < 0.47)
        .map((time) => html`<span style=${left(position(time, period))}>${clockTime(time)}</span>`)}
    </div>
    ${children}
  </div>`;
}
