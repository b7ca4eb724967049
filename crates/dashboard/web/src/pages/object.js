// An object's page: the header with its actions, and the tabs.

import { useMemo } from "preact/hooks";
import { Empty, ErrorBoundary, Failure, Loading, Notice, StaleNotice } from "../components/states.js";
import { Timeline } from "../components/timeline.js";
import { Status } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { useLast, useLoad, useStore, useTick, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { useAllowed } from "../lib/permissions.js";
import { objectLink, objectPath, titleOf } from "../lib/resources.js";
import { link, route } from "../lib/router.js";
import { fieldSelector, podSelector } from "../lib/selectors.js";
import { cluster } from "../lib/session.js";
import { Actions } from "../object/actions.js";
import { DrainProgress } from "../object/drain.js";
import { Events } from "../object/events.js";
import { Graph } from "../object/graph.js";
import { Logs } from "../object/logs.js";
import { PageState } from "../object/page-state.js";
import { Summary } from "../object/summary.js";
import { Terminal } from "../object/terminal.js";
import { Yaml, hasDraft } from "../object/yaml.js";

/** @typedef {import("../lib/resources.js").Target} Target */

/**
 * The object and its YAML, or their last state if the object is deleted or cannot be read any more.
 * @param {Target} target
 */
function useObject(target) {
  // The object's row says when to read it again, and has the status as kubectl prints it.
  const { rows, errors } = useLiveTable(target.resource, [target.namespace], {
    fieldSelector: fieldSelector({ "metadata.name": target.name }),
  });
  const tick = useTick(3000);
  const refresh = errors.length ? `tick ${tick}` : rows.version;
  const { data, error } = useLoad(() => request(`/ui/yaml?${new URLSearchParams({ path: objectPath(target) })}`), [], {
    refresh,
  });
  const [row] = rows.list;
  const cells = useLast(row && rows.columns.map(({ name }, index) => [name, row.cells[index]])) ?? [];
  return { object: data?.object, yaml: data, cells, error, changes: `${refresh} ${tick}` };
}

/**
 * Each tab's parameters, such as a search, as they were when it was last shown.
 * @param {string} tab
 */
function useTabParameters(tab) {
  const byTab = useMemo(() => /** @type {Map<string, Record<string, string>>} */ (new Map()), []);
  const { segments, parameters } = useStore(route);
  if ((segments[3] ?? "summary") === tab)
    byTab.set(tab, Object.fromEntries([...parameters].filter(([name]) => name !== "ns")));
  return byTab;
}

/**
 * A tab that is open stays when its permission is taken away.
 * @param {boolean} isOpen
 * @param {Parameters<typeof useAllowed>[0]} need
 */
function useTabAccess(isOpen, need) {
  const isAllowed = useAllowed(need);
  const wasAllowed = useLast(isAllowed, String(isOpen));
  return isOpen && wasAllowed ? true : isAllowed;
}

/** @param {{target: Target, tab: string}} props */
export function ObjectPage({ target, tab }) {
  const { resource, namespace, name } = target;
  useTitle(`${name} · ${resource.kind}`);
  const { object, yaml, cells, error, changes } = useObject(target);
  // During an outage, a deleted object stays deleted.
  const isDeleted = useLast(error?.code === 404, error ? "failing" : "") && Boolean(object);
  const kept = useMemo(() => new Map(), []);
  const pageState = useMemo(() => ({ isDeleted, kept }), [isDeleted]);
  const firstUid = useMemo(() => object?.metadata.uid, [Boolean(object)]);
  const parameters = useTabParameters(tab);

  const isPod = resource.id === "pods";
  const onPods = { resource: "pods", namespace, name: isPod ? name : "" };
  const hasPods = isPod || Boolean(object && podSelector(object));
  const mayReadLogs = useTabAccess(tab === "logs", hasPods && { ...onPods, verb: "get", subresource: "log" });
  const mayExec = useTabAccess(tab === "terminal", hasPods && { ...onPods, verb: "create", subresource: "exec" });
  const props = { target, object };
  // Once opened, these are only hidden, so that the expanded rows and the shell survive a visit to another tab.
  const lastingTabs = Object.entries({
    history:
      cluster.value.hasHistory && html`<div class="card"><${Timeline} target=${target} refresh=${changes} /></div>`,
    terminal: object && mayExec && html`<${Terminal} ...${props} parameters=${parameters.get("terminal")} />`,
  }).map(
    ([id, content]) => html`<div key=${id} class="lasting-tab" hidden=${tab !== id}>
      <${ErrorBoundary}>${parameters.has(id) && content}<//></div>`,
  );
  /** @type {[id: string, title: string, content: unknown][]} */
  const tabs = [
    ["summary", "Summary", object && html`<${Summary} ...${props} cells=${cells} />`],
    ["related", "Related", object && html`<${Graph} ...${props} />`],
    ["events", "Events", object && html`<${Events} ...${props} />`],
    ["history", "History", cluster.value.hasHistory],
    ["yaml", "YAML", (object || (error && hasDraft(target))) && html`<${Yaml} target=${target} yaml=${yaml} />`],
    ["logs", "Logs", object && mayReadLogs && html`<${Logs} ...${props} />`],
    ["terminal", "Terminal", object && mayExec],
  ];
  const content = tabs.find(([id]) => id === tab)?.[2];
  const printedStatus = cells.find(([column]) => column === "Status")?.[1];
  const status = isDeleted ? "Deleted" : object?.metadata.deletionTimestamp ? "Terminating" : printedStatus;
  const historyLink = cluster.value.hasHistory && html`<a href=${objectLink(target, "history")}>its history</a>`;

  const notice = () => {
    if (isDeleted)
      return html`<${Notice}><strong>${resource.kind} ${name} has been deleted.</strong> This is its last state${
        historyLink && html`; see also ${historyLink}`
      }.<//>`;
    if (object && error) return html`<${StaleNotice} error=${error} />`;
    return (
      object?.metadata.uid !== firstUid &&
      html`<${Notice}>The ${resource.kind} that you opened was deleted. This is a new one with its name.<//>`
    );
  };
  const missing = () => {
    if (error?.code === 404 && !object) {
      const hint = historyLink && html`If it was deleted, ${historyLink} may bring it back.`;
      return html`<${Empty} title="${resource.kind} ${name} does not exist">${hint}<//>`;
    }
    if (error && !object) return html`<${Failure} error=${error} />`;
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
      ${object && !isDeleted && html`<${Actions} ...${props} />`}
    </header>
    ${notice()}
    ${object && !isDeleted && resource.id === "nodes" && html`<${DrainProgress} key=${object.metadata.uid} ...${props} />`}
    <nav class="tabs" aria-label="Tabs">
      ${tabs.map(
        ([id, title, content]) =>
          content &&
          html`<a key=${id} href=${objectLink(target, id, parameters.get(id))}
        aria-current=${id === tab ? "page" : undefined}>${title}</a>`,
      )}
    </nav>
    <${PageState.Provider} value=${pageState}>
      <${ErrorBoundary} key=${tab}>${content || html`<div class="card">${missing()}</div>`}<//>
      ${lastingTabs}
    <//>
  </div>`;
}
