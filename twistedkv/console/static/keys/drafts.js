// Text that was typed but not saved. The user may look at other keys meanwhile.
import { useLayoutEffect, useState } from "preact/hooks";

/** @typedef {{base: etcd.KeyValue, kind: import("./format.js").Kind, text: string}} Draft */
/** @typedef {{text: string | null, revision: string}} CellDraft */

/** @type {Map<string, Draft>} by the name of the key, as base64 */
const drafts = new Map();
/** Edits in a folder's table; `text` is null to delete the key. @type {Map<string, CellDraft>} */
export const cellDrafts = new Map();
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

/** The keys that have a draft in the editor, as base64. Draws the component again when any draft comes or goes. */
export function useDraftNames() {
  const [, redraw] = useState(0);
  useLayoutEffect(() => {
    const listener = () => redraw((count) => count + 1);
    listeners.add(listener);
    return () => listeners.delete(listener);
  }, []);
  return [...drafts.keys()];
}
