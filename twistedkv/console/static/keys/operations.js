// Creates, copies, renames and deletes keys and levels, after saying what will happen.
import { call } from "../server/api.js";
import { addressOf, fromText, keyLabel, typedKey } from "../shared/bytes.js";
import { confirm } from "../shared/dialogs.js";
import { html } from "../shared/html.js";
import { countLabel } from "../shared/labels.js";
import { carryOut, changeIfUnchanged, offerUndo } from "./changing.js";

const CAREFUL = 100; // to delete more keys than this, the user has to type their prefix

/** @param {string} name base64 */
function go(name) {
  location.hash = name ? addressOf(name) : "#/keys";
}

/** @param {string} start the beginning of the new key's name */
export async function createKey(start) {
  await confirm({
    title: "New key",
    content: html`
      <label>Name<input name="name" value=${start} required spellcheck=${false} autofocus /></label>
      <label>Value<textarea name="value" rows="6" spellcheck=${false}></textarea></label>
      <label>Delete it after <input name="ttl" type="number" min="1" class="short" /> seconds (optional)</label>
    `,
    action: "Create",
    act: async (fields) => {
      const name = typedKey(fields.name);
      const lease = fields.ttl ? (await call("lease/grant", { TTL: fields.ttl })).ID : undefined;
      const edit = { name, value: fromText(fields.value), revision: "0", lease };
      if (!(await changeIfUnchanged([edit], `Created ${keyLabel(name)}.`))) throw new Error("This key already exists.");
      go(name);
    },
  });
}

/**
 * Copy or rename (`moves`) a key, or a level with its `count` keys.
 * @param {string} name base64
 * @param {boolean} moves
 */
export async function copyKeys(name, moves, count = 0) {
  const isLevel = count > 0;
  const what = isLevel ? `${countLabel(count, "key")} with this prefix` : "the key";
  await confirm({
    title: moves ? `Rename ${keyLabel(name)}` : `Copy ${keyLabel(name)}`,
    content: html`
      <p>${moves ? "Renames" : "Copies"} ${what}. Existing keys are not replaced.</p>
      <label>New name<input name="name" value=${keyLabel(name)} required spellcheck=${false} autofocus /></label>
    `,
    action: moves ? "Rename" : "Copy",
    act: async (fields, report, signal) => {
      // Without the separator, "a/b" would become "cb" if somebody renames "a/" to "c".
      const target = typedKey(isLevel && !fields.name.endsWith("/") ? `${fields.name}/` : fields.name);
      const parameters = { from: name, to: target, isLevel, moves };
      const done = await carryOut("copy", parameters, moves ? "Renamed" : "Copied", report, signal);
      if (!done) throw new Error("The key no longer exists.");
      go(target);
    },
  });
}

/** @param {string} name base64 */
export async function deleteKey(name) {
  await confirm({
    title: `Delete ${keyLabel(name)}?`,
    content: html`<p>You can put the key back from its history until the history is compacted.</p>`,
    action: "Delete",
    dangerous: true,
    act: async () => {
      const { deleted, header } = await call("kv/deleterange", { key: name });
      offerUndo(`Deleted ${keyLabel(name)}.`, deleted ? [{ revision: header.revision, keys: [name] }] : []);
    },
  });
}

/** @param {string} name base64 of the prefix @param {number} count */
export async function deleteLevel(name, count) {
  const expected = keyLabel(name);
  const needsName = count > CAREFUL;
  const done = await confirm({
    title: `Delete ${countLabel(count, "key")}?`,
    content: html`
      <p>Deletes all keys that start with <code>${expected}</code>.</p>
      <p>You can bring them back until the history is compacted.</p>
      ${
        needsName &&
        html`<label>Type <code>${expected}</code> to confirm
          <input name="name" required spellcheck=${false} autofocus />
        </label>`
      }
    `,
    action: `Delete ${countLabel(count, "key")}`,
    dangerous: true,
    act: async (fields, report, signal) => {
      if (needsName && fields.name !== expected) throw new Error(`Type exactly ${expected} to confirm.`);
      await carryOut("delete-level", { prefix: name }, "Deleted", report, signal);
    },
  });
  if (done) go("");
}
