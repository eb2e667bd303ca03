// Takes values to the clipboard and to files, and from files.
import { messageOf } from "../server/request.js";
import { fromBytes, keyLabel, toBytes } from "../shared/bytes.js";
import { confirm, inform, MessageField, notify } from "../shared/dialogs.js";
import { saveFile } from "../shared/files.js";
import { html } from "../shared/html.js";
import { sizeLabel } from "../shared/labels.js";
import { holdsSecret, Secret } from "../shared/secrets.js";
import { NotSavedError, putIfUnchanged } from "./changing.js";
import { Difference } from "./difference.js";
import { readableText } from "./format.js";

const MAX_FILE_BYTES = 50_000_000; // as base64, a larger file exceeds the limit for requests in site.py
const TOO_LARGE = /request is too large|larger than max/; // etcd's own limit, and that of gRPC

/** Copy a text, or let the user do it. @param {string} text @param {string} what such as "the name" */
export async function copyText(text, what) {
  try {
    await navigator.clipboard.writeText(text); // pages without HTTPS have no `clipboard`, except on localhost
    notify(`Copied ${what}.`);
  } catch {
    const select = (/** @type {EventAt<HTMLTextAreaElement>} */ event) => event.currentTarget.select();
    await inform(
      `Copy ${what}`,
      html`<label>
        The browser has blocked clipboard access. Press Ctrl+C or ⌘C to copy this text:
        <textarea class="copied" readonly rows="4" value=${text} onFocus=${select}></textarea>
      </label>`,
    );
  }
}

/** Save the bytes of a value in a file that is named like the end of its key. @param {etcd.KeyValue} pair */
export function download({ key, value = "" }) {
  const name = keyLabel(key).split("/").findLast(Boolean) ?? "value";
  saveFile(name, [new Uint8Array(toBytes(value))]);
}

/** Replace a value with the bytes of a file, if the user confirms it. @param {etcd.KeyValue} pair @param {File} file */
export async function upload({ key, value: old = "", mod_revision: revision }, file) {
  const tooLarge = `${file.name} is too large for a value (${sizeLabel(file.size)}).`;
  /** @param {string} reason */
  const refuse = (reason) => inform("Not uploaded", html`<p>${reason}</p>`);
  if (file.size > MAX_FILE_BYTES) return refuse(`${tooLarge} The console accepts up to ${sizeLabel(MAX_FILE_BYTES)}.`);
  let value = "";
  try {
    value = fromBytes(new Uint8Array(await file.arrayBuffer()));
  } catch (failure) {
    return refuse(messageOf(failure));
  }
  if (value === old) return refuse(`The value is already the same as ${file.name}.`);
  const [before, after] = [old, value].map(readableText);
  await confirm({
    title: `Replace the value of ${keyLabel(key)}?`,
    content: html`<div class="upload">
      <dl class="facts">
        <dt>Now</dt><dd>${sizeLabel(toBytes(old).length)}</dd>
        <dt>File</dt><dd>${sizeLabel(file.size)}, ${file.name}</dd>
      </dl>
      ${
        before !== null &&
        after !== null &&
        html`<${Secret} name=${key} value=${old} isSecret=${holdsSecret(value)}
          ><${Difference} before=${before} after=${after} titles=${["Now", "File"]} /><//>`
      }
      <${MessageField} />
    </div>`,
    action: "Replace",
    act: async ({ message }) => {
      const text = `Uploaded ${file.name} to ${keyLabel(key)}.`;
      const isSaved = await putIfUnchanged(key, value, revision, text, message).catch((failure) => {
        const isRefused = failure instanceof NotSavedError && failure.reason === "too-large";
        if (!isRefused && !TOO_LARGE.test(messageOf(failure))) throw failure;
        throw new Error(`${tooLarge} The server's option --max-request-bytes sets the limit; its default is 1.5 MiB.`);
      });
      if (!isSaved)
        throw new Error("Not saved: the key has changed in the meantime. Cancel and review its current value.");
    },
  });
}
