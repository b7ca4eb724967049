// The pods and containers that the Logs and Terminal tabs can choose from.

import { kubernetes } from "../lib/api.js";
import { useLoad } from "../lib/hooks.js";
import { useLiveTable } from "../lib/live-table.js";
import { collectionPath, findResource } from "../lib/resources.js";
import { podSelector } from "../lib/selectors.js";
import { useIsDeleted, useMemory } from "./page-state.js";

/** @typedef {import("../lib/api.js").Json} Json */

const MAX_PODS = 200;

/**
 * The object itself if it is a pod that exists, and otherwise the pods that it selects.
 * @param {Json} object
 * @returns {{data?: Json[], error?: import("../lib/api.js").ApiError}}
 */
export function usePods(object) {
  const { namespace } = object.metadata;
  const labelSelector = podSelector(object);
  const pods = labelSelector ? findResource("pods") : undefined;
  const { rows } = useLiveTable(pods, [namespace], { labelSelector });
  const load = async () =>
    pods && (await kubernetes(collectionPath(pods, namespace, { labelSelector, limit: String(MAX_PODS) }))).items;
  const selected = useLoad(load, [], {
    refresh: `${labelSelector} ${rows.version}`,
    pauseMs: 1000,
    memory: useMemory("pods"),
  });
  const isDeleted = useIsDeleted();
  return pods ? selected : { data: isDeleted || object.kind !== "Pod" ? [] : [object] };
}
