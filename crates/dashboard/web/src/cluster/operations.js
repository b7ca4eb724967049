// Backups, restores and moves that a server runs or has run, each with its command's output.

import { useRef } from "preact/hooks";
import { Age, Card, Status } from "../components/widgets.js";
import { counted } from "../lib/format.js";
import { html } from "../lib/html.js";
import { sentence } from "./parts.js";

/**
 * @typedef {object} Operation
 * @property {string} id
 * @property {"backup" | "restore" | "move"} kind
 * @property {import("../lib/api.js").Json} request
 * @property {string} user
 * @property {string} server
 * @property {string} started
 * @property {keyof typeof STATES} state
 * @property {string[]} lines
 * @property {number} droppedLines
 * @property {string} message
 */

const STATES = {
  running: { text: "Running", tone: "info" },
  succeeded: { text: "Succeeded", tone: "good" },
  partial: { text: "Partial", tone: "warn" },
  failed: { text: "Failed", tone: "bad" },
  cutOff: { text: "Cut off", tone: "bad" },
};

/** @param {Operation} operation */
function titleOf({ kind, request }) {
  if (kind === "restore") return `Restore of ${request.namespace} from ${request.backup.slice(0, 8)}`;
  return kind === "move" ? `Move of ${request.namespace}/${request.claim} to ${request.to}` : "Backup";
}

/**
 * A whole restore would fill in the backup's objects, which are older than the history's.
 * @param {Operation} operation
 */
function howToFinish({ request }) {
  const isPartOfUndo = request.objects?.length > 0;
  return isPartOfUndo
    ? "To finish it, bring the namespace back again from its History."
    : "Start it again to finish it.";
}

/** @param {{operation: Operation, isNewest: boolean}} props */
function OperationItem({ operation, isNewest }) {
  const { user, server, started, state, lines, droppedLines, message } = operation;
  // Only the user closes it, also when it ends or another begins.
  const open = useRef(isNewest || state === "running").current;
  const output = [...(droppedLines ? [`(${counted(droppedLines, "earlier line")})`] : []), ...lines].join("\n");
  return html`<details class="operation" open=${open}>
    <summary>
      <strong>${titleOf(operation)}</strong>
      <span role="status"><${Status} ...${STATES[state]} /></span>
      <span class="muted">by ${user} on ${server}, <${Age} time=${started} suffix=" ago" /></span>
    </summary>
    ${message && html`<p>${state === "cutOff" ? `${message}. ${howToFinish(operation)}` : sentence(message)}</p>`}
    ${output && html`<pre tabindex="0" aria-label="Output">${output}</pre>`}
    ${state === "running" && html`<p class="muted">It goes on when you leave this page.</p>`}
  </details>`;
}

/** @param {{operations: Operation[]}} props */
export function Operations({ operations }) {
  const sorted = operations.toSorted((a, b) => Date.parse(b.started) - Date.parse(a.started));
  return (
    sorted.length > 0 &&
    html`<${Card} title="Activity">
      ${sorted.map((operation, index) => html`<${OperationItem} key=${operation.id} operation=${operation} isNewest=${index === 0} />`)}
    <//>`
  );
}
