// The Summary tab: what is wrong, the main facts, pods, containers and conditions.

import { Fragment } from "preact";
import { useState } from "preact/hooks";
import { Problems } from "../components/problems.js";
import { ObjectUsage } from "../components/usage.js";
import { Age, Card, CopyButton, ObjectLink, Status } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { useLoad, useTick } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { findResource } from "../lib/resources.js";
import { link } from "../lib/router.js";
import { fieldSelector, podSelector } from "../lib/selectors.js";
import { Results } from "../pages/list.js";
import { useIsDeleted, useMemory } from "./page-state.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("../lib/resources.js").Target} Target */
/** @typedef {{target: Target, object: Json}} Props */
/** @typedef {[column: string, text: string][]} Cells the object's row, as kubectl prints it */

/** It repeats the whole object, and for a Secret the values. */
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";

/** @param {{facts: [string, unknown][]}} props empty facts are left out */
function Facts({ facts }) {
  const known = facts.filter(([, value]) => value && value !== "<none>" && !(Array.isArray(value) && !value.length));
  return html`<dl class="facts">${known.map(([name, value]) => html`<${Fragment} key=${name}><dt>${name}</dt><dd>${value}</dd><//>`)}</dl>`;
}

/** @param {Props} props */
function Diagnosis({ target, object }) {
  const tick = useTick(5000);
  const refresh = useIsDeleted() || `${object.metadata.resourceVersion} ${tick}`;
  const { data } = useLoad((signal) => request("/ui/why", { body: { target }, signal }), [], {
    refresh,
    pauseMs: 1500,
    memory: useMemory("diagnosis"),
  });
  return data?.problems.length > 0 && html`<${Card} title="What is wrong"><${Problems} report=${data} /><//>`;
}

/** @param {Props & {cells: Cells}} props */
function Details({ target, object: { metadata, spec, involvedObject }, cells }) {
  const repeated = ["Name", "Age", "Created At", "Containers", "Images", "Node"];
  const linkTo = (/** @type {Json} */ reference) =>
    html`<${ObjectLink} reference=${{ namespace: target.namespace, ...reference }} />`;
  const labels = Object.entries(metadata.labels ?? {}).map((pair) => pair.join("="));
  const annotations = Object.entries(metadata.annotations ?? {}).filter(([key]) => key !== LAST_APPLIED);
  /** @type {Json[]} */
  const taints = (target.resource.id === "nodes" && spec.taints) || [];
  return html`<${Card} title="Details"><${Facts} facts=${[
    ...cells.filter(([name]) => !repeated.includes(name)),
    ["Node", target.resource.id === "pods" && spec.nodeName && linkTo({ kind: "Node", name: spec.nodeName })],
    ["About", target.resource.id === "events" && linkTo(involvedObject)],
    ["Owner", metadata.ownerReferences?.map(linkTo)],
    ["Created", html`<${Age} time=${metadata.creationTimestamp} suffix=" ago" />`],
    [
      "Taints",
      taints.map(({ key, value, effect }) => html`<span class="chip">${key}${value && `=${value}`}:${effect}</span>`),
    ],
    ["Finalizers", metadata.finalizers?.join(", ")],
    [
      "Labels",
      labels.map(
        (label) =>
          html`<a key=${label} class="chip" href=${link([target.resource.id], { labels: label })}>${label}</a>`,
      ),
    ],
    [
      "Annotations",
      annotations.map(
        ([key, value]) =>
          html`<div key=${key} class="annotation" tabindex="0"><span class="muted">${key}:</span> ${value}</div>`,
      ),
    ],
  ]} /><//>`;
}

/** @param {{container: Json, status?: Json, isInit: boolean}} props */
function Container({ container, status, isInit }) {
  const { running, waiting, terminated } = status?.state ?? {};
  const state = running ? (status?.ready ? "Running" : "NotReady") : (waiting ?? terminated)?.reason;
  const last = terminated ?? status?.lastState?.terminated;
  const amounts = (/** @type {Json | undefined} */ list) =>
    Object.entries(list ?? {})
      .map((pair) => pair.join(" "))
      .join(", ");
  const command = [...(container.command ?? []), ...(container.args ?? [])].join(" ");
  return html`<div class="container">
    <h3>${container.name}${
      isInit && html`<span class="chip">init</span>`
    }${state && html`<${Status} text=${state} />`}</h3>
    <${Facts} facts=${[
      ["Image", html`<code>${container.image}</code>`],
      ["Command", command && html`<code class="annotation" tabindex="0">${command}</code>`],
      [
        "Ports",
        container.ports?.map((/** @type {Json} */ port) => `${port.containerPort}/${port.protocol}`).join(", "),
      ],
      ["Requests", amounts(container.resources?.requests)],
      ["Limits", amounts(container.resources?.limits)],
      ["Restarts", status?.restartCount],
      [
        "Last exit",
        last && html`code ${last.exitCode} (${last.reason}), <${Age} time=${last.finishedAt} suffix=" ago" />`,
      ],
      ["Message", waiting?.message],
    ]} />
  </div>`;
}

/** @param {{object: Json}} props */
function Containers({ object: { spec, status } }) {
  const pod = spec?.jobTemplate?.spec?.template?.spec ?? spec?.template?.spec ?? spec;
  const named = (/** @type {unknown} */ list) => (Array.isArray(list) ? list.filter((item) => item?.name) : []);
  const [init, main] = [named(pod?.initContainers), named(pod?.containers)];
  const statuses = [...named(status?.initContainerStatuses), ...named(status?.containerStatuses)];
  return (
    main.length > 0 &&
    html`<${Card} title="Containers">
    ${[...init, ...main].map(
      (container) => html`<${Container} key=${container.name} container=${container} isInit=${init.includes(container)}
      status=${statuses.find(({ name }) => name === container.name)} />`,
    )}
  <//>`
  );
}

/** @param {{conditions: unknown}} props */
function Conditions({ conditions }) {
  /** @param {Json} condition */
  const tone = ({ type, status }) => {
    const isBadIfTrue = /Pressure|Unavailable|Fail|Degraded|Stalled|Disruption|Unused/.test(type);
    return status === (isBadIfTrue ? "False" : "True") ? "good" : "warn";
  };
  return (
    Array.isArray(conditions) &&
    conditions.length > 0 &&
    html`<${Card} title="Conditions"><ul class="entries">
    ${conditions
      .filter((condition) => condition?.type)
      .map(
        (condition) => html`<li key=${condition.type}>
      <div><${Status} tone=${tone(condition)} text=${`${condition.type}: ${condition.status}`} />
        <p class="muted">${condition.message ?? condition.reason}</p></div>
      <span class="muted when"><${Age} time=${condition.lastTransitionTime} suffix=" ago" /></span>
    </li>`,
      )}
  </ul><//>`
  );
}

/** @param {{name: string, value: string, isSecret: boolean}} props */
function DataEntry({ name, value, isSecret }) {
  const [isShown, setShown] = useState(!isSecret);
  const text = isSecret ? new TextDecoder().decode(Uint8Array.from(atob(value), (byte) => byte.charCodeAt(0))) : value;
  return html`<div class="container">
    <h3>${name}<span class="spacer" />
      ${
        isSecret &&
        html`<button class="quiet" onClick=${() => setShown(!isShown)}>${isShown ? "Hide" : "Show"}</button>`
      }
      <${CopyButton} text=${text} />
    </h3>
    <pre class="snippet" tabindex="0">${isShown ? text : "••••••••"}</pre>
  </div>`;
}

/** @param {Props} props */
function Data({ target: { resource }, object }) {
  const entries = ["configmaps", "secrets"].includes(resource.id) ? Object.entries(object.data ?? {}) : [];
  return (
    entries.length > 0 &&
    html`<${Card} title="Data">
    ${entries.map(
      ([name, value]) =>
        html`<${DataEntry} key=${name} name=${name} value=${value ?? ""} isSecret=${resource.id === "secrets"} />`,
    )}
  <//>`
  );
}

/** @param {Props} props */
function Pods({ target: { resource, namespace, name }, object }) {
  const isNode = resource.id === "nodes";
  const labelSelector = podSelector(object);
  const pods = isNode || labelSelector ? findResource("pods") : undefined;
  const selectors = isNode ? { fieldSelector: fieldSelector({ "spec.nodeName": name }) } : { labelSelector };
  const table = useLiveTable(pods, [namespace], selectors);
  const empty = isNode ? "No pod is on this node." : `No pod has the labels ${labelSelector}.`;
  return (
    pods &&
    html`<${Card} title="Pods">
      <${Results} resource=${pods} table=${table} showsNamespace=${isNode} empty=${empty} /><//>`
  );
}

/** @param {Props & {cells: Cells}} props */
export function Summary({ cells, ...props }) {
  const isNode = props.target.resource.id === "nodes";
  const pods = html`<${Pods} ...${props} />`;
  return html`<div class="stack">
    <${Diagnosis} ...${props} />
    ${!isNode && pods}
    <div class="columns even">
      <div class="stack">
        <${Details} ...${props} cells=${cells} /><${Conditions} conditions=${props.object.status?.conditions} /></div>
      <div class="stack">
        <${Containers} object=${props.object} /><${ObjectUsage} ...${props} /><${Data} ...${props} /></div>
    </div>
    ${isNode && pods}
  </div>`;
}
