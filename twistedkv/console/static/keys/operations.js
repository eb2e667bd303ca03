// Creates, copies, renames and deletes keys and levels, after saying what will happen.
import { askAbout } from "../plans/confirm.js";
import { call } from "../server/api.js";
import { addressOf, fromText, keyLabel, typedKey } from "../shared/bytes.js";
import { confirm, MessageField } from "../shared/dialogs.js";
import { html, withValue } from "../shared/html.js";
import { countLabel } from "../shared/labels.js";
import { looksSecret } from "../shared/secrets.js";
import { changeIfUnchanged } from "./changing.js";
import { cellDrafts, useDraftNames } from "./drafts.js";

const NAMED = 5; // keys with unsaved edits
const RECOVERY = "You can undo this until the history is compacted.";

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
      <label>Expire after <input name="ttl" type="number" min="1" class="short" /> seconds (optional)</label>
      <${MessageField} />
    `,
    action: "Create",
    act: async (fields) => {
      const name = typedKey(fields.name);
      const lease = fields.ttl ? (await call("lease/grant", { TTL: fields.ttl })).ID : undefined;
      const edit = { name, value: fromText(fields.value), revision: "0", lease };
      try {
        const isCreated = await changeIfUnchanged([edit], `Created ${keyLabel(name)}.`, fields.message);
        if (!isCreated) throw new Error("This key already exists.");
      } catch (failure) {
        if (lease) await revokeIfUnused(lease).catch(() => {}); // it then ends by itself
        throw failure;
      }
      go(name);
    },
  });
}

/** After a lost response, the lease may have its key, which must stay. @param {string} ID */
async function revokeIfUnused(ID) {
  if (!(await call("lease/timetolive", { ID, keys: true })).keys?.length) await call("lease/revoke", { ID });
}

/**
 * Copy or rename (`moves`) a key or a level. A copy takes the keys as they were at `revision`, unless that is 0.
 * @param {string} name base64
 * @param {boolean} moves
 */
export async function copyKeys(name, moves, isLevel = false, revision = 0) {
  const [label, address] = [keyLabel(name), location.hash];
  const verb = moves ? "Rename" : "Copy";
  let target = name;
  /** @param {import("../plans/confirm.js").FieldProperties<"copy">} properties */
  const Fields = ({ onChange }) => {
    const edited = [...new Set([...useDraftNames(), ...cellDrafts.keys()])].filter((each) =>
      isLevel ? atob(each).startsWith(atob(name)) : each === name,
    );
    if (moves && edited.length) {
      const more = edited.length > NAMED ? ` and ${countLabel(edited.length - NAMED, "more key")}` : "";
      return html`<p class="error" role="alert">
        First save or discard your edits of ${edited.slice(0, NAMED).map(keyLabel).join(", ")}${more}.</p>`;
    }
    /** @param {string} text */
    const type = (text) => {
      // Without the separator, "a/b" would become "cb" if somebody renames "a/" to "c".
      target = typedKey(isLevel && !text.endsWith("/") ? `${text}/` : text);
      onChange(text && target !== name ? { from: name, to: target, isLevel, moves, revision: String(revision) } : null);
    };
    return html`<label>New name
      <input name="name" defaultValue=${label} required spellcheck=${false} autofocus onInput=${withValue(type)} />
    </label>`;
  };
  const made = await askAbout({
    stream: "copy",
    parameters: null,
    title: `${verb} ${label}${revision ? ` as of revision ${revision}` : ""}`,
    verb,
    about: moves ? "A key is skipped if its new name belongs to a key that stays." : "Existing keys are not replaced.",
    Fields,
    hidesValues: looksSecret(name),
  });
  if (made?.state === "done" && location.hash === address) go(target);
}

/** @param {string} name base64 */
export async function deleteKey(name) {
  await askAbout({
    stream: "edit",
    parameters: { edits: [{ name, value: null }] },
    title: `Delete ${keyLabel(name)}?`,
    verb: "Delete",
    about: RECOVERY,
  });
}

/** @param {string} name base64 of the prefix */
export async function deleteLevel(name) {
  const address = location.hash;
  const made = await askAbout({
    stream: "delete-level",
    parameters: { prefix: name },
    title: `Delete the keys in ${keyLabel(name)}?`,
    about: RECOVERY,
  });
  if (made?.state === "done" && !made.omitted.length && location.hash === address) go("");
}
