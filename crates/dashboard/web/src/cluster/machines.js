// The machines with their roles and versions, the settings that differ, and the command that adds one.

import { useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { loaded } from "../components/states.js";
import { Card, Select, Status } from "../components/widgets.js";
import { html } from "../lib/html.js";
import { link } from "../lib/router.js";
import { administer, useIsAdministrator } from "./access.js";
import { Command, Labelled, ProblemNotices, Records, sentence, usePoll } from "./parts.js";

/**
 * @typedef {{name: string, role: string, version: string | null, ready: boolean, notes: string[], hasNode: boolean,
 *   leader: boolean}} Machine
 */
/** @typedef {{role: string, id: string, expires: string, command: string}} JoinCommand */

/** @type {Record<string, string>} */
const ROLES = {
  worker: "It runs pods. The token admits any number of workers for 24 hours.",
  server:
    "It runs the control plane and pods. The token admits one machine for 15 minutes, and gives it the cluster's keys.",
  witness:
    "It only stores the data and votes. The token admits one machine for 15 minutes, and gives it the cluster's keys.",
};

/** @param {{acceptsServers: boolean, show: (command: JoinCommand) => void, close: () => void}} props */
function AddMachine({ acceptsServers, show, close }) {
  const [role, setRole] = useState("worker");
  const act = async () => {
    show({ role, ...(await administer("jointokens", { body: { role } })) });
    return "The command is ready";
  };
  return html`<${Confirm} title="Add a machine" verb="Create the command" act=${act} close=${close}>
    <${Labelled} label="Role">
      <${Select} label="Role" value=${role} options=${acceptsServers ? Object.keys(ROLES) : ["worker"]} set=${setRole} />
    <//>
    <p class="muted">${ROLES[role]}</p>
  <//>`;
}

/** @param {{join: JoinCommand, hide: () => void}} props */
function JoinCard({ join: { role, id, expires, command }, hide }) {
  return html`<${Card} title="Add a ${role}" aside=${html`<button onClick=${hide}>Hide</button>`}>
    <div class="card-body">
      <p>Install Corten on the new machine, and run this there as root. It is shown only once.</p>
      <${Command} text=${command} />
      <p class="muted">
        The token is valid until ${new Date(expires).toLocaleString()}. To end it sooner, run${" "}
        <code>corten token delete ${id}</code> on a server.
      </p>
    </div>
  <//>`;
}

/** @param {Machine} machine */
function machineRow({ name, role, version, ready, notes, hasNode, leader }) {
  const cells = [
    hasNode
      ? html`<a class="object-link" href=${link(["nodes", "-", name])}>${name}</a>`
      : html`<strong>${name}</strong>`,
    [sentence(role), leader && "leader", !hasNode && "no Node"].filter(Boolean).join(", "),
    version ?? "Another kubelet",
    html`<${Status} text=${ready ? "Ready" : "Not ready"} tone=${ready ? "good" : "bad"} />
      ${notes.map((note) => html`<p class="muted">${note}</p>`)}`,
  ];
  return { key: name, cells };
}

/** @param {{settings: Record<string, Record<string, string[]>>}} props by key, and then by server */
function DifferingSettings({ settings }) {
  const rows = Object.entries(settings).map(([key, servers]) => {
    const values = Object.entries(servers).map(
      ([name, values]) =>
        html`<p>${name}: ${values.length ? html`<code>${values.join(", ")}</code>` : "the default"}</p>`,
    );
    return { key, cells: [html`<code>${key}</code>`, values] };
  });
  return (
    rows.length > 0 &&
    html`<${Card} title="Settings that differ between the servers">
      <${Records} headings=${["Setting", "Values"]} rows=${rows} />
      <p class="footnote">
        On a server, <code>corten config set KEY=VALUE</code> sets one for all, and <code>corten status</code> shows
        hidden values.
      </p>
    <//>`
  );
}

export function Machines() {
  const machines = usePoll("machines", 3000);
  const [isAdding, setAdding] = useState(false);
  const [join, setJoin] = useState(/** @type {JoinCommand | undefined} */ (undefined));
  const add = useIsAdministrator() && html`<button onClick=${() => setAdding(true)}>Add a machine</button>`;
  return html`
    ${join && html`<${JoinCard} join=${join} hide=${() => setJoin(undefined)} />`}
    ${loaded(
      machines,
      ({ items, problems, differingSettings }) => html`<${ProblemNotices} problems=${problems} />
        <${Card} title="Machines" aside=${add}>
          <${Records} headings=${["Name", "Role", "Version", "State"]} rows=${items.map(machineRow)} />
        <//>
        <${DifferingSettings} settings=${differingSettings} />`,
    )}
    ${
      isAdding &&
      html`<${AddMachine} acceptsServers=${machines.data?.acceptsServers} show=${setJoin} close=${() => setAdding(false)} />`
    }`;
}
