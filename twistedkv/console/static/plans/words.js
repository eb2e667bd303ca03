// What the page calls a change of keys, before and after it is made.
import { keyLabel } from "../shared/bytes.js";
import { countLabel, durationLabel, numberLabel } from "../shared/labels.js";

/** @type {Record<server.Kind, {verb: string, running: string, done: string, noun: string}>} */
export const KINDS = {
  revert: { verb: "Revert", running: "Reverting", done: "Reverted", noun: "revert" },
  copy: { verb: "Copy", running: "Copying", done: "Copied", noun: "copy" },
  rename: { verb: "Rename", running: "Renaming", done: "Renamed", noun: "rename" },
  delete: { verb: "Delete", running: "Deleting", done: "Deleted", noun: "deletion" },
  import: { verb: "Import", running: "Importing", done: "Imported", noun: "import" },
  save: { verb: "Save", running: "Saving", done: "Saved", noun: "edit" },
  update: { verb: "Update", running: "Updating", done: "Updated", noun: "update" },
  "bring-back": { verb: "Restore", running: "Restoring", done: "Restored", noun: "restore" },
};
const UNDO = { verb: "Undo", running: "Undoing", done: "Undid" };
const REDO = { verb: "Redo", running: "Redoing", done: "Redid" };

/** Why keys are left out; each text follows their number. @type {Record<server.Reason, string>} */
export const REASONS = {
  "live-lease": "with a live lease, which a running program may hold",
  "had-lease": "whose lease no longer exists or belongs to another key",
  exists: "whose name is already taken",
  "changed-since": "that changed again later",
  forbidden: "that you do not have permission to change",
  "too-large": "whose value is larger than the cluster allows",
};

/** Whether a change takes another one back. A redo does not. @param {server.Subject} subject */
export const isUndo = ({ undone }) => undone % 2 === 1;

/** @param {server.Subject} subject */
const wordsOf = (subject) => (subject.undone ? (isUndo(subject) ? UNDO : REDO) : KINDS[subject.kind]);

/** The number of keys that a plan deletes, and not only renames. @param {server.Plan} plan */
export const lossesOf = ({ kind, deleted }) => (kind === "rename" ? 0 : deleted);

/** The number of keys that a plan creates, changes or deletes. @param {server.Plan} plan */
export const changesOf = (plan) => plan.created + plan.changed + plan.deleted;

/** The button that applies a plan, such as "Delete 302 keys". @param {server.Plan} plan */
export function actionLabel(plan) {
  if (plan.kind === "update" && !plan.undone) return copyLabel(plan.created + plan.changed, plan.deleted);
  const keys = countLabel(plan.created + plan.changed + lossesOf(plan), "key");
  return `${wordsOf(plan).verb} ${plan.undone ? "for " : ""}${keys}`;
}

/** A chosen key that only the target of a copy has is deleted. @param {number} copied @param {number} deleted */
export function copyLabel(copied, deleted) {
  if (!deleted) return `Copy ${countLabel(copied, "key")}`;
  const deletion = countLabel(deleted, "key");
  return copied ? `Copy ${numberLabel(copied)} and delete ${deletion}` : `Delete ${deletion}`;
}

/** Whether a job may have something to take back. @param {server.Made} made */
export const mayHaveChanged = ({ done, isUncertain }) => done > 0 || isUncertain;

/** "Undo" or "Redo", whichever takes a change back. @param {server.Made} made */
export const reversalOf = (made) => (isUndo(made) ? REDO : UNDO).verb;

/** The number of keys that a job has changed, such as "302 keys". @param {server.Made} made */
export const doneLabel = (made) => countLabel(made.done, "key");

/** Such as "prod/db", "302 keys in prod/" or "302 keys from test/ to prod/". @param {server.Made} made */
function keysLabel(made) {
  const [place, from, to] = [made.place, made.from ?? "", made.to ?? ""].map(keyLabel);
  const all = countLabel(made.of, "key");
  const isPart = made.done < made.of && (made.done > 0 || !made.isUncertain);
  const keys = isPart ? `${numberLabel(made.done)} of ${all}` : all;
  if (to) return `${keys} from ${from} to ${to}`;
  if (made.of === 1) return place;
  return place ? `${keys} in ${place}` : keys;
}

/** Such as "the deletion of 302 keys in prod/". @param {server.Made} made */
export const changeLabel = (made) => `the ${KINDS[made.kind].noun} of ${keysLabel(made)}`;

/** What a job is doing, or has done, and where. @param {server.Made} made */
export function madeLabel(made) {
  const words = wordsOf(made);
  const what = (/** @type {server.Made} */ each) => (made.undone ? changeLabel(each) : keysLabel(each));
  if (made.state === "running") return `${words.running} ${what({ ...made, done: made.of })}…`;
  if (made.state === "done") return `${words.done} ${what(made)}.`;
  return made.done ? `Stopped. ${words.done} ${what(made)}.` : "Stopped.";
}

/** Such as "50 of 300". @param {server.Made} made */
export const progressLabel = (made) => `${numberLabel(made.done)} of ${numberLabel(made.of)}`;

/** @param {server.Omitted} omitted */
export const omittedLabel = ({ count, reason }) => `${countLabel(count, "key")} ${REASONS[reason]}`;

/** The server measures the age, so the browser's clock does not matter. @param {server.Made} made */
export const ageLabel = ({ ageS }) => `${durationLabel(Math.max(1, Math.round(ageS)))} ago`;

/** @param {server.Progress} progress `of` is 0 if it is not known */
export const readingLabel = ({ done, of }) =>
  `Read ${of ? `${numberLabel(done)} of ${countLabel(of, "key")}` : countLabel(done, "key")}…`;
