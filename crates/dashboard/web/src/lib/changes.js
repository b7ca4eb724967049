// Reads the history for a timeline. A refresh adds the new changes above those that are shown.

import { request } from "./api.js";

/**
 * @typedef {import("./resources.js").Reference & {revision: string, time: string, manager?: string,
 *   action: "created" | "updated" | "deleted", changed?: string[], diff?: string, undoable: boolean,
 *   error?: string}} Change
 */
/** @typedef {{target?: import("./resources.js").Target, namespaces?: string[], skipControlled?: boolean}} Selection */
/** @typedef {{changes: Change[], continueToken: string, warnings: string[]}} Changes newest first */

export const PAGE = 50;
/** Skipped changes can be nearly all, so the search for others ends after this many pages. */
const MAX_PAGES = 40;

/** @param {Change} change */
export const objectKey = ({ apiVersion, kind, namespace, name }) => [apiVersion, kind, namespace, name].join("/");
/** @param {Change} change */
export const changeKey = (change) => `${change.revision} ${objectKey(change)}`;

/**
 * Adds older changes until there are enough.
 * @param {Selection} selection
 * @param {(changes: Change[]) => boolean} isEnough
 * @param {Changes} [from]
 * @returns {Promise<Changes>}
 */
export async function readChanges(selection, isEnough, from = { changes: [], continueToken: "", warnings: [] }) {
  let { changes, continueToken, warnings } = from;
  for (let pages = 0; pages < MAX_PAGES; pages++) {
    const page = await request("/ui/history", { body: { ...selection, limit: PAGE, continueToken } });
    changes = [...changes, ...page.items];
    warnings = [...new Set([...warnings, ...(page.warnings ?? [])])];
    continueToken = page.continue;
    if (!continueToken || isEnough(changes)) break;
  }
  return { changes, continueToken, warnings };
}

/**
 * The newest changes, and below them those that were read before, up to `max` in all.
 * @param {Selection} selection
 * @param {Changes} old
 * @param {number} max
 * @returns {Promise<Changes>}
 */
export async function refreshChanges(selection, old, max) {
  const known = new Set(old.changes.map(changeKey));
  const isKnown = (/** @type {Change} */ change) => known.has(changeKey(change));
  const fresh = await readChanges(selection, (changes) => changes.length >= max || changes.some(isKnown));
  const first = fresh.changes.findIndex(isKnown);
  const { changes, continueToken, warnings } =
    first < 0 || !fresh.continueToken
      ? fresh
      : {
          ...old,
          changes: [...fresh.changes.slice(0, first), ...old.changes],
          warnings: [...new Set([...fresh.warnings, ...old.warnings])],
        };
  // The server's token is the revision below which the next page begins.
  const token = changes.length > max ? changes[max - 1].revision : continueToken;
  return { changes: changes.slice(0, max), continueToken: token, warnings };
}
