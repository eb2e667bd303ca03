// The keys of a folder as they are now. Values are edited in place, and saved together.
import { useLayoutEffect, useState } from "preact/hooks";
import { cellDrafts as drafts, saving, setCellDraft, useDraftNames, whileSaving } from "../keys/drafts.js";
import { TimeLeft } from "../keys/rows.js";
import { askAbout } from "../plans/confirm.js";
import { call } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { useAnswer } from "../shared/answers.js";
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
  const rows = useRows(prefix, table, edited);
  const savable = rows.filter(({ key, cell }) => drafts.has(key) && (cell || drafts.get(key)?.mayCreate));
  const isSaving = edited.some((name) => saving.has(name));
  const discard = () => {
    for (const name of edited) setCellDraft(name, null);
  };
  const save = async () => {
    try {
      setError("");
      const names = savable.map(({ key }) => key);
      if (names.length && !isSaving) await whileSaving(names, () => review(prefix, names));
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
    ${table && !rows.length && emptyState(filter ? "search" : "folder", nothing)}
    ${
      rows.length
        ? html`<table class="folder" aria-label="Keys in this folder" aria-busy=${isStale}
            onKeyDown=${(/** @type {KeyboardEvent} */ event) => event.key === "Enter" && isField(event) && save()}>
            <thead><tr>
              ${heading("name", "Key")}${heading("value", "Value")}${heading("changed", "Changed")}<td class="end"></td>
            </tr></thead>
            <tbody>${rows.map(({ key, cell }) => {
              const name = btoa(atob(key).slice(atob(prefix).length));
              const properties = { cell, time: table?.times[cell?.revision ?? ""] };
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
        <button disabled=${isSaving} onClick=${discard}>Discard</button>
        <button class="primary" disabled=${!savable.length} aria-disabled=${isSaving} onClick=${save}>
          ${isSaving ? "Saving…" : "Review and save"}</button>
      </div>`
    }`;
}

/**
 * The table's rows, preceded by the edited keys that it lacks: those that are gone, filtered out or beyond its limit.
 * @param {string} prefix @param {server.Table | null} table @param {string[]} edited
 * @returns {{key: string, cell: server.Cell | null}[]} `cell` is null if the key is gone
 */
function useRows(prefix, table, edited) {
  const listed = new Map(table?.rows.map(({ name, left }) => [joined(prefix, name), left]));
  const unlisted = edited.filter((key) => !listed.has(key));
  const [read] = useAnswer((signal) => readCells(unlisted.slice(0, MAX_EDITS), signal), [unlisted.join(), table]);
  return [
    ...unlisted.map((key) => ({ key, cell: (read?.has(key) ? read.get(key) : drafts.get(key)?.base) ?? null })),
    ...[...listed].map(([key, cell]) => ({ key, cell })),
  ];
}

/** Cells with whole values; null for keys that are gone. @param {string[]} keys @param {AbortSignal} signal */
async function readCells(keys, signal) {
  const success = keys.map((key) => ({ request_range: { key } }));
  const { responses = [] } = keys.length ? await call("kv/txn", { success }, signal) : {};
  /** @param {etcd.KeyValue} pair @returns {server.Cell} */
  const cellOf = ({ value: start = "", mod_revision: revision, lease = "" }) => {
    return { start, bytes: atob(start).length, revision, lease };
  };
  return new Map(keys.map((key, at) => [key, responses[at].response_range?.kvs?.map(cellOf)[0] ?? null]));
}

/** Not while Enter only ends a word in an input method, which has the code 229. @param {KeyboardEvent} event */
const isField = (event) => event.target instanceof HTMLInputElement && event.keyCode !== 229;

/**
 * @param {{name: string, link: Markup, cell: server.Cell | null, time?: number, mayChange: boolean}} properties
 */
function Row({ name, link, cell, time, mayChange }) {
  const label = keyLabel(name);
  const draft = drafts.get(name);
  const base = draft?.base ?? cell;
  const isSaving = saving.has(name);
  const stored = cell && isWhole(cell) ? textOf(cell) : null;
  const isEditable = draft || (mayChange && stored !== null && !/[\r\n]/.test(stored));
  const isDeleted = draft?.text === null;
  const text = draft?.text ?? stored ?? "";
  // The key has become what the draft asks for, for example through a save whose response was lost.
  const isDone = !isSaving && cell?.revision !== base?.revision && (isDeleted ? !cell : draft?.text === stored);
  useLayoutEffect(() => {
    if (isDone) setCellDraft(name, null);
  }, [isDone]);
  if (!base) return null;
  const { start, bytes } = cell ?? base;
  /** @param {string | null | undefined} wanted undefined for what is stored */
  const edit = (wanted) => {
    const isBack = wanted === undefined || (wanted !== null && wanted === stored && !isSaving);
    setCellDraft(name, isBack ? null : { ...draft, text: wanted, base });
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
      <${Secret} name=${name} value=${start} bytes=${bytes}>${value}<//>
      ${draft && html`<span class="badge">${isDeleted ? "to be deleted" : "unsaved"}</span>`}
    </div>${
      draft &&
      !cell &&
      !isDeleted &&
      html`<p class="gone">This key was deleted or renamed.<label>
        <input type="checkbox" checked=${Boolean(draft.mayCreate)} disabled=${isSaving}
          onChange=${() => setCellDraft(name, { ...draft, mayCreate: !draft.mayCreate })} /> Create it again
      </label></p>`
    }</td>
    <td class="when">
      ${
        cell &&
        html`<span class="fact" title="Revision ${cell.revision}">
          ${time ? timeLabel(time) : `revision ${cell.revision}`}
        </span>`
      }
      ${cell?.lease && html` <${TimeLeft} lease=${cell.lease} />`}
    </td>
    <td class="end">${
      (mayChange || draft) &&
      html`<button class="quiet only-icon" disabled=${isSaving} onClick=${() => edit(draft ? undefined : null)}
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
  const reviewed = new Map([...drafts].filter(([name]) => names.includes(name)));
  const edits = [...reviewed].map(([name, { text }]) => ({ name, value: text === null ? null : fromText(text) }));
  const made = await askAbout({
    stream: "edit",
    parameters: { edits },
    title: `Save your changes${prefix ? ` in ${keyLabel(prefix)}` : ""}?`,
    warn: (signal) => checkDrafts(reviewed, signal),
  });
  for (const [name, { text }] of reviewed) {
    const draft = drafts.get(name);
    if (draft) setCellDraft(name, { ...draft, sent: [...(draft.sent ?? []), text] });
  }
  if (made?.state !== "done" || made.omitted.some((each) => each.count > each.names.length)) return;
  const unsaved = made.omitted.flatMap((each) => each.names);
  for (const [name, draft] of reviewed) {
    if (drafts.get(name)?.text === draft.text && !unsaved.includes(name)) setCellDraft(name, null);
  }
}

/**
 * Return a warning that names the keys which have changed since their drafts began, other than by saving them.
 * Throws if a key is gone, because the plan would create it again.
 * @param {Map<string, import("../keys/drafts.js").CellDraft>} reviewed @param {AbortSignal} signal
 */
async function checkDrafts(reviewed, signal) {
  const cells = await readCells([...reviewed.keys()], signal);
  const outdated = [];
  for (const [name, { text, base, sent = [], mayCreate }] of reviewed) {
    const cell = cells.get(name);
    if (!cell && text !== null && !mayCreate) {
      throw new Error(`${keyLabel(name)} was deleted or renamed. Close this dialog to review that edit.`);
    }
    const known = [text, ...sent].map((each) => each !== null && fromText(each));
    if (cell && cell.revision !== base.revision && !known.includes(cell.start)) outdated.push(keyLabel(name));
  }
  return outdated.length ? `Changed since you started editing: ${outdated.join(", ")}. Saving overwrites that.` : "";
}
