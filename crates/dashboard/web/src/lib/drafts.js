// Text that the user has typed and the cluster does not have yet. It outlives its page, and guards the browser's tab.

import { isDiscarded } from "./api.js";
import { Store } from "./store.js";

/** @typedef {{label: string, segments: string[]}} UnsavedDraft its name in the navigation, and its page */

export const unsavedDrafts = new Store(/** @type {UnsavedDraft[]} */ ([]));

/**
 * @param {UnsavedDraft} draft
 * @param {boolean} isUnsaved
 */
export function markDraft(draft, isUnsaved) {
  const all = unsavedDrafts.value;
  const others = all.filter(({ segments }) => segments.join("/") !== draft.segments.join("/"));
  if (isUnsaved === (others.length === all.length)) unsavedDrafts.set(isUnsaved ? [...others, draft] : others);
}

addEventListener("beforeunload", (event) => {
  if (unsavedDrafts.value.length && !isDiscarded.value) event.preventDefault();
});
