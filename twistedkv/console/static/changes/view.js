// A log of changes, to be left open on a second screen.
import { useEffect, useRef, useState } from "preact/hooks";
import { ask, follow } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { addressOf, keyLabel, toText, typedKey } from "../shared/bytes.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { clockLabel, countLabel, numberLabel, sizeLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { loadStyles } from "../shared/styles.js";
import { subscribe, useFeedProblem } from "./feed.js";
import { grouped, repeatsOf } from "./repeats.js";

loadStyles("changes/style.css");

const KEPT = 500; // lines
const EARLIER = 100; // revisions whose changes are shown at first
/** @type {Record<string, [import("../shared/icons.js").IconName, string]>} the icon and badge of each kind of change */
const LOOKS = { created: ["plus", "good"], changed: ["pencil", ""], deleted: ["trash", "danger"] };

/** @typedef {server.Change & server.Repeated & {time: string, isMarked?: boolean}} Entry a line of the log */

/** @type {WeakMap<Entry, Markup>} */
const lines = new WeakMap();

/**
 * The latest changes before now, newest first. Only twistedkv records when they were made.
 * @param {AbortSignal} signal
 * @returns {Promise<{changes: Entry[], skipped: number}>}
 */
async function readEarlier(signal) {
  for await (const batch of follow("changes", { earlier: EARLIER }, signal)) {
    if ("problem" in batch) continue; // the feed reports an outage, and the watch goes on after it
    const { changes, skipped } = batch;
    if (!changes.length && !skipped) continue; // the watch has only begun
    const times = await ask("times", { revisions: changes.map((change) => change.revision) }, signal);
    /** @param {server.Change} change */
    const timeOf = ({ revision }) => (times[revision] ? clockLabel(times[revision]) : "earlier");
    return { changes: changes.map((change) => ({ ...change, time: timeOf(change) })).reverse(), skipped };
  }
  throw new Error("The connection was lost.");
}

/** The same, and then the end of its watch. @param {AbortSignal} signal */
function readEarlierOnce(signal) {
  const watch = new AbortController();
  signal.addEventListener("abort", () => watch.abort());
  return readEarlier(watch.signal).finally(() => watch.abort());
}

/** @param {server.Change} change */
const idOf = (change) => `${change.revision} ${change.name}`;

/** @param {server.Change} change */
const kindOf = (change) => (change.isDeleted ? "deleted" : change.isNew ? "created" : "changed");

/** @param {Entry[]} changes */
const withoutRepeats = (changes) => grouped(changes, (change) => `${kindOf(change)} ${change.name}`);

/** @param {{path: string}} properties */
export function View({ path }) {
  const [prefix, setPrefix] = useState(decodeURIComponent(path));
  const [isPaused, setPaused] = useState(false);
  const [changes, setChanges] = useState(/** @type {Entry[]} */ ([])); // newest first
  const [attempt, setAttempt] = useState(0);
  const [found, failure] = useAnswer(readEarlierOnce, [attempt]); // before the view was opened
  const [isCleared, setCleared] = useState(false);
  const earlier = found && !isCleared ? found : { changes: [], skipped: 0 };
  const [counts, setCounts] = useState({ seen: 0, skipped: 0 });
  const problem = useFeedProblem();
  const paused = useRef(false);
  paused.current = isPaused;
  useEffect(
    () =>
      subscribe((batch) => {
        if (paused.current) return;
        const time = clockLabel(Date.now() / 1000);
        const isMarked = !batch.skipped; // too many marks keep the browser busy
        const added = batch.changes.map((change) => ({ ...change, time, isMarked })).reverse();
        if (added.length) setChanges((before) => withoutRepeats([...added, ...before]).slice(0, KEPT));
        setCounts(({ seen, skipped }) => ({
          seen: seen + added.length + batch.skipped,
          skipped: skipped + batch.skipped,
        }));
      }, true),
    [],
  );
  const clear = () => {
    setChanges([]);
    setCleared(true);
  };
  const start = atob(typedKey(prefix));
  const all = withoutRepeats([...changes, ...earlier.changes]);
  const shown = all.filter((change) => atob(change.name).startsWith(start));
  return html`<div class="changes">
    <div class="toolbar">
      <input type="search" placeholder="Key prefix" aria-label="Filter changes by key prefix"
        spellcheck=${false} value=${prefix} onInput=${withValue(setPrefix)} />
      <button aria-pressed=${isPaused} onClick=${() => setPaused(!isPaused)}>${isPaused ? "Resume" : "Pause"}</button>
      <button onClick=${clear}>Clear</button>
      <span class="muted">${countLabel(counts.seen, "change")} since you opened this view</span>
    </div>
    ${problem && html`<p class="error" role="alert">Live updates are unavailable: ${problem}</p>`}
    ${
      failure &&
      !problem &&
      !isCleared &&
      html`<p role="alert"><span class="error">Could not load earlier changes: ${failure}</span>
        ${" "}<button onClick=${() => setAttempt(attempt + 1)}>Try again</button></p>`
    }
    ${earlier.skipped > 0 && html`<p class="muted">Not shown: ${countLabel(earlier.skipped, "earlier change")}.</p>`}
    ${counts.skipped > 0 && html`<p class="muted">${numberLabel(counts.skipped)} changes arrived too fast to show.</p>`}
    ${!shown.length && emptyState("pulse", nothingYet(prefix, isPaused))}
    <ol class="log">${shown.map(lineOf)}</ol>
  </div>`;
}

/** Why the log is empty, and what to do. @param {string} prefix @param {boolean} isPaused */
function nothingYet(prefix, isPaused) {
  if (isPaused) return html`<p><strong>The log is paused.</strong><br />Click Resume to see new changes.</p>`;
  const advice = prefix
    ? "No recent changes match this prefix. Open its folder to see older history."
    : html`Leave this view open while you deploy, or change one of the <a href="#/keys">keys</a>.`;
  return html`<p><strong>Changes appear here as they happen.</strong><br />${advice}</p>`;
}

/** The line of a change. It is created once, so Preact skips it when lines are added. @param {Entry} change */
function lineOf(change) {
  if (!lines.has(change)) lines.set(change, html`<${Change} key=${idOf(change)} change=${change} />`);
  return lines.get(change);
}

/** @param {{change: Entry}} properties */
function Change({ change }) {
  const kind = kindOf(change);
  const [picture, badge] = LOOKS[kind];
  const address = addressOf(change.name);
  const label = keyLabel(change.name);
  const value = change.isDeleted
    ? html`<a href=${address} aria-label="View history of ${label}">${icon("clock")}View history</a>`
    : html`<${Secret} name=${change.name} value=${change.preview} bytes=${change.bytes}
      >${toText(change.preview) ?? sizeLabel(change.bytes)}<//>`;
  return html`<li class="${kind} ${change.isMarked ? "is-marked" : ""}">
    <time>${change.time}</time> <span class="kind badge ${badge}">${icon(picture)}${kind}</span>
    ${" "}<span class="name"><a href=${address}>${label}</a>${repeatsOf(change)}</span>
    ${" "}<span class="preview">${value}</span>
  </li>`;
}
