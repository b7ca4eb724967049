// Returns a workload to an earlier pod template, as `kubectl rollout undo` does. This works on any cluster.

import { useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { loaded } from "../components/states.js";
import { Age, Diff } from "../components/widgets.js";
import { kubernetes, request } from "../lib/api.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { collectionPath, findResource, objectPath } from "../lib/resources.js";
import { podSelector } from "../lib/selectors.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {{uid: string, number: number, created: string, template: Json}} Revision */

/**
 * @param {Json} workload
 * @param {string} path of the objects that hold its revisions
 * @returns {Promise<Revision[]>} the newest first, without the current one
 */
async function loadRevisions(workload, path) {
  const { uid } = workload.metadata;
  /** @type {Json[]} */
  const items = (await kubernetes(path)).items;
  const owned = items.filter((item) =>
    item.metadata.ownerReferences?.some((/** @type {Json} */ owner) => owner.uid === uid),
  );
  const revisions = owned.map((item) => {
    const { metadata, spec } = (item.data ?? item).spec.template;
    delete metadata.labels?.["pod-template-hash"];
    const number = item.revision ?? Number(item.metadata.annotations?.["deployment.kubernetes.io/revision"] ?? 0);
    return { uid: item.metadata.uid, number, created: item.metadata.creationTimestamp, template: { metadata, spec } };
  });
  return revisions.sort((a, b) => b.number - a.number).slice(1);
}

/** @param {Json} workload */
function useRevisions(workload) {
  const { namespace } = workload.metadata;
  const resource = findResource(workload.kind === "Deployment" ? "replicasets.apps" : "controllerrevisions.apps");
  const selectors = { labelSelector: podSelector(workload) };
  const { rows } = useLiveTable(resource, [namespace], selectors);
  const load = async () => (resource ? loadRevisions(workload, collectionPath(resource, namespace, selectors)) : []);
  return useLoad(load, [], { refresh: `${rows.version} ${workload.metadata.resourceVersion}` });
}

/** @param {import("./actions.js").DialogProps} props */
export function RollBack({ target, object, close }) {
  const revisions = useRevisions(object);
  // The choice stays when a newer revision arrives.
  const [uid, setUid] = useState("");
  if (!uid && revisions.data?.length) setUid(revisions.data[0].uid);
  const chosen = object.spec.paused ? undefined : revisions.data?.find((revision) => revision.uid === uid);
  const [before, after] = [object.spec.template, chosen?.template];
  /** @type {() => Promise<string>} */
  const compare = async () => (after ? request("/ui/diff", { body: { before, after } }) : "");
  const diff = useLoad(compare, [JSON.stringify([before, after])]);
  const act = async () => {
    const body = [
      { op: "test", path: "/metadata/uid", value: object.metadata.uid },
      { op: "test", path: "/spec/template", value: before },
      { op: "replace", path: "/spec/template", value: after },
    ];
    await kubernetes(objectPath(target), { method: "PATCH", body, contentType: "application/json-patch+json" });
    return `Rolling ${target.name} back to revision ${chosen?.number}`;
  };
  /** @param {Revision} revision */
  const option = ({ uid, number, created, template }) => html`<label key=${uid}>
    <input type="radio" name="revision" checked=${uid === chosen?.uid} onChange=${() => setUid(uid)} />
    <span><strong>Revision ${number}</strong>
      <br /><code>${template.spec.containers.map((/** @type {Json} */ one) => one.image).join(", ")}</code></span>
    <span class="muted"><${Age} time=${created} suffix=" ago" /></span>
  </label>`;
  return html`<${Confirm} wide title="Roll back ${target.name}" verb="Roll back" disabled=${!diff.data} act=${act}
    close=${close}>
    ${
      object.spec.paused
        ? html`<p>Its rollout is paused. Resume it first.</p>`
        : loaded(revisions, (all) =>
            all.length
              ? html`<div class="choices revisions">${all.map(option)}</div>`
              : html`<p>There is no earlier revision.</p>`,
          )
    }
    ${
      chosen &&
      loaded(diff, (text) =>
        text
          ? html`<p class="muted">What changes in the pod template:</p><${Diff} text=${text} />`
          : html`<p>The pod template equals this revision already.</p>`,
      )
    }
  <//>`;
}
