// The dialog for every change of keys: it shows the server's plan, and applies exactly that plan.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { follow } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { keyLabel } from "../shared/bytes.js";
import { MessageField, notify, showDialog } from "../shared/dialogs.js";
import { fieldsOf, focusOn, html } from "../shared/html.js";
import { sentence } from "../shared/labels.js";
import { apply, dismiss, jobLabel, show, stop, useJobs } from "./jobs.js";
import { Changes, Counts, LeftOut, Warning, Warnings } from "./preview.js";
import { actionLabel, changesOf, lossesOf, mayHaveChanged, progressLabel, readingLabel } from "./words.js";

const SETTLE_MS = 250; // without typing, before the server is asked; an import sends the whole file each time
const CAREFUL = 100; // to delete more keys than this, the user has to type a confirmation

/** What the user has to type to apply a plan; empty if a click is enough. @param {server.Plan} plan */
export const confirmationOf = (plan) => (lossesOf(plan) > CAREFUL ? keyLabel(plan.place) || "delete" : "");

/** @typedef {"restore" | "bring-back" | "import" | "copy" | "delete-level" | "edit" | "undo"} Stream */

/** The button's text until there is a plan. @type {Record<Stream, string>} */
const VERBS = {
  restore: "Revert",
  "bring-back": "Restore",
  import: "Import",
  copy: "Copy",
  "delete-level": "Delete",
  edit: "Save",
  undo: "Undo",
};

/**
 * @template {Stream} [Name=Stream]
 * @typedef {object} Question
 * @property {Name} stream
 * @property {server.Streams[Name][0] | null} parameters null until the fields have given some
 * @property {string} title
 * @property {string} [verb] replaces the stream's usual one
 * @property {Markup} [about] what the plan itself does not say
 * @property {(properties: FieldProperties<Name>) => Markup} [Fields]
 * @property {(signal: AbortSignal) => Promise<string>} [warn] may add a warning to each plan
 * @property {boolean} [hidesValues] they come from keys whose names suggest secrets
 * @property {(made: server.Made) => string} [describe] replaces the usual message of success
 */

/**
 * @template {Stream} Name
 * @typedef {object} FieldProperties
 * @property {(parameters: server.Streams[Name][0] | null) => void} onChange
 * @property {server.Plan} [plan] for the last parameters
 * @property {string} problem why there is no plan for the last parameters
 */

/**
 * Show what a stream would change, and change it if the user confirms.
 * If the user closes the dialog, a running job goes on, and this waits for its end.
 * @template {Stream} Name
 * @param {Question<Name>} question
 * @returns {Promise<server.Made | null>} the last job that has changed something
 */
export async function askAbout(question) {
  /** @type {Promise<server.Made | null>[]} */
  const started = [];
  /** @param {Promise<server.Made>} job */
  const onStart = (job) => started.push(job.catch(() => null)); // the dialog shows the error
  await showDialog((close) => html`<${PlanDialog} ...${question} onStart=${onStart} close=${close} />`);
  return (await Promise.all(started)).findLast((made) => made?.done) ?? null;
}

/** @typedef {{parameters: object | null, leases: import("./preview.js").Leases, isTyped?: boolean}} Request */
/** @typedef {{request?: Request, plan?: server.Plan, warning?: string, reading?: string, error?: string}} Preview */

/**
 * The plan for a request. An earlier plan stays on the screen until the next one is there, but is not `current`.
 * @param {Stream} stream @param {Request} request @param {Question["warn"]} warn
 */
function usePreview(stream, request, warn) {
  const [preview, setPreview] = useState(/** @type {Preview} */ ({}));
  useEffect(() => {
    const reading = new AbortController();
    const { signal } = reading;
    /** @param {(before: Preview) => Preview} update */
    const note = (update) => signal.aborted || setPreview(update);
    const read = async () => {
      const parameters = /** @type {server.Streams[Stream][0]} */ ({ ...request.parameters, ...request.leases });
      for await (const line of follow(stream, { ...parameters, isPreview: true }, signal)) {
        if ("plan" in line) return { plan: line, warning: await warn?.(signal) };
        if ("isReading" in line) note((before) => ({ ...before, reading: readingLabel(line) }));
      }
      throw new Error("The connection was lost before the preview was complete.");
    };
    const start = async () => {
      const found = await read().catch((failure) => ({ error: messageOf(failure) }));
      note(() => ({ request, ...found }));
    };
    note((before) => (request.parameters ? { plan: before.plan } : { request }));
    const waiting = request.parameters ? setTimeout(start, request.isTyped ? SETTLE_MS : 0) : 0;
    return () => {
      clearTimeout(waiting);
      reading.abort();
    };
  }, [request]);
  const isReady = preview.request === request;
  return { ...preview, isReady, current: isReady ? preview.plan : undefined, error: (isReady && preview.error) || "" };
}

/** @param {Question & {onStart: (job: Promise<server.Made>) => void, close: () => void}} properties */
function PlanDialog({ stream, parameters, title, verb, about, Fields, warn, onStart, close, ...options }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [request, setRequest] = useState(/** @type {Request} */ ({ parameters, leases: {} }));
  const { plan, current, isReady, warning, reading, error } = usePreview(stream, request, warn);
  const [attempt, setAttempt] = useState(/** @type {{plan: string, job?: string, problem?: string} | null} */ (null));
  const [isMistyped, setMistyped] = useState(false);
  const job = useJobs().find((each) => each.job === attempt?.job);
  const isRunning = attempt !== null && attempt.problem === undefined;
  const isSpent = attempt !== null && attempt.plan === current?.plan; // a plan is applied at most once
  const problem = error || (isSpent && attempt.problem) || "";
  const mayApply = current !== undefined && changesOf(current) > 0 && !isSpent && !isRunning;
  const prefix = plan ? confirmationOf(plan) : "";
  useLayoutEffect(() => dialog.current?.showModal(), []);
  useLayoutEffect(() => {
    // The button that had the focus may be gone or disabled. A second Enter must not stop the job or apply a plan.
    const focused = document.activeElement;
    if (!focused?.closest("dialog[open]") || focused.matches(":disabled, .plan-state")) {
      focusOn(dialog.current?.querySelector(".again") ?? dialog.current?.querySelector(".plan-state"));
    }
  }, [isRunning, problem]);

  /** @param {server.Plan} confirmed @param {string} message */
  const run = async (confirmed, message) => {
    /** @param {{job?: string, problem?: string}} news */
    const note = (news) => setAttempt({ plan: confirmed.plan, ...news });
    note({});
    const running = apply(confirmed, message, (made) => {
      show({ ...made, text: options.describe?.(made) });
      note({ job: made.job });
    });
    onStart(running);
    try {
      const made = await running;
      if (made.state === "done") return dialog.current?.close();
      if (dialog.current?.open) (mayHaveChanged(made) ? show : dismiss)({ ...made, isSeen: true });
      note({ problem: made.problem || jobLabel(made) });
    } catch (failure) {
      if (dialog.current?.open) note({ problem: messageOf(failure) });
      else notify(sentence(messageOf(failure)));
    }
  };
  /** @param {EventAt<HTMLFormElement>} event */
  const submit = (event) => {
    event.preventDefault();
    if (!mayApply) return;
    const fields = fieldsOf(event.currentTarget);
    const isWrong = prefix !== "" && fields.prefix !== prefix;
    setMistyped(isWrong);
    if (!isWrong) run(current, fields.message);
  };
  /** @param {Partial<Request>} news */
  const replan = (news) => setRequest((before) => ({ ...before, isTyped: false, ...news }));
  /** @param {object | null} typed */
  const onFields = (typed) => replan({ parameters: typed, isTyped: true });
  /** @param {Request["leases"]} leases */
  const onLeases = (leases) => replan({ leases });

  const state = () => {
    if (isRunning) return job ? jobLabel(job) : "Starting…";
    if (!isReady) return request.parameters && html`<span class="muted">${reading ?? "Reading keys…"}</span>`;
    return current && html`<${Counts} plan=${current} />`;
  };
  const isDangerous = plan ? plan.deleted > 0 && plan.deleted === changesOf(plan) : stream === "delete-level";
  return html`<dialog ref=${dialog} class="plan" aria-labelledby="plan-title" onClose=${close}
    aria-describedby=${about ? "plan-about" : undefined}>
    <form onSubmit=${submit}>
      <h2 id="plan-title">${title}</h2>
      <div class="plan-body">
        ${about && html`<p id="plan-about" class="muted">${about}</p>`}
        ${
          Fields &&
          html`<fieldset disabled=${isRunning}>
          <${Fields} onChange=${onFields} plan=${current} problem=${error} /></fieldset>`
        }
        <p class="plan-state" role="status" tabindex="-1" autofocus=${parameters !== null}>${state()}</p>
        ${warning && html`<${Warning}>${warning}<//>`}
        ${
          plan &&
          html`<fieldset class="plan-content" disabled=${isRunning} aria-busy=${!current}>
            <${Warnings} plan=${plan} />
            <${LeftOut} omitted=${plan.omitted} leases=${request.leases} onChange=${onLeases} />
            <${Changes} plan=${plan} hidesValues=${Boolean(options.hidesValues)} />
          </fieldset>`
        }
      </div>
      <${MessageField} disabled=${isRunning} />
      ${
        prefix &&
        html`<label hidden=${isRunning}>Type <code>${prefix}</code> to confirm
          <input name="prefix" required spellcheck=${false} autocomplete="off" autocapitalize="off" />
        </label>`
      }
      ${isMistyped && prefix && html`<p class="error" role="alert">Type exactly ${prefix} to confirm.</p>`}
      ${problem && html`<p class="error" role="alert">${withCommands(sentence(problem))}</p>`}
      ${isRunning && job && html`<${JobProgress} job=${job} />`}
      <div class="actions">
        <button type="button" onClick=${() => dialog.current?.close()}>
          ${isRunning ? "Continue in the background" : attempt ? "Close" : "Cancel"}</button>
        ${problem && html`<button type="button" class="again" onClick=${() => replan({})}>Preview again</button>`}
        ${isRunning && job && html`<${StopButton} job=${job} />`}
        <button class=${isDangerous ? "danger" : "primary"} disabled=${!mayApply} hidden=${isRunning}>
          ${mayApply ? actionLabel(current) : (verb ?? VERBS[stream])}</button>
      </div>
    </form>
  </dialog>`;
}

/** The server's messages have commands between backticks. @param {string} text */
const withCommands = (text) =>
  text.split(/`(tkv [^`]+)`/).map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** The numbers are not read aloud each time that they change. @param {{job: import("./jobs.js").Job}} properties */
export function JobProgress({ job }) {
  return html`<span class="job-progress" aria-live="off">
    <progress aria-label="Keys changed" value=${job.done} max=${job.of}></progress>
    ${job.isOutOfReach ? "Connection lost; retrying…" : progressLabel(job)}
  </span>`;
}

/** @param {{job: import("./jobs.js").Job}} properties */
export function StopButton({ job }) {
  return html`<button type="button" onClick=${() => stop(job)}>${job.isStopping ? "Stopping…" : "Stop"}</button>`;
}
