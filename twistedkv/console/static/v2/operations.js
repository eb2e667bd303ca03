// Dialogs that change keys and directories of the v2 API.

import { withLineBreaksOf } from "../keys/format.js";
import { ask } from "../server/api.js";
import { nameLabel } from "../shared/bytes.js";
import { confirm, notify } from "../shared/dialogs.js";
import { html } from "../shared/html.js";
import { useNode, Value } from "./node.js";

/**
 * @param {string} parent the directory that the dialog proposes
 * @param {boolean} isDirectory
 * @returns {Promise<string>} the new name, which ends with "/" for a directory; empty if the user has cancelled
 */
export async function createNode(parent, isDirectory) {
  let created = "";
  await confirm({
    title: isDirectory ? "New v2 directory" : "New v2 key",
    content: html`
      <label>Name
        <input name="name" defaultValue=${parent} required spellcheck=${false} autocomplete="off" autofocus />
      </label>
      ${!isDirectory && html`<label>Value<textarea name="value" rows="6" spellcheck=${false} /></label>`}
      <label>Expires after (seconds)<input name="ttl" type="number" min="1" placeholder="never" /></label>`,
    action: "Create",
    act: async ({ name, value, ttl }) => {
      if (!isDirectory && name.endsWith("/")) throw new Error("The name of a key cannot end with a slash.");
      const form = { ...(isDirectory ? { dir: true } : { value }), ...(ttl && { ttl }), prevExist: false };
      const { node } = await ask("v2", { method: "PUT", key: name.replace(/\/$/, ""), form });
      created = isDirectory ? `${node.key}/` : node.key;
    },
  });
  return created;
}

/** Shows the stored value if it is no longer the one that is being edited. @param {{edited: etcd.V2Node}} properties */
function OtherValue({ edited }) {
  const { node } = useNode(edited.key);
  if (!node || node.value === edited.value) return null;
  return html`<p>The stored value has changed to:</p><${Value} node=${node} />`;
}

/** @param {etcd.V2Node} edited */
export function editKey(edited) {
  const { key } = edited;
  let expected = edited.value;
  return confirm({
    title: `Edit ${nameLabel(key)}`,
    content: html`<label>Value
        <textarea name="value" rows="10" spellcheck=${false} autofocus>${edited.value}</textarea>
      </label>
      <${OtherValue} edited=${edited} />`,
    action: "Save",
    act: async ({ value }) => {
      // A write removes the TTL unless it has one, so it needs the time that is left now.
      const { node } = await ask("v2", { key });
      if (node.value !== expected) {
        expected = node.value;
        throw new Error("Nothing was saved, because the stored value has changed. Save again to replace it.");
      }
      const form = { value: withLineBreaksOf(edited.value ?? "", value), prevIndex: node.modifiedIndex };
      await ask("v2", { method: "PUT", key, form: node.ttl ? { ...form, ttl: node.ttl } : form });
    },
  });
}

/** @param {etcd.V2Node} node */
export async function deleteNode({ key, dir }) {
  const done = await confirm({
    title: `Delete ${nameLabel(key)}?`,
    content: dir && html`<p>Deletes the directory with all its keys.</p>`,
    action: "Delete",
    dangerous: true,
    act: () => ask("v2", { method: "DELETE", key, form: dir ? { recursive: true } : {} }),
  });
  if (done) notify(`Deleted ${key}.`);
  return done;
}
