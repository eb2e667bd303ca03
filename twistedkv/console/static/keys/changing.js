// Changes keys, and offers to undo that.
import { ask, call, follow } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { notify, offer } from "../shared/dialogs.js";
import { countLabel, numberLabel } from "../shared/labels.js";

/** Say what was changed, with a button that takes it back. @param {string} text @param {server.Step[]} steps */
export function offerUndo(text, steps) {
  if (!steps.length) notify(text);
  else offer(text, "Undo", (report) => undo(steps, report));
}

/** @param {server.Step[]} steps @param {(text: string) => void} report */
async function undo(steps, report) {
  let last = { done: 0, kept: 0, skipped: 0 };
  try {
    for await (last of follow("undo", { steps })) report(`Undoing: ${countLabel(last.done, "key")} so far…`);
  } catch (failure) {
    throw new Error(`Could not undo ${last.done ? "all of it" : "that"}: ${messageOf(failure)}`);
  }
  const kept = last.kept ? ` Left ${countLabel(last.kept, "key")} that somebody has changed since.` : "";
  const skipped = last.skipped ? ` Skipped ${countLabel(last.skipped, "key")} whose lease has ended.` : "";
  notify(`Undone for ${countLabel(last.done, "key")}.${kept}${skipped}`);
}

/**
 * Change keys in one transaction if all are as they were seen, and say so.
 * @param {{name: string, value: string | null, revision: string, lease?: string}[]} edits `value` is null to delete
 *   the key. `revision` is that of the last change that was seen, "0" if the key did not exist; then it gets `lease`.
 * @param {string} text the message if they were changed
 * @returns {Promise<boolean>} whether they were changed
 */
export async function changeIfUnchanged(edits, text) {
  const answer = await call("kv/txn", {
    compare: edits.map(({ name, revision }) => ({ key: name, target: "MOD", result: "EQUAL", mod_revision: revision })),
    success: edits.map(({ name, value, revision, lease }) =>
      value === null
        ? { request_delete_range: { key: name } }
        : { request_put: { key: name, value, lease, ignore_lease: revision !== "0" } },
    ),
  });
  if (answer.succeeded) offerUndo(text, [{ revision: answer.header.revision, keys: edits.map(({ name }) => name) }]);
  return Boolean(answer.succeeded);
}

/**
 * The same for one value.
 * @param {string} name base64 @param {string} value base64 @param {string} revision @param {string} text
 */
export function putIfUnchanged(name, value, revision, text) {
  return changeIfUnchanged([{ name, value, revision }], text);
}

/**
 * Report the progress of a stream that changes keys, and offer to undo what it has done, also if it fails or the user
 * cancels it. Returns how many keys are done.
 * @template {"copy" | "delete-level" | "import" | "restore"} Stream
 * @param {Stream} name
 * @param {server.Streams[Stream][0]} parameters
 * @param {string} verb such as "Copied"
 * @param {(text: string) => void} report
 * @param {AbortSignal} signal asks the server to stop; the stream stays open for the transaction that is under way
 */
export async function carryOut(name, parameters, verb, report, signal) {
  const job = Math.floor(Math.random() * Number.MAX_SAFE_INTEGER);
  const stop = () => {
    notify("Stopping…"); // which takes long while the cluster does not answer
    ask("stop", { job }).catch((failure) => notify(`Could not stop: ${messageOf(failure)}`));
  };
  signal.addEventListener("abort", stop);
  /** @type {AsyncIterable<server.Progress | server.Plan>} */
  const stream = follow(name, { ...parameters, job });
  const steps = [];
  let last = { done: 0, of: 0 };
  const state = () => `${verb} ${numberLabel(last.done)} of ${countLabel(last.of, "key")}`;
  try {
    for await (const line of stream) {
      if ("changes" in line) continue;
      if (!line.isReading) last = line;
      if (line.step) steps.push(line.step);
      report(line.isReading ? readingLabel(line) : `${state()}…`);
    }
  } catch (failure) {
    if (steps.length) offerUndo(`Stopped. ${state()}.`, steps);
    throw failure;
  } finally {
    signal.removeEventListener("abort", stop);
  }
  if (last.done) offerUndo(`${verb} ${countLabel(last.done, "key")}.`, steps);
  return last.done;
}

/** @param {server.Progress} progress */
export const readingLabel = ({ done, of }) => `Read ${numberLabel(done)} of ${countLabel(of, "key")}…`;
