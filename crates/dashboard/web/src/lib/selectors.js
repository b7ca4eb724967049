// Label and field selectors.

/** @typedef {Record<string, any>} Json */

/**
 * The selector of the pods that a workload or a Service has, as the API takes it; empty if there is none.
 * @param {Json} object
 */
export function podSelector(object) {
  const selector = object.spec?.selector;
  const isPlain = object.apiVersion === "v1" && ["Service", "ReplicationController"].includes(object.kind);
  if (!selector || !(isPlain || object.spec.template?.spec?.containers)) return "";
  // A custom resource can have anything under these names.
  if (!isPlain && !Array.isArray(selector.matchExpressions ?? [])) return "";
  const equalities = Object.entries((isPlain ? selector : selector.matchLabels) ?? {});
  /** @type {{key: string, operator: string, values?: string[]}[]} */
  const expressions = (!isPlain && selector.matchExpressions) || [];
  return [
    ...equalities.map(([key, value]) => `${key}=${value}`),
    ...expressions.map(({ key, operator, values }) => {
      if (["In", "NotIn"].includes(operator)) return `${key} ${operator.toLowerCase()} (${values})`;
      return operator === "Exists" ? key : `!${key}`;
    }),
  ].join(",");
}

/** @param {Record<string, string>} fields */
export function fieldSelector(fields) {
  const terms = Object.entries(fields).map(([field, value]) => `${field}=${value.replace(/[\\,=]/g, "\\$&")}`);
  return terms.join(",");
}
