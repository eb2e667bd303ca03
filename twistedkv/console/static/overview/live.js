// Answers that are kept current while keys change, at a small share of the server's time.
import { useEffect, useState } from "preact/hooks";
import { subscribe } from "../changes/feed.js";
import { messageOf } from "../server/request.js";
import { html } from "../shared/html.js";
import { clockLabel, timeLabel } from "../shared/labels.js";
import { usePolling } from "../shared/polling.js";

const MIN_PAUSE_MS = 500;
const MAX_PAUSE_MS = 30_000;

const AGES_S = 10; // how often texts such as "5 min ago" are renewed

/**
 * The answer of `read`, which is called again after keys have changed.
 * @template T
 * @param {(signal: AbortSignal, before?: T) => Promise<T>} read
 * @param {{prefixes?: string[], rest?: number}} options `rest`: the pause after a call, as a multiple of its duration
 * @returns {[T | undefined, string]} the latest answer, and the error if the latest call has failed
 */
export function useLive(read, { prefixes = [""], rest = 2 } = {}) {
  const [answer, setAnswer] = useState({ value: /** @type {T | undefined} */ (undefined), error: "" });
  usePolling(async () => setAnswer((before) => ({ ...before })), AGES_S);
  useEffect(() => {
    const request = new AbortController();
    /** @type {T | undefined} */
    let value;
    let isDue = false;
    let isRunning = false;
    const run = async () => {
      isDue = true;
      if (isRunning) return;
      isRunning = true;
      while (isDue && !request.signal.aborted) {
        isDue = false;
        const began = performance.now();
        let error = "";
        try {
          value = await read(request.signal, value);
        } catch (failure) {
          error = messageOf(failure);
        }
        if (!request.signal.aborted) setAnswer({ value, error });
        const pause = Math.min(Math.max(MIN_PAUSE_MS, rest * (performance.now() - began)), MAX_PAUSE_MS);
        await new Promise((resolve) => setTimeout(resolve, pause));
      }
      isRunning = false;
    };
    const unsubscribe = subscribe(({ isFirst, skipped, changes }) => {
      const isBelow = changes.some(({ name }) => prefixes.some((prefix) => atob(name).startsWith(prefix)));
      if (isFirst || skipped || isBelow) run();
    });
    run();
    return () => {
      unsubscribe();
      request.abort();
    };
  }, []);
  return [answer.value, answer.error];
}

/**
 * The new changes, followed by those that were known, unless a restore has undone those.
 * @template T
 * @param {server.Latest<T>} news @param {server.Latest<T> | undefined} before @param {number} kept
 */
export function joined(news, before, kept) {
  const older = before && Number(before.revision) <= Number(news.revision) ? before.changes : [];
  return { ...news, changes: [...news.changes, ...older].slice(0, kept) };
}

/** When something happened. etcd records no times. @param {server.Dated} dated */
export function when({ time, revision }) {
  const title = time ? `${clockLabel(time)}, revision ${revision}` : undefined;
  return html`<span class="when muted" title=${title}>${time ? timeLabel(time) : `revision ${revision}`}</span>`;
}
