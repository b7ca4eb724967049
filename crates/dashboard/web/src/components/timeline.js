// The recorded changes of one object or of the cluster, with their diffs and undo.

import { useState } from "preact/hooks";
import { request } from "../lib/api.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { action, useAllowed } from "../lib/permissions.js";
import { targetOf } from "../lib/resources.js";
import { Confirm } from "./dialog.js";
import { Icon } from "./icon.js";
import { Empty, Messages, loaded } from "./states.js";
import { Age, Diff, ObjectLink } from "./widgets.js";

/** @typedef {import("../lib/resources.js").Target} Target */
/**
 * @typedef {import("../lib/resources.js").Reference & {revision: string, time: string, manager?: string,
 *   action: "created" | "updated" | "deleted", changed?: string[], diff?: string, undoable: boolean,
 *   error?: string}} Change
 */

const PAGE = 50;
const SEARCH_DEPTH = 40;

/** @typedef {{revision: string, to?: string}} Revisions the object's latest change, and the one to return to */

/** @param {Revisions & {target: Target, close: () => void}} props */
function UndoDialog({ target, revision, to, close }) {
  const preview = useLoad(() => request("/ui/undo", { body: { target, revision, to } }), []);
  const act = async () => {
    await request("/ui/undo", { body: { target, revision, to, confirmedDiff: preview.data.diff } });
    return `Restored ${target.name}`;
  };
  const title = to ? `Restore ${target.name} to revision ${to}?` : `Undo revision ${revision} of ${target.name}?`;
  return html`<${Confirm} wide title=${title} verb=${to ? "Restore" : "Undo"} disabled=${!preview.data?.diff} act=${act}
    close=${close}>
    ${loaded(
      preview,
      ({ diff, warnings }) => html`
      <${Messages} warnings=${warnings} />
      ${diff ? html`<${Diff} text=${diff} />` : html`<p>The object is in this state already.</p>`}`,
    )}
  <//>`;
}

/** @param {{change: Change, latest: Change, target: Target}} props */
function UndoButton({ change, latest, target }) {
  // Fixed by the click: a newer change makes the server refuse, and never alters what the dialog does.
  const [asked, setAsked] = useState(/** @type {Revisions | undefined} */ (undefined));
  const [isLatest, isDeleted] = [change === latest, latest.action === "deleted"];
  const allowed = useAllowed(isDeleted ? action("create", { ...target, name: "" }) : action("update", target));
  const isOffered = allowed && change.undoable && change.action !== (isLatest ? "created" : "deleted");
  const ask = () => setAsked({ revision: latest.revision, to: isLatest ? undefined : change.revision });
  return html`${
    isOffered &&
    html`<button onClick=${ask}><${Icon} name="undo" />${isLatest ? "Undo this change" : "Restore this revision"}</button>`
  }
    ${asked && html`<${UndoDialog} target=${target} ...${asked} close=${() => setAsked(undefined)} />`}`;
}

/** @param {{change: Change, latest: Change, ofOneObject: boolean}} props `latest` is that of the same object */
function ChangeItem({ change, latest, ofOneObject }) {
  const isLatest = change === latest;
  const [isOpen, setOpen] = useState(ofOneObject && isLatest);
  const target = targetOf(change);
  const toggled = (/** @type {{currentTarget: HTMLDetailsElement}} */ event) => setOpen(event.currentTarget.open);
  const fields = change.action === "updated" && change.changed?.join(", ");
  return html`<details class="change ${{ created: "good", updated: "info", deleted: "bad" }[change.action]}"
    open=${isOpen} onToggle=${toggled}>
    <summary>
      <span class="dot" />
      <span class="change-title">
        <span>${
          ofOneObject
            ? html`<strong>
          Revision ${change.revision}</strong>`
            : html`<${ObjectLink} reference=${change} tab="history" />`
        }</span>
        <span class="muted">${change.action}${change.manager && ` by ${change.manager}`}${
          fields && html` · <code>${fields}</code>`
        }</span>
      </span>
      <span class="muted when"><${Age} time=${change.time} suffix=" ago" /></span>
    </summary>
    ${
      isOpen &&
      html`<div class="change-body">
      <${Messages} warnings=${change.error ? [change.error] : []} />
      ${change.diff && html`<${Diff} text=${change.diff} />`}
      ${target && html`<${UndoButton} change=${change} latest=${latest} target=${target} />`}
    </div>`
    }
  </details>`;
}

/** @typedef {{target?: Target, namespaces?: string[], skipControlled?: boolean}} Selection */

/**
 * @param {Selection} selection
 * @param {number} count
 * @returns {Promise<{changes: Change[], hasMore: boolean, warnings: string[]}>}
 */
async function loadChanges(selection, count) {
  const changes = [];
  const warnings = [];
  let [continueToken, read] = ["", 0];
  // Skipped changes can be nearly all, so the search for others has an end.
  do {
    const page = await request("/ui/history", { body: { ...selection, limit: PAGE, continueToken } });
    changes.push(...page.items);
    warnings.push(...(page.warnings ?? []));
    continueToken = page.continue;
    read += PAGE;
  } while (continueToken && changes.length < count && read < SEARCH_DEPTH * count);
  const hasMore = Boolean(continueToken) || changes.length > count;
  return { changes: changes.slice(0, count), hasMore, warnings: [...new Set(warnings)] };
}

/** @param {Selection & {refresh: unknown, limit?: number}} props without `limit`, older changes can be loaded */
export function Timeline({ refresh, limit, ...selection }) {
  const [count, setCount] = useState(limit ?? PAGE);
  const load = () => loadChanges(selection, count);
  const result = useLoad(load, [JSON.stringify(selection)], { refresh: `${refresh} ${count}` });
  return loaded(result, ({ changes, hasMore, warnings }) => {
    if (!changes.length && !warnings.length && !hasMore)
      return html`<${Empty} icon="clock" title="No changes">Nothing has changed within the retention period.<//>`;
    const keyOf = (/** @type {Change} */ change) =>
      [change.apiVersion, change.kind, change.namespace, change.name].join("/");
    const latest = new Map(changes.toReversed().map((change) => [keyOf(change), change]));
    return html`<div class="timeline">
      <div class="outcomes"><${Messages} warnings=${warnings} /></div>
      ${changes.map(
        (change) => html`<${ChangeItem} key=${`${change.revision} ${change.time} ${keyOf(change)}`} change=${change}
        latest=${latest.get(keyOf(change))} ofOneObject=${Boolean(selection.target)} />`,
      )}
      ${
        hasMore &&
        !limit &&
        html`<p class="footnote"><button onClick=${() => setCount(count + PAGE)}>Show older changes</button></p>`
      }
    </div>`;
  });
}
