// Text that was typed but not saved. The user may look at other keys meanwhile.
import { useLayoutEffect, useState } from "preact/hooks";

/**
 * @typedef {object} Draft
 * @property {etcd.KeyValue} base what the text is compared with
 * @property {import("./format.js").Kind} kind
 * @property {string} text
 * @property {{text: string, value: string}} [sent] the last attempt to save, which may have succeeded
 */
/**
 * @typedef {object} CellDraft
 * @property {string | null} text null to delete the key
 * @property {server.Cell} base the key when the edit began
 * @property {(string | null)[]} [sent] the texts of earlier attempts to save, which may have succeeded
 * @property {boolean} [mayCreate] the user has chosen to create the key again
 */

/** @type {Map<string, Draft>} by the name of the key, as base64 */
const drafts = new Map();
/** Edits in a folder's table. @type {Map<string, CellDraft>} */
export const cellDrafts = new Map();
/** The keys whose save has not ended yet. @type {Set<string>} */
export const saving = new Set();
/** @type {Set<() => void>} */
const listeners = new Set();

addEventListener("beforeunload", (event) => drafts.size + cellDrafts.size && event.preventDefault());

/** @param {string} name base64 */
export const draftOf = (name) => drafts.get(name);

/** Keep a draft, or drop it. @param {string} name base64 @param {Draft | null} draft */
export function setDraft(name, draft) {
  const count = drafts.size;
  if (draft) drafts.set(name, draft);
  else drafts.delete(name);
  if (drafts.size !== count) for (const listener of listeners) listener();
}

/** The same for a table. @param {string} name base64 @param {CellDraft | null} draft */
export function setCellDraft(name, draft) {
  if (draft) cellDrafts.set(name, draft);
  else cellDrafts.delete(name);
  for (const listener of listeners) listener();
}

/** Mark keys as being saved until `save` ends. @template T @param {string[]} names @param {() => Promise<T>} save */
export async function whileSaving(names, save) {
  for (const name of names) saving.add(name);
  for (const listener of listeners) listener();
  try {
    return await save();
  } finally {
    for (const name of names) saving.delete(name);
    for (const listener of listeners) listener();
  }
}

/** The keys that have a draft in the editor, as base64. Draws the component again when drafts or saves come or go. */
export function useDraftNames() {
  const [, redraw] = useState(0);
  useLayoutEffect(() => {
    const listener = () => redraw((count) => count + 1);
    listeners.add(listener);
    return () => listeners.delete(listener);
  }, []);
  return [...drafts.keys()];
}
