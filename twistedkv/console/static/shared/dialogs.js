// Dialogs and messages that every view can use.
import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { messageOf } from "../server/request.js";
import { fieldsOf, focusOn, html } from "./html.js";
import { sentence } from "./labels.js";

const OVERDUE_MS = 15_000; // longer than the server waits for the cluster
const OVERDUE = "The server has not responded yet. If you close this dialog, the change may still be made.";

/**
 * Show a dialog until it is closed, and then give the focus back to the element that had it.
 * @template T
 * @param {(close: (result: T) => void) => Markup} create returns the dialog, which calls `close`
 * @returns {Promise<T>}
 */
export async function showDialog(create) {
  const place = document.body.appendChild(document.createElement("div"));
  const before = document.activeElement;
  const result = await new Promise((close) => render(create(close), place));
  render(null, place);
  place.remove();
  focusOn(before);
  return result;
}

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {Markup} content what will happen, and fields for what is needed
 * @property {string} action the button's text
 * @property {boolean} [dangerous] data will be lost
 * @property {boolean} [isStoppable] the user may cancel while `act` runs, which must then end without further effects
 * @property {(fields: Record<string, string>, report: (text: string) => void, signal: AbortSignal) => unknown}
 *   [act] runs when the user confirms, with the values of the named fields. `report` shows its progress. If it
 *   fails, the dialog stays open and shows the error. `signal` is aborted when the user cancels.
 */

/** The field `message`: the reason for a change, which the history keeps. @param {object} properties of the input */
export function MessageField(properties) {
  return html`<label>Message (optional)
    <input name="message" autocomplete="off" ...${properties} /></label>`;
}

/** Ask the user to confirm an action. @param {Question} question @returns {Promise<boolean>} whether it was done */
export function confirm(question) {
  return showDialog((close) => html`<${Dialog} ...${question} close=${close} />`);
}

/** @param {Question & {close: (isDone: boolean) => void}} properties */
function Dialog({ title, content, action, dangerous = false, isStoppable = false, act = async () => {}, close }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const done = useRef(false);
  const running = useRef(new AbortController());
  const [error, setError] = useState("");
  const [progress, setProgress] = useState("");
  const [busy, setBusy] = useState(false);
  const [isOverdue, setOverdue] = useState(false);
  useEffect(() => dialog.current?.showModal(), []);
  /** @param {EventAt<HTMLFormElement>} event */
  const submit = async (event) => {
    event.preventDefault();
    setBusy(true);
    setError("");
    const waiting = setTimeout(() => setOverdue(!isStoppable), OVERDUE_MS);
    try {
      await act(fieldsOf(event.currentTarget), setProgress, running.current.signal);
      done.current = true;
      dialog.current?.close();
    } catch (failure) {
      setError(sentence(messageOf(failure)));
      setProgress("");
      setBusy(false);
      setOverdue(false);
    }
    clearTimeout(waiting);
  };
  const mustWait = busy && !isStoppable && !isOverdue;
  const end = () => {
    if (mustWait && !done.current) return dialog.current?.showModal(); // Escape cannot always be prevented
    running.current.abort();
    close(done.current);
  };
  return html`<dialog ref=${dialog} aria-labelledby="dialog-title" onClose=${end}>
    <form onSubmit=${submit}>
      <h2 id="dialog-title">${title}</h2>
      ${content}
      ${progress && html`<p role="status">${progress}</p>`}
      ${(error || isOverdue) && html`<p class="error" role="alert">${error || OVERDUE}</p>`}
      <div class="actions">
        ${busy && !progress && html`<progress aria-label="Waiting for the cluster"></progress>`}
        <button type="button" disabled=${mustWait} onClick=${() => dialog.current?.close()}>
          ${isOverdue ? "Close" : "Cancel"}</button>
        <button class=${dangerous ? "danger" : "primary"} disabled=${busy}>${action}</button>
      </div>
    </form>
  </dialog>`;
}

/** Show `content` until the user closes it. @param {string} title @param {Markup} content */
export function inform(title, content) {
  return showDialog((close) => html`<${Notice} title=${title} content=${content} close=${close} />`);
}

/** @param {{title: string, content: Markup, close: () => void}} properties */
function Notice({ title, content, close }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useEffect(() => dialog.current?.showModal(), []);
  return html`<dialog ref=${dialog} aria-labelledby="dialog-title" onClose=${close}>
    <h2 id="dialog-title">${title}</h2>
    ${content}
    <form method="dialog" class="actions"><button class="primary">Close</button></form>
  </dialog>`;
}

/** Show a short message for a few seconds. @param {string} text */
export function notify(text) {
  const notice = document.createElement("p");
  notice.className = "notice";
  notice.textContent = text;
  document.getElementById("brief-notices")?.prepend(notice);
  setTimeout(() => notice.remove(), 6000);
}
