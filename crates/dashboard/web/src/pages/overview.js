// The first page: health, problems with their causes, usage and recent changes.

import { Problems } from "../components/problems.js";
import { Empty, loaded } from "../components/states.js";
import { Timeline } from "../components/timeline.js";
import { Usage } from "../components/usage.js";
import { Card, Status } from "../components/widgets.js";
import { kubernetes, request } from "../lib/api.js";
import { counted, toneOf } from "../lib/format.js";
import { useLoad, useStore, useTick, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { total } from "../lib/objects.js";
import { findResource } from "../lib/resources.js";
import { link, route } from "../lib/router.js";
import { cluster, selectedNamespaces } from "../lib/session.js";

/** @typedef {(cell: (column: string) => string, downNodes: Set<string>) => boolean} HealthRule */
/** @typedef {{id: string, title: string, state: string, isHealthy: HealthRule}} TileSpec */

/** @type {TileSpec[]} */
const TILES = [
  { id: "nodes", title: "Nodes", state: "ready", isHealthy: (cell) => cell("Status").startsWith("Ready") },
  {
    id: "deployments.apps",
    title: "Deployments",
    state: "ready",
    isHealthy: (cell) => toneOf(cell("Ready")) === "plain",
  },
  {
    id: "pods",
    title: "Pods",
    state: "healthy",
    // A pod's row keeps what its kubelet reported last.
    isHealthy: (cell, downNodes) =>
      cell("Status") === "Completed" ||
      (cell("Status") === "Running" && toneOf(cell("Ready")) === "plain" && !downNodes.has(cell("Node"))),
  },
  {
    id: "persistentvolumeclaims",
    title: "Volume claims",
    state: "bound",
    isHealthy: (cell) => cell("Status") === "Bound",
  },
];

/** @param {{spec: TileSpec, table: ReturnType<typeof useLiveTable>, downNodes: Set<string>}} props */
function Tile({ spec: { id, title, state, isHealthy }, table: { rows, loading, errors }, downNodes }) {
  const count = rows.list.length;
  const healthy = rows.list.filter((row) => isHealthy((column) => rows.cell(row, column), downNodes)).length;
  const missing = loading ? "Loading…" : errors.length ? (errors[0].code === 403 ? "No access" : "Unknown") : "None";
  const isStale = errors.some(({ reason }) => reason !== "Unreachable");
  return html`<a class="card tile" href=${link([id])}>
    <h2>${title}</h2>
    <p>${
      count
        ? html`<strong>${healthy.toLocaleString("en")}</strong> of ${count.toLocaleString("en")} ${state}${
            isStale && " (out of date)"
          }`
        : html`<strong>–</strong> ${missing}`
    }</p>
    <div class="meter ${healthy < count ? "warn" : ""}">
      <div style=${{ width: `${count && (100 * healthy) / count}%` }} /></div>
  </a>`;
}

/** @param {{namespaces: string[], nodeCount: number}} props */
function ClusterUsage({ namespaces, nodeCount }) {
  /** @returns {Promise<import("../lib/api.js").Json[]>} */
  const loadNodes = async () => (nodeCount ? (await kubernetes("/api/v1/nodes")).items : []);
  const nodes = useLoad(loadNodes, [], { refresh: nodeCount }).data ?? [];
  return html`<${Usage} namespaces=${namespaces} capacity=${total(nodes.map((node) => node.status.allocatable))} />`;
}

export function OverviewPage() {
  useTitle("Overview");
  useStore(route);
  const namespaces = selectedNamespaces();
  const tables = TILES.map(({ id }) => useLiveTable(findResource(id), namespaces));
  const nodes = tables[0].rows;
  const downNodes = new Set(
    nodes.list.filter((row) => !nodes.cell(row, "Status").startsWith("Ready")).map((row) => nodes.cell(row, "Name")),
  );
  const changes = tables.map(({ rows }) => rows.version).join();
  const refresh = `${changes} ${useTick(20_000)}`;
  /** @type {(signal: AbortSignal) => Promise<import("../components/problems.js").Report>} */
  const diagnose = (signal) => request("/ui/why", { body: { namespaces }, signal });
  const why = useLoad(diagnose, namespaces, { refresh, pauseMs: 3000 });
  const tick = useTick(5000);
  const count = why.data?.problems.length;
  const tone = why.data?.problems.some(({ severity }) => severity === "error") ? "bad" : count ? "warn" : "good";
  return html`<div class="page">
    <header class="page-header">
      <h1>Overview</h1>
      ${
        count !== undefined &&
        html`<span class="pill ${tone}">
        <${Status} tone=${tone} text=${count ? counted(count, "problem") : "Healthy"} /></span>`
      }
    </header>
    <div class="tiles">${TILES.map((spec, index) => html`<${Tile} spec=${spec} table=${tables[index]} downNodes=${downNodes} />`)}</div>
    <div class="columns">
      <${Card} title="Problems">
        ${loaded(
          why,
          (report) => html`
          ${
            !count &&
            html`<${Empty} icon="check" tone="good" title="No problems found">
            When something breaks, its cause and the fix appear here.<//>`
          }
          <${Problems} report=${report} />`,
        )}
      <//>
      <div class="stack">
        <${Card} title="Usage"><${ClusterUsage} namespaces=${namespaces} nodeCount=${tables[0].rows.list.length} /><//>
        ${
          cluster.value.hasHistory &&
          html`<${Card} title="Recent changes" aside=${html`<a href=${link(["-", "changes"])}>All changes</a>`}>
          <${Timeline} namespaces=${namespaces} skipControlled limit=${5} refresh=${tick} />
        <//>`
        }
      </div>
    </div>
  </div>`;
}
