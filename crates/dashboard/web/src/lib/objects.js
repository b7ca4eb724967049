// Facts that are read from objects: containers, amounts of CPU and memory, and events.

import { parseQuantity } from "./format.js";

/** @typedef {Record<string, any>} Json */
/** @typedef {{cpu: number, memory: number}} Amounts */

/**
 * @param {Json} pod
 * @returns {string[]}
 */
export function containerNames({ spec }) {
  return [...spec.containers, ...(spec.initContainers ?? []), ...(spec.ephemeralContainers ?? [])].map(
    ({ name }) => name,
  );
}

/**
 * The container that all of these pods name as their default, as kubectl reads it.
 * @param {Json[]} pods
 * @returns {string | undefined}
 */
export function defaultContainer(pods) {
  const [first, ...others] = pods.map((pod) =>
    containerNames(pod).find((name) => name === pod.metadata.annotations?.["kubectl.kubernetes.io/default-container"]),
  );
  return others.every((name) => name === first) ? first : undefined;
}

/**
 * @param {(Json | undefined)[]} lists of resources, such as containers' usage
 * @returns {Amounts}
 */
export function total(lists) {
  const sum = (/** @type {string} */ name) => lists.reduce((sum, list) => sum + parseQuantity(list?.[name]), 0);
  return { cpu: sum("cpu"), memory: sum("memory") };
}

/**
 * What a running pod may use as a whole. It is 0 for no limit, which one container without a limit is enough for.
 * @param {Json} pod
 * @returns {Amounts}
 */
export function podLimits({ spec }) {
  const sidecars = (spec.initContainers ?? []).filter((/** @type {Json} */ one) => one.restartPolicy === "Always");
  const lists = [...spec.containers, ...sidecars].map(({ resources }) => resources?.limits);
  const limit = (/** @type {keyof Amounts} */ name) =>
    parseQuantity(spec.resources?.limits?.[name]) ||
    (lists.every((list) => parseQuantity(list?.[name])) ? total(lists)[name] : 0);
  return { cpu: limit("cpu"), memory: limit("memory") };
}

/**
 * Whether an event with an object's kind and name is about that object, and not about an earlier one.
 * @param {Json} event
 * @param {Json} object
 */
export function isEventOf({ involvedObject: { uid } }, { kind, metadata }) {
  // The kubelet gives its node's name as the uid, and for a static pod a hash.
  const alias = kind === "Node" ? metadata.name : metadata.annotations?.["kubernetes.io/config.mirror"];
  return !uid || uid === metadata.uid || uid === alias;
}
