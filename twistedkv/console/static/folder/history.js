// The changes in a folder, newest first, with their authors and messages. An import is one entry.
import { useState } from "preact/hooks";
import { useLive } from "../overview/live.js";
import { ask } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { addressOf, keyLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { clockLabel, countLabel, sentence } from "../shared/labels.js";

/** @param {server.ChangedKey} key */
const changedKey = ({ name, change }) =>
  html`<p class="key"><span class="muted">${change}</span><a href=${addressOf(name)}>${keyLabel(name)}</a></p>`;

/** @typedef {{prefix: string, onShow: (revision: number) => void}} Properties */

/** @param {Properties} properties */
export function FolderHistory({ prefix, onShow }) {
  const read = (/** @type {AbortSignal} */ signal) => ask("folder-history", { prefix, before: "0" }, signal);
  const [page, error] = useLive(read, { prefixes: [atob(prefix)], rest: 10 });
  return html`<${Page} prefix=${prefix} page=${page} error=${error} onShow=${onShow} />`;
}

/** @param {Properties & {before: string}} properties @returns {Markup} */
function EarlierPage({ prefix, before, onShow }) {
  const [page, error] = useAnswer((signal) => ask("folder-history", { prefix, before }, signal), [before]);
  return html`<${Page} prefix=${prefix} page=${page} error=${error} onShow=${onShow} />`;
}

/**
 * One page, followed by the next one if the user asks for it.
 * @param {Properties & {page?: server.FolderHistory, error: string}} properties
 */
function Page({ prefix, page, error, onShow }) {
  const [goesOn, setGoesOn] = useState(false);
  if (error) return html`<p class="error" role="alert">${sentence(error)}</p>`;
  if (!page) return html`<p class="empty" role="status">Loading history…</p>`;
  /** @param {server.FolderChange} change */
  const entry = ({ revisions, time, author, message, keys, count, isPartial }) => html`<li key=${revisions[0]}>
    <p><button class="quiet" title="View the folder as it was" disabled=${isPartial}
      onClick=${() => onShow(Number(revisions.at(-1)))}>
      ${revisions.length > 1 ? "Revisions" : "Revision"} ${revisions.join("–")}</button>
      <span class="muted">${time ? clockLabel(time) : ""}</span><strong class="author">${author}</strong></p>
    ${message && html`<p class="message">${message}</p>`}
    ${keys.map(changedKey)}
    ${count > keys.length && html`<p class="muted">and ${countLabel(count - keys.length, "more key")}</p>`}
    ${isPartial && html`<p class="muted">This list may be incomplete.</p>`}
  </li>`;
  const earlier = goesOn
    ? html`<${EarlierPage} prefix=${prefix} before=${page.next} onShow=${onShow} />`
    : html`<button onClick=${() => setGoesOn(true)}>Show earlier changes</button>`;
  const end = page.compacted ? `Revisions before ${page.compacted} have been compacted.` : "The history starts here.";
  return html`<ul class="folder-history">${page.changes.map(entry)}</ul>
    ${page.next ? earlier : html`<p class="empty">${end}</p>`}`;
}
