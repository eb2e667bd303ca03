// Searches of the history. Each says how far back it has looked and why it has stopped, and offers to go on.
import { useEffect, useState } from "preact/hooks";
import { concerns, subscribe } from "../changes/feed.js";
import { follow } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { html } from "../shared/html.js";
import { clockLabel, numberLabel } from "../shared/labels.js";
import { loadStyles } from "../shared/styles.js";

loadStyles("overview/earlier.css");

const MIN_PAUSE_MS = 1000; // before a search is repeated because keys have changed
const REST = 10; // that pause, as a multiple of the time that the search took

/** @typedef {"deleted" | "earlier-changes" | "earlier-service-changes"} Stream */

/** Why a search has stopped before the beginning. @type {Partial<Record<server.Searched["end"], string>>} */
const REASONS = {
  compacted: "Older history was compacted.",
  distance: "Older history was not searched.",
  full: "Older history was not searched.",
  time: "The search timed out before reaching older history.",
};

/**
 * The best answer of a search so far. When it is repeated, the last answer stays until the new one is final.
 * @template {Stream} Name
 * @param {Name} stream
 * @param {server.Streams[Name][0] | null} parameters null for no search
 * @param {unknown} [occasion] the search is repeated when this changes
 * @param {string[]} [prefixes] it is also repeated after keys with these prefixes have changed
 */
export function useSearch(stream, parameters, occasion, prefixes) {
  const question = JSON.stringify(parameters);
  const [attempts, setAttempts] = useState(0);
  const [state, setState] = useState(
    /** @type {{question?: string, answer?: server.Streams[Name][1], error?: string}} */ ({}),
  );
  useEffect(() => {
    if (!parameters) return undefined;
    const request = new AbortController();
    const known = state.question === question && state.answer?.searched.end ? state.answer : undefined;
    let answer = known;
    /** @param {string} [error] */
    const show = (error) => request.signal.aborted || setState({ question, answer, error });
    const read = async () => {
      show();
      for await (const line of follow(stream, parameters, request.signal)) {
        if (line.searched.end || !known) answer = line;
        show();
        if (line.searched.end) return;
      }
      throw new Error("The connection was lost.");
    };
    const changed = Promise.withResolvers();
    const unsubscribe = prefixes && subscribe((batch) => concerns(batch, prefixes) && changed.resolve(null));
    const began = performance.now();
    const repeat = async () => {
      await new Promise((resolve) => setTimeout(resolve, Math.max(MIN_PAUSE_MS, REST * (performance.now() - began))));
      await changed.promise;
      if (!request.signal.aborted) setAttempts(attempts + 1);
    };
    read().then(repeat, (failure) => show(messageOf(failure)));
    return () => {
      request.abort();
      unsubscribe?.();
    };
  }, [question, occasion, attempts]);
  const { answer = undefined, error = "" } = state.question === question ? state : {};
  return { answer, error, retry: () => setAttempts(attempts + 1) };
}

/**
 * The changes of a live answer, followed by those that the user has asked to look further for.
 * @template {Exclude<Stream, "deleted">} Name
 * @param {Name} stream @param {server.Streams[Name][1] | undefined} latest
 * @param {number} wanted with so many changes, the list is what it claims to be, and needs no note
 * @param {(changes: server.Streams[Name][1]["changes"]) => unknown[]} [group] merges changes that share a line
 */
export function useEarlier(stream, latest, wanted, group = (changes) => changes) {
  /** @typedef {server.Streams[Name][1]["changes"]} Changes */
  const start = latest?.searched.oldest;
  const [asked, setAsked] = useState(/** @type {{start?: string, before: string, found: Changes} | null} */ (null));
  const further = asked?.start === start ? asked : null; // otherwise there would be a gap between the two
  const { answer, error, retry } = useSearch(stream, further && { before: further.before });
  const found = /** @type {Changes} */ ([...(further?.found ?? []), ...(answer?.changes ?? [])]);
  const all = /** @type {Changes} */ ([...(latest?.changes ?? []), ...found]);
  const changes = /** @type {Changes} */ (group(all).slice(0, wanted));
  const searched = further ? answer?.searched : latest?.searched;
  /** @param {string} before */
  const onFurther = (before) => (before === further?.before ? retry() : setAsked({ start, before, found }));
  const note =
    latest &&
    changes.length < wanted &&
    html`<${Searched} searched=${searched} error=${error} onRetry=${retry} onFurther=${onFurther} />`;
  return { changes, note, isComplete: searched?.end === "complete" };
}

/**
 * The progress of a search, or how far it has come. Nothing if it has read the whole history.
 * @param {object} properties @param {server.Searched} [properties.searched] @param {string} properties.error
 * @param {() => void} properties.onRetry @param {(before: string) => void} properties.onFurther
 */
export function Searched({ searched, error, onRetry, onFurther }) {
  if (error) {
    return html`<p class="searched" role="alert">
      <span class="error">The search failed, so this list may be incomplete: ${error}</span>
      <button onClick=${onRetry}>Try again</button>
    </p>`;
  }
  if (!searched?.end) {
    return html`<p class="searched muted">
      <progress aria-label="Revisions read" value=${searched?.done} max=${searched?.of}></progress>
      Loading history…${searched && ` ${numberLabel(searched.done)} of ${numberLabel(searched.of)} revisions`}
    </p>`;
  }
  const { end, oldest, time } = searched;
  if (end === "complete") return null;
  return html`<p class="searched muted" role="status">
    <span>Searched back to ${time ? `${clockLabel(time)}, ` : ""}revision ${oldest}. ${REASONS[end]}</span>
    ${end !== "compacted" && html`<button onClick=${() => onFurther(oldest)}>Search further back</button>`}
  </p>`;
}
