// The field in which a value is edited. Loaded with import(), because CodeMirror is large.
import {
  Decoration,
  EditorView,
  GutterMarker,
  gutterLineClass,
  highlightSpecialChars,
  history,
  historyKeymap,
  json,
  keymap,
  lineNumbers,
  RangeSet,
  StateEffect,
  StateField,
  search,
  searchKeymap,
  standardKeymap,
  syntaxHighlighting,
  yaml,
} from "codemirror/editor";
import { useLayoutEffect, useRef } from "preact/hooks";
import { html } from "../shared/html.js";
import { HIGHLIGHTER, PARTS } from "./syntax.js";

/** @import { Kind, Problem } from "./format.js" */

// The page's rules do not reach into a shadow root, but its variables do.
const THEME = EditorView.theme({
  "&": { maxHeight: "50dvh" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { font: "13px/1.5 var(--mono)" },
  ".cm-content, .cm-gutter": { minHeight: "120px" },
  ".cm-content": { padding: "8px 0", caretColor: "var(--text)" },
  ".cm-line": { padding: "0 8px" },
  ".cm-gutters": { border: "0", background: "var(--sunken)", color: "var(--muted)" },
  ".cm-lineNumbers .cm-gutterElement": { minWidth: "36px", padding: "0 8px" },
  ".cm-specialChar": { color: "var(--danger)" },
  ".mistake": { background: "var(--removed)" },
  ".cm-gutterElement.mistake": { color: "var(--danger)", fontWeight: "700", boxShadow: "inset 3px 0 var(--danger)" },
  ".cm-searchMatch": { background: "var(--changed)" },
  ".cm-searchMatch-selected": { outline: "1px solid var(--warning)" },
  ".cm-panels": { borderColor: "var(--line)", background: "var(--sunken)", color: "inherit", zIndex: "auto" },
  ".cm-search [name=select]": { display: "none" }, // it needs several selections at once
  ".cm-textfield::placeholder": { color: "var(--muted)" },
  ".cm-textfield, .cm-button, .cm-button:active": {
    border: "1px solid var(--edge)",
    borderRadius: "4px",
    background: "var(--surface)",
    color: "inherit",
    fontSize: "12px",
  },
  ...Object.fromEntries(PARTS.map((part) => [`.${part.class}`, { color: `var(--${part.class})` }])),
});

/** @type {ReturnType<typeof StateEffect.define<number>>} the number of a line; 0 for none */
const MARK = StateEffect.define();
const MARKED_LINE = Decoration.line({ class: "mistake" });
const MARKED_NUMBER = new (class extends GutterMarker {
  elementClass = "mistake";
})();

/** The offset of the mistake, if there is one. It moves with the text until the text is checked again. */
const MISTAKE = StateField.define({
  create: () => /** @type {number[]} */ ([]),
  update(offsets, { effects, changes, newDoc }) {
    const line = effects.find((each) => each.is(MARK))?.value;
    if (line === undefined) return offsets.map((offset) => newDoc.lineAt(changes.mapPos(offset)).from);
    return line ? [newDoc.line(Math.min(line, newDoc.lines)).from] : [];
  },
  provide: (field) => [
    EditorView.decorations.from(field, (offsets) => Decoration.set(offsets.map((at) => MARKED_LINE.range(at)))),
    gutterLineClass.from(field, (offsets) => RangeSet.of(offsets.map((at) => MARKED_NUMBER.range(at)))),
  ],
});

/**
 * Replace the selection with what is typed. If Chromium did that, it would try to keep the colour of the old text in a
 * style attribute, and report a violation of the Content-Security-Policy.
 * @param {InputEvent} event @param {EditorView} view
 */
function typeOver({ inputType, data }, view) {
  if (inputType !== "insertText" || !data || view.composing || view.state.selection.main.empty) return false;
  view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

/**
 * Takes the focus when it appears. Only `problem` and `onInput` may change later.
 * @param {{label: string, kind: Kind, start: string, problem: Problem | null, onInput: (text: string) => void}}
 *   properties
 */
export function Field({ label, kind, start, problem, onInput }) {
  const host = useRef(/** @type {HTMLElement | null} */ (null));
  const view = useRef(/** @type {EditorView | null} */ (null));
  const report = useRef(onInput);
  report.current = onInput;
  useLayoutEffect(() => {
    view.current = new EditorView({
      // Elsewhere CodeMirror would add a <style>, which the Content-Security-Policy forbids.
      parent: host.current?.attachShadow({ mode: "open" }),
      doc: start,
      extensions: [
        kind === "JSON" ? json() : kind === "YAML" ? yaml() : [],
        syntaxHighlighting(HIGHLIGHTER),
        highlightSpecialChars(),
        lineNumbers(),
        history(),
        search({ top: true }), // the browser's own search misses the lines that are out of view
        keymap.of([...standardKeymap, ...historyKeymap, ...searchKeymap]), // without Tab, which leaves the field
        EditorView.lineWrapping,
        EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
        EditorView.domEventHandlers({ beforeinput: typeOver }),
        EditorView.updateListener.of(({ docChanged, state }) => docChanged && report.current(state.doc.toString())),
        MISTAKE,
        THEME,
      ],
    });
    view.current.focus();
    return () => view.current?.destroy();
  }, []);
  const line = problem?.line ?? 0;
  useLayoutEffect(() => view.current?.dispatch({ effects: MARK.of(line) }), [problem]);
  const jump = () => {
    if (!view.current) return;
    const [anchor] = view.current.state.field(MISTAKE);
    view.current.dispatch({ selection: { anchor }, scrollIntoView: true });
    view.current.focus();
  };
  return html`
    <div class="field" ref=${host}></div>
    <p class="mistake error" role="status">
      ${line > 0 && html`<button onClick=${jump}>Line ${line}</button>${" "}`}
      ${problem && `${kind === "Hex" ? "" : `Not valid ${kind}: `}${problem.text}`}
    </p>
  `;
}
