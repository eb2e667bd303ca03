// Shows what would change before many keys are changed.
import { useEffect, useState } from "preact/hooks";
import { readingLabel } from "../keys/changing.js";
import { isAborted, messageOf } from "../server/request.js";
import { keyLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { countLabel, numberLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { shortValue } from "./rows.js";

const SETTLE_MS = 200; // without typing, before the server is asked; an import sends the whole file each time

/** @param {{changes: server.Row[]}} properties the names are whole keys */
export function ChangeList({ changes }) {
  /** @param {string} name @param {server.Cell | null} cell @param {string} kind @param {string} title */
  const side = (name, cell, kind, title) => html`<td class=${cell ? kind : ""} data-title=${title}>
    <${Secret} name=${cell ? name : ""} value=${cell?.start} bytes=${cell?.bytes}>${shortValue(cell)}<//></td>`;
  return html`<div class="change-list" tabindex="0" role="group" aria-label="Changes"><table class="folder sides">
    <thead><tr><th scope="col">Key</th><th scope="col">Now</th><th scope="col">Afterwards</th></tr></thead>
    <tbody>${changes.map(
      ({ name, left, right }) => html`<tr key=${name}>
        <th scope="row">${keyLabel(name)}</th>
        ${side(name, left, "removed", "Now")}${side(name, right, "added", "After")}
      </tr>`,
    )}</tbody>
  </table></div>`;
}

/**
 * Asks the server what a stream would do, and shows that.
 * @param {object} properties
 * @param {(signal: AbortSignal) => AsyncIterable<server.Progress | server.Plan>} properties.read
 * @param {unknown[]} properties.inputs `read` is called again when one of them changes
 * @param {(plan: server.Plan | null, error: string) => void} properties.onPlan gets null while there is none
 * @param {string} properties.skipped why keys may be left out
 */
export function Plan({ read, inputs, onPlan, skipped }) {
  const [state, setState] = useState(/** @type {server.Plan | Error | string} */ (""));
  useEffect(() => {
    const request = new AbortController();
    /** @param {typeof state} news */
    const show = (news) => {
      setState(news);
      onPlan(typeof news === "object" && "changes" in news ? news : null, news instanceof Error ? news.message : "");
    };
    show("Comparing…");
    (async () => {
      await new Promise((resolve) => setTimeout(resolve, SETTLE_MS));
      for await (const line of read(request.signal)) show("changes" in line ? line : readingLabel(line));
    })().catch((failure) => isAborted(failure) || show(new Error(messageOf(failure))));
    return () => request.abort();
  }, inputs);
  if (typeof state === "string") return html`<p class="empty" role="status">${state}</p>`;
  if (state instanceof Error) return html`<p class="error" role="alert">${state.message}</p>`;
  const counts = /** @type {const} */ ([
    [state.created, "created", "good"],
    [state.changed, "changed", "warning"],
    [state.deleted, "deleted", "danger"],
    [state.same, "unchanged", ""],
  ]);
  const hidden = state.created + state.changed + state.deleted - state.changes.length;
  return html`
    <p role="status">
      ${!state.changes.length && "Nothing would change. "}
      ${counts.map(([count, text, kind]) =>
        count ? html`<span class="badge ${kind}">${numberLabel(count)} ${text}</span> ` : null,
      )}
    </p>
    ${state.changes.length > 0 && html`<${ChangeList} changes=${state.changes} />`}
    ${hidden > 0 && html`<p class="muted">The list has only the first ${countLabel(state.changes.length, "key")}.</p>`}
    ${state.skipped > 0 && html`<p>Leaves out ${countLabel(state.skipped, "key")} ${skipped}.</p>`}
    ${
      state.transactions > 1 &&
      html`<p>This takes ${numberLabel(state.transactions)} transactions, so others can see a part of the change.</p>`
    }`;
}

/** The plan that the user confirms. @param {server.Plan | null} plan */
export function checked(plan) {
  if (!plan) throw new Error("There is no preview of the changes yet.");
  return plan;
}
