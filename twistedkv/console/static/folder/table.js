// The keys of a folder as they are now. Values are edited in place, and saved together.
import { useState } from "preact/hooks";
import { cellDrafts as drafts, setCellDraft, useDraftNames } from "../keys/drafts.js";
import { TimeLeft } from "../keys/rows.js";
import { askAbout } from "../plans/confirm.js";
import { call } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { addressOf, fromText, keyLabel } from "../shared/bytes.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, timeLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { isWhole, joined, nameLink, shortValue, textOf, useTable } from "./rows.js";

const MAX_EDITS = 128; // the usual limit of a transaction
const SWITCHES = [
  ["false", "true"],
  ["off", "on"],
  ["no", "yes"],
  ["disabled", "enabled"],
].flatMap((words) => [
  words,
  words.map((word) => word.toUpperCase()),
  words.map((word) => word[0].toUpperCase() + word.slice(1)),
]);

/** @param {{prefix: string, filter: string, rights: import("../keys/rights.js").KeyRights}} properties */
export function Table({ prefix, filter, rights }) {
  const [sorting, setSorting] = useState({ order: /** @type {server.Order} */ ("name"), isDescending: false });
  const { table, isStale, above, below } = useTable({ prefix, filter, ...sorting });
  useDraftNames();
  const [error, setError] = useState("");
  const edited = [...drafts.keys()].filter((name) => atob(name).startsWith(atob(prefix)));
  const discard = () => {
    for (const name of edited) setCellDraft(name, null);
  };
  const save = async () => {
    try {
      setError("");
      if (edited.length) await review(prefix, edited);
    } catch (failure) {
      setError(messageOf(failure));
    }
  };
  /** @param {server.Order} order @param {string} title */
  const heading = (order, title) => {
    const isSorted = order === sorting.order;
    const direction = sorting.isDescending ? "descending" : "ascending";
    const sort = () => setSorting({ order, isDescending: isSorted ? !sorting.isDescending : order === "changed" });
    return html`<th scope="col" class="by-${order}" aria-sort=${isSorted ? direction : undefined}>
      <button class="quiet" onClick=${sort}>${title}</button></th>`;
  };
  const nothing = filter
    ? "No key in this folder matches the filter."
    : "This folder has no keys. Create or import some, or go back in time to find deleted ones.";
  return html`
    ${above}
    ${table && !table.count && emptyState(filter ? "search" : "folder", nothing)}
    ${
      table?.count
        ? html`<table class="folder" aria-label="Keys in this folder" aria-busy=${isStale}
            onKeyDown=${(/** @type {KeyboardEvent} */ event) => event.key === "Enter" && isField(event) && save()}>
            <thead><tr>
              ${heading("name", "Key")}${heading("value", "Value")}${heading("changed", "Changed")}<td class="end"></td>
            </tr></thead>
            <tbody>${table.rows.map(({ name, left }) => {
              const key = joined(prefix, name);
              const properties = { cell: left, time: table.times[left?.revision ?? ""] };
              return html`<${Row} key=${name} name=${key} link=${nameLink(prefix, name)} ...${properties}
                mayChange=${rights.mayChange(key)} />`;
            })}</tbody>
          </table>`
        : null
    }
    ${below}
    ${
      edited.length > 0 &&
      html`<div class="table-bar">
        ${error && html`<p class="error" role="alert">${error}</p>`}
        <strong role="status">${countLabel(edited.length, "unsaved change")}</strong>
        <button onClick=${discard}>Discard</button>
        <button class="primary" onClick=${save}>Review and save</button>
      </div>`
    }`;
}

/** Not while Enter only ends a word in an input method, which has the code 229. @param {KeyboardEvent} event */
const isField = (event) => event.target instanceof HTMLInputElement && event.keyCode !== 229;

/**
 * @param {{name: string, link: Markup, cell: server.Cell, time?: number, mayChange: boolean}} properties
 */
function Row({ name, link, cell, time, mayChange }) {
  const label = keyLabel(name);
  const draft = drafts.get(name);
  const stored = isWhole(cell) ? textOf(cell) : null;
  const isEditable = mayChange && stored !== null && !/[\r\n]/.test(stored);
  const isDeleted = draft?.text === null;
  const text = draft?.text ?? stored ?? "";
  /** @param {string | null | undefined} wanted undefined for what is stored */
  const edit = (wanted) => {
    const isBack = wanted === undefined || (wanted !== null && wanted === stored);
    setCellDraft(name, isBack ? null : { text: wanted, revision: draft?.revision ?? cell.revision });
  };
  const words = SWITCHES.find((each) => each.includes(text));
  const value =
    isEditable && !isDeleted
      ? html`
        ${
          words &&
          html`<input type="checkbox" role="switch" aria-label=${label} checked=${text === words[1]}
            onChange=${() => edit(words[Number(text === words[0])])} />`
        }
        <input type="text" aria-label="Value of ${label}" spellcheck=${false} autocomplete="off" value=${text}
          placeholder="empty" onInput=${withValue(edit)} />`
      : html`<a class="whole" href=${addressOf(name)}>${shortValue(cell)}</a>`;
  return html`<tr class=${isDeleted ? "is-deleted" : draft ? "is-edited" : ""}>
    <th scope="row">${link}</th>
    <td><div class="cell">
      <${Secret} name=${name} value=${cell.start} bytes=${cell.bytes}>${value}<//>
      ${draft && html`<span class="badge">${isDeleted ? "to be deleted" : "unsaved"}</span>`}
    </div></td>
    <td class="when">
      <span class="fact" title="Revision ${cell.revision}">
        ${time ? timeLabel(time) : `revision ${cell.revision}`}
      </span>
      ${cell.lease && html` <${TimeLeft} lease=${cell.lease} />`}
    </td>
    <td class="end">${
      mayChange &&
      html`<button class="quiet only-icon" onClick=${() => edit(draft ? undefined : null)}
        title=${draft ? "Discard this change" : "Remove"}
        aria-label="${draft ? "Discard the change to" : "Remove"} ${label}">${icon(draft ? "undo" : "trash")}</button>`
    }</td>
  </tr>`;
}

/**
 * Show how the drafts differ from the keys as they are now, save them, and drop those that were saved.
 * @param {string} prefix @param {string[]} names
 */
async function review(prefix, names) {
  if (names.length > MAX_EDITS) throw new Error(`One transaction can change at most ${MAX_EDITS} keys. Discard some.`);
  const reviewed = new Map(names.map((name) => [name, drafts.get(name)]));
  const edits = names.map((name) => {
    const text = reviewed.get(name)?.text ?? null;
    return { name, value: text === null ? null : fromText(text) };
  });
  const made = await askAbout({
    stream: "edit",
    parameters: { edits },
    title: `Save your changes${prefix ? ` in ${keyLabel(prefix)}` : ""}?`,
    warn: (signal) => warnIfOutdated(names, signal),
  });
  if (made?.state !== "done" || made.omitted.some((each) => each.count > each.names.length)) return;
  const unsaved = made.omitted.flatMap((each) => each.names);
  for (const [name, draft] of reviewed) {
    if (drafts.get(name) === draft && !unsaved.includes(name)) setCellDraft(name, null);
  }
}

/** Name the keys that were changed since their drafts began. @param {string[]} names @param {AbortSignal} signal */
async function warnIfOutdated(names, signal) {
  const { responses = [] } = await call(
    "kv/txn",
    { success: names.map((key) => ({ request_range: { key } })) },
    signal,
  );
  const outdated = names.filter(
    (name, at) => responses[at].response_range?.kvs?.[0].mod_revision !== drafts.get(name)?.revision,
  );
  if (!outdated.length) return "";
  return `Someone else has changed ${outdated.map(keyLabel).join(", ")} since you started. Saving overwrites that.`;
}
