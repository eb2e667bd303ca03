// The message after a change, the list of the session's changes, and the ways to take one back.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ask, follow } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { useAnswer } from "../shared/answers.js";
import { notify, showDialog } from "../shared/dialogs.js";
import { html } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { sentence } from "../shared/labels.js";
import { useShortcut } from "../shared/shortcuts.js";
import { loadStyles } from "../shared/styles.js";
import { askAbout, confirmationOf, JobProgress, StopButton } from "./confirm.js";
import { apply, dismiss, jobLabel, resumeJobs, useJobs } from "./jobs.js";
import {
  ageLabel,
  changeLabel,
  changesOf,
  isUndo,
  madeLabel,
  mayHaveChanged,
  omittedLabel,
  readingLabel,
  reversalOf,
} from "./words.js";

loadStyles("plans/style.css");

/** @param {server.Made} made */
const isReversible = (made) => made.state !== "running" && mayHaveChanged(made) && !made.isUndone;

/** Show what it would change to undo or redo a job. @param {server.Made} made as the server has just described it */
function previewReversal(made) {
  return askAbout({
    stream: "undo",
    parameters: { job: made.job },
    title: `${reversalOf(made)} ${changeLabel(made)}?`,
    verb: reversalOf(made),
    about: `You ${isUndo(made) ? "undid" : "made"} this change ${ageLabel(made)}.`,
  });
}

/** Preview the undo of the last change that is still in effect. A key is easily pressed by accident. */
async function previewLastUndo() {
  try {
    const all = await ask("made-changes", {});
    if (document.querySelector("dialog[open]")) return; // the key was pressed twice
    const last = all.find((made) => made.state === "running" || (isReversible(made) && !isUndo(made)));
    if (!last) notify("There is no change to undo.");
    else if (last.state === "running") notify("A change is still running. Stop it, or wait for it to finish.");
    else await previewReversal(last);
  } catch (failure) {
    notify(sentence(messageOf(failure)));
  }
}

/**
 * Undo or redo a job at once if all of it can be taken back, and few keys are deleted. Otherwise show the preview.
 * @param {server.Made} made @param {(text: string) => void} report @param {AbortSignal} signal ends the reading
 */
async function reverse(made, report, signal) {
  const plan = await planReversal(made, report, signal).catch(() => null); // the preview will show the error
  if (plan && changesOf(plan) > 0 && !plan.omitted.length && !confirmationOf(plan)) {
    dismiss(made);
    await apply(plan);
  } else {
    const all = await ask("made-changes", {}, signal); // for its age
    previewReversal(all.find((each) => each.job === made.job) ?? made);
  }
}

/** @param {server.Made} made @param {(text: string) => void} report @param {AbortSignal} signal */
async function planReversal(made, report, signal) {
  for await (const line of follow("undo", { job: made.job, isPreview: true }, signal)) {
    if ("plan" in line) return line;
    if ("isReading" in line) report(readingLabel(line));
  }
  return null;
}

/** The messages about jobs. */
export function JobNotices() {
  useShortcut("u", "Preview undoing your last change", previewLastUndo);
  useEffect(() => {
    resumeJobs();
  }, []);
  return useJobs().map((job) => html`<${JobNotice} key=${job.job} job=${job} />`);
}

/** @param {{job: import("./jobs.js").Job}} properties */
function JobNotice({ job }) {
  const [reading, setReading] = useState("");
  const [request] = useState(() => new AbortController());
  /** @param {MouseEvent} event */
  const take = async (event) => {
    if (reading || event.detail > 1) return; // the second click of a double click on Undo would hit Redo
    setReading("Reading keys…");
    try {
      await reverse(job, setReading, request.signal);
    } catch (failure) {
      if (!request.signal.aborted) notify(`Could not ${reversalOf(job).toLowerCase()} that: ${messageOf(failure)}`);
    }
    setReading("");
  };
  const close = () => {
    request.abort();
    dismiss(job);
  };
  const isRunning = job.state === "running";
  const id = `job-${job.job}`;
  return html`<p class="notice job">
    <span>
      <span id=${id}>${jobLabel(job)}</span>
      ${!isRunning && html`<${Remarks} made=${job} />`}
      ${isRunning && html`<${JobProgress} job=${job} />`}
      ${reading && html`<small aria-live="off">${reading}</small>`}
    </span>
    ${isRunning && html`<${StopButton} job=${job} />`}
    ${
      isReversible(job) &&
      html`<button aria-describedby=${id} aria-disabled=${Boolean(reading)} onClick=${take}>
        ${icon("undo")}${reversalOf(job)}</button>`
    }
    ${!isRunning && html`<button class="quiet" aria-label="Dismiss message" onClick=${close}>×</button>`}
  </p>`;
}

/** Why a job has not changed all keys. @param {{made: server.Made}} properties */
function Remarks({ made: { problem, omitted } }) {
  return html`
    ${problem && html`<small> ${sentence(problem)}</small>`}
    ${omitted.map((each) => html`<small> Skipped ${omittedLabel(each)}.</small>`)}`;
}

/** List the changes of this session, and preview the undo of the one that the user chooses. */
export async function showMadeChanges() {
  resumeJobs();
  /** @type {server.Made | null} */
  const chosen = await showDialog((close) => html`<${MadeChanges} close=${close} />`);
  if (chosen) await previewReversal(chosen);
}

/** @param {{close: (chosen: server.Made | null) => void}} properties */
function MadeChanges({ close }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const states = useJobs().map((each) => each.job + each.state);
  const [all, error] = useAnswer((signal) => ask("made-changes", {}, signal), [states.join()]);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const listed = all?.filter((made) => made.done || made.problem || made.state === "running");
  /** @param {server.Made} made */
  const line = (made) => html`<li key=${made.job} class="made-change">
    <span>
      <span id="made-${made.job}">${madeLabel(made)}</span> <small>${ageLabel(made)}</small><${Remarks} made=${made} />
    </span>
    ${made.isUndone && html`<span class="badge">${isUndo(made) ? "redone" : "undone"}</span>`}
    ${made.state === "running" && html`<${StopButton} job=${made} />`}
    ${
      isReversible(made) &&
      html`<button aria-describedby="made-${made.job}" onClick=${() => close(made)}>${reversalOf(made)}…</button>`
    }
  </li>`;
  return html`<dialog ref=${dialog} aria-labelledby="made-title" onClose=${() => close(null)}>
    <h2 id="made-title">Your changes</h2>
    ${error && html`<p class="error" role="alert">${error}</p>`}
    ${listed?.length === 0 && emptyState("history", "You have not changed any keys in this session.")}
    ${listed?.length ? html`<ul class="made">${listed.map(line)}</ul>` : null}
    <form method="dialog" class="actions"><button>Close</button></form>
  </dialog>`;
}
