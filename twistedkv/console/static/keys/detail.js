// The selected key: its value, its history, and what can be done with it.
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { subscribe } from "../changes/feed.js";
import { ask, call } from "../server/api.js";
import { isAborted, messageOf } from "../server/request.js";
import { useAnswer } from "../shared/answers.js";
import { keyLabel, toBytes } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { icon } from "../shared/icons.js";
import { sizeLabel, timeLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { useShortcut } from "../shared/shortcuts.js";
import { Breadcrumb } from "./breadcrumb.js";
import { draftOf, saving, setDraft, useDraftNames } from "./drafts.js";
import { Editor } from "./editor.js";
import { format, kindsOf, kubernetesObject } from "./format.js";
import { History } from "./history.js";
import { copyKeys, createKey, deleteKey } from "./operations.js";
import { TimeLeft } from "./rows.js";
import { copyText, download, upload } from "./transfer.js";

const SHOWN = 50_000; // characters of a value, until the user asks for all: browsers are slow with long texts

const SKIPPED_MS = 1000; // between two reads of a key while changes come too fast to be reported one by one

/** What the keyboard does with the selected key. */
export const KEY_SHORTCUTS = { e: "Edit the value", h: "Show the key's history", Delete: "Delete the key" };

/**
 * A key as etcd returns it, kept up to date; undefined while it is loaded, null if it does not exist.
 * @param {string} name
 */
function useKey(name) {
  const [pair, setPair] = useState(/** @type {etcd.KeyValue | null | undefined} */ (undefined));
  const [error, setError] = useState("");
  useEffect(() => {
    const request = new AbortController();
    let newest = 0; // revision of an answer
    const load = async () => {
      try {
        const answer = await call("kv/range", { key: name }, request.signal);
        if (Number(answer.header.revision) < newest) return; // it was overtaken by a later one
        newest = Number(answer.header.revision);
        setPair(answer.kvs?.[0] ?? null);
        setError("");
      } catch (failure) {
        if (!isAborted(failure)) setError(messageOf(failure));
      }
    };
    load();
    let waiting = 0;
    const loadSoon = () => {
      waiting = 0;
      load();
    };
    const end = subscribe((batch) => {
      if (batch.isFirst || batch.changes.some((change) => change.name === name)) load();
      else if (batch.skipped) waiting ||= setTimeout(loadSoon, SKIPPED_MS);
    });
    return () => {
      request.abort();
      clearTimeout(waiting);
      end();
    };
  }, [name]);
  return { pair, error };
}

/** @param {{name: string, rights: import("./rights.js").KeyRights}} properties */
export function KeyDetail({ name, rights }) {
  const hasDraft = useDraftNames().includes(name);
  return html`
    <div class="key-heading">
      <${Breadcrumb} name=${name} />
      <button class="quiet only-icon" aria-label="Copy name" title="Copy name"
        onClick=${() => copyText(keyLabel(name), "the name")}>${icon("copy")}</button>
      ${hasDraft && html`<span class="badge warning" role="status">${saving.has(name) ? "Saving…" : "Unsaved"}</span>`}
    </div>
    <${KeyContent} name=${name} rights=${rights} />
  `;
}

/** What is below the name of a key. @param {{name: string, rights: import("./rights.js").KeyRights}} properties */
export function KeyContent({ name, rights }) {
  const { pair, error } = useKey(name);
  const [part, setPart] = useState("value");
  const edit = useRef(/** @type {HTMLElement | null} */ (null));
  const endEditing = () => {
    setPart((shown) => (shown === "editor" ? "value" : shown)); // a save may end while another tab is shown
    edit.current?.focus();
  };
  const mayChange = rights.mayChange(name);
  const hasDraft = useDraftNames().includes(name);
  const isEditing = part === "editor" && pair;
  const startEditing = () => setPart("editor");
  const discard = () => {
    setDraft(name, null);
    edit.current?.focus();
  };
  useLayoutEffect(() => {
    // The response to a save may be lost, so the stored value also ends the edit.
    const { text, sent } = draftOf(name) ?? {};
    if (!pair || !sent || sent.text !== text || sent.value !== (pair.value ?? "")) return;
    setDraft(name, null);
    if (isEditing) endEditing();
  }, [pair]);
  useShortcut("e", KEY_SHORTCUTS.e, () => pair && mayChange && startEditing());
  useShortcut("h", KEY_SHORTCUTS.h, () => setPart("history"));
  useShortcut("Delete", KEY_SHORTCUTS.Delete, () => pair && mayChange && deleteKey(name));
  if (pair === undefined)
    return error ? html`<p class="error" role="alert">${error}</p>` : html`<p class="empty">Loading…</p>`;
  /** @param {string} id @param {string} title */
  const tab = (id, title) =>
    html`<button role="tab" aria-selected=${part === id} onClick=${() => setPart(id)}>${title}</button>`;
  return html`
    ${error && html`<p class="error" role="alert">${error}</p>`}
    ${pair ? html`<${Facts} pair=${pair} />` : html`<p>This key does not exist.</p>`}
    ${
      hasDraft &&
      !isEditing &&
      html`<${DraftOffer} name=${name} onContinue=${pair && mayChange && startEditing}
        onDiscard=${discard} />`
    }
    <div class="toolbar key-actions">
      <div role="tablist" class="tabs">${pair && tab("value", "Value")}${tab("history", "History")}</div>
      ${
        pair &&
        mayChange &&
        html`<button ref=${edit} class=${isEditing ? "" : "primary"} onClick=${startEditing}>
          ${icon("pencil")}Edit
        </button>`
      }
      ${
        pair &&
        rights.mayChangeSome() &&
        html`<button onClick=${() => copyKeys(name, false)}>${icon("copyTo")}Copy to…</button>`
      }
      ${
        pair &&
        mayChange &&
        html`
          <button onClick=${() => copyKeys(name, true)}>${icon("rename")}Rename</button>
          <button class="danger" onClick=${() => deleteKey(name)}>${icon("trash")}Delete</button>
        `
      }
      ${
        !pair &&
        mayChange &&
        html`<button class="primary" onClick=${() => createKey(keyLabel(name))}>${icon("plus")}Create</button>`
      }
    </div>
    ${isEditing && html`<${Editor} pair=${pair} onClose=${endEditing} />`}
    ${part === "value" && pair && html`<${Value} pair=${pair} mayChange=${mayChange} />`}
    ${(part === "history" || !pair) && html`<${History} name=${name} pair=${pair} mayChange=${mayChange} />`}
  `;
}

/** @param {{pair: etcd.KeyValue}} properties */
function Facts({ pair }) {
  const revisions = [pair.create_revision, pair.mod_revision];
  const [times = {}] = useAnswer((signal) => ask("times", { revisions }, signal), revisions);
  /** @param {string} revision */
  const reached = (revision) => html`revision ${revision}${times[revision] ? `, ${timeLabel(times[revision])}` : ""}`;
  return html`<dl class="facts">
    <dt>Changed</dt><dd>${reached(pair.mod_revision)}</dd>
    <dt>Created</dt><dd>${reached(pair.create_revision)}</dd>
    <dt>Version</dt><dd>${pair.version}</dd>
    <dt>Size</dt><dd>${sizeLabel(toBytes(pair.value ?? "").length)}</dd>
    ${pair.lease && html`<dt>Lease</dt><dd>${BigInt(pair.lease).toString(16)} <${TimeLeft} lease=${pair.lease} /></dd>`}
  </dl>`;
}

/**
 * Offers an unsaved edit. If the key is gone or may no longer be changed, the text can still be copied.
 * @param {{name: string, onContinue: (() => void) | false | null, onDiscard: () => void}} properties
 */
function DraftOffer({ name, onContinue, onDiscard }) {
  const copy = () => copyText(draftOf(name)?.text ?? "", "the draft");
  return html`<div class="draft">
    <p>${icon("pencil")} This value has unsaved changes.</p>
    <button onClick=${onContinue || copy}>${onContinue ? "Continue" : "Copy draft"}</button>
    <button class="quiet" disabled=${saving.has(name)} onClick=${onDiscard}>Discard</button>
  </div>`;
}

/**
 * A value in the format that the user has chosen, or in the best one.
 * @param {{pair: etcd.KeyValue, mayChange: boolean}} properties
 */
function Value({ pair, mayChange }) {
  const { value = "" } = pair;
  const [kinds = []] = useAnswer(() => kindsOf(value), [value]);
  const [chosen, setChosen] = useState("");
  const chooser = useRef(/** @type {HTMLInputElement | null} */ (null));
  const kind = kinds.find((each) => each === chosen) ?? kinds[0];
  if (!kind) return null;
  const object = kubernetesObject(value);
  const place = object?.namespace ? ` in namespace ${object.namespace}` : "";
  const copy = () =>
    kind === "Hex" ? copyText(format(value, kind), "the value as hex") : copyText(format(value, "Text"), "the value");
  /** @param {EventAt<HTMLInputElement>} event */
  const choose = ({ currentTarget: input }) => {
    if (input.files?.length) upload(pair, input.files[0]);
    input.value = ""; // so that the same file can be chosen again
  };
  return html`
    ${object && html`<p><strong>Kubernetes ${object.kind} ${object.name}</strong>${place} (${object.apiVersion})</p>`}
    <div class="value-box">
      <div class="value-bar">
        <div class="kinds" role="radiogroup" aria-label="Show as">
          ${kinds.map(
            (each) => html`<label>
              <input type="radio" name="kind" checked=${each === kind} onChange=${() => setChosen(each)} />${each}
            </label>`,
          )}
        </div>
        <div>
          <button class="quiet" onClick=${copy}>${icon("copy")}Copy value</button>
          <button class="quiet" onClick=${() => download(pair)}>${icon("download")}Download</button>
          ${
            mayChange &&
            html`
            <button class="quiet" onClick=${() => chooser.current?.click()}>${icon("upload")}Upload</button>
            <input type="file" hidden ref=${chooser} onChange=${choose} />
          `
          }
        </div>
      </div>
      ${
        value
          ? html`<${Secret} name=${pair.key} value=${value}><${Text} value=${value} kind=${kind} /><//>`
          : html`<p class="empty">The value is empty.</p>`
      }
    </div>
  `;
}

/** @param {{value: string, kind: import("./format.js").Kind}} properties */
function Text({ value, kind }) {
  const [isWhole, setWhole] = useState(false);
  const hasSyntax = kind === "JSON" || kind === "YAML";
  const [syntax] = useAnswer(async () => (hasSyntax ? import("./syntax.js") : null), [hasSyntax]);
  const text = useMemo(() => format(value, kind), [value, kind]);
  const start = useMemo(() => {
    const plain = text.slice(0, SHOWN);
    return syntax && hasSyntax ? syntax.coloured(plain, kind) : plain;
  }, [text, kind, syntax]);
  return html`
    <pre class="value" tabindex="0">${start}${isWhole && text.slice(SHOWN)}</pre>
    ${!isWhole && text.length > SHOWN && html`<button onClick=${() => setWhole(true)}>Show full value</button>`}
  `;
}
