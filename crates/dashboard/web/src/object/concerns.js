// Finds the objects whose changes can explain a change in another object's usage.

import { kubernetes } from "../lib/api.js";
import { collectionPath, findResource, targetOf } from "../lib/resources.js";
import { fieldSelector } from "../lib/selectors.js";
import { targetsOf } from "./relations.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("../lib/resources.js").Reference} Reference */

/**
 * The objects that the user may list, with their type.
 * @param {string} id
 * @param {string} namespace
 * @param {Record<string, string>} [query]
 * @returns {Promise<Json[]>}
 */
async function list(id, namespace, query) {
  const resource = findResource(id);
  if (!resource) return [];
  const { apiVersion, items } = await kubernetes(collectionPath(resource, namespace, query)).catch((error) => {
    if (error.code !== 403) throw error;
    return { items: [] };
  });
  return items.map((/** @type {Json} */ item) => ({ ...item, apiVersion, kind: resource.kind }));
}

/** @param {Json} object */
function referenceTo({ apiVersion, kind, metadata: { namespace, name } }) {
  return { apiVersion, kind, namespace, name };
}

/**
 * A pod, or the pod that a workload would create.
 * @param {Json} object
 * @returns {Json}
 */
function podOf(object) {
  const { metadata, spec } = object.spec.jobTemplate?.spec.template ?? object.spec.template ?? object;
  return { apiVersion: "v1", kind: "Pod", metadata: { ...metadata, name: object.metadata.name }, spec };
}

/**
 * The object that a user changes to change this one. A Deployment names its ReplicaSets NAME-HASH.
 * @param {Json} object
 * @returns {Reference}
 */
function workloadOf(object) {
  const { namespace, labels, ownerReferences = [] } = object.metadata;
  const owner = ownerReferences.find((/** @type {Json} */ owner) => owner.controller) ?? referenceTo(object);
  const hash = `-${labels?.["pod-template-hash"]}`;
  return owner.kind === "ReplicaSet" && owner.name.endsWith(hash)
    ? { apiVersion: owner.apiVersion, kind: "Deployment", namespace, name: owner.name.slice(0, -hash.length) }
    : { ...owner, namespace };
}

/**
 * A pod's or a workload's owner, ConfigMaps, Secrets and claims.
 * @param {Json} object
 */
function withConfiguration(object) {
  const used = targetsOf(podOf(object), []).filter(({ kind }) => kind !== "Node");
  return [workloadOf(object), ...used.map((reference) => ({ ...reference, namespace: object.metadata.namespace }))];
}

/**
 * @param {Json} object
 * @returns {Promise<Reference[]>}
 */
async function others(object) {
  const { namespace = "", name } = object.metadata;
  if (object.kind === "Node") {
    return (await list("pods", "", { fieldSelector: fieldSelector({ "spec.nodeName": name }) })).map(workloadOf);
  }
  if (object.kind === "PersistentVolumeClaim") {
    const mounts = (/** @type {Json} */ pod) =>
      targetsOf(pod, []).some((it) => it.kind === object.kind && it.name === name);
    return (await list("pods", namespace)).filter(mounts).map(workloadOf);
  }
  if (object.kind !== "Ingress" && !object.kind.endsWith("Route")) return withConfiguration(object);
  // Workloads are matched by their templates, so that one without pods counts too.
  const ids = ["services", "deployments.apps", "statefulsets.apps", "daemonsets.apps"];
  const [services, ...workloads] = await Promise.all(ids.map((id) => list(id, namespace)));
  const backends = targetsOf({ ...object, kind: object.kind.replace("GRPC", "HTTP") }, []);
  const used = services.filter(({ metadata }) =>
    backends.some((it) => it.kind === "Service" && it.name === metadata.name),
  );
  const behind = workloads
    .flat()
    .filter((workload) => used.some((service) => targetsOf(service, [podOf(workload)]).length));
  return [...backends.map((backend) => ({ ...backend, namespace })), ...behind.flatMap(withConfiguration)];
}

/**
 * The object itself comes first, and none twice.
 * @param {Json} object
 */
export async function concerning(object) {
  const targets = [referenceTo(object), ...(await others(object))].flatMap((reference) => targetOf(reference) ?? []);
  return [...new Map(targets.map((it) => [`${it.resource.id}/${it.namespace}/${it.name}`, it])).values()];
}
