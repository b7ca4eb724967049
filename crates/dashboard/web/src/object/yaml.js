// The YAML tab. An edit is applied only after the server's dry run has been shown as a diff.

import { useEffect, useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { Editor } from "../components/editor.js";
import { Empty, Messages, loaded } from "../components/states.js";
import { CopyButton, Diff } from "../components/widgets.js";
import { isDiscarded, request } from "../lib/api.js";
import { useAction, useLoad, useRedraw } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { action, useAllowed } from "../lib/permissions.js";
import { objectPath } from "../lib/resources.js";
import { whyIrreversible } from "./actions.js";
import { FieldDocs } from "./field-docs.js";

/**
 * Unfinished edits by the object's path. They survive a visit to another tab or page.
 * @type {Map<string, {original: string, edited: string}>}
 */
const drafts = new Map();
addEventListener("beforeunload", (event) => {
  if (isDiscarded.value) return;
  if ([...drafts.values()].some(({ original, edited }) => original !== edited)) event.preventDefault();
});

/** @param {{target: import("../lib/resources.js").Target, object: import("../lib/api.js").Json}} props */
export function Yaml({ target, object }) {
  const path = objectPath(target);
  const result = useLoad(() => request(`/ui/yaml?${new URLSearchParams({ path })}`), [], {
    refresh: object.metadata.resourceVersion,
  });
  const mayEdit = useAllowed(action("update", target));
  const [isHidden, setHidden] = useState(target.resource.id === "secrets" && !drafts.has(path));
  const [line, setLine] = useState(-1);
  const [review, setReview] = useState(/** @type {{diff: string, warnings: string[]} | undefined} */ (undefined));
  const { busy, error, run } = useAction();
  const redraw = useRedraw();
  const draft = drafts.get(path);
  useEffect(() => void (draft && document.querySelector("textarea")?.focus({ preventScroll: true })), [Boolean(draft)]);

  /** @param {string} [edited] ends the edit if absent */
  const setDraft = (edited) => {
    if (edited === undefined) drafts.delete(path);
    else drafts.set(path, { original: draft?.original ?? edited, edited });
    redraw();
  };
  const send = (/** @type {boolean} */ dryRun) => request("/ui/edit", { body: { path, ...draft, dryRun } });
  const apply = async () => {
    await send(false);
    setDraft();
    return `Updated ${target.name}`;
  };
  if (isHidden) {
    return html`<div class="card"><${Empty} icon="lock" title="This YAML contains the Secret's values">
      <button onClick=${() => setHidden(false)}>Show it</button>
    <//></div>`;
  }
  return html`<div class="card fill">${loaded(
    result,
    ({ whole, editable }) => html`
    <div class="toolbar">
      <span class="muted">
        ${draft ? "Editing. You will see a diff before anything changes." : "Live, without managed fields"}</span>
      <span class="spacer" />
      <${CopyButton} text=${draft?.edited ?? whole} />
      ${
        draft
          ? html`
        <button onClick=${() => run(async () => setDraft())}>Cancel</button>
        <button class="primary" disabled=${busy || draft.edited === draft.original}
          onClick=${() => run(() => send(true).then(setReview))}>Review changes</button>`
          : mayEdit && html`<button onClick=${() => setDraft(editable)}>Edit</button>`
      }
    </div>
    <div class="outcomes"><${Messages} error=${error} /></div>
    <div class="with-docs">
      <${Editor} text=${draft?.edited ?? whole} setText=${draft && setDraft} line=${line} setLine=${setLine} />
      <${FieldDocs} text=${draft?.edited ?? whole} line=${line} />
    </div>`,
  )}
    ${
      review &&
      html`<${Confirm} wide title="Apply these changes to ${target.name}?" verb="Apply" disabled=${!review.diff}
      act=${apply} close=${() => setReview(undefined)}>
      <${Messages} warnings=${[...review.warnings, ...whyIrreversible(target.resource)]} />
      <p class="muted">${
        review.diff
          ? "This is the result of a dry run on the server."
          : "In a dry run on the server, your edit changed nothing."
      }</p>
      ${review.diff && html`<${Diff} text=${review.diff} />`}
    <//>`
    }
  </div>`;
}
