// Repeated changes of a key share one line, so that a key that is written all the time does not hide the others.
import { html } from "../shared/html.js";
import { numberLabel } from "../shared/labels.js";

/**
 * Keep the newest of the changes that have the same identity, and count the others in it.
 * @template {server.Repeated} T
 * @param {T[]} changes newest first; those that a line already stands for are ignored
 * @param {(change: T) => string} identityOf
 */
export function grouped(changes, identityOf) {
  /** @type {Map<string, T>} */
  const lines = new Map();
  for (const change of changes) {
    const identity = identityOf(change);
    const newer = lines.get(identity);
    if (!newer) lines.set(identity, change);
    else if (Number(change.revision) < Number(newer.since ?? newer.revision)) {
      const repeats = (newer.repeats ?? 1) + (change.repeats ?? 1);
      lines.set(identity, { ...newer, repeats, since: change.since ?? change.revision });
    }
  }
  return [...lines.values()];
}

/** How many changes a line stands for; nothing if it is one. @param {server.Repeated} change */
export function repeatsOf({ repeats = 1, since }) {
  const times = `${numberLabel(repeats)} times`;
  return repeats > 1 && html` <span class="repeats muted" title="${times} since revision ${since}">${times}</span>`;
}
