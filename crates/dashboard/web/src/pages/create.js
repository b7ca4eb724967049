// Creates objects from YAML or JSON.

import { useLayoutEffect, useState } from "preact/hooks";
import { Editor } from "../components/editor.js";
import { Messages, Notice } from "../components/states.js";
import { ObjectLink } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { counted } from "../lib/format.js";
import { useAction, useStore, useTitle, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { loadResources } from "../lib/resources.js";
import { route } from "../lib/router.js";
import { defaultNamespace } from "../lib/session.js";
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
  const where = object.namespace && ` in ${object.namespace}`;
  const success = dryRun
    ? `${name} can be created${where}`
    : html`Created <${ObjectLink} reference=${object} />${where}`;
  return html`<${Notice} tone=${error ? "bad" : "good"}>${error ? `${name}: ${error}` : success}<//>
    <${Messages} warnings=${warnings} />`;
}

/** @param {{outcomes: Outcome[], dryRun: boolean}} props failures and warnings come first, so that they are in view */
function Outcomes({ outcomes, dryRun }) {
  const rank = (/** @type {Outcome} */ { error, warnings }) => (error ? 0 : warnings.length ? 1 : 2);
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
  const text = useStore(draft);
  const [line, setLine] = useState(0);
  useStore(route);
  const picked = defaultNamespace();
  const [namespace, setNamespace] = useState(picked);
  useLayoutEffect(() => setNamespace(picked), [picked]);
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
        <${Outcomes} ...${result} />
      </div>
      <div class="with-docs">
        <${Editor} text=${text} setText=${(/** @type {string} */ text) => draft.set(text)} line=${line}
          setLine=${setLine} placeholder="Paste a manifest here" />
        <${FieldDocs} text=${text} line=${line} />
      </div>
    </div>
  </div>`;
}
