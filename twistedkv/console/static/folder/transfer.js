// Exports a folder to a file and imports one, with the formats of `tkv export` and `tkv import`.
import { useState } from "preact/hooks";
import { carryOut, readingLabel } from "../keys/changing.js";
import { follow } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { fromBytes, keyLabel, typedKey } from "../shared/bytes.js";
import { confirm } from "../shared/dialogs.js";
import { saveFile } from "../shared/files.js";
import { html, withValue } from "../shared/html.js";
import { countLabel, sizeLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { checked, Plan } from "./preview.js";

const PREVIEW = 4000; // characters
const MAX_FILE_BYTES = 16_000_000; // the console's server, which may be a member, holds all keys of a file in memory

/** @param {string} prefix base64 @param {number} revision 0 for now */
export function exportFolder(prefix, revision) {
  const parameters = { prefix, revision: String(revision) };
  return confirm({
    title: `Export ${keyLabel(prefix) || "all keys"}${revision ? ` as of revision ${revision}` : ""}`,
    content: html`<${ExportPreview} parameters=${parameters} />`,
    action: "Download",
    act: async ({ format }, report, signal) => {
      const parts = [];
      for await (const line of follow("export", { ...parameters, isYaml: format === "YAML" }, signal)) {
        parts.push(new Blob([line.text])); // which the browser may keep on its disk
        report(readingLabel(line));
      }
      const name = keyLabel(prefix).match(/[\p{L}\p{N}_]+/gu) ?? ["keys"];
      saveFile(`${name.join("-")}.${format.toLowerCase()}`, parts);
    },
  });
}

/** @param {{parameters: {prefix: string, revision: string}}} properties */
function ExportPreview({ parameters }) {
  const [format, setFormat] = useState("JSON");
  const [start, error] = useAnswer(
    async (signal) => {
      const found = { text: "", of: 0, secret: "" };
      for await (const line of follow(
        "export",
        { ...parameters, isYaml: format === "YAML", isPreview: true },
        signal,
      )) {
        Object.assign(found, line, { text: found.text + line.text });
      }
      return found;
    },
    [format],
  );
  return html`
    <div class="kinds" role="radiogroup" aria-label="Format">${["JSON", "YAML"].map(
      (each) => html`<label><input type="radio" name="format" value=${each} checked=${each === format}
        onChange=${() => setFormat(each)} />${each}</label>`,
    )}</div>
    ${error && html`<p class="error" role="alert">${error}</p>`}
    ${
      start &&
      html`<p>The file has ${countLabel(start.of, "key")} with all values, secret ones too, and begins like this:</p>
        <${Secret} name=${start.secret} isSecret=${Boolean(start.secret)}>
          <pre class="value change-list" tabindex="0">${start.text.slice(0, PREVIEW)}</pre>
        <//>`
    }`;
}

/** @typedef {{parameters?: server.Streams["import"][0], plan?: server.Plan | null}} Choice */

/** @param {string} prefix base64 */
export function importFile(prefix) {
  /** @type {Choice} */
  const choice = {};
  return confirm({
    title: "Import keys",
    content: html`<${ImportPreview} prefix=${prefix} choice=${choice} />`,
    action: "Import",
    act: (_, report, signal) => {
      const { seen } = checked(choice.plan ?? null);
      return choice.parameters && carryOut("import", { ...choice.parameters, seen }, "Imported", report, signal);
    },
  });
}

/** @param {{prefix: string, choice: Choice}} properties `choice` gets what the preview shows */
function ImportPreview({ prefix, choice }) {
  const [file, setFile] = useState(/** @type {{name: string, content: string} | null} */ (null));
  const [[from, to], setPrefixes] = useState(["", ""]);
  const [nested, setNested] = useState(/** @type {string | null} */ (null)); // null until the file needs a choice
  const [error, setError] = useState("");
  /** @param {EventAt<HTMLInputElement>} event */
  const read = async ({ currentTarget: { files } }) => {
    const [chosen] = files ?? [];
    choice.plan = null;
    setFile(null);
    setNested(null);
    const isTooLarge = chosen?.size > MAX_FILE_BYTES;
    setError(isTooLarge ? `The console imports at most ${sizeLabel(MAX_FILE_BYTES)}. Use tkv import.` : "");
    if (!chosen || isTooLarge) return;
    setFile({ name: chosen.name, content: fromBytes(new Uint8Array(await chosen.arrayBuffer())) });
    if (/(^|\.)env(\.|$)/i.test(chosen.name)) setPrefixes(["", keyLabel(prefix)]); // variables have no folder
  };
  const parameters = file && { ...file, from: typedKey(from), to: typedKey(to), nested: nested ?? "" };
  /** @param {server.Plan | null} plan @param {string} problem */
  const note = (plan, problem) => {
    Object.assign(choice, { plan, parameters });
    if (nested === null && problem.includes("--nested")) setNested("keys");
  };
  return html`
    <p>Reads JSON, YAML and .env files, and the exports of twistedkv, etcd and Consul. Other keys are kept.</p>
    <label>File<input type="file" required onChange=${read} /></label>
    <div class="pair">
      <label>Take the keys that start with
        <input value=${from} placeholder="all" spellcheck=${false}
          onInput=${withValue((text) => setPrefixes([text, to]))} />
      </label>
      <label>and replace that beginning by
        <input value=${to} placeholder="nothing" spellcheck=${false} list="this-folder"
          onInput=${withValue((text) => setPrefixes([from, text]))} />
        <datalist id="this-folder"><option value=${keyLabel(prefix)} /></datalist>
      </label>
    </div>
    ${
      nested &&
      html`<label>Nested objects become<select value=${nested} onChange=${withValue(setNested)}>
        <option value="keys">keys such as db/host</option><option value="values">JSON values</option>
      </select></label>`
    }
    ${error && html`<p class="error" role="alert">${error}</p>`}
    ${
      parameters &&
      html`<${Plan} inputs=${[file, from, to, nested]} skipped="that had a lease" onPlan=${note}
        read=${(/** @type {AbortSignal} */ signal) => follow("import", { ...parameters, isPreview: true }, signal)} />`
    }`;
}
