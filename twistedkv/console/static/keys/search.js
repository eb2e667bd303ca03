// What the tree shows of a search: where it looks, how far it is, and what it has found in a value.
import { focusOn, html } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, numberLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";

/** @import { Entry, KeyTree } from "./tree.js" */

/** @param {{tree: KeyTree, isAnywhere: boolean, setAnywhere: (isAnywhere: boolean) => void}} properties */
export function SearchState({ tree, isAnywhere, setAnywhere }) {
  const top = tree.levels.get(tree.root);
  const { progress, isStopped } = top ?? {};
  const isEmpty = top && !progress && !top.entries.length && !top.error;
  let status = isEmpty ? "No keys have this prefix." : "Keys with this prefix";
  if (tree.words) {
    const found = `${countLabel(top?.entries.length ?? 0, "key")} found${top?.hasMore || progress ? " so far" : ""}`;
    status = progress && !isStopped ? "Searching names and values…" : found;
  }
  const advice = tree.words
    ? "Every word must appear in the key's name or value. Try fewer or shorter words."
    : html`Press <kbd>Enter</kbd> to search inside all names and values.`;
  return html`<p class="scope">
      <span role="status">${status}</span>
      <button onClick=${() => setAnywhere(!isAnywhere)}>
        ${isAnywhere ? "Search by prefix only" : html`${icon("search")}Search names and values`}
      </button>
    </p>
    ${
      progress &&
      html`<p class="scope">
        <progress aria-label="Keys read" value=${progress.read} max=${progress.of || 1}></progress>
        ${numberLabel(progress.read)} of ${countLabel(progress.of, "key")} read
        <button onClick=${() => (isStopped ? tree.search(true) : tree.cancelSearch())}>
          ${isStopped ? "Resume" : "Cancel"}
        </button>
      </p>`
    }
    ${
      top?.isIncomplete &&
      html`<p class="scope">
        <span role="status">Keys have changed, so others may match now.</span>
        <button onClick=${() => tree.search(false)}>Search again</button>
      </p>`
    }
    ${isEmpty && emptyState("search", advice)}`;
}

/** Keeps the tree from selecting the line whose button is pressed. @param {EventAt<HTMLElement>} event */
function keepForButton(event) {
  const isUse = !(event instanceof KeyboardEvent) || ["Enter", " "].includes(event.key);
  if (!isUse || !(event.target instanceof Element && event.target.closest("button"))) return;
  event.stopPropagation();
  // The button disappears, and the focus would be lost with it.
  if (event.type === "click") focusOn(event.currentTarget.closest("[role=treeitem]"));
}

/** The piece of a value in which words were found, below the name of its key. @param {{entry: Entry}} properties */
export function Match({ entry }) {
  if (!entry.piece?.length) return null;
  const marked = entry.piece.map((text, at) => (at % 2 ? html`<mark>${text}</mark>` : text));
  return html`<span class="match" onClick=${keepForButton} onKeyDown=${keepForButton}>
    <${Secret} name=${btoa(entry.name)} isSecret=${entry.isSecret}>${marked}<//>
  </span>`;
}
