// The live table of any kind.

import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { Icon } from "../components/icon.js";
import { Empty, Failure, Loading, StaleNotice } from "../components/states.js";
import { Table } from "../components/table.js";
import { SearchField, Toggle } from "../components/widgets.js";
import { useStore, useTitle, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { titleOf } from "../lib/resources.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { selectedNamespaces } from "../lib/session.js";

/** @typedef {import("../lib/resources.js").Resource} Resource */

/**
 * By page, so that the user comes back to the same rows.
 * @type {Map<string, {view: string, place: import("../components/table.js").Place}>}
 */
const places = new Map();

/**
 * Another order or search starts at the top.
 * @param {string} view
 */
function placeOf(view) {
  const page = route.value.segments.slice(0, 3).join("/");
  const known = places.get(page);
  const place = known?.view === view ? known.place : { top: 0, left: known?.place.left ?? 0, anchors: [] };
  places.set(page, { view, place });
  return place;
}

/**
 * A live table with its states. Search, order and columns come from the address.
 * @param {{resource: Resource, table: ReturnType<typeof useLiveTable>, showsNamespace: boolean, empty: string}} props
 */
export function Results({ resource, table: { rows, loading, errors }, showsNamespace, empty }) {
  useStore(route);
  const search = parameter("q");
  const order = parameter("sort") || (resource.kind === "Event" ? "Last Seen" : "");
  const [sort, descending] = [order.replace(/^-/, ""), order.startsWith("-")];
  const shown = useMemo(() => rows.select({ sort, descending, search }), [rows, rows.version, order, search]);
  const view = `${order} ${search}`;
  const place = useMemo(() => placeOf(view), [view]);
  // The rows at that place may be in the last page of the list.
  const waitsForAll = useMemo(() => place.top > 0, [rows]);
  if (!rows.list.length && errors.length) return html`<${Failure} error=${errors[0]} />`;
  if ((!shown.length || waitsForAll) && loading) return html`<${Loading} />`;
  if (!rows.list.length) return html`<${Empty} title="No ${titleOf(resource)}">${empty}<//>`;
  if (!shown.length) return html`<${Empty} icon="search" title="No matches">No row contains “${search}”.<//>`;
  /** @type {(sort: string, descending: boolean) => void} */
  const setSort = (sort, descending) => setParameters({ sort: `${descending ? "-" : ""}${sort}` });
  return html`${errors.map((error) => html`<${StaleNotice} error=${error} />`)}
    <${Table} place=${place} resource=${resource} label=${titleOf(resource)} columns=${rows.columns} rows=${shown}
      wide=${parameter("wide") === "1"}
      showsNamespace=${showsNamespace} sort=${sort} descending=${descending} setSort=${setSort} />`;
}

/** @param {{resource: Resource}} props */
export function ListPage({ resource }) {
  useTitle(titleOf(resource));
  useStore(route);
  const namespaces = resource.namespaced ? selectedNamespaces() : [];
  const labelSelector = parameter("labels");
  const [typedLabels, setTypedLabels] = useState(labelSelector);
  useLayoutEffect(() => setTypedLabels(labelSelector), [labelSelector]);
  const table = useLiveTable(resource, namespaces, { labelSelector });
  const count = table.rows.list.length;
  const empty = `There are none${labelSelector && " with these labels"} in ${namespaces.join(" or ") || "this cluster"}.`;
  return html`<div class="page fill">
    <header class="page-header">
      <h1>${titleOf(resource)}</h1>
      ${count > 0 && html`<span class="pill count">${count.toLocaleString("en")}${table.loading && "+"}</span>`}
      <span class="muted">${resource.group}</span>
    </header>
    <div class="card fill">
      <div class="toolbar">
        <${SearchField} label="Search" value=${parameter("q")}
          set=${(/** @type {string} */ q) => setParameters({ q })} />
        <label class="field">
          <${Icon} name="tag" />
          <input aria-label="Label selector" placeholder="Labels: app=web,tier!=db"
            value=${typedLabels} onInput=${withValue(setTypedLabels)}
            onChange=${withValue((labels) => setParameters({ labels: labels.trim() }))} />
        </label>
        <${Toggle} label="All columns" checked=${parameter("wide") === "1"}
          set=${(/** @type {boolean} */ on) => setParameters({ wide: on ? "1" : "" })} />
      </div>
      <${Results} resource=${resource} table=${table} showsNamespace=${resource.namespaced && namespaces.length !== 1}
        empty=${empty} />
    </div>
  </div>`;
}
