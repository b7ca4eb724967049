// The Related tab: a graph from Ingresses and owners on the left to nodes and volumes on the right.

import { Empty, loaded } from "../components/states.js";
import { kubernetes } from "../lib/api.js";
import { counted } from "../lib/format.js";
import { useLoad, usePoll, useRedraw, useScrollMemory } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { collectionPath, findResource, objectLink, objectPath, targetOf, titleOf } from "../lib/resources.js";
import { fieldSelector, podSelector } from "../lib/selectors.js";
import { useIsDeleted, useKept, useMemory } from "./page-state.js";
import { relate } from "./relations.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("../lib/resources.js").Target} Target */
/** @typedef {import("./relations.js").GraphNode} GraphNode */
/** @typedef {Awaited<ReturnType<typeof loadGraph>>} LoadedGraph */

const NEIGHBOURS = `pods replicasets.apps deployments.apps statefulsets.apps daemonsets.apps jobs.batch cronjobs.batch
  services ingresses.networking.k8s.io httproutes.gateway.networking.k8s.io persistentvolumeclaims
  horizontalpodautoscalers.autoscaling`.split(/\s+/);
const LIST_LIMIT = 500;
const FIRST_PER_COLUMN = 10;
const MORE_PER_COLUMN = 50;
const METADATA_ONLY = "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io,application/json";
/** In pixels. The rows are as high as the longest name needs, and the edges are stretched to fit. */
const BOX = { width: 172, across: 210 };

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
 * @param {number} perColumn
 */
async function loadGraph(target, object, perColumn) {
  const { objects, incomplete } = await loadNeighbours(target, object);
  const graph = relate(object, objects, (reference) => targetOf(reference)?.resource.namespaced ?? true);
  const shown = graph.columns.map((column) =>
    column.filter((node, index) => index < perColumn || node.id === graph.focus),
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

/** @param {{graph: LoadedGraph, namespace: string}} props */
function Drawing({ graph: { shown, edges, focus, absences }, namespace }) {
  const isDeleted = useIsDeleted();
  const rows = Math.max(...shown.map((column) => column.length));
  // `y` is a node's middle, in half rows.
  const places = shown.flatMap((column, across) =>
    column.map((node, down) => ({ node, across, x: across * BOX.across, y: 2 * down + rows - column.length + 1 })),
  );
  const byId = new Map(places.map((place) => [place.node.id, place]));
  const curves = edges.map((edge) => {
    const [from, to] = edge.map((id) => byId.get(id));
    if (!from || !to) return null;
    const [x, y, toY, bend] = [from.x + BOX.width, from.y, to.y, BOX.across - BOX.width];
    // An edge that skips a column runs straight, and bends only in the last gap.
    const d = `M${x} ${y} H${Math.max(x, to.x - bend)} C${to.x - bend / 2} ${y} ${to.x - bend / 2} ${toY} ${to.x} ${toY}`;
    return html`<path d=${d} class=${from.node.kind === "Service" ? "selects" : ""} />`;
  });
  const width = (shown.length - 1) * BOX.across + BOX.width;
  const grid = { width: `${width}px`, gridAutoColumns: `${BOX.width}px`, columnGap: `${BOX.across - BOX.width}px` };
  const namesakes = Map.groupBy(shown.flat(), ({ kind, namespace, name }) => `${kind}/${namespace}/${name}`);
  const needsGroup = new Set([...namesakes.values()].filter((nodes) => nodes.length > 1).flat());
  return html`<div class="graph-viewport" ...${useScrollMemory(useMemory("graph place"))}>
    <div class="graph" style=${grid}>
      <svg aria-hidden="true" viewBox="0 0 ${width} ${2 * rows}" preserveAspectRatio="none">${curves}</svg>
      ${places.map(({ node, across, y }) => {
        const target = targetOf(node);
        const absence = isDeleted && node.id === focus ? "missing" : (absences.get(node.id) ?? "");
        const caption = [
          absence,
          node.kind,
          needsGroup.has(node) && `of ${node.apiVersion}`,
          node.namespace !== namespace && node.namespace && `in ${node.namespace}`,
        ];
        const tone = absence === "missing" ? "bad" : healthOf(node);
        return html`<a key=${node.id} class="graph-node ${tone} ${absence}"
          style=${{ gridArea: `${y} / ${across + 1} / span 2` }}
          aria-current=${node.id === focus ? "true" : undefined} href=${target && objectLink(target)}>
          <span class="kind">${caption.filter(Boolean).join(" ")}</span> <span>${node.name}</span>
        </a>`;
      })}
    </div>
  </div>`;
}

/** @param {{target: Target, object: Json}} props */
export function Graph({ target, object }) {
  const isDeleted = useIsDeleted();
  const redraw = useRedraw();
  const kept = useKept("graph", () => ({
    perColumn: FIRST_PER_COLUMN,
    last: /** @type {LoadedGraph | undefined} */ (undefined),
  }));
  const load = async () => {
    if (isDeleted && kept.last) return kept.last;
    return (kept.last = await loadGraph(target, object, kept.perColumn));
  };
  const refresh = `${object.metadata.resourceVersion} ${kept.perColumn} ${usePoll()}`;
  const showMore = () => ((kept.perColumn += MORE_PER_COLUMN), redraw());
  return html`<div class="card">${loaded(useLoad(load, [], { refresh, memory: useMemory("graph load") }), (graph) => {
    const { incomplete } = graph;
    const hidden = graph.columns.flat().length - graph.shown.flat().length;
    return html`${
      graph.edges.length
        ? html`<${Drawing} graph=${graph} namespace=${target.namespace} />`
        : html`<${Empty} title="No related objects">Nothing owns, selects or uses this object.<//>`
    }
      ${
        hidden > 0 &&
        html`<p class="footnote">Not drawn: ${counted(hidden, "more object")}.${" "}
        ${!isDeleted && html`<button onClick=${showMore}>Draw more</button>`}</p>`
      }
      ${
        incomplete.length > 0 &&
        html`<p class="footnote">
        Some may not be drawn, because they are too many or you may not list them: ${incomplete.sort().join(", ")}.
        </p>`
      }`;
  })}</div>`;
}
