// An area chart of usage against capacity.

import { html } from "../lib/html.js";

/** @typedef {{time: number, value: number}} Point */

const [WIDTH, HEIGHT] = [600, 100];

/**
 * The top of the scale: a half, a quarter and so on of the capacity, so that low usage still has a shape.
 * @param {number} highest
 * @param {number} capacity
 */
function scaleTop(highest, capacity) {
  if (!capacity || highest > capacity) return highest * 1.25 || 1;
  const halvings = Math.floor(Math.log2(capacity / (highest * 1.25 || capacity)));
  return capacity / 2 ** Math.max(0, halvings);
}

/** @param {{title: string, points: Point[], capacity: number, format: (value: number) => string}} props */
export function Chart({ title, points, capacity, format }) {
  const [first, last] = [points[0], points[points.length - 1]];
  const top = scaleTop(Math.max(...points.map((point) => point.value)), capacity);
  const span = last.time - first.time;
  const y = (/** @type {Point} */ point) => HEIGHT - (point.value / top) * HEIGHT;
  const positions = span
    ? points.map((point) => `${((point.time - first.time) / span) * WIDTH},${y(point)}`)
    : [`0,${y(last)}`, `${WIDTH},${y(last)}`];
  const share = capacity ? `${Math.round((100 * last.value) / capacity)}% of ${format(capacity)}` : "";
  return html`<figure class="chart" role="img" aria-label="${title}: ${format(last.value)} ${share}">
    <figcaption><h3>${title}</h3><strong>${format(last.value)}</strong><span class="muted">${share}</span></figcaption>
    <div class="plot">
      <div class="axis">${format(top)}</div>
      <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none">
        <path class="grid" d="M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}" />
        <path class="area" d="M0,${HEIGHT} L${positions.join(" ")} V${HEIGHT}Z" />
        <path class="line" d="M${positions.join(" ")}" />
      </svg>
    </div>
    <div class="axis time"><span>${new Date(first.time).toLocaleTimeString()}</span><span>now</span></div>
  </figure>`;
}
