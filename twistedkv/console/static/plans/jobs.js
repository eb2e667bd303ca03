// Follows the jobs that apply plans. A job runs on the page's server, and goes on if the page is closed.
import { useLayoutEffect, useState } from "preact/hooks";
import { ask, follow } from "../server/api.js";
import { Code, hasCode, messageOf } from "../server/request.js";
import { fromText } from "../shared/bytes.js";
import { notify } from "../shared/dialogs.js";
import { madeLabel, mayHaveChanged } from "./words.js";

const RETRY_MS = 1000;
const UNKNOWN = "Check which keys were changed.";

/**
 * A job as this page knows it. `text` replaces the usual message when the job is done. `isSeen` if a dialog has
 * shown its problem.
 * @typedef {server.Made & {text?: string, isStopping?: boolean, isOutOfReach?: boolean, isSeen?: boolean}} Job
 */

/** The jobs with a message: running ones, failed ones, and the last one that has ended. @type {Map<string, Job>} */
const jobs = new Map();
/** @type {Set<() => void>} */
const listeners = new Set();

/** The jobs that have a message. Draws the component again when one of them changes. */
export function useJobs() {
  const [, redraw] = useState(0);
  useLayoutEffect(() => {
    const listener = () => redraw((count) => count + 1);
    listeners.add(listener);
    return () => listeners.delete(listener);
  }, []);
  return [...jobs.values()];
}

/** @param {Job} job */
export const jobLabel = (job) => (job.state === "done" && job.text) || madeLabel(job);

/** Remove the message of a job. @param {Job} job */
export function dismiss({ job }) {
  jobs.delete(job);
  for (const listener of listeners) listener();
}

/** Show the news of a job. @param {Job} news */
export function show(news) {
  if (news.state !== "running" && mayHaveChanged(news)) {
    for (const { job, state, problem, isSeen } of jobs.values()) {
      if (state !== "running" && (!problem || isSeen || job === news.undoes)) jobs.delete(job);
    }
  }
  jobs.set(news.job, { ...jobs.get(news.job), ...news });
  for (const listener of listeners) listener();
}

/**
 * Follow a job until it ends, also across a lost connection. Fails only if the job is not known to have started.
 * @param {AsyncIterable<server.Line>} stream
 * @param {(made: server.Made) => void} report gets each state
 * @returns {Promise<server.Made | null>} null if the stream has started no job
 */
export async function followJob(stream, report = show) {
  /** @type {Job | null} */
  let last = null;
  for (;;) {
    try {
      for await (const line of stream) {
        if (!("job" in line)) continue;
        last = { ...line, isOutOfReach: false };
        report(last);
      }
    } catch (failure) {
      if (!last) throw failure;
      last = hasCode(failure, Code.UNAVAILABLE) ? { ...last, isOutOfReach: true } : lost(last, failure);
      report(last);
    }
    if (last?.state !== "running") return last;
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    stream = follow("job", { job: last.job });
  }
}

/** @param {Job} job @param {unknown} failure @returns {Job} */
function lost(job, failure) {
  if (job.state !== "running") return job;
  return { ...job, state: "stopped", problem: `${messageOf(failure).replace(/\.$/, "")}. ${UNKNOWN}` };
}

/** Apply a plan that the user has confirmed. @param {server.Plan} plan @param {(made: server.Made) => void} [report] */
export async function apply({ plan }, message = "", report = show) {
  const made = await followJob(follow("apply", { plan, message: fromText(message) }), report).catch((failure) => {
    if (hasCode(failure, Code.UNAVAILABLE)) return null; // the request may have arrived
    throw failure;
  });
  if (made) return made;
  resumeJobs();
  throw new Error(`The connection was lost, so the change may or may not have started. ${UNKNOWN}`);
}

/** Show the jobs that were started before a reload, or in another tab, and are still running. */
export async function resumeJobs() {
  const all = await ask("made-changes", {}).catch(() => []); // the header says if the server does not respond
  for (const made of all.filter((each) => each.state === "running" && !jobs.has(each.job))) {
    show(made);
    followJob(follow("job", { job: made.job })).catch((failure) => show(lost(made, failure)));
  }
}

/** Ask the server to stop a job after its current transaction. @param {Job} job */
export async function stop(job) {
  /** @param {boolean} isStopping */
  const mark = (isStopping) => {
    const current = jobs.get(job.job);
    if (current) show({ ...current, isStopping });
  };
  mark(true);
  try {
    await ask("stop", { job: job.job });
  } catch (failure) {
    mark(false);
    notify(`Could not stop: ${messageOf(failure)}`);
  }
}
