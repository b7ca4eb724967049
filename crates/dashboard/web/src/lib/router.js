// The address holds the page's whole state, so that it can be shared: #/RESOURCE/NAMESPACE/NAME/TAB?PARAMETERS.

import { Store } from "./store.js";

function readAddress() {
  const [path, ...query] = location.hash.slice(1).split("?");
  // URLSearchParams decodes a malformed escape without throwing.
  const decode = (/** @type {string} */ segment) => new URLSearchParams(`s=${segment}`).get("s") ?? "";
  return { segments: path.split("/").filter(Boolean).map(decode), parameters: new URLSearchParams(query.join("?")) };
}

export const route = new Store(readAddress());
addEventListener("hashchange", () => route.set(readAddress()));

/**
 * A link within the dashboard. It keeps the selected namespaces.
 * @param {string[]} segments
 * @param {Record<string, string>} [parameters] empty ones are left out
 */
export function link(segments, parameters = {}) {
  const all = Object.entries({ ns: route.value.parameters.get("ns") ?? "", ...parameters });
  const query = String(new URLSearchParams(all.filter(([, value]) => value)));
  return `#/${segments.map(encodeURIComponent).join("/")}${query && `?${query}`}`;
}

/** @param {string} name */
export function parameter(name) {
  return route.value.parameters.get(name) ?? "";
}

/**
 * Changes parameters without adding to the browser's history.
 * @param {Record<string, string>} changes
 */
export function setParameters(changes) {
  const { segments, parameters } = route.value;
  history.replaceState(null, "", link(segments, { ...Object.fromEntries(parameters), ...changes }));
  route.set(readAddress());
}
