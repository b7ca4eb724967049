// Brings back a deleted namespace with its objects: the plan, the progress, and what is still missing.

import { useState } from "preact/hooks";
import { openSocket, request } from "../lib/api.js";
import { useAction, useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { Dialog, toast } from "./dialog.js";
import { Messages, Notice, loaded } from "./states.js";

/** @typedef {{created: number, missing: string[]}} Outcome */
/**
 * @typedef {{sources: Record<string, Record<string, string[]>>, existing: number, missing: string[],
 *   warnings: string[], hasLostVolumes: boolean, isUnfinished: boolean}} Plan
 */

const MAX_NAMES = 20;

/**
 * @param {string} path
 * @param {(line: string) => void} setProgress
 * @returns {Promise<Outcome>}
 */
function apply(path, setProgress) {
  return new Promise((resolve, reject) => {
    const socket = openSocket(path);
    socket.onmessage = ({ data }) => {
      const { progress, outcome, error } = JSON.parse(data);
      if (outcome) resolve(outcome);
      else if (error) reject(new Error(error.message));
      else setProgress(progress);
    };
    socket.onclose = () => reject(new Error("The connection was lost. Try again: what has come back stays."));
  });
}

/** @param {{title: string, lines: string[]}} props */
function Missing({ title, lines }) {
  return (
    lines.length > 0 &&
    html`<${Notice}><strong>${title}</strong>
      <ul class="undo-missing" tabindex="0" aria-label=${title}>${lines.map((line) => html`<li>${line}</li>`)}</ul><//>`
  );
}

/** @param {Plan} plan */
function showPlan({ sources, existing, missing, warnings }) {
  const kind = (/** @type {[string, string[]]} */ [kind, names]) => html`<dt>${kind}</dt>
    <dd>${names.slice(0, MAX_NAMES).join(", ")}${names.length > MAX_NAMES && ` and ${names.length - MAX_NAMES} more`}</dd>`;
  return html`<${Missing} title="Cannot come back" lines=${missing} />
    <${Messages} warnings=${warnings} />
    ${Object.entries(sources).map(
      ([source, kinds]) =>
        html`<h3>Objects ${source}</h3><dl class="undo-kinds">${Object.entries(kinds).map(kind)}</dl>`,
    )}
    ${existing > 0 && html`<p>${existing} objects exist, and stay as they are.</p>`}`;
}

/** @param {{name: string, revision: string, close: () => void}} props `revision` is that of the deletion */
export function NamespaceUndoDialog({ name, revision, close }) {
  const [emptyVolumes, setEmptyVolumes] = useState(false);
  const [progress, setProgress] = useState("");
  const [outcome, setOutcome] = useState(/** @type {Outcome | undefined} */ (undefined));
  const { busy, error, run } = useAction();
  const path = `/ui/undo-namespace?${new URLSearchParams({ namespace: name, revision, emptyVolumes: String(emptyVolumes) })}`;
  const plan = useLoad(() => /** @type {Promise<Plan>} */ (request(path, { method: "POST" })), [path]);
  const hasWork = plan.data && (plan.data.isUnfinished || Object.keys(plan.data.sources).length > 0);
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    void run(async () => {
      const outcome = await apply(path, setProgress);
      toast(`Brought back ${outcome.created} objects of ${name}${outcome.missing.length ? ", but not all" : ""}`);
      setOutcome(outcome);
    });
  };
  const title = `Bring back namespace ${name}?`;
  const body = outcome
    ? html`<${Notice} tone="good">Namespace ${name} is back: created ${outcome.created} objects.<//>
      <${Missing} title="Still missing" lines=${outcome.missing} />`
    : html`${loaded(plan, showPlan)}
      ${
        (emptyVolumes || plan.data?.hasLostVolumes) &&
        html`<label><input type="checkbox" checked=${emptyVolumes} disabled=${busy}
          onChange=${() => setEmptyVolumes(!emptyVolumes)} /> Give empty volumes to the claims whose data is lost</label>`
      }
      ${busy && html`<p role="status">${progress || "Starting"}… It goes on if you close this.</p>`}
      <${Messages} error=${error} />`;
  return html`<${Dialog} label=${title} variant="wide" close=${close}>
    <form onSubmit=${submit}>
      <h2>${title}</h2>
      <div class="dialog-body">${body}</div>
      <footer>
        <button type="button" onClick=${close}>${busy || outcome ? "Close" : "Cancel"}</button>
        ${!outcome && html`<button class="primary" disabled=${busy || !hasWork}>Bring back${busy && "…"}</button>`}
      </footer>
    </form>
  <//>`;
}
