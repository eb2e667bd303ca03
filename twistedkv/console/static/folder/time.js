// Chooses a moment in the history of the cluster. With etcd, which records no times, there are only revisions.
import { useEffect, useState } from "preact/hooks";
import { subscribe } from "../changes/feed.js";
import { ask } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { useAnswer } from "../shared/answers.js";
import { html, withValue } from "../shared/html.js";
import { icon } from "../shared/icons.js";
import { clockLabel, durationLabel } from "../shared/labels.js";
import { useShortcut } from "../shared/shortcuts.js";
import { Deleted } from "./deleted.js";
import { stepBack, stepForward, Ticks, useMarks } from "./marks.js";

const REFRESH_MS = 1000; // of the slider's ends, while keys change
const EMPTY_STORE = 1; // the revision before the first change
const JUMPS = Object.entries({ "5 min ago": 300, "1 hour ago": 3600, "1 day ago": 86_400 });

/** @param {{prefix: string, revision: number, onChange: (revision: number) => void}} properties 0 is now */
export function Slider({ prefix, revision, onChange }) {
  const [changes, setChanges] = useState(0);
  const [line] = useAnswer((signal) => ask("timeline", { prefix }, signal), [prefix, changes]);
  const [times] = useAnswer(
    async (signal) => (revision && line?.hasTimes ? ask("times", { revisions: [String(revision)] }, signal) : {}),
    [revision, line?.hasTimes],
  );
  const [error, setError] = useState("");
  const [showsDeleted, setShowsDeleted] = useState(!prefix);
  const toggle = (/** @type {EventAt<HTMLDetailsElement>} */ event) => setShowsDeleted(event.currentTarget.open);
  const isPast = revision > 0;
  useEffect(() => {
    let waiting = 0;
    const refresh = () => {
      waiting = 0;
      setChanges((count) => count + 1);
    };
    if (isPast) return refresh; // on the return to now: the scale must not move under the user's hand
    const end = subscribe(() => (waiting ||= setTimeout(refresh, REFRESH_MS)));
    return () => {
      clearTimeout(waiting);
      end();
    };
  }, [isPast]);
  const { oldest = 1, newest = 1, hasTimes = false } = line ?? {};
  /** @param {number} seconds since 1970 */
  const jump = async (seconds) => {
    try {
      setError("");
      if (!seconds) return;
      const found = await ask("revision-at", { time: Math.floor(seconds) });
      if (found > EMPTY_STORE) onChange(found);
      else setError("No keys existed at that time. Move the slider, or open Recently deleted.");
    } catch (failure) {
      setError(messageOf(failure));
    }
  };
  const time = /** @type {Record<string, number> | undefined} */ (times)?.[revision];
  const ago = time
    ? `${clockLabel(time)}, ${durationLabel(Math.max(0, Math.round(Date.now() / 1000 - time)))} ago · `
    : "";
  const label = isPast ? `${ago}revision ${revision}${revision <= oldest ? ", the oldest available" : ""}` : "Now";
  /** @param {string} value */
  const choose = (value) => onChange(Number(value) < newest ? Math.max(Number(value), oldest) : 0);
  const marks = useMarks(prefix, line?.oldest ?? Infinity);
  const [earlier, later] = [stepBack(marks.revisions, revision), stepForward(marks.revisions, revision)];
  const go = (/** @type {number | undefined} */ target) => target === undefined || onChange(target);
  useShortcut("[", "Go to the folder's previous change", () => go(earlier));
  useShortcut("]", "Go to the folder's next change", () => go(later));
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    /** @type {Record<string, number | undefined>} */
    const targets = { PageDown: earlier, "[": earlier, PageUp: later, "]": later };
    if (targets[event.key] === undefined || event.metaKey) return;
    event.preventDefault();
    go(targets[event.key]);
  };
  /**
   * A button that is `disabled` would lose the focus at the last mark.
   * @param {"previous" | "next"} name @param {string} text @param {string} key @param {number | undefined} target
   */
  const step = (name, text, key, target) => html`<button class="only-icon" title="${text} (${key})" aria-label=${text}
    aria-keyshortcuts=${key} aria-disabled=${target === undefined} onClick=${() => go(target)}>${icon(name)}</button>`;
  return html`<div class="time ${isPast ? "is-past" : ""}" role="group" aria-label="Go back in time">
    <div class="scale">
      ${step("previous", "Previous change", "[", earlier)}
      <div class="track">
        <input type="range" min=${oldest} max=${newest} value=${revision || newest} disabled=${oldest >= newest}
          aria-label="Point in time" aria-valuetext=${label} onInput=${withValue(choose)} onKeyDown=${press} />
        <${Ticks} marks=${marks.revisions} oldest=${oldest} newest=${newest} />
      </div>
      ${step("next", "Next change", "]", later)}
    </div>
    <div class="moment"><strong aria-live="polite">${label}</strong><span class="muted">${marks.note}</span></div>
    <div class="jumps">
      ${
        hasTimes
          ? html`
            ${JUMPS.map(
              ([text, seconds]) => html`<button onClick=${() => jump(Date.now() / 1000 - seconds)}>${text}</button>`,
            )}
            <input type="datetime-local" aria-label="Go to a time"
              onChange=${withValue((value) => jump(new Date(value).getTime() / 1000))} />`
          : line &&
            html`<input type="number" class="short" aria-label="Go to a revision" placeholder="Revision" min=${oldest}
              max=${newest} onChange=${withValue((value) => value && choose(value))} />`
      }
      <button disabled=${!isPast} onClick=${() => onChange(0)}>Now</button>
    </div>
    <details open=${showsDeleted} onToggle=${toggle}>
      <summary>Recently deleted</summary>
      ${showsDeleted && html`<${Deleted} prefix=${prefix} onChange=${onChange} />`}
    </details>
    ${error && html`<p class="error" role="alert">${error}</p>`}
  </div>`;
}
