// The cluster's resources from discovery, and the API paths and links of their objects.

import { request } from "./api.js";
import { useLoad, usePoll } from "./hooks.js";
import { link } from "./router.js";
import { Store } from "./store.js";

/**
 * @typedef {object} Resource
 * @property {string} id the plural and the group, as kubectl takes it
 * @property {string} group
 * @property {string} version
 * @property {string} plural
 * @property {string} kind
 * @property {boolean} namespaced
 * @property {string[]} verbs
 * @property {string[]} subresources
 * @property {string[]} shortNames
 */
/** @typedef {{resource: Resource, namespace: string, name: string}} Target */
/** @typedef {{apiVersion?: string, kind: string, namespace?: string, name: string}} Reference */

export const resources = new Store(/** @type {Resource[]} */ ([]));

export async function loadResources() {
  /** @type {Resource[]} */
  const sent = await request("/ui/resources");
  const all = sent.map((one) => ({ ...one, id: one.group ? `${one.plural}.${one.group}` : one.plural }));
  if (JSON.stringify(all) !== JSON.stringify(resources.value)) resources.set(all);
}

let knownTag = "";

/** Follows the CRDs that are added, changed and removed. */
export function useResourceUpdates() {
  const poll = usePoll();
  const update = async () => {
    if (!poll) return;
    const tag = await request(`/ui/resources/tag?${new URLSearchParams({ known: knownTag })}`);
    if (!tag || tag !== knownTag) await loadResources();
    knownTag = tag;
  };
  useLoad(update, [], { refresh: poll });
}

/** @param {string} id */
export function findResource(id) {
  return resources.value.find((resource) => resource.id === id);
}

/**
 * @param {Reference} reference
 * @returns {Target | undefined}
 */
export function targetOf({ apiVersion = "v1", kind, namespace = "", name }) {
  const group = apiVersion.includes("/") ? apiVersion.split("/")[0] : "";
  const resource = resources.value.find((resource) => resource.kind === kind && resource.group === group);
  return resource && { resource, namespace: resource.namespaced ? namespace : "", name };
}

/**
 * The plural with the kind's capitals: NetworkPolicies.
 * @param {Resource} resource
 */
export function titleOf({ kind, plural }) {
  if (plural[0] !== kind[0].toLowerCase() || plural.length < kind.length) return kind;
  return [...plural].map((letter, index) => (kind[index]?.toLowerCase() === letter ? kind[index] : letter)).join("");
}

/** @param {Resource} resource */
export function groupVersionPath({ group, version }) {
  return group ? `/apis/${group}/${version}` : `/api/${version}`;
}

/**
 * @param {Resource} resource
 * @param {string} [namespace] all if empty
 * @param {Record<string, string>} [query] empty parameters are left out
 */
export function collectionPath(resource, namespace = "", query = {}) {
  const scope = resource.namespaced && namespace ? `/namespaces/${encodeURIComponent(namespace)}` : "";
  const parameters = String(new URLSearchParams(Object.entries(query).filter(([, value]) => value)));
  return `${groupVersionPath(resource)}${scope}/${resource.plural}${parameters && `?${parameters}`}`;
}

/** @param {Target} target */
export function objectPath({ resource, namespace, name }) {
  return `${collectionPath(resource, namespace)}/${encodeURIComponent(name)}`;
}

/**
 * @param {Target} target
 * @param {string} [tab]
 * @param {Record<string, string>} [parameters]
 */
export function objectLink({ resource, namespace, name }, tab, parameters) {
  return link([...resource.id.split("/"), namespace || "-", name, ...(tab ? [tab] : [])], parameters);
}
