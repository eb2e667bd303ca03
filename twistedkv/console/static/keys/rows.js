// The tree as screen readers and keyboards know it: https://www.w3.org/WAI/ARIA/apg/patterns/treeview/
import { useEffect, useRef, useState } from "preact/hooks";
import { addressOf, keyLabel } from "../shared/bytes.js";
import { focusOn, html } from "../shared/html.js";
import { icon } from "../shared/icons.js";
import { countLabel, durationLabel, sizeLabel } from "../shared/labels.js";
import { useSecondsLeft } from "../shared/leases.js";
import { cellDrafts, useDraftNames } from "./drafts.js";
import { Match } from "./search.js";
import { levelOf } from "./tree.js";

/** @import { Entry, EntryRow, KeyTree, MoreRow } from "./tree.js" */

const NARROW = matchMedia("(max-width: 760px)"); // as in style.css: what is selected replaces the tree

/**
 * Whether a level can be selected. A prefix that ends within a name, such as "b", has the address of a key.
 * @param {Entry} level
 */
const hasPage = (level) => level.name.endsWith("/");

/**
 * @param {{tree: KeyTree, selected: string, view?: string}} properties `selected` is a byte string, and `view` is the
 *   name of the view that shows it
 */
export function Rows({ tree, selected, view = "keys" }) {
  const rows = tree.rows();
  const entries = rows.filter((row) => row.kind === "entry");
  const list = useRef(/** @type {HTMLElement | null} */ (null));
  const [focused, setFocused] = useState(selected);
  const current = entries.find((row) => row.id === focused) ?? entries.find((row) => row.id === selected) ?? entries[0];
  /** @param {string} id */
  const find = (id) => list.current?.querySelector(`[data-id="${encodeURIComponent(id)}"]`);
  const drafts = [...useDraftNames(), ...cellDrafts.keys()].map(atob);
  /** A closed level stands for its keys. @param {EntryRow} row */
  const hasDraft = ({ entry, isOpen }) =>
    view === "keys" &&
    drafts.some((name) => name === entry.name || (entry.isLevel && !isOpen && name.startsWith(entry.name)));
  const hasSelected = entries.some((row) => row.id === selected);
  useEffect(() => {
    if (hasSelected) find(selected)?.scrollIntoView({ block: "nearest" });
  }, [selected, hasSelected]);

  useEffect(() => {
    // On a narrow screen, the link back to the tree had the focus, and is hidden now.
    if (!selected && focused && document.activeElement === document.body) focusOn(find(focused));
  }, [selected]);

  /** @param {EntryRow} [row] */
  const focus = (row) => {
    if (!row) return;
    setFocused(row.id);
    focusOn(find(row.id));
  };
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    if (!current) return;
    const at = entries.indexOf(current);
    const { entry, isOpen, parent } = current;
    /** @type {Record<string, () => void>} */
    const actions = {
      ArrowDown: () => focus(entries[at + 1]),
      ArrowUp: () => focus(entries[at - 1]),
      Home: () => focus(entries[0]),
      End: () => focus(entries.at(-1)),
      ArrowRight: () => entry.isLevel && (isOpen ? focus(entries[at + 1]) : tree.toggle(entry.name, true)),
      ArrowLeft: () => (isOpen ? tree.toggle(entry.name, false) : focus(entries.find((row) => row.id === parent))),
      Enter: () => select(current),
      " ": () => select(current),
    };
    if (!actions[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    event.stopPropagation();
    actions[event.key]();
  };
  /** @param {EntryRow} row */
  const select = ({ id, entry }) => {
    setFocused(id);
    if (entry.isLevel) tree.toggle(entry.name);
    if (!entry.isLevel || (hasPage(entry) && !NARROW.matches)) location.hash = addressOf(btoa(entry.name), view);
  };

  return html`<div class="tree" role="tree" aria-label="Keys" ref=${list} onKeyDown=${press}>
    ${rows.map((row) => {
      if (row.kind === "entry") {
        const properties = { row, isSelected: row.id === selected, isFocusable: row === current, view };
        return html`<${Row} key=${row.id} ...${properties} hasDraft=${hasDraft(row)} onSelect=${() => select(row)} />`;
      }
      if (row.kind === "more") return html`<${More} key=${row.id} row=${row} tree=${tree} />`;
      return html`<p key=${row.id} class=${row.kind} style=${{ "--depth": row.depth }}>${row.text}</p>`;
    })}
  </div>`;
}

/**
 * @param {{row: EntryRow, isSelected: boolean, isFocusable: boolean, hasDraft: boolean, view: string,
 *   onSelect: () => void}} properties
 */
function Row({ row, isSelected, isFocusable, hasDraft, view, onSelect }) {
  const { entry, parent, isOpen, depth } = row;
  const shown = keyLabel(btoa(entry.name.slice(levelOf(parent).length) || entry.name));
  const state = entry.isDeleted ? "is-deleted" : entry.changed ? "is-changed" : "";
  const stop = (/** @type {Event} */ event) => event.stopPropagation();
  return html`<div
    role="treeitem"
    class="row ${entry.isLevel ? "level" : "key"} ${state}"
    style=${{ "--depth": depth }}
    data-id=${encodeURIComponent(row.id)}
    tabindex=${isFocusable ? 0 : -1}
    aria-level=${depth}
    aria-posinset=${row.at + 1}
    aria-setsize=${row.of}
    aria-selected=${isSelected}
    aria-expanded=${entry.isLevel ? isOpen : undefined}
    onClick=${onSelect}
  >
    ${icon(entry.isLevel ? "folder" : "file")}
    <span class="name">${shown}</span>
    ${hasDraft && html`<span class="badge warning">Unsaved</span>`}
    ${entry.isLevel ? html`<${Size} size=${entry.size} />` : entry.lease && html`<${TimeLeft} lease=${entry.lease} />`}
    ${
      entry.isLevel &&
      hasPage(entry) &&
      html`
        <a class="open" href=${addressOf(btoa(entry.name), view)} aria-label="Open ${shown}" onClick=${stop}>
          ${icon("next")}</a>
      `
    }
    <${Match} entry=${entry} />
  </div>`;
}

/** @param {{size?: server.Size}} properties */
function Size({ size }) {
  if (!size) return null;
  const bytes = size.bytes !== null && html`<span class="bytes">, ${sizeLabel(size.bytes)}</span>`;
  return html`<span class="fact">${countLabel(size.count, "key")}${bytes}</span>`;
}

/** Counts down the time that a lease has left. @param {{lease: string}} properties */
export function TimeLeft({ lease }) {
  const seconds = useSecondsLeft(lease);
  if (seconds === undefined) return null;
  return html`<span class="fact">${seconds === null ? "expired" : `${durationLabel(seconds)} left`}</span>`;
}

/** Loads the next page when it comes into view. @param {{row: MoreRow, tree: KeyTree}} properties */
function More({ row, tree }) {
  const button = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    const observer = new IntersectionObserver(([seen]) => seen.isIntersecting && tree.load(row.prefix, true));
    if (button.current) observer.observe(button.current);
    return () => observer.disconnect();
  });
  const load = () => tree.load(row.prefix, true);
  return html`<button ref=${button} class="quiet more" style=${{ "--depth": row.depth }} onClick=${load}>
    Show more
  </button>`;
}
