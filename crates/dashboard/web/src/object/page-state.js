// What the tabs of an object's page share, and what they keep while another tab is shown.

import { createContext } from "preact";
import { useContext } from "preact/hooks";

export const PageState = createContext({ isDeleted: false, kept: /** @type {Map<string, any>} */ (new Map()) });

/** Whether the page shows the last state of an object that has been deleted. */
export function useIsDeleted() {
  return useContext(PageState).isDeleted;
}

/**
 * A value that lives as long as the object's page.
 * @template T
 * @param {string} key
 * @param {() => T} create
 * @returns {T}
 */
export function useKept(key, create) {
  const { kept } = useContext(PageState);
  if (!kept.has(key)) kept.set(key, create());
  return kept.get(key);
}

/**
 * For `useLoad`, `useScrollMemory` and the editor.
 * @param {string} key
 */
export function useMemory(key) {
  return useKept(key, () => ({}));
}
