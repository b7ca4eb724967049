// Creates objects from YAML or JSON.

import { useState } from "preact/hooks";
import { Editor } from "../components/editor.js";
import { Messages, Notice } from "../components/states.js";
import { ObjectLink } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { useAction, useStore, useTitle, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { loadResources } from "../lib/resources.js";
import { cluster, selectedNamespaces } from "../lib/session.js";
import { Store } from "../lib/store.js";
import { FieldDocs } from "../object/field-docs.js";

/** @typedef {{object: import("../lib/resources.js").Reference, warnings: string[], error: string | null}} Outcome */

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

/** The text survives a visit to another page. */
const draft = new Store("");

/** @param {{outcome: Outcome, dryRun: boolean}} props */
function OutcomeNotice({ outcome: { object, warnings, error }, dryRun }) {
  const name = `${object.kind} ${object.name}`;
  const success = dryRun ? `${name} can be created` : html`Created <${ObjectLink} reference=${object} />`;
  return html`<${Notice} tone=${error ? "bad" : "good"}>${error ? `${name}: ${error}` : success}<//>
    <${Messages} warnings=${warnings} />`;
}

export function CreatePage() {
  useTitle("Create");
  const text = useStore(draft);
  const [line, setLine] = useState(0);
  const [namespace, setNamespace] = useState(selectedNamespaces()[0] ?? cluster.value.namespace);
  const [result, setResult] = useState({ outcomes: /** @type {Outcome[]} */ ([]), dryRun: false });
  const { busy, error, run } = useAction();
  /** @param {boolean} dryRun */
  const submit = (dryRun) =>
    run(async () => {
      setResult({ outcomes: [], dryRun });
      setResult({ outcomes: await request("/ui/create", { body: { text, namespace, dryRun } }), dryRun });
      if (!dryRun) await loadResources();
    });
  const cannotSubmit = busy || !text.trim();
  return html`<div class="page fill">
    <header class="page-header">
      <h1>Create</h1><span class="muted">From YAML or JSON, with any number of documents</span></header>
    <div class="card fill">
      <div class="toolbar">
        <label class="inline">Default namespace <input value=${namespace} onInput=${withValue(setNamespace)} /></label>
        ${!text && html`<button onClick=${() => draft.set(EXAMPLE)}>Insert an example</button>`}
        <span class="spacer" />
        <button disabled=${cannotSubmit} onClick=${() => submit(true)}>Dry run</button>
        <button class="primary" disabled=${cannotSubmit} onClick=${() => submit(false)}>Create</button>
      </div>
      <div class="outcomes">
        <${Messages} error=${error} />
        ${result.outcomes.map((outcome) => html`<${OutcomeNotice} outcome=${outcome} dryRun=${result.dryRun} />`)}
      </div>
      <div class="with-docs">
        <${Editor} text=${text} setText=${(/** @type {string} */ text) => draft.set(text)} line=${line}
          setLine=${setLine} placeholder="Paste a manifest here" />
        <${FieldDocs} text=${text} line=${line} />
      </div>
    </div>
  </div>`;
}
