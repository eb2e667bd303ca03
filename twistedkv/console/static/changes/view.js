// A log of changes, to be left open on a second screen.
import { useEffect, useLayoutEffect, useMemo, useState } from "preact/hooks";
import { useSettled } from "../shared/answers.js";
import { addressOf, fromAddress, keyLabel, toText, typedKey } from "../shared/bytes.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, sizeLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { loadStyles } from "../shared/styles.js";
import { ChangeLog, kindOf } from "./log.js";
import { repeatsOf } from "./repeats.js";

/** @import { Entry, Gap, Section } from "./log.js" */

loadStyles("changes/style.css");

/** @type {Record<string, [import("../shared/icons.js").IconName, string]>} the icon and badge of each kind of change */
const LOOKS = { created: ["plus", "good"], changed: ["pencil", ""], deleted: ["trash", "danger"] };

/** @type {WeakMap<Entry, Markup>} */
const lines = new WeakMap();

/** @param {server.Change} change */
const idOf = (change) => `${change.revision} ${change.name}`;

/** @param {{path: string}} properties `path` is the prefix */
export function View({ path }) {
  const prefix = fromAddress(path);
  const [typed, setTyped] = useState(keyLabel(prefix));
  const settled = typedKey(useSettled(typed));
  useEffect(() => {
    if (settled !== prefix) location.replace(addressOf(settled, "changes"));
  }, [settled]);
  useEffect(() => {
    if (settled !== prefix) setTyped(keyLabel(prefix));
  }, [prefix]);
  const [isPaused, setPaused] = useState(false);
  const [, redraw] = useState(0);
  const log = useMemo(() => new ChangeLog(prefix, () => redraw((count) => count + 1)), [prefix]);
  useEffect(() => {
    const update = () => redraw((count) => count + 1);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  const isWatching = !isPaused && !document.hidden; // without TLS, all tabs of a browser share six connections
  useLayoutEffect(() => {
    const watch = new AbortController();
    if (isWatching) log.watch(watch.signal);
    return () => watch.abort();
  }, [log, isWatching]);
  const problem = !isPaused && log.problem;
  const isEmpty = log.sections.every(({ lines, gap }) => !lines.length && !gap?.isLoading);
  /** @param {Section} section */
  const show = (section) => html`<ol class="log">${section.lines.map(lineOf)}</ol>
    ${section.gap && gapOf(section.gap, section === log.sections.at(-1), () => log.loadMore(section))}`;
  return html`<div class="changes">
    <div class="toolbar">
      <input type="search" placeholder="Key prefix" aria-label="Filter changes by key prefix"
        spellcheck=${false} value=${typed} onInput=${withValue(setTyped)} />
      <button aria-pressed=${isPaused} onClick=${() => setPaused(!isPaused)}>${isPaused ? "Resume" : "Pause"}</button>
      <button onClick=${() => log.clear()}>Clear</button>
    </div>
    ${problem && html`<p class="error" role="alert">Live updates are unavailable: ${problem}</p>`}
    ${isEmpty && !problem && emptyState("pulse", nothingYet(prefix, isPaused))}
    ${log.sections.map(show)}
  </div>`;
}

/** @param {Gap} gap @param {boolean} isLast @param {() => void} load */
function gapOf({ count, isCompacted, isLoading, error }, isLast, load) {
  const which = isLast ? "Earlier changes" : "Changes in between";
  if (isCompacted) return html`<p class="gap">${which} are unknown, because the history was compacted.</p>`;
  if (isLoading) return html`<p class="gap" role="status">Loading…</p>`;
  return html`<p class="gap">
    ${count ? `Not shown: ${countLabel(count, "change")}.` : `${which} are not shown.`}
    <button onClick=${load}>Load from the history</button>
    ${error && html`<span class="error" role="alert">Could not load them: ${error}</span>`}
  </p>`;
}

/** Why the log is empty, and what to do. @param {string} prefix @param {boolean} isPaused */
function nothingYet(prefix, isPaused) {
  if (isPaused) return html`<p><strong>The log is paused.</strong><br />Click Resume to see new changes.</p>`;
  const advice = prefix
    ? "Only changes of keys with this prefix are shown."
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
    <time>${change.clock}</time> <span class="kind badge ${badge}">${icon(picture)}${kind}</span>
    ${" "}<span class="name"><a href=${address}>${label}</a>${repeatsOf(change)}</span>
    ${" "}<span class="preview">${value}</span>
  </li>`;
}
