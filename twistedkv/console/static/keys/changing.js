// Changes keys, and offers to undo that.
import { call } from "../server/api.js";
import { notify } from "../shared/dialogs.js";

/**
 * Write a value if the key is as it was seen, and say so.
 * @param {string} name base64 @param {string} value base64 @param {string} revision of the last change that was seen,
 *   "0" if the key did not exist
 * @param {string} text the message if it was written
 * @returns {Promise<boolean>} whether it was written
 */
export async function putIfUnchanged(name, value, revision, text) {
  const answer = await call("kv/txn", {
    compare: [{ key: name, target: "MOD", result: "EQUAL", mod_revision: revision }],
    success: [{ request_put: { key: name, value, ignore_lease: revision !== "0" } }],
  });
  if (answer.succeeded) notify(text);
  return Boolean(answer.succeeded);
}
