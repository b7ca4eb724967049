// The dialog that starts a drain, and its progress on the node's page. The drain runs in the dashboard's process.

import { useRef } from "preact/hooks";
import { Confirm, toast } from "../components/dialog.js";
import { Messages, loaded } from "../components/states.js";
import { Age, Card, ObjectLink } from "../components/widgets.js";
import { request } from "../lib/api.js";
import { counted } from "../lib/format.js";
import { useAction, useLoad, useStore, useTick } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { action, useAllowed } from "../lib/permissions.js";
import { Store } from "../lib/store.js";

/** @typedef {import("../lib/api.js").Json} Json */
/**
 * @typedef {{name: string, uid: string, isUnmanaged: boolean, hasLocalData: boolean, hasLocalVolume: boolean}} PlannedPod
 */
/**
 * @typedef {{uid: string, user: string, started: string, evicted: number, waiting: Record<string, string>,
 *   ending: string | null}} Progress
 */

const POLL_MS = 1500;
const PLAN_POLL_MS = 5000;

/** Counts this page's starts and stops, so that they show at once. */
const commands = new Store(0);

/** @param {string} node */
const drainPath = (node, rest = "") => `/ui/drain${rest}?${new URLSearchParams({ node })}`;

/**
 * @param {string} node
 * @returns {Promise<PlannedPod[]>}
 */
const loadPlan = (node) => request(drainPath(node, "/plan"));

/** @param {PlannedPod[]} pods */
function risksOf(pods) {
  /** @type {[string, PlannedPod[]][]} */
  const risks = [
    ["These pods have no controller, and will not come back", pods.filter((pod) => pod.isUnmanaged)],
    ["These pods lose the data in their emptyDir volumes", pods.filter((pod) => pod.hasLocalData)],
    [
      "These pods stay down until you uncordon the node or move their volumes",
      pods.filter((pod) => pod.hasLocalVolume),
    ],
  ];
  return risks
    .filter(([, pods]) => pods.length)
    .map(([text, pods]) => `${text}: ${pods.map((pod) => pod.name).join(", ")}`);
}

/** @param {import("./actions.js").DialogProps} props */
export function Drain({ target: { name }, object, close }) {
  const plan = useLoad(() => loadPlan(name), []);
  const act = async () => {
    const body = { uid: object.metadata.uid, pods: plan.data?.map((pod) => pod.uid) };
    const { isNew } = await request(drainPath(name), { body });
    commands.set(commands.value + 1);
    return isNew ? `Draining ${name}` : `${name} is being drained already`;
  };
  return html`<${Confirm} danger title="Drain ${name}?" verb="Drain" disabled=${!plan.data} act=${act} close=${close}>
    ${loaded(
      plan,
      (pods) => html`
      <p>This cordons the node and evicts ${counted(pods.length, "pod")}, within their disruption budgets.
        ${" "}Static pods and those of DaemonSets stay.</p>
      <p>It goes on if you close this page. It stops if your session ends, or if <code>corten dashboard</code> exits.</p>
      <${Messages} warnings=${risksOf(pods)} />`,
    )}
  <//>`;
}

/** @param {{pods: [name: string, state: string][]}} props */
function PodList({ pods }) {
  return html`<div class="outcomes"><ul class="entries">${pods.map(([key, state]) => {
    const [namespace, name] = key.split("/");
    return html`<li key=${key}><div>
      <${ObjectLink} reference=${{ kind: "Pod", namespace, name }} /> <span class="muted">in ${namespace}</span>
      <p class="muted">${state}</p>
    </div></li>`;
  })}</ul></div>`;
}

/** @param {{target: import("../lib/resources.js").Target, drain: Progress}} props */
function Running({ target, drain }) {
  const { busy, error, run } = useAction();
  const mayStop = useAllowed(action("patch", target));
  const stop = async () => {
    await request(drainPath(target.name), { method: "DELETE" });
    commands.set(commands.value + 1);
    toast(`Stopped draining. ${target.name} stays cordoned.`);
  };
  const left = Object.entries(drain.waiting);
  return html`<div class="toolbar">
      <span role="status">Draining: ${drain.evicted} of ${counted(drain.evicted + left.length, "pod")} evicted.</span>
      <span class="muted">Started <${Age} time=${drain.started} suffix=" ago" /> by ${drain.user}</span>
      <span class="spacer" />
      ${mayStop && html`<button disabled=${busy} onClick=${() => run(stop)}>Stop the drain</button>`}
    </div>
    <${Messages} error=${error} /><${PodList} pods=${left} />`;
}

/**
 * What is on a cordoned node is read from the cluster, so it is also true after the dashboard has restarted.
 * @param {{node: string}} props
 */
function Leftovers({ node }) {
  const { data: pods, error } = useLoad(() => loadPlan(node), [], { refresh: useTick(PLAN_POLL_MS) });
  if (!pods || error) return html`<p>The node is cordoned.</p>`;
  return html`<p>${
    pods.length
      ? `The node is cordoned, but still has ${counted(pods.length, "pod")} to evict. This dashboard is not draining it.`
      : "The node is drained: it is cordoned, and has no pod to evict."
  }</p>`;
}

/** @param {{target: import("../lib/resources.js").Target, object: Json}} props */
export function DrainProgress({ target, object }) {
  const refresh = `${useTick(POLL_MS)} ${useStore(commands)}`;
  const { data, error } = useLoad(() => request(drainPath(target.name)), [], { refresh });
  /** @type {Progress | undefined} */
  const drain = data?.uid === object.metadata.uid ? data : undefined;
  const isRunning = drain && !drain.ending;
  const wasRunning = useRef(false);
  wasRunning.current ||= Boolean(isRunning);
  const isCordoned = object.spec.unschedulable;
  if (data === undefined || !(isCordoned || (drain && wasRunning.current))) return null;
  return html`<div><${Card} title="Drain">
    <${Messages} warnings=${error ? [`This may be out of date: ${error.message}`] : []} />
    ${
      isRunning
        ? html`<${Running} target=${target} drain=${drain} />`
        : html`<div class="container" role="status">
          ${isCordoned && html`<${Leftovers} node=${target.name} />`}
          ${
            drain &&
            html`<p class="muted">The drain that ${drain.user} started <${Age} time=${drain.started} suffix=" ago" />
              ${" "}${drain.ending}.</p>`
          }
        </div>`
    }
  <//></div>`;
}
