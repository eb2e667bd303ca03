// Changes a value: shows the difference first, and saves only if nobody else has changed the key.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { messageOf } from "../server/request.js";
import { confirm } from "../shared/dialogs.js";
import { html, withValue } from "../shared/html.js";
import { putIfUnchanged } from "./changing.js";
import { Difference } from "./difference.js";
import { editable, kindsOf, parse, problemOf, yamlProblem } from "./format.js";

/** @import { Kind } from "./format.js" */

const CHECK_PAUSE_MS = 300;

/**
 * Text that was typed but not saved, by key. The user may look at other keys meanwhile.
 * @type {Map<string, {base: etcd.KeyValue, kind: Kind | "", text: string}>}
 */
const drafts = new Map();
addEventListener("beforeunload", (event) => drafts.size && event.preventDefault());

/** @param {Kind | ""} kind @param {string} text */
const findProblem = async (kind, text) => (kind === "YAML" ? yamlProblem(text) : problemOf(kind, text));

/** @param {string} kind @param {string} problem */
function confirmInvalid(kind, problem) {
  return confirm({ title: `This is not valid ${kind}`, content: html`<p>${problem}</p>`, action: "Save anyway" });
}

/** @param {{pair: etcd.KeyValue, onClose: () => void}} properties */
export function Editor({ pair, onClose }) {
  const [base, setBase] = useState(drafts.get(pair.key)?.base ?? pair); // what the text is compared with
  const [kind, setKind] = useState(/** @type {Kind | ""} */ (""));
  const [text, setText] = useState("");
  const [compared, setCompared] = useState(""); // the text a moment ago: comparing long texts takes time
  const [problem, setProblem] = useState("");
  const [error, setError] = useState("");
  const field = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    kindsOf(pair.value ?? "").then(([best]) => {
      const draft = drafts.get(pair.key);
      setKind(draft?.kind ?? best);
      const start = draft?.text ?? editable(pair.value ?? "", best);
      setText(start);
      setCompared(start);
      field.current?.focus();
    });
  }, []);
  useEffect(() => {
    const check = async () => {
      setCompared(text);
      setProblem(await findProblem(kind, text));
    };
    const waiting = setTimeout(check, CHECK_PAUSE_MS);
    return () => clearTimeout(waiting);
  }, [text, kind]);

  const before = useMemo(() => (kind ? editable(base.value ?? "", kind) : ""), [base, kind]);
  const isOutdated = pair.mod_revision !== base.mod_revision;
  const type = withValue((typed) => {
    setText(typed);
    drafts.set(pair.key, { base, kind, text: typed });
  });
  const close = () => {
    drafts.delete(pair.key);
    onClose();
  };
  const maySave = text !== before && !isOutdated;
  /** @param {boolean} isWarned */
  const save = async (isWarned) => {
    setError("");
    const found = await findProblem(kind, text); // `problem` may be that of the text a moment ago
    setProblem(found);
    if (found && (kind === "Hex" || !(isWarned || (await confirmInvalid(kind, found))))) return;
    try {
      if (await putIfUnchanged(pair.key, parse(text, kind, base.value ?? ""), base.mod_revision, "Saved.")) {
        close();
      } else {
        setError("Not saved: somebody else has changed the key.");
      }
    } catch (failure) {
      setError(messageOf(failure));
    }
  };
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    if (event.key === "Escape" && text === before) close();
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && maySave) save(false);
  };
  return html`<div class="editor" onKeyDown=${press}>
    ${
      isOutdated &&
      html`<div class="card warning" role="alert">
        <p>Somebody else has changed this key since you began. This is the difference from the value that you saw:</p>
        <${Difference} before=${before} after=${editable(pair.value ?? "", kind)} titles=${["You saw", "Now"]} />
        <div class="actions">
          <button onClick=${() => setBase(pair)}>Keep my text, and compare it with the new value</button>
        </div>
      </div>`
    }
    <label>
      New value (${kind})
      <textarea ref=${field} rows="12" spellcheck=${false} value=${text} onInput=${type}></textarea>
    </label>
    ${problem && html`<p class="error" role="status">${kind === "Hex" ? "" : `Not valid ${kind}: `}${problem}</p>`}
    <h2>What will change</h2>
    <${Difference} before=${before} after=${compared} titles=${["Now", "After saving"]} />
    ${error && html`<p class="error" role="alert">${error}</p>`}
    <div class="actions">
      <button onClick=${close}>Cancel</button>
      <button class="primary" disabled=${!maySave} onClick=${() => save(Boolean(problem))} title="Ctrl+Enter">
        ${problem && kind !== "Hex" ? "Save anyway" : "Save"}
      </button>
    </div>
  </div>`;
}
