// The YAML tab. An edit is applied only after the server's dry run has been shown as a diff.

import { useEffect, useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { Editor } from "../components/editor.js";
import { Empty, Messages } from "../components/states.js";
import { CopyButton, Diff } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { markDraft } from "../lib/drafts.js";
import { useAction, useRedraw } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { action, useAllowed } from "../lib/permissions.js";
import { objectPath } from "../lib/resources.js";
import { whyIrreversible } from "./actions.js";
import { FieldDocs } from "./field-docs.js";
import { useIsDeleted, useKept, useMemory } from "./page-state.js";

/** @typedef {import("../lib/resources.js").Target} Target */

/**
 * Unfinished edits by the object's path. They survive a visit to another tab or page.
 * @type {Map<string, {original: string, edited: string}>}
 */
const drafts = new Map();

/** @param {Target} target */
export function hasDraft(target) {
  return drafts.has(objectPath(target));
}

/** @param {{target: Target, yaml?: {whole: string, editable: string}}} props without `yaml`, there is only a draft */
export function Yaml({ target, yaml }) {
  const path = objectPath(target);
  const exists = !useIsDeleted() && Boolean(yaml);
  const mayEdit = useAllowed(action("update", target)) && exists;
  const secret = useKept("secret", () => ({ isHidden: target.resource.id === "secrets" && !drafts.has(path) }));
  const memory = useMemory("editor");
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
    const { resource, namespace, name } = target;
    const segments = [resource.id, namespace || "-", name, "yaml"];
    markDraft({ label: `Edit of ${name}`, segments }, drafts.get(path)?.edited !== drafts.get(path)?.original);
    redraw();
  };
  const send = (/** @type {boolean} */ dryRun) => request("/ui/edit", { body: { path, ...draft, dryRun } });
  const apply = async () => {
    await send(false);
    setDraft();
    return `Updated ${target.name}`;
  };
  if (secret.isHidden) {
    return html`<div class="card"><${Empty} icon="lock" title="This YAML contains the Secret's values">
      <button onClick=${() => ((secret.isHidden = false), redraw())}>Show it</button>
    <//></div>`;
  }
  const text = draft?.edited ?? yaml?.whole ?? "";
  const conflict = !exists
    ? "The object is gone, so this edit cannot be applied. Copy your text, and use it in Create."
    : yaml?.editable !== draft?.original &&
      "The object has changed since you began, so this edit will be refused. Copy your text, cancel, and edit again.";
  const state = exists ? "Live, without managed fields" : "Its last state, without managed fields";
  return html`<div class="card fill">
    <div class="toolbar">
      <span class="muted">${draft ? "Editing. You will see a diff before anything changes." : state}</span>
      <span class="spacer" />
      <${CopyButton} text=${text} />
      ${
        draft
          ? html`
        <button onClick=${() => run(async () => setDraft())}>Cancel</button>
        <button class="primary" disabled=${busy || !exists || draft.edited === draft.original}
          onClick=${() => run(() => send(true).then(setReview))}>Review changes</button>`
          : mayEdit && html`<button onClick=${() => setDraft(yaml?.editable)}>Edit</button>`
      }
    </div>
    <div class="outcomes"><${Messages} error=${error} warnings=${draft && conflict && !review && !error ? [conflict] : []} /></div>
    <div class="with-docs">
      <${Editor} text=${text} setText=${draft && setDraft} line=${line} setLine=${setLine} memory=${memory} />
      <${FieldDocs} text=${text} line=${line} />
    </div>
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
