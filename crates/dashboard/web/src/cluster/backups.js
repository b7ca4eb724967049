// The backups with their age and problems, a new one, and the restore of a namespace.

import { useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { Empty, Notice, loaded } from "../components/states.js";
import { Age, Card, Status } from "../components/widgets.js";
import { bytes } from "../lib/format.js";
import { withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { administer, useIsAdministrator, useMay } from "./access.js";
import { Operations } from "./operations.js";
import { Labelled, ProblemNotices, Records, sentence, usePoll } from "./parts.js";

/** @typedef {{id: string, time: string, node: string, partial: boolean, bytes: number, scheduled: boolean}} Backup */

const SETTINGS = `backup-repository: /mnt/backup/corten    # or s3://BUCKET/FOLDER
backup-password-file: /etc/corten/backup-password`;

/** @param {{repository: string, error: string | null, done: () => void, close: () => void}} props */
function NewBackup({ repository, error, done, close }) {
  const act = async () => {
    await administer("backups", { body: {} });
    done();
    return "The backup has begun";
  };
  return html`<${Confirm} title="Back up now" verb="Back up" act=${act} close=${close}>
    <p>This saves the objects, keys, settings and local volumes in <code>${repository}</code>.</p>
    <p class="muted">Each pod with a local volume is frozen for a moment, and for 30 seconds at most.</p>
    ${
      error &&
      html`<${Notice}>${sentence(error)}. If its disk is not mounted, mount it first: a backup would create a new
        repository there.<//>`
    }
  <//>`;
}

/** @param {{backup: Backup, done: () => void, close: () => void}} props */
function Restore({ backup, done, close }) {
  const [namespace, setNamespace] = useState("");
  const [acceptsEmpty, setAcceptsEmpty] = useState(false);
  const isReady = namespace.trim() && (acceptsEmpty || !backup.partial);
  const act = async () => {
    await administer("restores", { body: { backup: backup.id, namespace: namespace.trim() } });
    done();
    return "The restore has begun";
  };
  return html`<${Confirm} title="Restore a namespace" verb="Restore" disabled=${!isReady} act=${act} close=${close}>
    <p>From backup <code>${backup.id.slice(0, 8)}</code> of ${new Date(backup.time).toLocaleString()}.</p>
    <${Labelled} label="Namespace">
      <input value=${namespace} autocapitalize="off" spellcheck=${false} onInput=${withValue(setNamespace)} />
    <//>
    <p class="muted">
      This creates the objects that are missing, and gives each new claim its data. What exists stays as it is.
    </p>
    ${
      backup.partial &&
      html`<${Notice}>This backup is partial. A claim whose data it lacks gets an empty volume, and its pods start on
        that. A later restore does not replace it, so prefer a complete backup.<//>
      <label><input type="checkbox" checked=${acceptsEmpty} onChange=${() => setAcceptsEmpty(!acceptsEmpty)} />${" "}
        Restore even if volumes are empty</label>`
    }
  <//>`;
}

function NoRepository() {
  return html`<div class="card-body">
    <p><strong>No repository is set.</strong> Put these settings into <code>/etc/corten/config.yaml</code> on each
      server. They need no restart.</p>
    <pre tabindex="0" aria-label="Settings">${SETTINGS}</pre>
    <p>Write a long password into that file, and keep a copy off the machines. Nothing can be restored without it.</p>
  </div>`;
}

/** @param {{repository: string | null, lastSaved: {started: string, repository: string} | null, due: string | null}} props */
function Facts({ repository, lastSaved, due }) {
  const elsewhere = lastSaved && lastSaved.repository !== repository && `, in ${lastSaved.repository}`;
  return html`<dl class="facts">
    <dt>Last backup</dt>
    <dd>${lastSaved ? html`<${Age} time=${lastSaved.started} suffix=" ago" />${elsewhere}` : "None yet"}</dd>
    <dt>Next backup</dt>
    <dd>${due ? new Date(due).toLocaleString() : html`Not scheduled; <code>backup-schedule</code> sets a time`}</dd>
    ${repository && html`<dt>Repository</dt><dd><code>${repository}</code></dd>`}
  </dl>`;
}

/** @param {{backups: Backup[], restore?: ((backup: Backup) => void) | false}} props */
function BackupTable({ backups, restore }) {
  const rows = backups.map((backup) => {
    const id = backup.id.slice(0, 8);
    const cells = [
      html`<code>${id}</code>`,
      html`<${Age} time=${backup.time} />`,
      html`<${Status} text=${backup.partial ? "Partial" : "Complete"} tone=${backup.partial ? "warn" : "good"} />`,
      bytes(backup.bytes),
      `${backup.scheduled ? "On schedule" : "By hand"}, on ${backup.node}`,
      restore &&
        html`<button aria-label="Restore a namespace from ${id}" onClick=${() => restore(backup)}>Restore a namespace</button>`,
    ];
    return { key: id, cells };
  });
  return html`<${Records} headings=${["ID", "Age", "State", "Size", "Created", ""]} rows=${rows} />`;
}

export function Backups() {
  const backups = usePoll("backups", 1500);
  const restores = usePoll(useMay("list", "restores") && "restores", 1500);
  const [mayBackUp, mayRestore] = [useMay("create", "backups"), useIsAdministrator()];
  const [isBackingUp, setBackingUp] = useState(false);
  const [source, setSource] = useState(/** @type {Backup | undefined} */ (undefined));
  /** @param {import("../lib/api.js").Json} state */
  const show = ({ items, error, repository, lastSaved, due, problems, operations }) => {
    const create = mayBackUp && repository && html`<button onClick=${() => setBackingUp(true)}>Back up now</button>`;
    return html`<${ProblemNotices} problems=${problems} />
      <${Card} title="State" aside=${create}>
        <${Facts} repository=${repository} lastSaved=${lastSaved} due=${due} />
        ${!repository && html`<${NoRepository} />`}
      <//>
      <${Operations} operations=${[...operations, ...(restores.data?.items ?? [])]} />
      ${
        repository &&
        html`<${Card} title="Backups">
          ${error && html`<${Notice} tone="bad">${sentence(error)}<//>`}
          ${items.length > 0 && html`<${BackupTable} backups=${items} restore=${mayRestore && setSource} />`}
          ${!items.length && !error && html`<${Empty} title="No backups yet">The first one creates the repository.<//>`}
        <//>`
      }`;
  };
  return html`${loaded(backups, show)}
    ${isBackingUp && html`<${NewBackup} ...${backups.data} done=${backups.reload} close=${() => setBackingUp(false)} />`}
    ${source && html`<${Restore} backup=${source} done=${restores.reload} close=${() => setSource(undefined)} />`}`;
}
