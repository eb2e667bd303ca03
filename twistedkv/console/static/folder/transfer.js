// Exports a folder to a file and imports one, with the formats of `tkv export` and `tkv import`.
import { useLayoutEffect, useState } from "preact/hooks";
import { askAbout } from "../plans/confirm.js";
import { readingLabel } from "../plans/words.js";
import { follow } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { fromBytes, keyLabel, typedKey } from "../shared/bytes.js";
import { confirm } from "../shared/dialogs.js";
import { saveFile } from "../shared/files.js";
import { html, withValue } from "../shared/html.js";
import { countLabel, sizeLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";

const PREVIEW = 4000; // characters
const FORMATS = ["json", "yaml", "toml", "ini", "cnf", "python-ini", "properties", "env"];
const MAX_FILE_BYTES = 16_000_000; // the console's server, which may be a member, holds all keys of a file in memory

/** @param {string} prefix base64 @param {number} revision 0 for now */
export function exportFolder(prefix, revision) {
  const parameters = { prefix, revision: String(revision) };
  return confirm({
    title: `Export ${keyLabel(prefix) || "all keys"}${revision ? ` as of revision ${revision}` : ""}`,
    content: html`<${ExportPreview} parameters=${parameters} />`,
    action: "Download",
    isStoppable: true,
    act: async ({ format }, report, signal) => {
      const parts = [];
      for await (const line of follow("export", { ...parameters, isYaml: format === "YAML" }, signal)) {
        parts.push(new Blob([line.text])); // which the browser may keep on its disk
        report(readingLabel(line));
      }
      saveFile(`${exportName(keyLabel(prefix))}.${format.toLowerCase()}`, parts);
    },
  });
}

/** The name of a folder's export, without the extension. @param {string} folder */
const exportName = (folder) => folder.match(/[\p{L}\p{N}_]+/gu)?.join("-") ?? "keys";

/**
 * The source folder to suggest for an export. The file does not record it, so each folder above its keys could be it.
 * @param {string} deepest contains all keys of the file @param {string} fileName @param {string} destination
 */
function sourceOf(deepest, fileName, destination) {
  const folders = [...deepest.matchAll(/\//g)].map(({ index }) => deepest.slice(0, index + 1));
  if (folders.includes(destination)) return destination; // the keys return to where they were
  const isNamed = (/** @type {string} */ folder) => `${exportName(fileName)}-`.startsWith(`${exportName(folder)}-`);
  return folders.findLast(isNamed) ?? folders[destination.split("/").length - 2] ?? deepest;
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
      html`<p>The file contains ${countLabel(start.of, "key")} with all values, including secrets. Preview:</p>
        <${Secret} name=${start.secret} isSecret=${Boolean(start.secret)}>
          <pre class="value change-list" tabindex="0">${start.text.slice(0, PREVIEW)}</pre>
        <//>`
    }`;
}

/** @param {string} prefix base64 */
export function importFile(prefix) {
  return askAbout({
    stream: "import",
    parameters: null,
    title: "Import keys",
    about: "Reads JSON, YAML, TOML, INI and .env files, and the exports of twistedkv, etcd and Consul.",
    Fields: (properties) => html`<${ImportFields} prefix=${prefix} ...${properties} />`,
  });
}

/** @param {import("../plans/confirm.js").FieldProperties<"import"> & {prefix: string}} properties */
function ImportFields({ prefix, plan, problem, onChange }) {
  const [chosen, setChosen] = useState(/** @type {File | undefined} */ (undefined));
  const [read, error] = useAnswer(async () => chosen && { chosen, content: await contentOf(chosen) }, [chosen]);
  const [typedFrom, setFrom] = useState(/** @type {string | null} */ (null));
  const [to, setTo] = useState(keyLabel(prefix));
  const [exported, setExported] = useState("");
  const from = typedFrom ?? (to && sourceOf(exported, chosen?.name ?? "", to));
  const [nested, setNested] = useState(""); // empty until the file needs a choice
  const [format, setFormat] = useState("");
  const [encoding, setEncoding] = useState("");
  const file = read && read.chosen === chosen ? { name: read.chosen.name, content: read.content } : null;
  useLayoutEffect(() => {
    onChange(file && { ...file, from: folderKey(from), to: folderKey(to), nested, format, encoding });
  }, [chosen, read, from, to, nested, format, encoding]);
  useLayoutEffect(() => {
    if (problem.includes("--nested")) setNested(nested || "keys");
  }, [problem]);
  useLayoutEffect(() => plan && setExported(keyLabel(plan.exported ?? "")), [plan]);
  /** @param {EventAt<HTMLInputElement>} event */
  const choose = ({ currentTarget: field }) => {
    const [picked] = field.files ?? [];
    // A field reports no change if its file is chosen again, so it keeps only an empty file with the same name.
    const shown = new DataTransfer();
    if (picked) shown.items.add(new File([], picked.name));
    field.files = shown.files;
    setChosen(picked);
    setExported("");
    if (picked?.name === chosen?.name) return;
    setNested("");
    setFormat("");
    setEncoding("");
  };
  return html`
    <label>File<input type="file" required autofocus onChange=${choose} /></label>
    <div class="pair">
      <label>Destination folder
        <input value=${to} placeholder="none" spellcheck=${false} onInput=${withValue(setTo)} />
      </label>
      <label>Source folder in the file${from && typedFrom === null && " (suggested)"}
        <input value=${from} placeholder="the whole file" spellcheck=${false} onInput=${withValue(setFrom)} />
      </label>
    </div>
    <p class="muted">The destination replaces the source folder in each name.
      If both are empty, the keys keep their names.</p>
    <div class="pair">
      <label>Format<select value=${format} onChange=${withValue(setFormat)}>
        <option value="">by the file's name</option>${FORMATS.map((each) => html`<option>${each}</option>`)}
      </select></label>
      <label>Encoding
        <input value=${encoding} placeholder="UTF-8" spellcheck=${false} onInput=${withValue(setEncoding)} />
      </label>
    </div>
    ${
      nested &&
      html`<label>Nested objects become<select value=${nested} onChange=${withValue(setNested)}>
        <option value="keys">keys such as db/host</option><option value="values">JSON values</option>
      </select></label>`
    }
    ${error && html`<p class="error" role="alert">${error}</p>`}`;
}

/** @param {string} name */
const folderKey = (name) => typedKey(name && !name.endsWith("/") ? `${name}/` : name);

/** @param {File} file @returns {Promise<string>} base64 */
async function contentOf(file) {
  if (file.size > MAX_FILE_BYTES) {
    throw new Error(`The console imports at most ${sizeLabel(MAX_FILE_BYTES)}. Use tkv import.`);
  }
  return fromBytes(new Uint8Array(await file.arrayBuffer()));
}
