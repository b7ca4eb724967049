// The buttons in an object's header. Each is offered only if the user has the permissions for it.

import { useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { Messages, Notice } from "../components/states.js";
import { kubernetes, patch } from "../lib/api.js";
import { counted } from "../lib/format.js";
import { withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { action, useAllowed } from "../lib/permissions.js";
import { objectPath } from "../lib/resources.js";
import { link } from "../lib/router.js";
import { cluster } from "../lib/session.js";
import { Drain } from "./drain.js";
import { RollBack } from "./roll-back.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {{target: import("../lib/resources.js").Target, object: Json, close: () => void}} DialogProps */

const ROLLING = ["deployments.apps", "statefulsets.apps", "daemonsets.apps"];

/** @param {DialogProps} props */
function Scale({ target, object, close }) {
  const [text, setText] = useState(String(object.spec?.replicas ?? ""));
  const replicas = Number(text);
  const act = async () => {
    await patch(`${objectPath(target)}/scale`, object.metadata.uid, { spec: { replicas } });
    return `Scaled ${target.name} to ${counted(replicas, "replica")}`;
  };
  return html`<${Confirm} title="Scale ${target.name}" verb="Scale" danger=${text === "0"} act=${act} close=${close}>
    <label class="inline">Replicas <input type="number" min="0" max="2147483647" required value=${text}
      onInput=${withValue(setText)} /></label>
    ${text === "0" && html`<${Notice}>This stops all of its pods.<//>`}
  <//>`;
}

/** @param {DialogProps} props */
function Restart({ target, object, close }) {
  const act = async () => {
    const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
    await patch(objectPath(target), object.metadata.uid, { spec: { template: { metadata: { annotations } } } });
    return `Restarting ${target.name}`;
  };
  return html`<${Confirm} title="Restart ${target.name}?" verb="Restart" disabled=${object.spec.paused} act=${act}
    close=${close}>
    <p>${
      object.spec.paused
        ? "Its rollout is paused. Resume it first."
        : "Its pods are replaced with new ones, by its update strategy."
    }</p>
  <//>`;
}

/** @param {DialogProps} props */
function Cordon({ target, object, close }) {
  const [unschedulable] = useState(!object.spec.unschedulable);
  const verb = unschedulable ? "Cordon" : "Uncordon";
  const act = () =>
    patch(objectPath(target), object.metadata.uid, { spec: { unschedulable } }).then(() => `${verb}ed ${target.name}`);
  return html`<${Confirm} title="${verb} ${target.name}?" verb=${verb} act=${act} close=${close}>
    <p>${
      unschedulable
        ? "No new pods are scheduled to it. Its pods keep running."
        : "New pods can be scheduled to it again."
    }</p>
  <//>`;
}

/**
 * @param {import("../lib/resources.js").Resource} resource
 * @returns {string[]} a warning, if a change or a deletion of such an object cannot be undone
 */
export function whyIrreversible({ id }) {
  if (id === "secrets") return ["This cannot be undone, because the history keeps no values of Secrets."];
  return cluster.value.hasHistory ? [] : ["This cannot be undone, because this cluster keeps no history."];
}

/** @type {Record<string, string>} */
const DELETION_RISKS = {
  namespaces: "Everything in this namespace is deleted with it. An undo does not bring that back.",
  "customresourcedefinitions.apiextensions.k8s.io":
    "All objects of this kind are deleted with it. An undo does not bring them back.",
  persistentvolumeclaims: "The volume's data may be deleted with it. An undo does not bring that back.",
  persistentvolumes: "The volume's data may be deleted with it. An undo does not bring that back.",
  secrets: "Its values are deleted with it.",
  nodes: "Its pods are deleted with it. Drain it first.",
};

/** @param {DialogProps} props */
function Delete({ target: { resource, namespace, name }, object, close }) {
  const [typed, setTyped] = useState("");
  const risk = DELETION_RISKS[resource.id];
  const act = async () => {
    const body = { propagationPolicy: "Background", preconditions: { uid: object.metadata.uid } };
    await kubernetes(objectPath({ resource, namespace, name }), { method: "DELETE", body });
    location.hash = link([resource.id]);
    return `Deleted ${name}`;
  };
  return html`<${Confirm} danger title="Delete ${resource.kind} ${name}?" verb="Delete"
    disabled=${Boolean(risk) && typed !== name} act=${act} close=${close}>
    <p>${risk ?? `This deletes it${namespace && ` from the namespace ${namespace}`}, with the objects that it owns.`}
      </p>
    <${Messages} warnings=${whyIrreversible(resource)} />
    ${
      risk &&
      html`<label class="inline">
      Type its name <input autocomplete="off" value=${typed} onInput=${withValue(setTyped)} /></label>`
    }
  <//>`;
}

/**
 * @param {Omit<DialogProps, "close"> & {label: string, dialog: (props: DialogProps) => unknown, needs:
 *   Parameters<typeof useAllowed>}} props
 */
function Action({ label, dialog, needs, ...props }) {
  const [isOpen, setOpen] = useState(false);
  return (
    (useAllowed(...needs) || isOpen) &&
    html`<button class=${dialog === Delete ? "danger" : ""} onClick=${() => setOpen(true)}>${label}</button>
    ${isOpen && html`<${dialog} ...${props} close=${() => setOpen(false)} />`}`
  );
}

/** @param {Omit<DialogProps, "close">} props */
export function Actions(props) {
  const { target, object } = props;
  const patchRolling = ROLLING.includes(target.resource.id) && action("patch", target);
  const patchNode = target.resource.id === "nodes" && action("patch", target);
  const revisions = target.resource.id === "deployments.apps" ? "replicasets" : "controllerrevisions";
  const listRevisions = { verb: "list", group: "apps", resource: revisions, namespace: target.namespace };
  const evictPods = [
    { verb: "list", resource: "pods" },
    { verb: "create", resource: "pods", subresource: "eviction" },
  ];
  // The key closes an open dialog when another object takes this one's name.
  return html`<div key=${object.metadata.uid} class="actions" role="group" aria-label="Actions">
    <${Action} ...${props} label="Scale" dialog=${Scale} needs=${[action("patch", target, "scale")]} />
    <${Action} ...${props} label="Restart" dialog=${Restart} needs=${[patchRolling]} />
    <${Action} ...${props} label="Roll back" dialog=${RollBack} needs=${[patchRolling, listRevisions]} />
    <${Action} ...${props} label=${object.spec?.unschedulable ? "Uncordon" : "Cordon"} dialog=${Cordon}
      needs=${[patchNode]} />
    <${Action} ...${props} label="Drain" dialog=${Drain} needs=${[patchNode, ...evictPods]} />
    <${Action} ...${props} label="Delete" dialog=${Delete} needs=${[action("delete", target)]} />
  </div>`;
}
