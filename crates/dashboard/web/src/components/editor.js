// A YAML editor: a transparent text area over highlighted text. Tab moves the focus, as everywhere else.

import { useMemo } from "preact/hooks";
import { withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";

/** @param {string} line */
function highlight(line) {
  if (line.trimStart().startsWith("#")) return html`<span class="comment">${line}</span>`;
  const [, lead = "", key = "", rest = line] = /^([\s-]*)([^\s:#]+:)( .*|)$/.exec(line) ?? [];
  const isLiteral = /^ (-?[\d.]+|true|false|null)$/.test(rest);
  return html`${lead}<span class="key">${key}</span><span class=${isLiteral ? "literal" : ""}>${rest}</span>`;
}

/**
 * @param {{text: string, setText?: (text: string) => void, line?: number, setLine?: (line: number) => void,
 *   placeholder?: string}} props read-only without `setText`; `line` is the cursor's, from 0
 */
export function Editor({ text, setText, line, setLine, placeholder }) {
  const lines = useMemo(() => text.split("\n").map(highlight), [text]);
  /** @param {{currentTarget: HTMLTextAreaElement}} event */
  const moved = ({ currentTarget: area }) => setLine?.(area.value.slice(0, area.selectionStart).split("\n").length - 1);
  // In Chromium, the keyboard cannot move the cursor of a text area that is readonly.
  const refuse = (/** @type {Event} */ event) => event.preventDefault();
  return html`<div class="editor ${setText ? "editable" : ""}">
    <div class="editor-layers">
      <pre aria-hidden="true">${lines.map(
        (content, index) => html`<div class=${index === line ? "current" : ""}>${content}</div>`,
      )}</pre>
      <textarea aria-label="YAML" wrap="off" spellcheck=${false} autocapitalize="off" autocomplete="off"
        placeholder=${placeholder}
        aria-readonly=${!setText} inputmode=${setText ? "text" : "none"} onBeforeInput=${setText ? undefined : refuse}
        value=${text} onInput=${setText && withValue(setText)} onKeyUp=${moved} onClick=${moved} />
    </div>
  </div>`;
}
