// Returns a workload to an earlier pod template, as `kubectl rollout undo` does. This works on any cluster.

import { useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { loaded } from "../components/states.js";
import { Age } from "../components/widgets.js";
import { kubernetes } from "../lib/api.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { objectPath } from "../lib/resources.js";
import { podSelector } from "../lib/selectors.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {{number: number, created: string, template: Json}} Revision */

/**
 * @param {Json} workload
 * @returns {Promise<Revision[]>} the newest first, without the current one
 */
async function loadRevisions(workload) {
  const { namespace, uid } = workload.metadata;
  const plural = workload.kind === "Deployment" ? "replicasets" : "controllerrevisions";
  const query = new URLSearchParams({ labelSelector: podSelector(workload) });
  /** @type {Json[]} */
  const items = (await kubernetes(`/apis/apps/v1/namespaces/${namespace}/${plural}?${query}`)).items;
  const owned = items.filter((item) =>
    item.metadata.ownerReferences?.some((/** @type {Json} */ owner) => owner.uid === uid),
  );
  const revisions = owned.map((item) => {
    const { metadata, spec } = (item.data ?? item).spec.template;
    delete metadata.labels?.["pod-template-hash"];
    const number = item.revision ?? Number(item.metadata.annotations?.["deployment.kubernetes.io/revision"] ?? 0);
    return { number, created: item.metadata.creationTimestamp, template: { metadata, spec } };
  });
  return revisions.sort((a, b) => b.number - a.number).slice(1);
}

/** @param {import("./actions.js").DialogProps} props */
export function RollBack({ target, object, close }) {
  const revisions = useLoad(() => loadRevisions(object), []);
  const [index, setIndex] = useState(0);
  const chosen = object.spec.paused ? undefined : revisions.data?.[index];
  const act = async () => {
    const body = [
      { op: "test", path: "/metadata/uid", value: object.metadata.uid },
      { op: "replace", path: "/spec/template", value: chosen?.template },
    ];
    await kubernetes(objectPath(target), { method: "PATCH", body, contentType: "application/json-patch+json" });
    return `Rolling ${target.name} back to revision ${chosen?.number}`;
  };
  /** @type {(revision: Revision, position: number) => unknown} */
  const option = ({ number, created, template }, position) => html`<label>
    <input type="radio" name="revision" checked=${position === index} onChange=${() => setIndex(position)} />
    <span><strong>Revision ${number}</strong>
      <br /><code>${template.spec.containers.map((/** @type {Json} */ one) => one.image).join(", ")}</code></span>
    <span class="muted"><${Age} time=${created} suffix=" ago" /></span>
  </label>`;
  return html`<${Confirm} title="Roll back ${target.name}" verb="Roll back" disabled=${!chosen} act=${act}
    close=${close}>
    ${
      object.spec.paused
        ? html`<p>Its rollout is paused. Resume it first.</p>`
        : loaded(revisions, (all) =>
            all.length
              ? html`<div class="choices">${all.map(option)}</div>`
              : html`<p>There is no earlier revision.</p>`,
          )
    }
  <//>`;
}
