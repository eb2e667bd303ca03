// Two texts side by side, or one below the other on a narrow screen. Different texts never look the same.

import { diffLines } from "diff/lib/diff/line.js";
import { useMemo } from "preact/hooks";
import { html } from "../shared/html.js";
import { countLabel } from "../shared/labels.js";

const CONTEXT = 3; // unchanged lines that are shown around a difference
const LONGEST_MS = 500; // then all that is left counts as changed
const MAX_LINES = 500; // that differ; nobody reads more, and browsers are slow with long tables
const LONG_LINE = 300; // characters; of a longer line, only the parts that differ are shown
const NEAR = 80; // characters beside such a part
const HALF_PART = 1000; // characters at each end of a part
const MAX_PARTS = 20; // of a line

const INVISIBLE = /((?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800])/u;
const SPACE_OR_INVISIBLE = /([\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800])/u;
const NOT_PLAIN = /([^!-~])/u;
/** @type {Record<string, string>} */
const SIGNS = { " ": "·", "\t": "→", "\r": "␍", "\n": "↵" };

/** @typedef {{left: string[], right: string[], isEqual: boolean}} Block lines, with their ends */
/** @typedef {{left: string, right: string}} Part of two lines */

/** @param {string} before @param {string} after @param {number} deadline in the time of `performance` */
function blocksOf(before, after, deadline) {
  /** @param {{value: string}} part */
  const lines = (part) => part.value.match(/[^\n]*\n|[^\n]+/g) ?? [];
  const timeout = deadline - performance.now();
  /** @type {{value: string, added?: boolean, removed?: boolean}[]} */
  const parts = (timeout > 0 && diffLines(before, after, { timeout })) || roughParts(before, after);
  /** @type {Block[]} */
  const blocks = [];
  for (const part of parts.filter((each) => each.value)) {
    const last = blocks.at(-1);
    if (part.added && last && !last.isEqual && !last.right.length) last.right = lines(part);
    else if (part.added || part.removed)
      blocks.push({ left: part.removed ? lines(part) : [], right: part.added ? lines(part) : [], isEqual: false });
    else blocks.push({ left: lines(part), right: lines(part), isEqual: true });
  }
  return blocks;
}

/** All from the first line that differs counts as changed. @param {string} before @param {string} after */
function roughParts(before, after) {
  const [head] = narrowed(before, after);
  const start = head.left.lastIndexOf("\n") + 1;
  return [
    { value: before.slice(0, start) },
    { value: before.slice(start), removed: true },
    { value: after.slice(start), added: true },
  ];
}

/** The common beginning, what differs, and the common end. @param {string} left @param {string} right */
function narrowed(left, right) {
  const length = Math.min(left.length, right.length);
  let head = 0;
  while (head < length && left[head] === right[head]) head += 1;
  if (/[\ud800-\udbff]/.test(left.charAt(head - 1))) head -= 1; // half of a character
  let tail = 0;
  while (head + tail < length && left.at(-1 - tail) === right.at(-1 - tail)) tail += 1;
  if (/[\udc00-\udfff]/.test(left.charAt(left.length - tail))) tail -= 1;
  /** @param {(line: string) => string} cut */
  const part = (cut) => ({ left: cut(left), right: cut(right) });
  return [
    part((line) => line.slice(0, head)),
    part((line) => line.slice(head, line.length - tail)),
    part((line) => line.slice(line.length - tail)),
  ];
}

/**
 * Two lines in parts, of which every second one differs. Long lines are compared field by field.
 * @param {string} left @param {string} right @param {number} deadline
 */
function partsOf(left, right, deadline) {
  const [head, middle, tail] = narrowed(left, right);
  const hasFields = Math.min(middle.left.length, middle.right.length) > NEAR && !/\n/.test(middle.left + middle.right);
  if (!hasFields) return [head, middle, tail];
  const parts = [head];
  /** @param {string} same */
  const extend = (same) => {
    const text = parts[parts.length - 1].left + same;
    parts[parts.length - 1] = { left: text, right: text };
  };
  /** @param {string[]} fields */
  const joined = (fields) => fields.join("").replaceAll("\n", "");
  for (const block of blocksOf(middle.left.replaceAll(",", ",\n"), middle.right.replaceAll(",", ",\n"), deadline)) {
    const [same, differing, rest] = narrowed(joined(block.left), joined(block.right));
    extend(same.left);
    if (differing.left !== differing.right) parts.push(differing, rest);
  }
  extend(tail.left);
  return parts;
}

/**
 * Null is a key that does not exist.
 * @param {{before: string | null, after: string | null, titles: [string, string]}} properties
 */
export function Difference({ before, after, titles }) {
  const rows = useMemo(() => (before === after ? null : rowsOf(before ?? "", after ?? "")), [before, after]);
  if (!rows) return html`<p class="empty">No differences.</p>`;
  /** @param {string | null} text */
  const state = (text) => (text === null ? " (does not exist)" : text === "" ? " (empty)" : "");
  const heads = [before, after].map((text, at) => titles[at] + state(text));
  return html`<table class="difference">
    <thead><tr><th scope="col">${heads[0]}</th><th scope="col">${heads[1]}</th></tr></thead>
    <tbody>${rows.length ? rows : noteRow(heads.join(", "))}</tbody>
  </table>`;
}

/** @param {string} before @param {string} after */
function rowsOf(before, after) {
  const blocks = blocksOf(before, after, performance.now() + LONGEST_MS);
  const deadline = performance.now() + LONGEST_MS;
  const rows = [];
  let room = MAX_LINES;
  for (const [at, { left, right, isEqual }] of blocks.entries()) {
    if (isEqual) {
      rows.push(...equalRows(left, at === 0 ? 0 : CONTEXT, at === blocks.length - 1 ? 0 : CONTEXT));
      continue;
    }
    const length = Math.max(left.length, right.length);
    for (let line = 0; line < Math.min(length, room); line += 1)
      rows.push(changedRow(left[line], right[line], deadline));
    room -= length;
    if (room < 0) {
      const later = blocks.slice(at + 1).filter((each) => !each.isEqual);
      const count = later.reduce((sum, each) => sum + Math.max(each.left.length, each.right.length), -room);
      return [...rows, noteRow(`${countLabel(count, "more changed line")} not shown`)];
    }
  }
  return rows;
}

/** @param {string[]} lines @param {number} head how many are shown at the start @param {number} tail and at the end */
function equalRows(lines, head, tail) {
  /** @param {string} line */
  const row = (line) => {
    const text = shortened(line.replace(/\r?\n$/, ""), LONG_LINE, 0);
    return html`<tr class="equal"><td class="removed">${text}</td><td class="added">${text}</td></tr>`;
  };
  const hidden = lines.length - head - tail;
  if (hidden < 2) return lines.map(row);
  return [
    ...lines.slice(0, head).map(row),
    noteRow(countLabel(hidden, "unchanged line")),
    ...lines.slice(lines.length - tail).map(row),
  ];
}

/** @param {string} text */
const noteRow = (text) => html`<tr class="hidden"><td colspan="2">${text}</td></tr>`;

/** @param {string | undefined} left @param {string | undefined} right @param {number} deadline */
function changedRow(left, right, deadline) {
  const parts = left !== undefined && right !== undefined && partsOf(left, right, deadline);
  /** @param {string | undefined} line @param {keyof Part} side @param {string} kind */
  const cell = (line, side, kind) =>
    line === undefined
      ? html`<td class="missing"></td>`
      : html`<td class=${kind}>${parts ? markedLine(parts, side) : wholeLine(line)}</td>`;
  return html`<tr class="changed">${cell(left, "left", "removed")}${cell(right, "right", "added")}</tr>`;
}

/** A line that only one side has. @param {string} line */
function wholeLine(line) {
  const text = shortened(line === "\n" ? line : line.replace(/\n$/, ""), HALF_PART, HALF_PART);
  const end = text.trimEnd().length;
  return [revealed(text.slice(0, end), INVISIBLE), revealed(text.slice(end), SPACE_OR_INVISIBLE)];
}

/** @param {Part[]} parts @param {keyof Part} side */
function markedLine(parts, side) {
  const shown = parts.slice(0, 2 * MAX_PARTS + 1);
  const isLong = parts.reduce((sum, each) => sum + Math.max(each.left.length, each.right.length), 0) > LONG_LINE;
  const pieces = shown.map((part, at) => {
    if (at % 2) return part[side] && html`<mark>${markedPart(part, side)}</mark>`;
    const isLast = at === shown.length - 1;
    const text = isLast ? part[side].replace(/\r?\n$/, "") : part[side];
    return isLong ? shortened(text, at === 0 ? 0 : NEAR, isLast ? 0 : NEAR) : text;
  });
  const more = (parts.length - shown.length) / 2;
  return [pieces, more > 0 && html` <small class="sign">${countLabel(more, "more difference")}</small>`];
}

/** @param {Part} part @param {keyof Part} side */
function markedPart(part, side) {
  const { left, right } = part;
  const text = shortened(part[side], HALF_PART, HALF_PART);
  // For example an accent as a character of its own, or a Cyrillic letter in place of a Latin one.
  const isAscii = [left, right].map((each) => !/[^\0-\x7f]/.test(each));
  const isSwapped = left.length === right.length && left.length <= 2 && isAscii[0] !== isAscii[1];
  if (isSwapped || left.normalize("NFKC") === right.normalize("NFKC")) return revealed(text, NOT_PLAIN);
  const isSpacing = left.replace(/\s/g, "") === right.replace(/\s/g, "");
  const end = isSpacing ? 0 : text.trimEnd().length;
  return [revealed(text.slice(0, end), INVISIBLE), revealed(text.slice(end), SPACE_OR_INVISIBLE)];
}

/** A sign replaces each character that the pattern captures. @param {string} text @param {RegExp} pattern */
function revealed(text, pattern) {
  /** @param {string} character */
  const code = (character) => `U+${character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0")}`;
  return text
    .split(pattern)
    .map((each, at) => (at % 2 ? html`<small class="sign">${SIGNS[each] ?? code(each)}</small>` : each));
}

/** @param {string} text @param {number} head characters that are kept at the start @param {number} tail and the end */
function shortened(text, head, tail) {
  const hidden = text.length - head - tail;
  if (hidden <= 0) return text;
  const omission = head && tail ? `…(${countLabel(hidden, "character")})…` : "…";
  return text.slice(0, head) + omission + text.slice(head + hidden);
}
