import { html } from "../lib/html.js";

/** Strokes on a grid of 20 by 20. */
const PATHS = {
  overview: "M3 3h6v8H3zM12 3h5v4h-5zM12 10h5v7h-5zM3 14h6v3H3z",
  clock: "M10 3a7 7 0 1 0 0 14 7 7 0 0 0 0-14zM10 6v4l3 2",
  search: "M9 3.5a5.5 5.5 0 1 0 0 11 5.5 5.5 0 0 0 0-11zM13 13l4 4",
  tag: "M3 3h7l7 7-7 7-7-7zM7 7h.01",
  plus: "M10 4v12M4 10h12",
  menu: "M3 5h14M3 10h14M3 15h14",
  down: "M5 8l5 5 5-5",
  right: "M8 5l5 5-5 5",
  check: "M4 10.5l4 4 8-9",
  alert: "M10 3l8 14H2zM10 8.5v3.5M10 14.5h.01",
  lock: "M4.5 9h11v8h-11zM7 9V6a3 3 0 0 1 6 0v3",
  offline: "M3 3l14 14M2 8a12 12 0 0 1 3-2M9 5a12 12 0 0 1 9 3M5 11.5a8 8 0 0 1 4-2M15 11.5l-1.5-1M10 15.5h.01",
  box: "M10 2.5l6.5 3.7v7.6L10 17.5l-6.5-3.7V6.2zM3.5 6.2L10 10l6.5-3.8M10 10v7.5",
  theme: "M10 3a7 7 0 1 0 7 8 5.5 5.5 0 0 1-7-8z",
  copy: "M7 7h10v10H7zM13 7V3H3v10h4",
  exit: "M8 3H4v14h4M13 6l4 4-4 4M8 10h9",
  undo: "M7 4L3 8l4 4M3 8h9a4.5 4.5 0 0 1 0 9H8",
  layers: "M10 3l8 4-8 4-8-4zM2 11l8 4 8-4",
};

/** @param {{name: keyof typeof PATHS}} props */
export function Icon({ name }) {
  return html`<svg class="icon" viewBox="0 0 20 20" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}
