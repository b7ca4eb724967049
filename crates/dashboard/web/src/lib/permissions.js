// Asks the cluster what the user may do, so that denied actions are not offered. Roles change, so it keeps asking.

import { kubernetes } from "./api.js";
import { useLoad, usePoll } from "./hooks.js";

/**
 * @typedef {{verb: string, resource: string, group?: string, subresource?: string, namespace?: string, name?:
 *   string}} Attributes
 */

/**
 * @param {Attributes} resourceAttributes
 * @returns {Promise<boolean>}
 */
export async function isAllowed(resourceAttributes) {
  const body = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectAccessReview", spec: { resourceAttributes } };
  return (await kubernetes("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", { body })).status.allowed;
}

/**
 * @param {string} verb
 * @param {import("./resources.js").Target} target
 * @param {string} [subresource]
 * @returns {Attributes | false} false if the resource does not support it
 */
export function action(verb, { resource, namespace, name }, subresource) {
  const isSupported = subresource ? resource.subresources.includes(subresource) : resource.verbs.includes(verb);
  return isSupported && { verb, group: resource.group, resource: resource.plural, subresource, namespace, name };
}

/**
 * Whether all of these are allowed; undefined until that is known.
 * @param {...(Attributes | false)} needs
 */
export function useAllowed(...needs) {
  const load = async () => {
    const supported = needs.filter((need) => need !== false);
    return supported.length === needs.length && (await Promise.all(supported.map(isAllowed))).every(Boolean);
  };
  return useLoad(load, [JSON.stringify(needs)], { refresh: usePoll() }).data;
}

/**
 * What the user may do in a namespace. A webhook authorizer makes the list incomplete.
 * @param {string} namespace
 * @returns {Promise<{rules: {verbs: string[], resources?: string[], resourceNames?: string[]}[], incomplete: boolean}>}
 */
export async function rulesIn(namespace) {
  const body = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectRulesReview", spec: { namespace } };
  const { status } = await kubernetes("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", { body });
  return { rules: status.resourceRules ?? [], incomplete: status.incomplete };
}

/**
 * Whether the user may create anything in a namespace.
 * @param {string} namespace
 */
export function useMayCreate(namespace) {
  const load = async () => {
    const { rules, incomplete } = await rulesIn(namespace);
    const creating = rules.filter(({ verbs }) => verbs.includes("create") || verbs.includes("*"));
    // Every user may create the reviews.
    return incomplete || creating.some((rule) => rule.resources?.some((name) => !name.startsWith("selfsubject")));
  };
  return useLoad(load, [], { refresh: `${namespace} ${usePoll()}` }).data;
}
