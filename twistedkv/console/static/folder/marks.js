// The revisions that have changed a folder: the marks of its slider, and the steps from one to the next.
import { useEffect, useState } from "preact/hooks";
import { subscribe } from "../changes/feed.js";
import { ask } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { html } from "../shared/html.js";
import { countLabel } from "../shared/labels.js";

const MAX_LIVE_MARKS = 1000; // of changes that happen while the slider is shown
const REREAD_MS = 10_000; // after the page has missed changes; reading the history is expensive
const PLACES = 400; // on the slider; marks in the same place are drawn once

/**
 * @typedef {object} Marks
 * @property {number[]} revisions oldest first
 * @property {string} note how many there are, and whether any are missing
 */

/**
 * Reads the history once, and then adds the changes as they happen.
 * @param {string} prefix
 * @param {number} oldest the oldest revision that can be shown
 * @returns {Marks}
 */
export function useMarks(prefix, oldest) {
  const [readings, setReadings] = useState(0);
  const [hasMissed, setMissed] = useState(false); // changes since the last reading began
  const [live, setLive] = useState(/** @type {number[]} */ ([]));
  const [read, error] = useAnswer(
    async (signal) => ({ ...(await ask("marks", { prefix }, signal)), readings }),
    [prefix, readings],
  );
  useEffect(
    () =>
      subscribe(({ isFirst, skipped, changes }) => {
        if (isFirst || skipped) setMissed(true);
        const own = changes.filter(({ name }) => atob(name).startsWith(atob(prefix)));
        const added = own.map(({ revision }) => Number(revision));
        if (added.length) setLive((before) => [...new Set([...before, ...added])].slice(-MAX_LIVE_MARKS));
      }),
    [prefix],
  );
  const isReading = read?.readings !== readings && !error;
  useEffect(() => {
    if (!hasMissed || isReading) return undefined;
    const readAgain = () => {
      setMissed(false);
      setReadings(readings + 1);
    };
    // The first gap is usually the start of the watch, on a page that was just loaded.
    const waiting = setTimeout(readAgain, readings ? REREAD_MS : 0);
    return () => clearTimeout(waiting);
  }, [hasMissed, isReading, readings]);

  const all = new Set([...(read?.revisions ?? []).map(Number), ...live]);
  const revisions = [...all].filter((each) => each > oldest).sort((one, other) => one - other);
  if (error) return { revisions, note: `Could not mark changes: ${error}` };
  if (!read) return { revisions, note: "Looking for changes…" };
  const count = countLabel(revisions.length, "change");
  const isComplete = read.isComplete && !hasMissed && !isReading && live.length < MAX_LIVE_MARKS;
  if (!isComplete) return { revisions, note: `${count} marked; there may be more` };
  return { revisions, note: revisions.length ? `${count} marked` : "No changes in the retained history" };
}

/**
 * The moment before the last change that a revision includes. Undefined if there is no such mark.
 * @param {number[]} marks @param {number} revision 0 is now
 */
export function stepBack(marks, revision) {
  const last = marks.findLast((each) => !revision || each <= revision);
  return last && last - 1;
}

/**
 * The last moment that includes one more change than a revision; 0 if that is now. Undefined if the revision is now.
 * @param {number[]} marks @param {number} revision 0 is now
 */
export function stepForward(marks, revision) {
  if (!revision) return undefined;
  const [, afterNext] = marks.filter((each) => each > revision);
  return afterNext ? afterNext - 1 : 0;
}

/** @param {{marks: number[], oldest: number, newest: number}} properties */
export function Ticks({ marks, oldest, newest }) {
  const placeOf = (/** @type {number} */ mark) => Math.round((PLACES * (mark - oldest)) / (newest - oldest));
  const places = new Set(marks.filter((each) => each <= newest).map(placeOf));
  return html`<svg class="ticks" viewBox="0 0 ${PLACES} 1" preserveAspectRatio="none" aria-hidden="true">
    <path d=${[...places].map((place) => `M${place} 0v1`).join("")} />
  </svg>`;
}
