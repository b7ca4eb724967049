// The Related tab: a graph from Ingresses and owners on the left to nodes and volumes on the right.

import { Empty, loaded } from "../components/states.js";
import { kubernetes } from "../lib/api.js";
import { useLoad, useTick } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { collectionPath, findResource, objectLink, objectPath, targetOf, titleOf } from "../lib/resources.js";
import { fieldSelector, podSelector } from "../lib/selectors.js";
import { relate } from "./relations.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("../lib/resources.js").Target} Target */
/** @typedef {import("./relations.js").GraphNode} GraphNode */

const NEIGHBOURS = `pods replicasets.apps deployments.apps statefulsets.apps daemonsets.apps jobs.batch cronjobs.batch
  services ingresses.networking.k8s.io httproutes.gateway.networking.k8s.io persistentvolumeclaims
  horizontalpodautoscalers.autoscaling`.split(/\s+/);
const LIST_LIMIT = 500;
const MAX_PER_COLUMN = 10;
const METADATA_ONLY = "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io,application/json";
const BOX = { width: 172, height: 56, across: 210, down: 72 };

/**
 * @param {Target} target
 * @param {Json} object
 * @returns {Promise<{objects: Json[], incomplete: string[]}>}
 */
async function loadNeighbours({ resource, namespace, name }, object) {
  const ids = namespace ? NEIGHBOURS : resource.id === "nodes" ? ["pods"] : [];
  /** @type {Record<string, string>} */
  const ofPods = namespace
    ? { labelSelector: podSelector(object) }
    : { fieldSelector: fieldSelector({ "spec.nodeName": name }) };
  /** @type {string[]} */
  const incomplete = [];
  const lists = ids
    .flatMap((id) => findResource(id) ?? [])
    .map(async (other) => {
      const selector = other.id === "pods" && ofPods;
      const list = await kubernetes(collectionPath(other, namespace, { limit: String(LIST_LIMIT), ...selector })).catch(
        (error) => {
          if (error.code !== 403) throw error;
        },
      );
      if (!list || list.metadata.continue) incomplete.push(titleOf(other));
      return (list?.items ?? []).map((/** @type {Json} */ item) => ({
        ...item,
        apiVersion: list.apiVersion,
        kind: other.kind,
      }));
    });
  return { objects: (await Promise.all(lists)).flat(), incomplete };
}

/**
 * The graph with the nodes that are drawn. `absences` has a note for those that are named, but were not found.
 * @param {Target} target
 * @param {Json} object
 */
async function loadGraph(target, object) {
  const { objects, incomplete } = await loadNeighbours(target, object);
  const graph = relate(object, objects, (reference) => targetOf(reference)?.resource.namespaced ?? true);
  const shown = graph.columns.map((column) =>
    column.filter((node, index) => index < MAX_PER_COLUMN || node.id === graph.focus),
  );
  const unlisted = shown.flat().filter((node) => !node.object);
  const notes = await Promise.all(unlisted.map(absenceOf));
  return { ...graph, shown, incomplete, absences: new Map(unlisted.map(({ id }, index) => [id, notes[index]])) };
}

/**
 * @param {GraphNode} node
 * @returns {Promise<"" | "missing" | "unknown">}
 */
async function absenceOf(node) {
  const target = targetOf(node);
  if (!target) return "unknown";
  return kubernetes(objectPath(target), { accept: METADATA_ONLY }).then(
    () => "",
    (error) => (error.code === 404 ? "missing" : "unknown"),
  );
}

/**
 * Pods differ at the end of their names, so the middle goes.
 * @param {string} name
 */
function shortened(name) {
  return name.length > 21 ? `${name.slice(0, 13)}…${name.slice(-6)}` : name;
}

/** @param {GraphNode} node */
function healthOf({ kind, object }) {
  const { spec, status } = object ?? {};
  if (!status) return "";
  if (kind === "Pod") {
    const isReady = status.conditions?.some((/** @type {Json} */ one) => one.type === "Ready" && one.status === "True");
    return isReady || status.phase === "Succeeded" ? "good" : status.phase === "Pending" ? "warn" : "bad";
  }
  if (kind === "PersistentVolumeClaim") return status.phase === "Bound" ? "good" : "warn";
  const isWorkload = ["Deployment", "StatefulSet", "ReplicaSet"].includes(kind);
  return isWorkload ? ((status.readyReplicas ?? 0) >= spec.replicas ? "good" : "warn") : "";
}

/** @param {{graph: Awaited<ReturnType<typeof loadGraph>>, namespace: string}} props */
function Drawing({ graph: { columns, shown, edges, focus, absences }, namespace }) {
  const rows = Math.max(...shown.map((column) => column.length));
  const places = shown.flatMap((column, across) =>
    column.map((node, down) => ({ node, x: across * BOX.across, y: (down + (rows - column.length) / 2) * BOX.down })),
  );
  const byId = new Map(places.map((place) => [place.node.id, place]));
  const curves = edges.map((edge) => {
    const [from, to] = edge.map((id) => byId.get(id));
    if (!from || !to) return null;
    const [x, y, toY, bend] = [
      from.x + BOX.width,
      from.y + BOX.height / 2,
      to.y + BOX.height / 2,
      BOX.across - BOX.width,
    ];
    // An edge that skips a column runs straight, and bends only in the last gap.
    const d = `M${x} ${y} H${Math.max(x, to.x - bend)} C${to.x - bend / 2} ${y} ${to.x - bend / 2} ${toY} ${to.x} ${toY}`;
    return html`<path d=${d} class=${from.node.kind === "Service" ? "selects" : ""} />`;
  });
  const size = {
    width: `${(columns.length - 1) * BOX.across + BOX.width}px`,
    height: `${(rows - 1) * BOX.down + BOX.height}px`,
  };
  const hidden = columns.flat().length - places.length;
  return html`<div class="graph-viewport"><div class="graph" style=${size}>
      <svg aria-hidden="true">${curves}</svg>
      ${places.map(({ node, x, y }) => {
        const target = targetOf(node);
        const absence = absences.get(node.id) ?? "";
        const caption = [absence, node.kind, node.namespace !== namespace && node.namespace && `in ${node.namespace}`];
        const tone = absence === "missing" ? "bad" : healthOf(node);
        const style = { left: `${x}px`, top: `${y}px`, width: `${BOX.width}px`, height: `${BOX.height}px` };
        return html`<a key=${node.id} class="graph-node ${tone} ${absence}" style=${style} title=${node.name}
          aria-current=${node.id === focus ? "true" : undefined} href=${target && objectLink(target)}>
          <span class="kind">${caption.filter(Boolean).join(" ")}</span> <span>${shortened(node.name)}</span>
        </a>`;
      })}
    </div></div>
    ${hidden > 0 && html`<p class="footnote">${hidden} more objects are not drawn.</p>`}`;
}

/** @param {{target: Target, object: Json}} props */
export function Graph({ target, object }) {
  const result = useLoad(() => loadGraph(target, object), [], {
    refresh: `${object.metadata.resourceVersion} ${useTick(10_000)}`,
  });
  return html`<div class="card">${loaded(result, (graph) => {
    const { incomplete } = graph;
    return html`${
      graph.edges.length
        ? html`<${Drawing} graph=${graph} namespace=${target.namespace} />`
        : html`<${Empty} title="No related objects">Nothing owns, selects or uses this object.<//>`
    }
      ${
        incomplete.length > 0 &&
        html`<p class="footnote">
        Some may not be drawn, because they are too many or you may not list them: ${incomplete.sort().join(", ")}.
        </p>`
      }`;
  })}</div>`;
}
