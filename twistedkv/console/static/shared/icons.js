// Small line drawings that take the colour and size of the text beside them. Screen readers skip them.
import { html } from "./html.js";

const CIRCLE = "M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 0 0 0-12.5";
const TRAY = "M2.5 10.5v3h11v-3";

/** Paths in a square of 16. */
const PATHS = {
  archive: "M2 2.5h12v3H2zM3 5.5v8h10v-8M6.5 8.5h3",
  check: "M3 8.5l3.5 3.5L13 4.5",
  clock: `${CIRCLE}M8 4.5V8l2.5 1.5`,
  columns: "M2 2.5h12v11H2zM8 2.5v11",
  copy: "M5.5 5.5h8v8h-8zM10.5 3.5v-1h-8v8h1",
  copyTo: "M8.5 4.5v-2h-6v11h6v-2M6 8h8M11.5 5.5L14 8l-2.5 2.5",
  download: `${TRAY}M8 2v8M5 7l3 3l3-3`,
  eye: "M1.5 8q6.5-8.5 13 0q-6.5 8.5-13 0M8 6.25a1.75 1.75 0 1 0 0 3.5a1.75 1.75 0 0 0 0-3.5",
  file: "M3.5 1.75h6l3 3v9.5h-9zM6 8h4M6 11h4",
  folder: "M1.75 3h4.5l1.5 2h6.5v8H1.75z",
  gauge: "M3.2 13a6.25 6.25 0 1 1 9.6 0zM8 10l2.75-3.75",
  help: `${CIRCLE}M6.25 6.5a1.75 1.75 0 1 1 2.5 1.6q-.75.4-.75 1.1M8 11.4v.1`,
  history: "M2.25 8a5.75 5.75 0 1 0 1.75-4.1L2.25 5.6M2.25 2.5v3.1h3.1M8 5v3l2.25 1.5",
  key: "M5 8a2.75 2.75 0 1 0 0 5.5a2.75 2.75 0 0 0 0-5.5M7 8.75L13.25 2.5M11 4.75l2 2",
  list: "M2.5 4h.1M2.5 8h.1M2.5 12h.1M5.5 4h8M5.5 8h8M5.5 12h8",
  lock: "M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2",
  leave: "M6.5 2.5h-4v11h4M6.5 8h7M10.5 5l3 3l-3 3",
  moon: "M13.5 9.5A6 6 0 1 1 6.5 2.5a5 5 0 0 0 7 7",
  more: [3, 8, 13].map((x) => `M${x} 7.4a.6 .6 0 1 0 0 1.2a.6 .6 0 0 0 0-1.2`).join(""),
  next: "M6 3.5L10.5 8L6 12.5",
  pencil: "M2.5 13.5l.75-3L11 2.75L13.25 5L5.5 12.75zM9.5 4.25l2.25 2.25",
  plus: "M8 3v10M3 8h10",
  previous: "M10 3.5L5.5 8l4.5 4.5",
  pulse: "M1.5 8h3l2-5l3 10l2-5h3",
  rename: "M8.5 4.5h-7v7h7M13.5 4.5h1v7h-1M11 2.5v11M9.5 2.5h3M9.5 13.5h3",
  search: "M7 2.5a4.5 4.5 0 1 0 0 9a4.5 4.5 0 0 0 0-9M10.25 10.25L14 14",
  server: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.1M4.5 11.25h.1",
  services: "M6 1.75h4v3.5H6zM1.75 10.75h4v3.5h-4zM10.25 10.75h4v3.5h-4zM8 5.25V8M3.75 10.75V8h8.5v2.75",
  shield: "M8 1.75l5.25 2V8q0 4.25-5.25 6.25Q2.75 12.25 2.75 8V3.75z",
  trash: "M2.5 4h11M6 4V2h4v2M4 4l.5 10h7L12 4",
  undo: "M5.5 2.5l-3 3l3 3M2.5 5.5h7a4 4 0 0 1 0 8H6",
  upload: `${TRAY}M8 10V2M5 5l3-3l3 3`,
  user: "M8 2a2.75 2.75 0 1 0 0 5.5a2.75 2.75 0 0 0 0-5.5M2.75 14q0-4.25 5.25-4.25T13.25 14",
  warning: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}

/** Stands in for a list without entries, and says what to do. @param {IconName} name @param {Markup} content */
export function emptyState(name, content) {
  return html`<div class="empty-state">${icon(name)}<div>${content}</div></div>`;
}
