// Modal dialogs, and the short message that follows an action.

import { useLayoutEffect, useRef } from "preact/hooks";
import { useAction, useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { Store } from "../lib/store.js";
import { Icon } from "./icon.js";
import { Messages } from "./states.js";

/** @typedef {import("../lib/html.js").Children} Children */

const TOAST_MS = 4000;
const toastText = new Store("");
let toastTimer = 0;

/** @param {string} text */
export function toast(text) {
  toastText.set(text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => toastText.set(""), TOAST_MS);
}

// Firefox scrolls a control that gets the focus only as far as the window's edge, where a toast would cover it.
addEventListener("keydown", ({ key }) => key === "Tab" && toastText.set(""));

export function Toast() {
  const text = useStore(toastText);
  return html`<div role="status">${text && html`<div class="toast"><${Icon} name="check" />${text}</div>`}</div>`;
}

/** @type {EventTarget | null} A button that is disabled while it works is no longer the active element. */
let lastFocused = null;
addEventListener("focusin", ({ target }) => (lastFocused = target));

/** @param {{label: string, variant?: string, close: () => void, children?: Children}} props */
export function Dialog({ label, variant = "", close, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => {
    const [element, opener] = [dialog.current, lastFocused];
    element?.showModal();
    // Typing replaces a suggested value.
    if (document.activeElement instanceof HTMLInputElement) document.activeElement.select();
    return () => {
      element?.close();
      if (opener instanceof HTMLElement) opener.focus();
    };
  }, []);
  // A slip of the mouse must not discard what was typed into a form.
  const hasInput = useRef(false);
  const typed = (/** @type {{target: HTMLInputElement}} */ event) => (hasInput.current ||= Boolean(event.target.form));
  const closeOnBackdrop = (/** @type {Event} */ event) =>
    event.target === dialog.current && !hasInput.current && close();
  return html`<dialog ref=${dialog} class=${variant} aria-label=${label} onCancel=${close} onInput=${typed}
    onMouseDown=${closeOnBackdrop}>
    ${children}
  </dialog>`;
}

/**
 * Asks before an action. `act` returns the message for afterwards; if it fails, the dialog stays and shows why.
 * @param {{title: string, verb: string, danger?: boolean, wide?: boolean, disabled?: boolean,
 *   act: () => Promise<string>, close: () => void, children?: Children}} props
 */
export function Confirm({ title, verb, danger, wide, disabled, act, close, children }) {
  const { busy, error, run } = useAction();
  const footer = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => void (error && footer.current?.scrollIntoView({ block: "nearest" })), [error]);
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    void run(() => act().then(toast).then(close));
  };
  return html`<${Dialog} label=${title} variant=${wide ? "wide" : ""} close=${close}>
    <form onSubmit=${submit}>
      <h2>${title}</h2>
      <div class="dialog-body">${children}<${Messages} error=${error} /></div>
      <footer ref=${footer}>
        <button type="button" onClick=${close}>Cancel</button>
        <button class=${danger ? "danger solid" : "primary"} disabled=${busy || disabled}>${verb}${busy && "…"}</button>
      </footer>
    </form>
  <//>`;
}
