// The servers' endpoints for the Cluster page, and which of its tabs the user may see. The first page loads this.

import { kubernetes } from "../lib/api.js";
import { useLoad } from "../lib/hooks.js";
import { isAllowed, useAllowed } from "../lib/permissions.js";

const GROUP = "corten.dev";
/** Each is named after the resource that it lists. */
const TABS = ["machines", "backups", "volumes", "certificates", "users", "rollouts"];

/**
 * @param {string} path a resource, and perhaps a name or a query
 * @param {import("../lib/api.js").Options} [options]
 */
export function administer(path, options) {
  return kubernetes(`/corten/v1/cluster/${path}`, options);
}

/** None on a cluster without the endpoints, where a role with wildcards allows them too. */
export function useClusterTabs() {
  const load = async () => {
    const allowed = await Promise.all(TABS.map((resource) => isAllowed({ verb: "list", group: GROUP, resource })));
    const tabs = TABS.filter((_, index) => allowed[index]);
    if (!tabs.length) return tabs;
    return administer(`${tabs[0]}?probe=true`).then(
      () => tabs,
      (error) => ([403, 404].includes(error.code) ? [] : Promise.reject(error)),
    );
  };
  return useLoad(load, []);
}

/**
 * @param {string} verb
 * @param {string} resource
 */
export function useMay(verb, resource) {
  return useAllowed({ verb, group: GROUP, resource });
}

/** Join tokens and restores need that much. */
export function useIsAdministrator() {
  return useAllowed({ verb: "*", group: "*", resource: "*" });
}
