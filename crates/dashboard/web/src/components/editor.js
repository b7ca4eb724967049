// A YAML editor: a transparent text area over highlighted text. Tab moves the focus, as everywhere else.

import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { useScrollMemory, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { relocate } from "../lib/places.js";

/** @typedef {{scroll?: ScrollToOptions, selection?: {text: string, start: number, end: number}}} EditorMemory */

/** @param {string} line */
function highlight(line) {
  if (line.trimStart().startsWith("#")) return html`<span class="comment">${line}</span>`;
  const [, lead = "", key = "", rest = line] = /^([\s-]*)([^\s:#]+:)( .*|)$/.exec(line) ?? [];
  const isLiteral = /^ (-?[\d.]+|true|false|null)$/.test(rest);
  return html`${lead}<span class="key">${key}</span><span class=${isLiteral ? "literal" : ""}>${rest}</span>`;
}

/**
 * Keeps the cursor and the selection on their text when the text is replaced, or the editor is shown again.
 * @param {EditorMemory} memory
 */
function useSelectionMemory(memory) {
  const ref = useRef(/** @type {HTMLTextAreaElement | null} */ (null));
  const save = (area = ref.current) => {
    if (area) memory.selection = { text: area.value, start: area.selectionStart, end: area.selectionEnd };
  };
  const isNew = !ref.current;
  save();
  useLayoutEffect(() => {
    const [area, { selection }] = [ref.current, memory];
    if (area && selection && (isNew || selection.text !== area.value))
      area.setSelectionRange(...relocate(selection.text, area.value, selection.start, selection.end));
  });
  useLayoutEffect(() => {
    const area = ref.current;
    return () => save(area);
  }, []);
  return ref;
}

/**
 * @param {{text: string, setText?: (text: string) => void, line?: number, setLine?: (line: number) => void,
 *   placeholder?: string, memory?: EditorMemory}} props read-only without `setText`; `line` is the cursor's, from 0
 */
export function Editor({ text, setText, line, setLine, placeholder, memory = {} }) {
  const area = useSelectionMemory(memory);
  const lines = useMemo(() => text.split("\n").map(highlight), [text]);
  /** @param {{currentTarget: HTMLTextAreaElement}} event */
  const moved = ({ currentTarget: area }) => setLine?.(area.value.slice(0, area.selectionStart).split("\n").length - 1);
  // In Chromium, the keyboard cannot move the cursor of a text area that is readonly.
  const refuse = (/** @type {Event} */ event) => event.preventDefault();
  return html`<div class="editor ${setText ? "editable" : ""}" ...${useScrollMemory(memory)}>
    <div class="editor-layers">
      <pre aria-hidden="true">${lines.map(
        (content, index) => html`<div class=${index === line ? "current" : ""}>${content}</div>`,
      )}</pre>
      <textarea ref=${area} aria-label="YAML" wrap="off" spellcheck=${false} autocapitalize="off" autocomplete="off"
        placeholder=${placeholder}
        aria-readonly=${!setText} inputmode=${setText ? "text" : "none"} onBeforeInput=${setText ? undefined : refuse}
        value=${text} onInput=${setText && withValue(setText)} onKeyUp=${moved} onClick=${moved} />
    </div>
  </div>`;
}
