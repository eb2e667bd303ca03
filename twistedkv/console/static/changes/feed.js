// Watches of the cluster's keys, and the one watch of all keys that keeps the views current.
import { useEffect, useState } from "preact/hooks";
import { follow } from "../server/api.js";
import { Code, hasCode, messageOf } from "../server/request.js";

const PAUSE_MS = 1000; // before a new attempt
const REFUSED_PAUSE_MS = 30_000; // after a refusal, which lasts until somebody changes the permissions

/** @typedef {server.Batch & {isFirst: boolean}} Batch `isFirst`: changes before the batch may have been missed */

/** @type {Set<(batch: Batch) => void>} */
const listeners = new Set();
/** @type {AbortController | null} */
let running = null;
let seen = ""; // the revision up to which all changes were seen
let ranges = ""; // of the keys that the user could read then
let problem = "";

/**
 * Watch keys until `signal` is aborted, and connect again whenever the stream ends.
 * @param {() => server.Streams["changes"][0]} parameters of each stream
 * @param {(batch: server.Batch, isFirst: boolean) => void} take `isFirst`: a stream begins with this batch
 * @param {(problem: string) => void} report why changes cannot be seen at the moment; empty if they can
 * @param {AbortSignal} signal
 */
export async function watchChanges(parameters, take, report, signal) {
  while (!signal.aborted) {
    let pause = PAUSE_MS;
    let isFirst = true;
    try {
      for await (const line of follow("changes", parameters(), signal)) {
        report("problem" in line ? line.problem : "");
        if ("problem" in line) continue;
        take(line, isFirst);
        isFirst = false;
      }
    } catch (error) {
      if (signal.aborted) return;
      report(messageOf(error));
      if (isFirst && hasCode(error, Code.PERMISSION_DENIED)) pause = REFUSED_PAUSE_MS;
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

/** The last revision of a batch. Its `revision` may include later changes. @param {server.Batch} batch */
export const endOf = (batch) => batch.changes.at(-1)?.revision ?? batch.revision;

/** Whether a key with one of the prefixes may have changed. @param {Batch} batch @param {string[]} prefixes bytes */
export function concerns({ isFirst, skipped, changes }, prefixes) {
  return isFirst || skipped > 0 || changes.some(({ name }) => prefixes.some((each) => atob(name).startsWith(each)));
}

/**
 * Call `listener` with each batch of changes.
 * @param {(batch: Batch) => void} listener
 * @returns {() => void} ends the subscription
 */
export function subscribe(listener) {
  listeners.add(listener);
  update();
  return () => {
    listeners.delete(listener);
    update();
  };
}

/** Start or stop the watch. Without TLS, all tabs of a browser share six connections to a server. */
function update() {
  if (!listeners.size || document.hidden) {
    running?.abort();
    running = null;
    if (!listeners.size) seen = "";
  } else if (!running) {
    running = new AbortController();
    watchChanges(() => (seen ? { after: seen } : {}), publish, report, running.signal);
  }
}

document.addEventListener("visibilitychange", update);

/** @param {server.Batch} batch @param {boolean} isFirst */
function publish(batch, isFirst) {
  const news = { ...batch, isFirst: isFirst && (batch.revision !== seen || batch.ranges !== ranges) };
  ranges = batch.ranges ?? ranges;
  seen = endOf(batch);
  for (const listener of [...listeners]) listener(news);
}

/** @param {string} text */
function report(text) {
  if (text === problem) return;
  problem = text;
  dispatchEvent(new Event("feed"));
  // When the cluster is back, the views read again what they could not read in the meantime.
  if (!text) for (const listener of [...listeners]) listener({ revision: "", changes: [], skipped: 0, isFirst: true });
}

/** Why changes cannot be seen at the moment; empty if they can. */
export function useFeedProblem() {
  const [text, setText] = useState(problem);
  useEffect(() => {
    const update = () => setText(problem);
    addEventListener("feed", update);
    return () => removeEventListener("feed", update);
  }, []);
  return text;
}
