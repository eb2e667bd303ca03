// What was deleted in a folder. One deletion is one entry, however many transactions it took.
import { useRef, useState } from "preact/hooks";
import { useKeyRights } from "../keys/rights.js";
import { Searched, useSearch } from "../overview/earlier.js";
import { addressBefore, when } from "../overview/live.js";
import { askAbout } from "../plans/confirm.js";
import { useJobs } from "../plans/jobs.js";
import { keyLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { countLabel } from "../shared/labels.js";
import { loadStyles } from "../shared/styles.js";

loadStyles("folder/deleted.css");

/**
 * @typedef {object} Properties
 * @property {string} prefix
 * @property {(revision: number) => void} onChange shows this folder as it was
 */

/** @param {Properties} properties */
export function Deleted({ prefix, onChange }) {
  const rights = useKeyRights();
  const lastJob = useRef(""); // it may have deleted keys, or brought them back
  lastJob.current = useJobs().findLast((each) => each.state !== "running")?.job ?? lastJob.current;
  /** @param {server.Deletion} deletion */
  const entry = (deletion) => {
    const { name, count, revision, lastRevision, names, isBack, isCut } = deletion;
    const before = Number(revision) - 1;
    const label = `${keyLabel(name) || "several folders"}${count > 1 ? `, ${countLabel(count, "key")}` : ""}`;
    const parameters = { prefix: deletion.prefix, revision: String(before), lastRevision, names, replaces: true };
    /** @param {import("../plans/confirm.js").FieldProperties<"bring-back">} properties */
    const Fields = ({ onChange }) => {
      /** @param {EventAt<HTMLInputElement>} event */
      const toggle = (event) => onChange({ ...parameters, replaces: !event.currentTarget.checked });
      return html`<label class="option"><input type="checkbox" onChange=${toggle} />Restore only missing keys</label>`;
    };
    const title = `Restore ${keyLabel(name) || "deleted keys"}`;
    const bringBack = () => askAbout({ stream: "bring-back", parameters, title, Fields });
    /** The address may be the present one, so the link alone would do nothing. @param {Event} event */
    const look = (event) => {
      if (name !== prefix || count === 1) return;
      event.preventDefault();
      onChange(before);
    };
    const action = isBack
      ? html`<span class="badge good">already restored</span>`
      : rights.mayChangeSome(deletion.prefix) &&
        html`<button aria-label="Restore ${label}" onClick=${bringBack}>Restore</button>`;
    return html`<li key="${revision} ${name}">
      <a href=${addressBefore(deletion)} title="View before deletion" onClick=${look}>${label}</a>
      ${when(deletion)} ${action}
      ${isCut && html`<p class="muted">This deletion may have started earlier and included more keys.</p>`}
    </li>`;
  };
  return html`<div class="deletions">
    <${Part} key=${prefix} prefix=${prefix} before="0" occasion=${lastJob.current} entry=${entry} />
  </div>`;
}

/**
 * The result of one search, followed by the next one if the user looks further.
 * @param {{prefix: string, before: string, occasion: string, entry: (deletion: server.Deletion) => Markup}} properties
 * @returns {Markup}
 */
function Part({ prefix, before, occasion, entry }) {
  const { answer, error, retry } = useSearch("deleted", { prefix, before }, occasion, [atob(prefix)]);
  const [goesOn, setGoesOn] = useState(false);
  const { changes = [], unlisted = 0, searched = undefined } = answer ?? {};
  const isEmpty = searched?.end && !changes.length && !goesOn;
  const part =
    searched?.end === "complete" ? (before === "0" ? "" : " before that") : " in the history searched so far";
  return html`
    ${changes.length > 0 && html`<ul>${changes.map(entry)}</ul>`}
    ${isEmpty && html`<p class="muted">No keys without a lease were deleted here${part}.</p>`}
    ${
      unlisted > 0 &&
      html`<p class="muted">Not listed: ${countLabel(unlisted, "smaller deletion")}. Open a folder for details.</p>`
    }
    ${
      goesOn && searched && !error
        ? html`<${Part} prefix=${prefix} before=${searched.oldest} occasion=${occasion} entry=${entry} />`
        : html`<${Searched} searched=${searched} error=${error} onRetry=${retry} onFurther=${() => setGoesOn(true)} />`
    }`;
}
