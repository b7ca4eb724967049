// The volumes on the nodes' own disks with their use, and the move of one to another node.

import { useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { Empty, Notice, loaded } from "../components/states.js";
import { Card, Select, Status } from "../components/widgets.js";
import { bytes } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link } from "../lib/router.js";
import { administer, useIsAdministrator, useMay } from "./access.js";
import { Operations } from "./operations.js";
import { Labelled, ProblemNotices, Records, usePoll } from "./parts.js";

/**
 * @typedef {{claim: string | null, name: string, node: string, sizeBytes: number, isLocalPath: boolean,
 *   state: keyof typeof STATES, usedBytes?: number, availableBytes?: number, isLowerBound?: boolean,
 *   isEnforced?: boolean, error?: string}} Volume
 */

const STATES = {
  Available: { text: "Available", tone: "good" },
  OverSize: { text: "Over its size", tone: "warn" },
  Missing: { text: "Missing on its node", tone: "bad" },
  Unknown: { text: "Not measured", tone: "warn" },
  NodeDown: { text: "Node is down", tone: "bad" },
  NodeRemoved: { text: "Node was removed", tone: "bad" },
  Moving: { text: "Moving", tone: "info" },
};
/** A node may have to walk a whole volume to measure it. */
const MEASURE_INTERVAL_MS = 15000;

/** @param {Volume} volume */
function isLost({ state }) {
  return ["NodeDown", "NodeRemoved", "Missing"].includes(state);
}

/** @param {{volume: Volume, nodes: string[], done: () => void, close: () => void}} props */
function Move({ volume, nodes, done, close }) {
  const [namespace, claim] = (volume.claim ?? "").split("/");
  const [fromBackup, setFromBackup] = useState(false);
  const mayUseBackup = useIsAdministrator() && isLost(volume);
  const [to, setTo] = useState(nodes.find((node) => node !== volume.node) ?? volume.node);
  const isSameNode = to === volume.node && !fromBackup;
  const act = async () => {
    await administer("volumemoves", { body: { namespace, claim, to, fromBackup } });
    done();
    return "The move has begun";
  };
  return html`<${Confirm} title="Move ${volume.claim}" verb="Move" danger=${fromBackup} disabled=${!nodes.includes(to)}
    act=${act} close=${close}>
    <${Labelled} label="To node"><${Select} label="To node" value=${to} options=${nodes} set=${setTo} /><//>
    <p>${
      isSameNode
        ? `The volume is on ${to} already. This only gives up a move that was cut off.`
        : `Its pods stop for the last pass, and start on ${to}. Their other local volumes move with it.`
    }</p>
    ${
      mayUseBackup &&
      html`<label><input type="checkbox" checked=${fromBackup} onChange=${() => setFromBackup(!fromBackup)} />${" "}
        Its copy on ${volume.node} is lost: take the data from the newest backup</label>`
    }
    ${fromBackup && html`<${Notice}>What was written after that backup will be missing.<//>`}
  <//>`;
}

/** @param {{volume: Volume}} props */
function Use({ volume: { usedBytes, availableBytes = 0, sizeBytes, isLowerBound, isEnforced } }) {
  if (usedBytes === undefined) return html`<span class="muted">Size ${bytes(sizeBytes)}</span>`;
  const percent = Math.min(100, (100 * usedBytes) / Math.max(1, sizeBytes));
  return html`${isLowerBound && "Over "}${bytes(usedBytes)} of ${bytes(sizeBytes)}
    <div class="meter" aria-hidden="true"><div style=${{ width: `${percent}%` }} /></div>
    <span class="muted">${bytes(availableBytes)} free${isEnforced ? "" : " on its disk"}</span>`;
}

/**
 * @param {Volume} volume
 * @param {((volume: Volume) => void) | false | undefined} move
 */
function volumeRow(volume, move) {
  const { claim, name, node, state, error } = volume;
  const segments = claim ? ["persistentvolumeclaims", ...claim.split("/")] : ["persistentvolumes", "-", name];
  const cells = [
    html`<a class="object-link" href=${link(segments)}>${claim ?? name}</a>`,
    node,
    html`<${Use} volume=${volume} />`,
    html`<${Status} ...${STATES[state]} />${error && html`<p class="muted">${error}</p>`}`,
    move && claim && html`<button aria-label="Move ${claim}" onClick=${() => move(volume)}>Move</button>`,
  ];
  return { key: name, cells };
}

export function Volumes() {
  const volumes = usePoll("volumes?usage=false", 2000);
  const measured = usePoll("volumes", MEASURE_INTERVAL_MS);
  const moves = usePoll(useMay("list", "volumemoves") && "volumemoves", 1500);
  const mayMove = useMay("create", "volumemoves");
  const [moving, setMoving] = useState(/** @type {Volume | undefined} */ (undefined));
  /** @param {{items: Volume[], problems: import("./parts.js").Problem[]}} list */
  const show = ({ items, problems }) => {
    const keyOf = (/** @type {Volume} */ { name, node }) => `${name} ${node}`;
    /** @type {Volume[]} */
    const withUse =
      measured.data?.items.filter(
        (/** @type {Volume} */ it) => it.usedBytes !== undefined || ["Missing", "Unknown"].includes(it.state),
      ) ?? [];
    const byKey = new Map(withUse.map((volume) => [keyOf(volume), volume]));
    const rows = items.map((volume) =>
      volumeRow(
        { ...volume, ...(volume.state === "Available" && byKey.get(keyOf(volume))), claim: volume.claim },
        mayMove && setMoving,
      ),
    );
    /** @type {import("./operations.js").Operation[]} */
    const operations = moves.data?.items ?? [];
    // Those problems say that a move is not finished, which is no news while it runs.
    const isMoving = operations.some(({ state }) => state === "running");
    return html`<${ProblemNotices} problems=${isMoving ? [] : problems} />
      <${Operations} operations=${operations} />
      <${Card} title="Local volumes">
        ${
          rows.length
            ? html`<${Records} headings=${["Claim", "Node", "Use", "State", ""]} rows=${rows} />`
            : html`<${Empty} title="No local volumes">A claim gets one when its first pod starts.<//>`
        }
      <//>`;
  };
  return html`${loaded(volumes, show)}
    ${
      moving &&
      html`<${Move} volume=${moving} nodes=${volumes.data.readyNodes} done=${moves.reload} close=${() => setMoving(undefined)} />`
    }`;
}
