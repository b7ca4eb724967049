// The recorded changes of one object or of the cluster, with their diffs and undo.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { request } from "../lib/api.js";
import { PAGE, changeKey, objectKey, readChanges, refreshChanges } from "../lib/changes.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { action, useAllowed } from "../lib/permissions.js";
import { targetOf } from "../lib/resources.js";
import { Confirm } from "./dialog.js";
import { Icon } from "./icon.js";
import { NamespaceUndoDialog } from "./namespace-undo.js";
import { Empty, Messages, loaded } from "./states.js";
import { Age, Diff, ObjectLink } from "./widgets.js";

/** @typedef {import("../lib/changes.js").Change} Change */
/** @typedef {import("../lib/changes.js").Changes} Changes */
/** @typedef {import("../lib/changes.js").Selection} Selection */
/** @typedef {import("../lib/resources.js").Target} Target */
/**
 * `revision` is the object's latest change. `to` is one to return to, and `only` one to revert alone. With
 * `withObjects`, `revision` is the deletion of a namespace.
 * @typedef {{target: Target, revision: string, to?: string, only?: string, withObjects?: boolean}} Undo
 */

/** New changes push out the oldest rows beyond this many. */
const MAX_ROWS = 500;

/** @param {Undo & {close: () => void}} props */
function UndoDialog({ target, revision, to, only, withObjects, close }) {
  if (withObjects) return html`<${NamespaceUndoDialog} name=${target.name} revision=${revision} close=${close} />`;
  const title = to
    ? `Restore ${target.name} to revision ${to}?`
    : `Undo ${only ? `only revision ${only}` : `revision ${revision}`} of ${target.name}?`;
  return html`<${ConfirmDiff} title=${title} undo=${{ target, revision, to, only }} close=${close} />`;
}

/** @param {{title: string, undo: Undo, close: () => void}} props */
function ConfirmDiff({ title, undo, close }) {
  const preview = useLoad(() => request("/ui/undo", { body: undo }), []);
  const act = async () => {
    await request("/ui/undo", { body: { ...undo, confirmedDiff: preview.data.diff } });
    return `Restored ${undo.target.name}`;
  };
  const showDiff = (/** @type {{diff: string, warnings: string[]}} */ { diff, warnings }) => html`
    <${Messages} warnings=${warnings} />
    ${diff ? html`<${Diff} text=${diff} />` : html`<p>The object is in this state already.</p>`}`;
  return html`<${Confirm} wide title=${title} verb=${undo.to ? "Restore" : "Undo"} disabled=${!preview.data?.diff}
    act=${act} close=${close}>
    ${preview.error?.code === 400 ? html`<${Messages} error=${preview.error} />` : loaded(preview, showDiff)}
  <//>`;
}

/** @param {{change: Change, latest: Change, target: Target, ask: (undo: Undo) => void}} props */
function UndoButtons({ change, latest, target, ask }) {
  const [isLatest, isDeleted] = [change.revision === latest.revision, latest.action === "deleted"];
  const allowed = useAllowed(isDeleted ? action("create", { ...target, name: "" }) : action("update", target));
  const isNamespaceDeletion = target.resource.id === "namespaces" && change.action === "deleted";
  const isAdministrator = useAllowed(isNamespaceDeletion && { verb: "*", group: "*", resource: "*" });
  /**
   * @param {string} label
   * @param {Partial<Undo>} [undo]
   */
  const button = (label, undo) => html`<button key=${label}
    onClick=${() => ask({ target, revision: latest.revision, ...undo })}><${Icon} name="undo" />${label}</button>`;
  if (!allowed || !change.undoable || isAdministrator === undefined) return null;
  const buttons = isAdministrator
    ? [button("Bring back with its objects", { revision: change.revision, withObjects: true })]
    : isLatest
      ? [change.action !== "created" && button("Undo this change")]
      : [
          change.action === "updated" && !isDeleted && button("Undo only this change", { only: change.revision }),
          change.action !== "deleted" && button("Restore this revision", { to: change.revision }),
        ];
  return buttons.some(Boolean) && html`<div class="actions">${buttons}</div>`;
}

/**
 * @param {{change: Change, latest: Change, ofOneObject: boolean, opened: Map<string, Change>,
 *   ask: (undo: Undo) => void}} props `latest` is that of the same object
 */
function ChangeItem({ change, latest, ofOneObject, opened, ask }) {
  const [isOpen, setOpen] = useState(ofOneObject && change === latest);
  useLayoutEffect(() => void (isOpen ? opened.set(changeKey(change), change) : opened.delete(changeKey(change))));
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
            : html`<${ObjectLink} reference=${change} tab="history" />${
                change.namespace && html`<span class="kind"> in ${change.namespace}</span>`
              }`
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
      ${target && html`<${UndoButtons} change=${change} latest=${latest} target=${target} ask=${ask} />`}
    </div>`
    }
  </details>`;
}

/** @param {{selection: Selection, refresh: unknown, limit?: number, ask: (undo: Undo) => void}} props */
function ChangeList({ selection, refresh, limit, ask }) {
  const [count, setCount] = useState(limit ?? PAGE);
  const last = useRef(/** @type {{count: number, list?: Changes}} */ ({ count: 0 })).current;
  const opened = useRef(/** @type {Map<string, Change>} */ (new Map())).current;
  const load = async () => {
    last.list =
      last.list && (last.count === count || !last.list.continueToken)
        ? await refreshChanges(selection, last.list, limit ?? Math.max(MAX_ROWS, count + PAGE))
        : await readChanges(selection, (changes) => changes.length >= count, last.list);
    last.count = count;
    return last.list;
  };
  return loaded(useLoad(load, [], { refresh: `${refresh} ${count}` }), ({ changes, continueToken, warnings }) => {
    // A row that is expanded stays, however many changes follow it.
    const rows = new Map(changes.slice(0, limit).map((change) => [changeKey(change), change]));
    for (const change of [...opened.values()].sort((one, other) => Number(other.revision) - Number(one.revision)))
      if (!rows.has(changeKey(change))) rows.set(changeKey(change), change);
    if (!rows.size && !warnings.length && !continueToken)
      return html`<${Empty} icon="clock" title="No changes">Nothing has changed within the retention period.<//>`;
    const latest = new Map([...rows.values()].toReversed().map((change) => [objectKey(change), change]));
    const showOlder = () => setCount(Math.max(count, changes.length) + PAGE);
    return html`<div class="timeline">
      <div class="outcomes"><${Messages} warnings=${warnings} /></div>
      ${[...rows].map(
        ([key, change]) => html`<${ChangeItem} key=${key} change=${change} latest=${latest.get(objectKey(change))}
        ofOneObject=${Boolean(selection.target)} opened=${opened} ask=${ask} />`,
      )}
      ${continueToken && !limit && html`<p class="footnote"><button onClick=${showOlder}>Show older changes</button></p>`}
    </div>`;
  });
}

/** @param {Selection & {refresh: unknown, limit?: number}} props without `limit`, older changes can be loaded */
export function Timeline({ refresh, limit, ...selection }) {
  // Fixed by the click: a newer change makes the server refuse, and never alters what the dialog does.
  const [undo, ask] = useState(/** @type {Undo | undefined} */ (undefined));
  const { target, namespaces, skipControlled } = selection;
  const key = JSON.stringify([target?.resource.id, target?.namespace, target?.name, namespaces, skipControlled]);
  return html`<${ChangeList} key=${key} selection=${selection} refresh=${refresh} limit=${limit} ask=${ask} />
    ${undo && html`<${UndoDialog} ...${undo} close=${() => ask(undefined)} />`}`;
}
