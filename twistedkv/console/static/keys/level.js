// A selected folder: its keys as a table, its past, and what can be done with all of it.
import { useEffect, useState } from "preact/hooks";
import { concerns, subscribe } from "../changes/feed.js";
import { FolderHistory } from "../folder/history.js";
import { Sides } from "../folder/sides.js";
import { Table } from "../folder/table.js";
import { Slider } from "../folder/time.js";
import { exportFolder, importFile } from "../folder/transfer.js";
import { ask, call, follow } from "../server/api.js";
import { Code, hasCode, isAborted, messageOf } from "../server/request.js";
import { useAnswer, useSettled } from "../shared/answers.js";
import { addressOf, fromText, keyLabel, prefixEnd, typedKey } from "../shared/bytes.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, sizeLabel } from "../shared/labels.js";
import { Menu } from "../shared/menu.js";
import { loadStyles } from "../shared/styles.js";
import { Breadcrumb } from "./breadcrumb.js";
import { KeyContent } from "./detail.js";
import { copyKeys, createKey, deleteLevel } from "./operations.js";
import { levelOf } from "./tree.js";

loadStyles("folder/style.css");

const SUGGESTED = 6; // folders to compare with
const REFRESH_MS = 2000; // between two measurements, while keys change
const REFUSED = "You do not have permission to read all of these keys. Open one of your folders instead.";

/** @param {string} name */
function useSize(name) {
  const [size, setSize] = useState(/** @type {server.Size | null} */ (null));
  const [isKey, setKey] = useState(false); // a key may have the name of a level
  const [error, setError] = useState(/** @type {unknown} */ (null));
  useEffect(() => {
    const request = new AbortController();
    let waiting = 0;
    const measure = async () => {
      waiting = 0;
      try {
        for await (const measured of follow("sizes", { prefixes: [name] }, request.signal)) setSize(measured);
        if (name) setKey(Boolean((await call("kv/range", { key: name, count_only: true }, request.signal)).count));
        setError(null);
      } catch (failure) {
        if (!isAborted(failure)) setError(failure);
      }
    };
    measure();
    const end = subscribe((batch) => {
      if (concerns(batch, [atob(name)])) waiting ||= setTimeout(measure, REFRESH_MS);
    });
    return () => {
      request.abort();
      clearTimeout(waiting);
      end();
    };
  }, [name]);
  return { size, isKey, error };
}

/**
 * @param {{name: string, rights: import("./rights.js").KeyRights, start: number}} properties `name` is empty for all
 *   keys; `start` is the revision to begin with, or 0
 */
export function LevelDetail({ name, rights, start }) {
  const { size, isKey, error } = useSize(name);
  const [revision, setRevision] = useState(start);
  const [panel, setPanel] = useState(start > 0 || !name ? "time" : ""); // "Go back in time" leads to all keys
  const [other, setOther] = useState(/** @type {string | null} */ (null)); // as typed; null unless folders are compared
  const [typed, setTyped] = useState("");
  const [filter, past, otherLabel] = [fromText(useSettled(typed)), useSettled(revision), useSettled(other)];
  const otherPrefix = otherLabel ? typedKey(otherLabel.endsWith("/") ? otherLabel : `${otherLabel}/`) : name;
  const count = name ? (size?.count ?? 0) : 0; // all keys cannot be copied or deleted
  const bytes = typeof size?.bytes === "number" ? `, ${sizeLabel(size.bytes)}` : "";
  const isNow = revision === 0; // the past can be copied, but not changed
  const mayCopy = (isNow ? count > 0 : name !== "") && rights.mayChangeSome();
  const mayAdd = rights.mayChangeSome(name);
  const mayRemove = isNow && count > 0 && rights.mayChange(name, prefixEnd(name));
  /** Open a panel, or close the one that is open. @param {"time" | "history" | "compare"} chosen */
  const toggle = (chosen, at = 0) => {
    setRevision(at);
    setOther(chosen === "compare" && other === null ? "" : null);
    setPanel(chosen === panel ? "" : chosen);
  };
  const watch = () => location.assign(addressOf(name, "changes"));
  /** @type {(import("../shared/menu.js").MenuItem | false)[]} */
  const rarer = [
    { label: "Watch changes", icon: "pulse", act: watch },
    { label: "Export", icon: "download", act: () => exportFolder(name, revision) },
    isNow && mayAdd && { label: "Import", icon: "upload", act: () => importFile(name) },
    mayCopy && { label: "Copy to…", icon: "copyTo", act: () => copyKeys(name, false, true, revision) },
    mayRemove && { label: "Rename", icon: "rename", act: () => copyKeys(name, true, true) },
    mayRemove && { label: "Delete", icon: "trash", act: () => deleteLevel(name), isDangerous: true },
  ];
  /** @param {string} prefix @param {number} at */
  const beside = (prefix, at) => html`<${Sides} key=${prefix} prefix=${name} otherPrefix=${prefix}
    otherRevision=${String(at)} filter=${filter} rights=${rights} onReverted=${() => setRevision(0)} />`;
  const table = () => {
    if (panel === "history") return html`<${FolderHistory} prefix=${name} onShow=${toggle.bind(null, "time")} />`;
    if (other === null)
      return past ? beside(name, past) : html`<${Table} prefix=${name} filter=${filter} rights=${rights} />`;
    return otherPrefix === name ? emptyState("columns", "Enter a folder to compare with.") : beside(otherPrefix, 0);
  };
  const heading = name ? html`<${Breadcrumb} name=${name} />` : html`<h1>All keys</h1>`;
  if (!size && hasCode(error, Code.PERMISSION_DENIED)) return html`${heading}${emptyState("lock", REFUSED)}`;
  return html`
    <div class="folder-heading">
      ${heading}
      <span class="muted">${size && `${countLabel(size.count, "key")}${bytes}`}</span>
    </div>
    ${error && !size && html`<p class="error" role="alert">${messageOf(error)}</p>`}
    <div class="toolbar tools">
      <input type="search" placeholder="Filter by name or value" aria-label="Filter by name or value"
        spellcheck=${false} disabled=${panel === "history"} value=${typed} onInput=${withValue(setTyped)} />
      ${tool("history", "Go back in time", () => toggle("time"), panel === "time")}
      ${tool("list", "History", () => toggle("history"), panel === "history")}
      ${name && tool("columns", "Compare", () => toggle("compare"), other !== null)}
      ${name && mayAdd && tool("plus", "New key here", () => createKey(keyLabel(name)))}
      <${Menu} label="More actions" items=${rarer.filter(Boolean)} />
    </div>
    ${panel === "time" && html`<${Slider} prefix=${name} revision=${revision} onChange=${setRevision} />`}
    ${other !== null && html`<${OtherFolder} name=${name} other=${other} onChange=${setOther} />`}
    ${(size || !error) && table()}
    ${isKey && html`<h2>Key with the same name</h2><${KeyContent} name=${name} rights=${rights} />`}
  `;
}

/**
 * A button that shows only its icon where there is little room.
 * @param {import("../shared/icons.js").IconName} name @param {string} label @param {() => void} act
 * @param {boolean} [isExpanded] if it opens a panel
 */
function tool(name, label, act, isExpanded) {
  return html`<button title=${label} aria-expanded=${isExpanded} onClick=${act}>
    ${icon(name)}<span>${label}</span></button>`;
}

/**
 * A field for the folder to compare with. It suggests those beside this one, and begins with the first.
 * @param {{name: string, other: string, onChange: (other: string | ((typed: string) => string)) => void}} properties
 */
function OtherFolder({ name, other, onChange }) {
  const [siblings = []] = useAnswer(async (signal) => {
    const { entries } = await ask("level", { prefix: btoa(levelOf(atob(name).slice(0, -1))), flat: false }, signal);
    const found = entries.filter((each) => each.isLevel && each.name !== name).map((each) => keyLabel(each.name));
    if (!signal.aborted) onChange((typed) => typed || (found[0] ?? ""));
    return found;
  }, []);
  /** @param {string} label */
  const suggestion = (label) => html`<button onClick=${() => onChange(label)}>${label}</button>`;
  return html`<div class="time">
    <label><span>${icon("columns")} Compare with</span>
      <input list="siblings" spellcheck=${false} autocomplete="off" value=${other} onInput=${withValue(onChange)} />
    </label>
    <datalist id="siblings">${siblings.map((each) => html`<option value=${each} />`)}</datalist>
    <div class="jumps">${siblings.length > 1 && siblings.slice(0, SUGGESTED).map(suggestion)}</div>
  </div>`;
}
