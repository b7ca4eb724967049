// Follows Helm's records and the HelmCharts, and reads what is inside a record.

import { useMemo } from "preact/hooks";
import { kubernetes, request } from "../lib/api.js";
import { useLoad, useRedraw } from "../lib/hooks.js";
import { useLiveTable } from "../lib/live-table.js";
import { useAllowed } from "../lib/permissions.js";
import { collectionPath, findResource } from "../lib/resources.js";
import { releasesOf } from "./records.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("./records.js").Revision} Revision */
/**
 * @typedef {{chart?: string, chartVersion?: string, appVersion?: string, updated?: string, description?: string,
 *   error?: string}} Summary
 */

/** Records in one request. The page draws after each. */
const BATCH = 40;

/** It outlives a page, so that the list is complete when the user comes back to it. */
const cache = { summaries: new Map(), version: 0 };

/**
 * @param {"summaries" | "details" | "notes" | "values" | "diff"} view
 * @param {Revision[]} revisions
 * @param {AbortSignal} signal
 */
export function read(view, revisions, signal) {
  return request(`/ui/helm/${view}`, { body: revisions.map(({ record }) => record), signal });
}

/**
 * This reads only the records' metadata.
 * @param {string[]} namespaces all if there are none
 * @param {string} [name] of one release
 */
export function useReleases(namespaces, name) {
  const selectors = { labelSelector: `owner=helm${name ? `,name=${name}` : ""}` };
  const secrets = useLiveTable(findResource("secrets"), namespaces, selectors);
  const configMaps = useLiveTable(findResource("configmaps"), namespaces, selectors);
  const releases = useMemo(
    () => releasesOf({ secret: secrets.rows.list, configmap: configMaps.rows.list }),
    [secrets.rows, secrets.rows.version, configMaps.rows, configMaps.rows.version],
  );
  // Few users of Helm keep records in ConfigMaps, or need a permission for them.
  const errors = [...secrets.errors, ...configMaps.errors.filter((error) => error.code !== 403)];
  return { releases, errors, loading: secrets.loading || configMaps.loading };
}

/**
 * Each record is read once, and again when it changes.
 * @param {Revision[]} revisions
 * @returns {{summaries: Map<string, Summary>, version: number, error?: import("../lib/api.js").ApiError}} by `id`
 */
export function useSummaries(revisions) {
  const redraw = useRedraw();
  const load = async (/** @type {AbortSignal} */ signal) => {
    const missing = revisions.filter(({ id }) => !cache.summaries.has(id));
    while (missing.length) {
      const batch = missing.splice(0, BATCH);
      const summaries = await read("summaries", batch, signal);
      batch.forEach(({ id }, index) => cache.summaries.set(id, summaries[index]));
      cache.version += 1;
      redraw();
    }
  };
  const refresh = revisions.map(({ id }) => id).join();
  return { ...cache, error: useLoad(load, [], { refresh, pauseMs: 0 }).error };
}

/**
 * The HelmCharts that the user may list. One in any namespace can manage a release, but most are in kube-system.
 * @param {string[]} namespaces of the releases
 * @returns {Json[] | undefined}
 */
export function useHelmCharts(namespaces) {
  const charts = findResource("helmcharts.helm.cattle.io");
  const seesAll = useAllowed(charts ? { verb: "list", group: charts.group, resource: charts.plural } : false);
  const scopes = seesAll ? [""] : [...new Set(["kube-system", ...namespaces])];
  const resource = seesAll === undefined ? undefined : charts;
  const { rows } = useLiveTable(resource, scopes);
  const load = async () => {
    if (!resource) return [];
    const lists = await Promise.allSettled(scopes.map((scope) => kubernetes(collectionPath(resource, scope))));
    return lists.flatMap((list) => (list.status === "fulfilled" ? list.value.items : []));
  };
  return useLoad(load, [resource?.id, ...scopes], { refresh: rows.version, pauseMs: 2000 }).data;
}
