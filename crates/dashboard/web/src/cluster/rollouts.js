// The progress of the latest upgrade or change of settings.

import { Empty, Notice, loaded } from "../components/states.js";
import { Card, Status } from "../components/widgets.js";
import { html } from "../lib/html.js";
import { Records, sentence, usePoll } from "./parts.js";

/**
 * @typedef {object} Rollout
 * @property {string} change
 * @property {keyof typeof PHASES} phase
 * @property {string | null} description
 * @property {string | null} failure
 * @property {string[]} waitingFor
 * @property {{name: string, skipped: boolean, step: string | null, message: string | null}[]} machines
 */

const PHASES = {
  prepare: { text: "Checking", tone: "info" },
  try: { text: "Trying", tone: "info" },
  commit: { text: "Installing", tone: "info" },
  done: { text: "Done", tone: "good" },
  goBack: { text: "Going back", tone: "warn" },
  undone: { text: "Undone", tone: "bad" },
};

/** @param {Rollout} rollout */
function showRollout({ change, phase, description, failure, waitingFor, machines }) {
  const rows = machines.map(({ name, skipped, step, message }) => {
    const idle = description ? "Waits for its turn" : "Unchanged";
    const text = skipped
      ? "Skipped"
      : step
        ? sentence(step)
        : waitingFor.includes(name)
          ? "Has not responded yet"
          : idle;
    return {
      key: name,
      cells: [html`<strong>${name}</strong>`, html`${text}${message && html`<p class="muted">${message}</p>`}`],
    };
  });
  return html`<${Card} title=${sentence(change)} aside=${html`<span role="status"><${Status} ...${PHASES[phase]} /></span>`}>
    ${failure && html`<${Notice} tone="bad">${failure}<//>`}
    ${
      description &&
      html`<p class="card-body">${sentence(description)}.${waitingFor.length > 0 && ` Waiting for ${waitingFor.join(", ")}.`}</p>`
    }
    <${Records} headings=${["Machine", "Step"]} rows=${rows} />
    ${description && html`<p class="footnote">On a server, <code>corten rollout abort</code> stops it.</p>`}
  <//>`;
}

export function Rollouts() {
  const none = html`<div class="card"><${Empty} title="No upgrade or change of settings yet">
    Start one as root on a server, with <code>corten upgrade</code> or <code>corten config set</code>.<//></div>`;
  return loaded(usePoll("rollouts", 1000), ({ items }) => (items.length ? showRollout(items[0]) : none));
}
