// Text that was typed but not saved. The user may look at other keys meanwhile.
import { useLayoutEffect, useState } from "preact/hooks";

/** @typedef {{base: etcd.KeyValue, kind: import("./format.js").Kind, text: string}} Draft */

/** @type {Map<string, Draft>} by the name of the key, as base64 */
const drafts = new Map();
/** @type {Set<() => void>} */
const listeners = new Set();

addEventListener("beforeunload", (event) => drafts.size && event.preventDefault());

/** @param {string} name base64 */
export const draftOf = (name) => drafts.get(name);

/** Keep a draft, or drop it. @param {string} name base64 @param {Draft | null} draft */
export function setDraft(name, draft) {
  const count = drafts.size;
  if (draft) drafts.set(name, draft);
  else drafts.delete(name);
  if (drafts.size !== count) for (const listener of listeners) listener();
}

/** The names of the keys that have a draft, as base64, kept up to date. */
export function useDraftNames() {
  const [, redraw] = useState(0);
  useLayoutEffect(() => {
    const listener = () => redraw((count) => count + 1);
    listeners.add(listener);
    return () => listeners.delete(listener);
  }, []);
  return [...drafts.keys()];
}
