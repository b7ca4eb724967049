// One release: its facts, notes and objects, and the tabs with its values and history.

import { useState } from "preact/hooks";
import { Editor } from "../components/editor.js";
import { Empty, ErrorBoundary, Failure, Loading, Messages, loaded } from "../components/states.js";
import { Age, Card, CopyButton, ObjectLink, Status, Toggle } from "../components/widgets.js";
import { useLoad, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { link } from "../lib/router.js";
import { read, useHelmCharts, useReleases } from "./data.js";
import { History } from "./history.js";
import { managerOf } from "./records.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("./records.js").Release} Release */

/** @param {{objects: Json[], hasAll: boolean, namespace: string}} props */
function Objects({ objects, hasAll, namespace }) {
  return html`<${Card} title="Objects">
    <${Messages} warnings=${hasAll ? [] : ["A part of the manifest is not valid YAML, so objects may be missing here."]} />
    <ul class="entries">${objects.map(
      (object) => html`<li>
      <${ObjectLink} reference=${{ ...object, namespace: object.namespace || namespace }} />
      ${object.namespace && object.namespace !== namespace && html`<span class="muted">in ${object.namespace}</span>`}
      ${object.hook && html`<span class="muted">hook: ${object.hook}</span>`}
    </li>`,
    )}</ul>
    ${!objects.length && html`<p class="container muted">It has none.</p>`}
  <//>`;
}

/** @param {{revision: import("./records.js").Revision}} props */
function Notes({ revision }) {
  const [isShown, setShown] = useState(false);
  const load = async (/** @type {AbortSignal} */ signal) => isShown && read("notes", [revision], signal);
  const notes = useLoad(load, [isShown], { refresh: revision.id });
  const toggle = html`<button onClick=${() => setShown(!isShown)}>${isShown ? "Hide" : "Show"} the notes</button>`;
  return html`<${Card} title="Notes" aside=${toggle}><div class="container">${
    isShown
      ? loaded(notes, (text) => html`<pre class="snippet" tabindex="0">${text}</pre>`)
      : html`<p class="muted">Notes may contain passwords.</p>`
  }</div><//>`;
}

/** @param {{release: Release}} props */
function Summary({ release }) {
  const [{ namespace }, [latest]] = [release, release.revisions];
  const details = useLoad((signal) => read("details", [latest], signal), [], { refresh: latest.id });
  const manager = managerOf(useHelmCharts([namespace]) ?? [], release);
  const data = details.error && details.error.reason !== "Unreachable" ? undefined : details.data;
  const { driver, name } = latest.record;
  /** @type {[string, unknown][]} */
  const facts = [
    ["Chart", data?.chart && `${data.chart} ${data.chartVersion}`],
    ["App version", data?.appVersion],
    ["Revision", latest.number],
    ["Updated", Date.parse(data?.updated) > 0 && html`<${Age} time=${data.updated} suffix=" ago" />`],
    ["Result", data?.description],
    [
      "Managed by",
      manager &&
        html`<${ObjectLink} reference=${{ apiVersion: "helm.cattle.io/v1", kind: "HelmChart", ...manager.metadata }} />
          <p class="muted">Change the release there. Its next upgrade replaces values that were set with helm.</p>`,
    ],
    [
      "Stored in",
      html`<${ObjectLink} reference=${{ kind: driver === "secret" ? "Secret" : "ConfigMap", namespace, name }} />`,
    ],
  ];
  return html`<div class="columns even">
    <div class="stack">
      <${Card} title="Details"><dl class="facts">
        ${facts.map(([name, value]) => Boolean(value) && html`<dt>${name}</dt><dd>${value}</dd>`)}
      </dl><//>
      ${data?.hasNotes && html`<${Notes} revision=${latest} />`}
    </div>
    ${
      data
        ? html`<${Objects} objects=${data.objects} hasAll=${data.hasAllObjects} namespace=${namespace} />`
        : html`<div class="card">${loaded(details, () => null)}</div>`
    }
  </div>`;
}

/** @param {{release: Release}} props */
function Values({ release: { revisions } }) {
  const [isShown, setShown] = useState(false);
  const [withDefaults, setWithDefaults] = useState(false);
  const load = async (/** @type {AbortSignal} */ signal) => isShown && read("values", [revisions[0]], signal);
  const values = useLoad(load, [isShown], { refresh: revisions[0].id });
  const text = values.data?.[withDefaults ? "computed" : "supplied"];
  const show = () =>
    text
      ? html`<${Editor} text=${text} />`
      : html`<${Empty} title="No values">${withDefaults ? "The chart has none." : "It uses the chart's defaults."}<//>`;
  return html`<div class="card fill">
    <div class="toolbar">
      <button onClick=${() => setShown(!isShown)}>${isShown ? "Hide the values" : "Show the values"}</button>
      <${Toggle} label="With the chart's defaults" checked=${withDefaults} set=${setWithDefaults} />
      <span class="spacer" />${text && html`<${CopyButton} text=${text} />`}
    </div>
    ${isShown ? loaded(values, show) : html`<${Empty} icon="lock" title="Hidden">Values may contain passwords.<//>`}
  </div>`;
}

/** @type {Record<string, [title: string, view: (props: {release: Release}) => unknown]>} */
const TABS = { summary: ["Summary", Summary], values: ["Values", Values], history: ["History", History] };

/** @param {{namespace: string, name: string, tab: string}} props */
export function ReleasePage({ namespace, name, tab }) {
  useTitle(`${name} · Helm release`);
  const { releases, errors, loading } = useReleases([namespace], name);
  const [release, namesake] = loading ? [] : releases;
  const current = Object.hasOwn(TABS, tab) ? tab : "summary";
  const missing = () => {
    if (errors.length) return html`<${Failure} error=${errors[0]} />`;
    return loading ? html`<${Loading} />` : html`<${Empty} title="Release ${name} does not exist" />`;
  };
  const other = namesake?.revisions[0].record.driver;
  return html`<div class="page ${current === "values" ? "fill" : ""}">
    <header>
      <nav class="breadcrumbs" aria-label="Breadcrumbs">
        <a href=${link(["-", "helm"])}>Helm releases</a>
        <a href=${link(["-", "helm"], { ns: namespace })}>${namespace}</a>
      </nav>
      <div class="page-header"><h1>${name}</h1>
        ${release && html`<span class="pill"><${Status} text=${release.revisions[0].status} /></span>`}</div>
    </header>
    <nav class="tabs" aria-label="Tabs">${Object.entries(TABS).map(
      ([id, [title]]) => html`<a key=${id} href=${link(["-", "helm", namespace, name, id])}
        aria-current=${id === current ? "page" : undefined}>${title}</a>`,
    )}</nav>
    <${Messages} warnings=${other ? [`HELM_DRIVER=${other} has an older release of this name, which is not shown.`] : []} />
    <${ErrorBoundary} key=${current}>
      ${release ? html`<${TABS[current][1]} release=${release} />` : html`<div class="card">${missing()}</div>`}
    <//>
  </div>`;
}
