// Changes keys that the caller has already shown to the user, and offers to undo that.

import { dismiss, followJob, show } from "../plans/jobs.js";
import { mayHaveChanged, REASONS } from "../plans/words.js";
import { call, follow } from "../server/api.js";
import { Code, hasCode } from "../server/request.js";
import { fromText, keyLabel } from "../shared/bytes.js";
import { notify } from "../shared/dialogs.js";
import { sentence } from "../shared/labels.js";

const ALREADY_SAME = "The key already has this value.";

/** The server has left a key out. */
export class NotSavedError extends Error {
  /** @param {server.Omitted} omitted */
  constructor({ reason, names }) {
    super(`Not saved: ${keyLabel(names[0])} is a key ${REASONS[reason]}.`);
    this.reason = reason;
  }
}

/**
 * Change keys if all are as they were seen, and say so.
 * @param {{name: string, value: string | null, revision: string, lease?: string}[]} edits `value` is null to delete
 *   the key. `revision` is that of the last change that was seen, "0" if the key did not exist; then it gets `lease`.
 * @param {string} text the notice if they were changed
 * @param {string} message the reason, for the history
 * @returns {Promise<boolean>} false if one of them is no longer as it was seen
 */
export async function changeIfUnchanged(edits, text, message) {
  const seen = edits.map(({ revision, ...edit }) => ({ ...edit, seen: revision }));
  const stream = follow("edit", { edits: seen, message: fromText(message) });
  const made = await followJob(stream, (news) => show({ ...news, text })).catch((failure) => {
    if (hasCode(failure, Code.ABORTED)) return undefined;
    throw failure;
  });
  if (made === undefined) return false;
  if (made === null) throw new Error("The connection was lost. Check whether the key was saved.");
  if (!mayHaveChanged(made)) dismiss(made);
  if (made.state !== "done") throw new Error(sentence(made.problem) || "The change was stopped.");
  const [omitted] = made.omitted;
  if (omitted) throw new NotSavedError(omitted);
  if (!made.done) notify(ALREADY_SAME);
  return true;
}

/**
 * The same for one value. It is no conflict if the key already has that value, as it does after a lost response.
 * @param {string} name base64 @param {string} value base64 @param {string} revision @param {string} text
 * @param {string} message
 */
export async function putIfUnchanged(name, value, revision, text, message) {
  if (await changeIfUnchanged([{ name, value, revision }], text, message)) return true;
  const [now] = (await call("kv/range", { key: name })).kvs ?? [];
  if (!now || (now.value ?? "") !== value) return false;
  notify(ALREADY_SAME);
  return true;
}
