// What is known about the signed-in user and the cluster.

import { route } from "./router.js";
import { Store } from "./store.js";

/** `namespace` is the kubeconfig's, and `seesAll` says whether the user may list pods in all namespaces. */
export const cluster = new Store({ user: "", server: "", namespace: "default", hasHistory: false, seesAll: true });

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
