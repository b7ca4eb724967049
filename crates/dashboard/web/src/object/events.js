// The Events tab.

import { Empty, loaded } from "../components/states.js";
import { Age, Status } from "../components/widgets.js";
import { kubernetes } from "../lib/api.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { isEventOf } from "../lib/objects.js";
import { findResource } from "../lib/resources.js";
import { fieldSelector } from "../lib/selectors.js";

/** @typedef {import("../lib/api.js").Json} Json */

/**
 * @param {Json} event
 * @returns {string}
 */
function lastSeen(event) {
  return event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
}

/** @param {Json} event */
function eventItem(event) {
  const count = event.series?.count ?? event.count;
  return html`<li key=${event.metadata.uid}>
    <div>
      <${Status} tone=${event.type === "Warning" ? "warn" : "plain"} text=${event.reason} />${" "}
      <span class="muted">
        ${event.reportingComponent || event.source?.component}${count > 1 && ` · ${count} times`}</span>
      <p>${event.message}</p>
    </div>
    <span class="muted when"><${Age} time=${lastSeen(event)} suffix=" ago" /></span>
  </li>`;
}

/** @param {{target: import("../lib/resources.js").Target, object: Json}} props */
export function Events({ target: { resource, namespace, name }, object }) {
  const query = { fieldSelector: fieldSelector({ "involvedObject.kind": resource.kind, "involvedObject.name": name }) };
  const { rows } = useLiveTable(findResource("events"), [namespace], query);
  const scope = namespace && `namespaces/${encodeURIComponent(namespace)}/`;
  const path = `/api/v1/${scope}events?${new URLSearchParams(query)}`;
  /** @type {() => Promise<Json[]>} */
  const load = async () => (await kubernetes(path)).items;
  return html`<div class="card">${loaded(useLoad(load, [], { refresh: rows.version }), (all) => {
    const events = all.filter((event) => isEventOf(event, object));
    if (!events.length)
      return html`<${Empty} icon="clock" title="No events">The cluster keeps events for about an hour.<//>`;
    const newestFirst = events.toReversed().sort((a, b) => Date.parse(lastSeen(b)) - Date.parse(lastSeen(a)));
    return html`<ul class="entries">${newestFirst.map(eventItem)}</ul>`;
  })}</div>`;
}
