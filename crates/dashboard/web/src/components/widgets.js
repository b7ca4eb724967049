// Small parts that many pages use.

import { useState } from "preact/hooks";
import { age, toneOf } from "../lib/format.js";
import { useTick, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { objectLink, targetOf } from "../lib/resources.js";
import { Icon } from "./icon.js";

/** @typedef {import("../lib/html.js").Children} Children */

/** @param {{title: string, aside?: Children, children?: Children}} props */
export function Card({ title, aside, children }) {
  return html`<section class="card" aria-label=${title}>
    <header><h2>${title}</h2>${aside}</header>
    ${children}
  </section>`;
}

/** @param {{text: string, tone?: string}} props */
export function Status({ text, tone = toneOf(text) }) {
  return html`<span class="status ${tone}">${text}</span>`;
}

/** @param {{time: string, suffix?: string}} props */
export function Age({ time, suffix = "" }) {
  useTick(1000);
  return time && html`<time datetime=${time} title=${new Date(time).toLocaleString()}>${age(time)}${suffix}</time>`;
}

/** @param {{reference: import("../lib/resources.js").Reference, tab?: string}} props */
export function ObjectLink({ reference, tab }) {
  const target = targetOf(reference);
  const label = html`<span class="kind">${reference.kind}</span> ${reference.name}`;
  return target
    ? html`<a class="object-link" href=${objectLink(target, tab)}>${label}</a>`
    : html`<span>${label}</span>`;
}

/** @param {{text: string}} props */
export function CopyButton({ text }) {
  const [copied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return html`<button class="quiet" type="button" aria-label="Copy" title="Copy" onClick=${copy}>
    <${Icon} name=${copied ? "check" : "copy"} />
  </button>`;
}

/** @param {{label: string, checked: boolean, set: (checked: boolean) => void}} props */
export function Toggle({ label, checked, set }) {
  return html`<button type="button" aria-pressed=${checked} onClick=${() => set(!checked)}>${label}</button>`;
}

/**
 * @param {{label: string, value: string, options: string[], all?: string, titleOf?: (option: string) => string,
 *   set: (value: string) => void}} props
 */
export function Select({ label, value, options, all, titleOf = String, set }) {
  return html`<select aria-label=${label} value=${value} onChange=${withValue(set)}>
    ${all && html`<option value="">${all}</option>`}
    ${options.map((option) => html`<option key=${option} value=${option}>${titleOf(option)}</option>`)}
  </select>`;
}

/** @param {{label: string, value: string, set: (value: string) => void}} props */
export function SearchField({ label, value, set }) {
  return html`<label class="field search">
    <${Icon} name="search" />
    <input type="search" aria-label=${label} placeholder=${label} value=${value} onInput=${withValue(set)} />
  </label>`;
}

/** @param {{text: string}} props a unified diff */
export function Diff({ text }) {
  const lines = text.trimEnd().split("\n");
  /** @param {string} line */
  const styleOf = (line) => ({ "+": "added", "-": "removed", "@": "hunk" })[line[0]] ?? "";
  return html`<pre class="diff" tabindex="0" aria-label="Diff">
    <div>${lines.map((line) => html`<span class=${styleOf(line)}>${`${line}\n`}</span>`)}</div>
  </pre>`;
}
