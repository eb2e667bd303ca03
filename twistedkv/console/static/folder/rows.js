// What the tables of a folder have in common: their rows from the server, and the cells.
import { useEffect, useState } from "preact/hooks";
import { concerns, subscribe } from "../changes/feed.js";
import { readingLabel } from "../plans/words.js";
import { follow } from "../server/api.js";
import { Code, hasCode, isAborted, messageOf } from "../server/request.js";
import { addressOf, keyLabel, toBytes } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { countLabel, numberLabel, sentence, sizeLabel } from "../shared/labels.js";

const FIRST_ROWS = 100;
const MAX_ROWS = 5000; // as in folders.py
const PAUSE_MS = 300; // at least, before a table is read again
const PAUSE_FACTOR = 10; // times as long as the reading took, so that a large table does not keep the server busy
const WAY_BACK = "Click Now to see how far back you can go. Older values are only in backups.";

/** @typedef {Omit<server.Streams["table"][0], "limit">} Query */

/** The whole name of a row's key. @param {string} prefix base64 @param {string} name base64 */
export const joined = (prefix, name) => btoa(atob(prefix) + atob(name));

/**
 * The rows for a query, kept up to date, and what belongs above and below them. While another query is read, the old
 * rows stay and are `isStale`.
 * @param {Query} query
 */
export function useTable(query) {
  const [table, setTable] = useState(/** @type {(server.Table & {input: string}) | null} */ (null));
  const [progress, setProgress] = useState(/** @type {server.Progress | null} */ (null));
  const [error, setError] = useState("");
  const [limit, setLimit] = useState(FIRST_ROWS);
  const input = JSON.stringify(query);
  useEffect(() => {
    const request = new AbortController();
    const prefixes = [query.prefix, query.otherPrefix ?? query.prefix].map(atob);
    let isChanged = false;
    let wake = () => {};
    const end = subscribe((batch) => {
      isChanged ||= concerns(batch, prefixes);
      if (isChanged) wake();
    });
    (async () => {
      for (let isFirst = true; !request.signal.aborted; isFirst = false) {
        const began = performance.now();
        isChanged = false;
        try {
          for await (const line of follow("table", { ...query, limit }, request.signal)) {
            if ("rows" in line) setTable({ ...line, input });
            else if (isFirst) setProgress(line);
          }
          setError("");
        } catch (failure) {
          if (isAborted(failure)) return;
          const isGone = Number(query.otherRevision) > 0 && hasCode(failure, Code.OUT_OF_RANGE);
          if (isGone) setTable(null); // its rows could not be reverted
          setError(isGone ? `${sentence(messageOf(failure))} ${WAY_BACK}` : messageOf(failure));
        }
        setProgress(null);
        const pause = Math.max(PAUSE_MS, PAUSE_FACTOR * (performance.now() - began));
        const rested = new Promise((resolve) => setTimeout(resolve, pause));
        if (!isChanged) await new Promise((resolve) => (wake = () => resolve(null)));
        await rested;
      }
    })();
    return () => {
      request.abort();
      setProgress(null);
      end();
    };
  }, [input, limit]);
  const shown = table?.rows.length ?? 0;
  const more = () => setLimit(Math.min(limit * 5, MAX_ROWS));
  const above = html`
    ${error && html`<p class="error pinned" role="alert">${error}</p>`}
    ${
      progress &&
      html`<p class="scope"><progress aria-label="Keys read" value=${progress.done}
      max=${progress.of}></progress>${readingLabel(progress)}</p>`
    }`;
  const below =
    table &&
    table.count > shown &&
    html`<p class="scope rest">
      ${numberLabel(shown)} of ${countLabel(table.count, "key")}${shown < MAX_ROWS ? "" : "; filter to find others"}
      ${shown < MAX_ROWS && html`<button onClick=${more}>Show more rows</button>`}
    </p>`;
  return { table, isStale: table?.input !== input, above, below };
}

/** The beginning of a value as text; null if it is binary. @param {server.Cell} cell */
export function textOf({ start, bytes }) {
  const data = toBytes(start);
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data, {
      stream: data.length < bytes,
    });
    return /[^\P{Cc}\t\n\r]/u.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** Whether a cell has all of its value. @param {server.Cell} cell */
export const isWhole = (cell) => atob(cell.start).length === cell.bytes;

/** A value in one line. @param {server.Cell | null} cell */
export function shortValue(cell) {
  if (!cell) return html`<span class="muted">does not exist</span>`;
  const text = textOf(cell);
  if (!text) return html`<span class="muted">${text === null ? `binary, ${sizeLabel(cell.bytes)}` : "empty"}</span>`;
  return html`<span class="short-value">${text}${isWhole(cell) ? "" : "…"}</span>`;
}

/** The name of a row, which leads to its key. @param {string} prefix @param {string} name */
export function nameLink(prefix, name) {
  const label = keyLabel(name || prefix);
  const at = label.lastIndexOf("/", label.length - 2) + 1;
  const folders = html`<span class="muted">${label.slice(0, at)}</span>`;
  return html`<a href=${addressOf(joined(prefix, name))}>${folders}${label.slice(at)}</a>`;
}
