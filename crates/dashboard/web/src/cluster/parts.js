// What the tabs of the Cluster page share.

import { useState } from "preact/hooks";
import { Notice } from "../components/states.js";
import { CopyButton } from "../components/widgets.js";
import { useLoad, useTick } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { administer } from "./access.js";

/** @typedef {import("../lib/html.js").Children} Children */
/** @typedef {{severity: "error" | "warning", subject: string, message: string, remedy: string}} Problem */

/**
 * Reads an endpoint again at each interval, since these have no watch. `reload` reads it at once.
 * @param {string | false | undefined} path nothing is read without one
 * @param {number} intervalMs
 */
export function usePoll(path, intervalMs) {
  const [count, setCount] = useState(0);
  const refresh = `${useTick(intervalMs)} ${count}`;
  const result = useLoad(async (signal) => (path ? administer(path, { signal }) : undefined), [path], { refresh });
  return { ...result, reload: () => setCount((count) => count + 1) };
}

/** @param {string} text */
export function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * A table whose rows become blocks on a narrow screen. A column without a heading has buttons.
 * @param {{headings: string[], rows: {key: string, cells: Children[]}[]}} props
 */
export function Records({ headings, rows }) {
  return html`<table class="records">
    <thead><tr>${headings.map((heading) => (heading ? html`<th scope="col">${heading}</th>` : html`<td />`))}</tr></thead>
    <tbody>
      ${rows.map(
        ({ key, cells }) => html`<tr key=${key}>
        ${cells.map((cell, index) => html`<td data-label=${headings[index]}><div>${cell}</div></td>`)}
      </tr>`,
      )}
    </tbody>
  </table>`;
}

/** @param {{problems?: Problem[]}} props as `corten status` has them */
export function ProblemNotices({ problems = [] }) {
  return problems.map(
    ({ severity, message, remedy }) => html`<${Notice} key=${message} tone=${severity === "error" ? "bad" : "warn"}>
      <p>${sentence(message)}</p><p class="muted">Fix: ${remedy}</p>
    <//>`,
  );
}

/** @param {{text: string}} props */
export function Command({ text }) {
  return html`<div class="command"><code>${text}</code><${CopyButton} text=${text} /></div>`;
}

/** @param {{label: string, children?: Children}} props */
export function Labelled({ label, children }) {
  return html`<label class="labelled"><span>${label}</span>${children}</label>`;
}
