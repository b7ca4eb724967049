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
import { useKept, useMemory } from "./page-state.js";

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
  const { rows, errors } = useLiveTable(findResource("events"), [namespace], query);
  const scope = namespace && `namespaces/${encodeURIComponent(namespace)}/`;
  const path = `/api/v1/${scope}events?${new URLSearchParams(query)}`;
  // Events expire, and go with their namespace. Those that the user has seen stay.
  const seen = useKept("events", () => /** @type {Map<string, Json>} */ (new Map()));
  const load = async () => {
    for (const event of (await kubernetes(path)).items) seen.set(event.metadata.uid, event);
    return [...seen.values()];
  };
  const refresh = `${rows.version} ${errors.length}`;
  return html`<div class="card">${loaded(useLoad(load, [], { refresh, memory: useMemory("event list") }), (all) => {
    const events = all.filter((event) => isEventOf(event, object));
    if (!events.length)
      return html`<${Empty} icon="clock" title="No events">The cluster keeps events for about an hour.<//>`;
    const newestFirst = events.toReversed().sort((a, b) => Date.parse(lastSeen(b)) - Date.parse(lastSeen(a)));
    return html`<ul class="entries">${newestFirst.map(eventItem)}</ul>`;
  })}</div>`;
}
