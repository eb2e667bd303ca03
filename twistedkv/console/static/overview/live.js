// Answers that are kept current while keys change, at a small share of the server's time.
import { useEffect, useState } from "preact/hooks";
import { concerns, subscribe } from "../changes/feed.js";
import { follow } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { addressOf } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { clockLabel, timeLabel } from "../shared/labels.js";

const MIN_PAUSE_MS = 500;
const MAX_PAUSE_MS = 30_000;

/**
 * The answer of `read`, which is called again after keys have changed.
 * @template T
 * @param {(signal: AbortSignal, before?: T) => Promise<T>} read
 * @param {{prefixes?: string[], rest?: number}} options `rest`: the pause after a call, as a multiple of its duration
 * @returns {[T | undefined, string]} the latest answer, and the error if the latest call has failed
 */
export function useLive(read, { prefixes = [""], rest = 2 } = {}) {
  const [answer, setAnswer] = useState({ value: /** @type {T | undefined} */ (undefined), error: "" });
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
    const unsubscribe = subscribe((batch) => concerns(batch, prefixes) && run());
    run();
    return () => {
      unsubscribe();
      request.abort();
    };
  }, []);
  return [answer.value, answer.error];
}

/**
 * The new changes, followed by those that were known, unless a restore has undone those, or there is a gap between.
 * @template T
 * @param {server.Latest<T>} news @param {server.Latest<T> | undefined} before @param {number} kept
 * @param {(changes: T[]) => T[]} [group] merges changes that share a line
 */
export function joined(news, before, kept, group = (changes) => changes) {
  const follows = before && Number(before.revision) <= Number(news.revision) && news.searched.end === "complete";
  if (!follows) return news;
  return { ...news, changes: group([...news.changes, ...before.changes]).slice(0, kept), searched: before.searched };
}

/** A folder as it was before a deletion, or the page of a single key. @param {server.LatestChange} deletion */
export function addressBefore({ name, count, revision }) {
  return `${name ? addressOf(name) : "#/keys/%"}${count > 1 ? `?${Number(revision) - 1}` : ""}`;
}

/**
 * Go to the moment before the whole deletion, of which a line among the latest changes may be only one transaction.
 * @param {MouseEvent} click @param {server.LatestChange} line
 */
export async function openDeletion(click, line) {
  if (click.ctrlKey || click.metaKey || click.shiftKey) return;
  click.preventDefault();
  const [here, revision] = [location.hash, Number(line.revision)];
  const prefix = btoa(atob(line.name).match(/^\/*[^/]+\//)?.[0] ?? "");
  /** @param {server.Deletion} each */
  const covers = (each) =>
    Number(each.revision) <= revision &&
    revision <= Number(each.lastRevision) &&
    atob(line.name).startsWith(atob(each.name));
  let whole;
  try {
    for await (const { changes, searched } of follow("deleted", { prefix, before: "0" })) {
      whole = changes.find(covers);
      if (whole ? !whole.isCut : Number(searched.oldest) <= revision) break;
    }
  } catch {
    // The line's own revision has to do; the folder's page reports what is wrong.
  }
  if (location.hash === here) location.hash = addressBefore(whole ?? line);
}

/** When something happened. etcd records no times. @param {server.Dated} dated */
export function when({ time, revision }) {
  const title = time ? `${clockLabel(time)}, revision ${revision}` : undefined;
  return html`<span class="when muted" title=${title}>${time ? timeLabel(time) : `revision ${revision}`}</span>`;
}
