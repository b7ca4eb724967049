// Cordons a node and evicts its pods, as `kubectl drain` does. Closing the dialog stops it.

import { useEffect, useMemo, useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { Messages, loaded } from "../components/states.js";
import { kubernetes, patch } from "../lib/api.js";
import { counted } from "../lib/format.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { objectPath } from "../lib/resources.js";
import { fieldSelector } from "../lib/selectors.js";

/** @typedef {import("../lib/api.js").Json} Json */

const RETRY_MS = 2000;

const nameOf = (/** @type {Json} */ pod) => `${pod.metadata.namespace}/${pod.metadata.name}`;
const controllerOf = (/** @type {Json} */ pod) =>
  pod.metadata.ownerReferences?.find((/** @type {Json} */ owner) => owner.controller);

/**
 * Static pods and those of DaemonSets stay.
 * @param {string} node
 * @returns {Promise<Json[]>}
 */
async function podsToEvict(node) {
  const { items } = await kubernetes(
    `/api/v1/pods?${new URLSearchParams({ fieldSelector: fieldSelector({ "spec.nodeName": node }) })}`,
  );
  return items.filter(
    (/** @type {Json} */ pod) =>
      controllerOf(pod)?.kind !== "DaemonSet" && !pod.metadata.annotations?.["kubernetes.io/config.mirror"],
  );
}

/**
 * @param {Json} pod
 * @returns {Promise<string>} what the drain waits for
 */
async function evict({ metadata: { namespace, name, uid, deletionTimestamp } }) {
  if (deletionTimestamp) return "stopping";
  const body = {
    apiVersion: "policy/v1",
    kind: "Eviction",
    metadata: { namespace, name },
    deleteOptions: { preconditions: { uid } },
  };
  return kubernetes(`/api/v1/namespaces/${namespace}/pods/${name}/eviction`, { body }).then(
    () => "stopping",
    (error) => {
      // 429 is a disruption budget, which may allow it later.
      if (![404, 409, 429].includes(error.code)) throw error;
      return error.code === 429 ? error.message : "stopping";
    },
  );
}

/** @param {Json[]} pods */
function risksOf(pods) {
  /** @type {[string, (pod: Json) => boolean][]} */
  const rules = [
    ["These pods have no controller, and will not come back", (pod) => !controllerOf(pod)],
    [
      "These pods lose the data in their emptyDir volumes",
      (pod) => pod.spec.volumes?.some((/** @type {Json} */ volume) => volume.emptyDir),
    ],
  ];
  return rules
    .filter(([, applies]) => pods.some(applies))
    .map(([text, applies]) => `${text}: ${pods.filter(applies).map(nameOf).join(", ")}`);
}

/** @param {import("./actions.js").DialogProps} props */
export function Drain({ target, object, close }) {
  const plan = useLoad(() => podsToEvict(target.name), []);
  const [waiting, setWaiting] = useState(/** @type {string[] | undefined} */ (undefined));
  const closed = useMemo(() => new AbortController(), []);
  useEffect(() => () => closed.abort(), []);
  const act = async () => {
    await patch(objectPath(target), object.metadata.uid, { spec: { unschedulable: true } });
    const confirmed = new Set(plan.data?.map((pod) => pod.metadata.uid));
    for (;;) {
      const all = await podsToEvict(target.name);
      const pods = all.filter((pod) => confirmed.has(pod.metadata.uid));
      if (!all.length) return `Drained ${target.name}`;
      if (!pods.length)
        throw new Error(`Other pods have arrived since: ${all.map(nameOf).join(", ")}. Cancel, and drain again.`);
      if (closed.signal.aborted) return `Stopped draining. ${target.name} stays cordoned.`;
      setWaiting(await Promise.all(pods.map(async (pod) => `${nameOf(pod)}: ${await evict(pod)}`)));
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  };
  return html`<${Confirm} danger title="Drain ${target.name}?" verb="Drain" disabled=${!plan.data} act=${act}
    close=${close}>
    ${
      waiting
        ? html`<p>Waiting for ${counted(waiting.length, "pod")}:</p><pre class="snippet">${waiting.join("\n")}</pre>`
        : loaded(
            plan,
            (pods) => html`
      <p>This cordons the node and evicts ${counted(pods.length, "pod")}, within their disruption budgets.
        Static pods and those of DaemonSets stay.</p>
      <${Messages} warnings=${risksOf(pods)} />`,
          )
    }
  <//>`;
}
