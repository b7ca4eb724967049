// What is known about the signed-in user and the cluster.

import { route } from "./router.js";
import { Store } from "./store.js";

/**
 * `seesAll` says whether the user may list pods in all namespaces. `namespace` is the one to start in otherwise, and
 * `hasHome` says whether the user has rights there.
 */
export const cluster = new Store({
  user: "",
  server: "",
  namespace: "default",
  hasHistory: false,
  seesAll: true,
  hasHome: true,
});

/** Whether the user must name a namespace before its objects can be listed. */
export function needsNamespace() {
  return !cluster.value.hasHome && !route.value.parameters.get("ns");
}

/** @returns {string[]} the selected namespaces; none means all */
export function selectedNamespaces() {
  const selection = route.value.parameters.get("ns");
  if (selection === "*" || (!selection && cluster.value.seesAll)) return [];
  return [...new Set((selection || cluster.value.namespace).split(",").filter(Boolean))];
}

/** The namespace for new objects: the one that was selected last. */
export function defaultNamespace() {
  return selectedNamespaces().at(-1) ?? cluster.value.namespace;
}
