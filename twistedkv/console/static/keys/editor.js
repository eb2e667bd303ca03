// Changes a value: shows the difference first, and saves only if the key has not changed meanwhile.
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { messageOf, NO_RESPONSE } from "../server/request.js";
import { useAnswer } from "../shared/answers.js";
import { keyLabel, toText } from "../shared/bytes.js";
import { confirm, MessageField } from "../shared/dialogs.js";
import { html, withValue } from "../shared/html.js";
import { putIfUnchanged } from "./changing.js";
import { Difference } from "./difference.js";
import { draftOf, saving, setDraft, useDraftNames, whileSaving } from "./drafts.js";
import { comparable, editable, isOneLineJson, kindsOf, parse, problemOf } from "./format.js";

/** @import { Draft } from "./drafts.js" */
/** @import { Problem } from "./format.js" */
/** @typedef {{pair: etcd.KeyValue, onClose: () => void}} Properties */

const CHECK_PAUSE_MS = 300;

/** @param {Element | null} element */
const reveal = (element) => element?.scrollIntoView({ block: "nearest" });

/** @param {string} kind @param {Problem} problem */
function confirmInvalid(kind, { text, line }) {
  const content = html`<p>${line && `Line ${line}: `}${text}</p>`;
  return confirm({ title: `This is not valid ${kind}`, content, action: "Save anyway" });
}

/** @param {etcd.KeyValue} pair @returns {Promise<Draft>} */
async function newDraft(pair) {
  const [kind] = await kindsOf(pair.value ?? "");
  return { base: pair, kind, text: editable(pair.value ?? "", kind) };
}

/**
 * Two values as they are stored, without the indentation that the field may have added.
 * @param {{before: string, after: string, kind: Draft["kind"], titles: [string, string]}} properties
 */
function StoredDifference({ before, after, kind, titles }) {
  const [left, right] = useMemo(() => comparable(before, after, kind === "Hex" ? kind : "Text"), [before, after]);
  return html`<${Difference} before=${left} after=${right} titles=${titles} />`;
}

/** @param {Properties} properties */
export function Editor({ pair, onClose }) {
  const [loaded, error] = useAnswer(() => Promise.all([import("./field.js"), draftOf(pair.key) ?? newDraft(pair)]), []);
  const waiting = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => waiting.current?.focus(), []); // what is typed too early must not count as shortcuts
  if (error) return html`<p class="error" role="alert">${NO_RESPONSE} Then reload this page.</p>`;
  if (loaded) return html`<${Form} pair=${pair} onClose=${onClose} Field=${loaded[0].Field} start=${loaded[1]} />`;
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    event.stopPropagation();
    if (event.key === "Escape") onClose();
  };
  return html`<p class="empty editor" tabindex="-1" ref=${waiting} onKeyDown=${press}>Loading…</p>`;
}

/** @param {Properties & {Field: typeof import("./field.js").Field, start: Draft}} properties */
function Form({ pair, onClose, Field, start }) {
  const { kind } = start;
  const [base, setBase] = useState(start.base);
  const [sent, setSent] = useState(start.sent);
  const [text, setText] = useState(start.text);
  const [compared, setCompared] = useState(text); // the text a moment ago: comparing long texts takes time
  const [problem, setProblem] = useState(/** @type {Problem | null} */ (null));
  const [message, setMessage] = useState("");
  const [error, setError] = useState("");
  useEffect(() => {
    const check = async () => {
      setCompared(text);
      setProblem(await problemOf(kind, text));
    };
    const waiting = setTimeout(check, CHECK_PAUSE_MS);
    return () => clearTimeout(waiting);
  }, [text]);

  const before = useMemo(() => editable(base.value ?? "", kind), [base]);
  useDraftNames();
  const isSaving = saving.has(pair.key);
  const hasDraft = text !== before || isSaving; // once the save has ended, the old text is an edit
  useLayoutEffect(() => setDraft(pair.key, hasDraft ? { base, kind, text, sent } : null), [base, text, sent, hasDraft]);
  const stored = base.value ?? "";
  const isIndented = useMemo(() => kind === "JSON" && isOneLineJson(toText(stored) ?? ""), [stored]);
  const [keepsOneLine, setKeepsOneLine] = useState(true);
  const isAsTyped = isIndented && !keepsOneLine;
  /** @param {string} edited */
  const valueFor = (edited) =>
    edited === before && !isAsTyped ? stored : parse(edited, isAsTyped ? "Text" : kind, stored);
  const shown = useMemo(() => valueFor(compared), [compared, stored, isAsTyped]);
  const isOutdated = ![stored, sent?.value, shown].includes(pair.value ?? "");
  useLayoutEffect(() => {
    if (isOutdated || pair.mod_revision === base.mod_revision) return;
    setBase(pair);
    setError("");
  }, [pair, isOutdated]);
  const close = () => {
    setDraft(pair.key, null);
    onClose();
  };
  const isChanged = text === compared ? shown !== stored : text !== before;
  const maySave = isChanged && !isOutdated;
  /** @param {boolean} isWarned */
  const save = async (isWarned) => {
    if (isSaving) return;
    setError("");
    const found = await problemOf(kind, text); // `problem` may be that of the text a moment ago
    setProblem(found);
    if (found && (kind === "Hex" || !(isWarned || (await confirmInvalid(kind, found))))) return;
    const value = text === compared ? shown : valueFor(text);
    if (value === stored) return setCompared(text); // for example, only the indentation was edited
    setSent({ text, value });
    await whileSaving([pair.key], async () => {
      const isSaved = await putIfUnchanged(pair.key, value, base.mod_revision, `Saved ${keyLabel(pair.key)}.`, message);
      if (!isSaved) setError("Not saved: the key has changed in the meantime.");
      else if (draftOf(pair.key)?.text === text) close(); // otherwise the user has typed more
    }).catch((failure) => setError(messageOf(failure)));
  };
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    // Outside its shadow root the field looks like a plain <div>, in which letters would count as shortcuts.
    if (!(event.target instanceof HTMLButtonElement)) event.stopPropagation();
    if (event.defaultPrevented) return; // the field has used the key, for example to close its search
    if (event.key === "Escape" && !hasDraft) close();
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && maySave) save(false);
  };
  const label = `New value (${kind})`;
  return html`<div class="editor" onKeyDown=${press}>
    ${
      isOutdated &&
      html`<div class="card warning" role="alert" ref=${reveal}>
        <p>This key has changed since you started editing:</p>
        <${StoredDifference} before=${stored} after=${pair.value ?? ""} kind=${kind} titles=${["Original", "Now"]} />
        <div class="actions">
          <button onClick=${() => setBase(pair)}>Keep my edits and compare with the new value</button>
        </div>
      </div>`
    }
    <h2>${label}</h2>
    <${Field} label=${label} kind=${kind} start=${start.text} problem=${problem} onInput=${setText} />
    ${
      isIndented &&
      html`<p><label>
        <input type="checkbox" checked=${keepsOneLine} disabled=${isSaving}
          onChange=${() => setKeepsOneLine(!keepsOneLine)} />${" "}
        Save on one line, keeping the current spacing
      </label></p>`
    }
    <h2>What will change</h2>
    <${StoredDifference} before=${stored} after=${shown} kind=${kind} titles=${["Now", "After saving"]} />
    <${MessageField} readOnly=${isSaving} onInput=${withValue(setMessage)} />
    <div class="actions">
      ${error && html`<p class="error" role="alert">${error}</p>`}
      <button disabled=${isSaving} onClick=${close}>Cancel</button>
      <button class="primary" disabled=${!maySave} aria-disabled=${isSaving} title="Ctrl+Enter"
        onClick=${() => save(Boolean(problem))}>
        ${isSaving ? "Saving…" : problem && kind !== "Hex" ? "Save anyway" : "Save"}
      </button>
    </div>
  </div>`;
}
