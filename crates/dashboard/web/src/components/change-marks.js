// The history's changes as marks on a chart's time axis. A mark opens their diffs.

import { useMemo, useState } from "preact/hooks";
import { request } from "../lib/api.js";
import { counted } from "../lib/format.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { groupMarks, position } from "../lib/plot.js";
import { findResource } from "../lib/resources.js";
import { cluster } from "../lib/session.js";
import { concerning } from "../object/concerns.js";
import { clockTime, left } from "./chart.js";
import { Dialog } from "./dialog.js";
import { Messages } from "./states.js";
import { Diff, ObjectLink } from "./widgets.js";

/** @typedef {import("./timeline.js").Change} Change */
/** @typedef {import("../lib/resources.js").Target} Target */
/** @typedef {{object?: import("../lib/api.js").Json, namespaces?: string[]}} Subject an object, or whole namespaces */

const PAGE = 300;
/** With more objects, their namespaces' changes are read, and filtered. */
const MAX_TARGETS = 12;
const MAX_SHOWN = 50;
/** A later load reaches back this far before the last one, for what was recorded late. */
const OVERLAP_SECONDS = 60;
/** When pods come and go, a page of all changes is soon full. These resources are then read one by one. */
const COMMON = `deployments.apps statefulsets.apps daemonsets.apps cronjobs.batch configmaps secrets services
  ingresses.networking.k8s.io nodes`.split(/\s+/);

/** @param {{kind: string, namespace?: string, name: string}} reference */
const idOf = ({ kind, namespace = "", name }) => `${kind}/${namespace}/${name}`;

/**
 * @param {Subject} subject
 * @param {number} sinceSeconds
 * @returns {Promise<{changes: Change[], isCut: boolean}>}
 */
async function loadChanges({ object, namespaces = [] }, sinceSeconds) {
  /** @param {object} selection */
  const load = (selection) =>
    request("/ui/history", { body: { ...selection, sinceSeconds, limit: PAGE } }).catch((error) => {
      if (error.code !== 403) throw error;
      return { items: [] };
    });
  const targets = object && (await concerning(object));
  const pages = [];
  if (targets && targets.length <= MAX_TARGETS) {
    pages.push(...(await Promise.all(targets.map((target) => load({ target })))));
  } else {
    const scope = object?.metadata.namespace ? [object.metadata.namespace] : namespaces;
    pages.push(await load({ namespaces: scope, skipControlled: true }));
    const namespace = scope.length === 1 ? scope[0] : "";
    const common = pages[0].continue ? COMMON.flatMap((id) => findResource(id) ?? []) : [];
    for (const resource of common)
      pages.push(await load({ target: { resource, namespace, name: "" }, skipControlled: true }));
  }
  const ids = new Set(targets?.map((target) => idOf({ ...target, kind: target.resource.kind })));
  /** @param {Change} change */
  const isConcerned = (change) =>
    targets ? ids.has(idOf(change)) : !namespaces.length || namespaces.includes(change.namespace ?? "");
  return {
    changes: pages.flatMap((page) => page.items).filter(isConcerned),
    isCut: pages.some((page) => page.continue),
  };
}

/**
 * The changes of the last `seconds`. After the first load, only new ones are read.
 * @param {Subject | undefined} subject
 * @param {number} seconds
 * @param {unknown} refresh
 */
export function useChanges(subject, seconds, refresh) {
  const { uid, generation } = subject?.object?.metadata ?? {};
  const inputs = [Boolean(subject), uid, String(subject?.namespaces), seconds];
  const known = useMemo(() => ({ changes: new Map(), isCut: false, loadedAt: 0 }), inputs);
  const load = async () => {
    if (!subject || !cluster.value.hasHistory) return undefined;
    const now = Date.now();
    const since = Math.min(seconds, Math.ceil(Math.abs(now - known.loadedAt) / 1000) + OVERLAP_SECONDS);
    const { changes, isCut } = await loadChanges(subject, since);
    changes.forEach((change) => known.changes.set(`${change.revision} ${idOf(change)}`, change));
    Object.assign(known, { isCut: known.isCut || isCut, loadedAt: now });
    return { changes: /** @type {Change[]} */ ([...known.changes.values()]), isCut: known.isCut };
  };
  return useLoad(load, inputs, { refresh: `${refresh} ${generation}` });
}

/** @param {{changes: Change[], close: () => void}} props */
function ChangesDialog({ changes, close }) {
  const title = counted(changes.length, "change");
  const newest = changes.toSorted((a, b) => Number(b.revision) - Number(a.revision)).slice(0, MAX_SHOWN);
  return html`<${Dialog} label=${title} variant="wide" close=${close}><div>
    <h2>${title}${changes.length > MAX_SHOWN && html`<span class="muted">, of which these are the newest</span>`}</h2>
    ${newest.map(
      (change) => html`<section class="marked-change">
      <p><${ObjectLink} reference=${change} tab="history" />
        <span class="muted"> ${change.action}${change.manager && ` by ${change.manager}`} at${" "}
          <time datetime=${change.time}>${new Date(change.time).toLocaleTimeString()}</time></span></p>
      <${Messages} warnings=${change.error ? [change.error] : []} />
      ${change.diff && html`<${Diff} text=${change.diff} />`}
    </section>`,
    )}
    <footer><button onClick=${close}>Close</button></footer>
  </div><//>`;
}

/** @param {{changes: Change[], period: import("../lib/plot.js").Period}} props */
export function ChangeMarks({ changes, period }) {
  // The dialog keeps its changes when the groups shift.
  const [opened, setOpened] = useState(/** @type {Change[] | undefined} */ (undefined));
  const groups = groupMarks(changes, (change) => position(Date.parse(change.time), period));
  /** @param {Change[]} marks */
  const count = ({ length }) => (length > 99 ? "99+" : length);
  /** @param {Change[]} marks */
  const label = (marks) => {
    const [{ kind, name, action, time }] = marks;
    const noun = marks.length > 1 ? "changes, the first" : "change";
    return `${count(marks)} ${noun}: ${kind} ${name} ${action} at ${clockTime(Date.parse(time))}`;
  };
  return html`<p class="axis">${changes.length ? counted(changes.length, "change") : "No changes"} in this range</p>
    <div class="marks" role="group" aria-label="Changes">
      ${groups.map(
        ({ position, marks }) => html`<button key=${marks[0].revision} style=${left(position)} title=${label(marks)}
        aria-label=${label(marks)} onClick=${() => setOpened(marks)}>${count(marks)}</button>`,
      )}
    </div>
    ${opened && html`<${ChangesDialog} changes=${opened} close=${() => setOpened(undefined)} />`}`;
}
