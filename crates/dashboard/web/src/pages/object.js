// An object's page: the header with its actions, and the tabs.

import { useMemo } from "preact/hooks";
import { Empty, ErrorBoundary, Failure, Loading } from "../components/states.js";
import { Timeline } from "../components/timeline.js";
import { Status } from "../components/widgets.js";
import { kubernetes } from "../lib/api.js";
import { useLoad, useTick, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { useAllowed } from "../lib/permissions.js";
import { objectLink, objectPath, titleOf } from "../lib/resources.js";
import { link } from "../lib/router.js";
import { fieldSelector, podSelector } from "../lib/selectors.js";
import { cluster } from "../lib/session.js";
import { Actions } from "../object/actions.js";
import { Events } from "../object/events.js";
import { Graph } from "../object/graph.js";
import { Logs } from "../object/logs.js";
import { Summary } from "../object/summary.js";
import { Terminal } from "../object/terminal.js";
import { Yaml } from "../object/yaml.js";

/** @typedef {import("../lib/resources.js").Target} Target */

/** @param {{target: Target, tab: string}} props */
export function ObjectPage({ target, tab }) {
  const { resource, namespace, name } = target;
  useTitle(`${name} · ${resource.kind}`);
  // The object's row says when to read it again, and has the status as kubectl prints it.
  const { rows, errors } = useLiveTable(resource, [namespace], {
    fieldSelector: fieldSelector({ "metadata.name": name }),
  });
  const tick = useTick(3000);
  const refresh = errors.length ? `tick ${tick}` : rows.version;
  const { data, error } = useLoad(() => kubernetes(objectPath(target)), [], { refresh });
  const object = error && error.reason !== "Unreachable" ? undefined : data;

  const isPod = resource.id === "pods";
  const onPods = { resource: "pods", namespace, name: isPod ? name : "" };
  const hasPods = isPod || Boolean(object && podSelector(object));
  const mayReadLogs = useAllowed(hasPods && { ...onPods, verb: "get", subresource: "log" });
  const mayExec = useAllowed(hasPods && { ...onPods, verb: "create", subresource: "exec" });
  const props = { target, object };
  // It is kept here, because the tab's content goes away while a pod is replaced.
  const inUse = useMemo(() => ({}), [tab]);
  /** @type {[id: string, title: string, content: unknown][]} */
  const tabs = [
    ["summary", "Summary", object && html`<${Summary} ...${props} rows=${rows} />`],
    ["related", "Related", object && html`<${Graph} ...${props} />`],
    ["events", "Events", object && html`<${Events} ...${props} />`],
    [
      "history",
      "History",
      cluster.value.hasHistory &&
        html`<div class="card"><${Timeline} target=${target} refresh=${`${refresh} ${tick}`} /></div>`,
    ],
    ["yaml", "YAML", object && html`<${Yaml} ...${props} />`],
    ["logs", "Logs", object && mayReadLogs && html`<${Logs} ...${props} />`],
    ["terminal", "Terminal", object && mayExec && html`<${Terminal} ...${props} inUse=${inUse} />`],
  ];
  const content = tabs.find(([id]) => id === tab)?.[2];
  const status = object?.metadata.deletionTimestamp ? "Terminating" : rows.list[0] && rows.cell(rows.list[0], "Status");

  const missing = () => {
    if (error?.code === 404) {
      const hint =
        cluster.value.hasHistory &&
        html`If it was deleted, <a href=${objectLink(target, "history")}>its history</a> may bring it back.`;
      return html`<${Empty} title="${resource.kind} ${name} does not exist">${hint}<//>`;
    }
    if (error) return html`<${Failure} error=${error} />`;
    if (!object || mayReadLogs === undefined || mayExec === undefined) return html`<${Loading} />`;
    return html`<${Empty} icon="lock" title="This tab is not available">
      The object has no such tab, or you lack the permission.<//>`;
  };
  return html`<div class="page ${["yaml", "logs", "terminal"].includes(tab) ? "fill" : ""}">
    <header class="object-header">
      <div>
        <nav class="breadcrumbs" aria-label="Breadcrumbs">
          <a href=${link([resource.id])}>${titleOf(resource)}</a>
          ${namespace && html`<a href=${link([resource.id], { ns: namespace })}>${namespace}</a>`}
        </nav>
        <div class="page-header"><h1>${name}</h1>${
          status && html`<span class="pill"><${Status} text=${status} /></span>`
        }</div>
      </div>
      ${object && html`<${Actions} ...${props} />`}
    </header>
    <nav class="tabs" aria-label="Tabs">
      ${tabs.map(
        ([id, title, content]) =>
          content &&
          html`<a key=${id} href=${objectLink(target, id)}
        aria-current=${id === tab ? "page" : undefined}>${title}</a>`,
      )}
    </nav>
    <${ErrorBoundary} key=${tab}>${content || html`<div class="card">${missing()}</div>`}<//>
  </div>`;
}
