// Finds a namespace to start in, for a user who may not see all of them.

import { kubernetes } from "./api.js";
import { useLoad, usePoll } from "./hooks.js";
import { isAllowed, rulesIn } from "./permissions.js";
import { resources } from "./resources.js";
import { cluster, needsNamespace } from "./session.js";

/** @typedef {{user: string, namespace: string}} Session */

/** Each costs two requests. In a larger cluster, the user is asked. */
const MAX_CANDIDATES = 100;
const BATCH = 5;
/** While the user is being asked, the search is repeated at one in this many polls. */
const POLLS_PER_SEARCH = 3;
const Access = { NONE: 0, SOME: 1, PODS: 2 };

const storageKey = (/** @type {string} */ user) => `corten.namespace.${user}`;

/** @param {string} namespace */
async function accessTo(namespace) {
  if (await isAllowed({ verb: "list", resource: "pods", namespace })) return Access.PODS;
  const namespaced = new Set(resources.value.filter((one) => one.namespaced).map((one) => one.plural));
  const names = (await rulesIn(namespace)).rules.flatMap((rule) => rule.resources ?? []);
  return names.some((name) => name === "*" || namespaced.has(name)) ? Access.SOME : Access.NONE;
}

/**
 * The namespaces that the user may list, or else those that the user's cluster roles name.
 * @returns {Promise<string[]>}
 */
async function visibleNamespaces() {
  if (await isAllowed({ verb: "list", resource: "namespaces" })) {
    const { items } = await kubernetes(`/api/v1/namespaces?limit=${MAX_CANDIDATES}`);
    return items.map((/** @type {import("./api.js").Json} */ item) => item.metadata.name);
  }
  const { rules } = await rulesIn("default");
  const named = rules.flatMap((rule) => (rule.resources?.includes("namespaces") && rule.resourceNames) || []);
  return named.slice(0, MAX_CANDIDATES);
}

/**
 * The first with pods that the user may list, or else the first with any right.
 * @param {(string | null | undefined)[]} candidates
 */
async function bestOf(candidates) {
  const names = [...new Set(candidates.flatMap((name) => name || []))];
  /** @type {number[]} */
  const access = [];
  while (access.length < names.length && !access.includes(Access.PODS))
    access.push(...(await Promise.all(names.slice(access.length, access.length + BATCH).map(accessTo))));
  return names[access.indexOf(Math.max(Access.SOME, ...access))];
}

/**
 * The fields of `cluster` that depend on the user's rights. The resources must have been loaded.
 * @param {Session} session
 * @param {boolean} seesAll
 */
export async function findHome({ user, namespace }, seesAll) {
  if (seesAll) return { seesAll, namespace, hasHome: true };
  const own = /^system:serviceaccount:([^:]+):/.exec(user)?.[1];
  const home =
    (await bestOf([namespace, localStorage.getItem(storageKey(user)), own])) ??
    (await bestOf(await visibleNamespaces()));
  return { seesAll, namespace: home ?? namespace, hasHome: Boolean(home) };
}

/**
 * Starts in this namespace from here on, in later visits too.
 * @param {string} namespace
 */
export async function chooseHome(namespace) {
  // The list of rules is incomplete with a webhook authorizer, so it cannot rule a namespace out.
  if ((await accessTo(namespace)) === Access.NONE && !(await rulesIn(namespace)).incomplete)
    throw new Error(`You have no rights in a namespace named ${namespace}. Check the name, or ask an administrator.`);
  localStorage.setItem(storageKey(cluster.value.user), namespace);
  cluster.set({ ...cluster.value, namespace, hasHome: true });
}

/** Follows the roles that are granted and taken away. A user who has a namespace to work in is not moved. */
export function useHomeUpdates() {
  const poll = usePoll();
  const update = async () => {
    const known = cluster.value;
    if (!poll || !known.server) return;
    const seesAll = await isAllowed({ verb: "list", resource: "pods" });
    if (seesAll === known.seesAll && (!needsNamespace() || poll % POLLS_PER_SEARCH)) return;
    const home = await findHome(known, seesAll);
    if (cluster.value === known) cluster.set({ ...known, ...home });
  };
  useLoad(update, [], { refresh: poll });
}
