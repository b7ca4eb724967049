// Creates objects from YAML or JSON.

import { useState } from "preact/hooks";
import { Editor } from "../components/editor.js";
import { Messages, Notice } from "../components/states.js";
import { ObjectLink } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { markDraft } from "../lib/drafts.js";
import { counted } from "../lib/format.js";
import { useStore, useTitle, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { loadResources } from "../lib/resources.js";
import { route } from "../lib/router.js";
import { defaultNamespace } from "../lib/session.js";
import { Store } from "../lib/store.js";
import { FieldDocs } from "../object/field-docs.js";

/**
 * @typedef {{object: import("../lib/resources.js").Reference, fingerprint: string, wasCreatedEarlier: boolean,
 *   warnings: string[], error: string | null}} Outcome
 */

const EXAMPLE = `apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
spec:
  replicas: 1
  selector:
    matchLabels:
      app: hello
  template:
    metadata:
      labels:
        app: hello
    spec:
      containers:
      - name: hello
        image: nginx
`;

/** All of this survives a visit to another page. */
const form = new Store({
  text: "",
  /** The last text of which every object was created. */
  savedText: "",
  /** It counts until another namespace is picked in the top bar. */
  namespace: { typed: "", picked: "" },
  /** Until all objects have been created: the names of those that were, by their documents' fingerprints. */
  created: /** @type {Record<string, string>} */ ({}),
  outcomes: /** @type {Outcome[]} */ ([]),
  dryRun: false,
  busy: false,
  error: /** @type {unknown} */ (undefined),
});
const editorMemory = {};

/** @param {Partial<typeof form.value>} changes */
function update(changes) {
  form.set({ ...form.value, ...changes });
  const { text, savedText } = form.value;
  markDraft({ label: "New objects", segments: ["-", "create"] }, Boolean(text.trim()) && text !== savedText);
}

/**
 * @param {string} namespace
 * @param {boolean} dryRun
 */
async function submit(namespace, dryRun) {
  const { text, created } = form.value;
  update({ busy: true, error: undefined, outcomes: [], dryRun });
  try {
    /** @type {Outcome[]} */
    const outcomes = await request("/ui/create", { body: { text, namespace, dryRun, created } });
    update({ outcomes });
    if (dryRun) return;
    const done = outcomes.filter(({ error }) => !error).map(({ fingerprint, object }) => [fingerprint, object.name]);
    update(
      done.length < outcomes.length
        ? { created: { ...created, ...Object.fromEntries(done) } }
        : { created: {}, savedText: text },
    );
    await loadResources();
  } catch (error) {
    update({ error });
  } finally {
    update({ busy: false });
  }
}

/** @param {{outcome: Outcome, dryRun: boolean}} props */
function OutcomeNotice({ outcome: { object, wasCreatedEarlier, warnings, error }, dryRun }) {
  const name = `${object.kind} ${object.name}`;
  const where = object.namespace && ` in ${object.namespace}`;
  const success =
    dryRun && !wasCreatedEarlier
      ? `${name} can be created${where}`
      : html`Created <${ObjectLink} reference=${object} />${where}${wasCreatedEarlier && " earlier"}`;
  return html`<${Notice} tone=${error ? "bad" : "good"}>${error ? `${name}: ${error}` : success}<//>
    <${Messages} warnings=${warnings} />`;
}

/** @param {{outcomes: Outcome[], dryRun: boolean}} props failures and warnings come first, so that they are in view */
function Outcomes({ outcomes, dryRun }) {
  const rank = (/** @type {Outcome} */ { error, warnings, wasCreatedEarlier }) =>
    error ? 0 : warnings.length ? 1 : wasCreatedEarlier ? 3 : 2;
  const failed = outcomes.filter(({ error }) => error).length;
  const count = `${outcomes.length - failed} of ${counted(outcomes.length, "object")} ${dryRun ? "can be " : ""}created`;
  return html`${
    outcomes.length > 1 &&
    html`<${Notice} tone=${failed ? "bad" : "good"}><strong>${count}${failed > 0 && `, ${failed} failed`}</strong><//>`
  }
    ${outcomes.toSorted((a, b) => rank(a) - rank(b)).map((outcome) => html`<${OutcomeNotice} outcome=${outcome} dryRun=${dryRun} />`)}`;
}

export function CreatePage() {
  useTitle("Create");
  const { text, outcomes, dryRun, busy, error, namespace: chosen } = useStore(form);
  const [line, setLine] = useState(0);
  useStore(route);
  const picked = defaultNamespace();
  const namespace = chosen.picked === picked ? chosen.typed : picked;
  const setNamespace = (/** @type {string} */ typed) => update({ namespace: { typed, picked } });
  const cannotSubmit = busy || !text.trim();
  return html`<div class="page fill">
    <header class="page-header">
      <h1>Create</h1><span class="muted">From YAML or JSON, with any number of documents</span></header>
    <div class="card fill">
      <div class="toolbar">
        <label class="inline">Default namespace <input value=${namespace} onInput=${withValue(setNamespace)} /></label>
        ${!text && html`<button onClick=${() => update({ text: EXAMPLE })}>Insert an example</button>`}
        <span class="spacer" />
        <button disabled=${cannotSubmit} onClick=${() => submit(namespace, true)}>Dry run</button>
        <button class="primary" disabled=${cannotSubmit} onClick=${() => submit(namespace, false)}>Create</button>
      </div>
      <div class="outcomes">
        <${Messages} error=${error} />
        <${Outcomes} outcomes=${outcomes} dryRun=${dryRun} />
      </div>
      <div class="with-docs">
        <${Editor} text=${text} setText=${(/** @type {string} */ text) => update({ text })} memory=${editorMemory} line=${line}
          setLine=${setLine} placeholder="Paste a manifest here" />
        <${FieldDocs} text=${text} line=${line} />
      </div>
    </div>
  </div>`;
}
