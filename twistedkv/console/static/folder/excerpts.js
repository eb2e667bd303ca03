// A value beside another one, shown from where the two begin to differ.
import { html } from "../shared/html.js";
import { sizeLabel } from "../shared/labels.js";
import { isWhole, shortValue, textOf } from "./rows.js";

const FITS = 72; // characters that even a narrow cell has room for
const CONTEXT = 24; // characters before the difference, if the beginning is left out
const MAX_WORD = 12; // characters by which a mark grows at each end to cover whole words

const isInWord = (/** @type {string | undefined} */ character) => /[\p{L}\p{N}\p{M}]/u.test(character ?? "");

/** Where the word that reaches a position begins, unless it is long. @param {string[]} text @param {number} at */
function wordStart(text, at) {
  let start = at;
  while (isInWord(text[start - 1])) start -= 1;
  return at - start > MAX_WORD ? at : start;
}

/**
 * How many characters two texts have in common at their beginning, without the part of a word that differs later.
 * @param {string[]} one @param {string[]} other
 */
function commonLength(one, other) {
  let length = 0;
  while (length < one.length && one[length] === other[length]) length += 1;
  return isInWord(one[length]) || isInWord(other[length]) ? wordStart(one, length) : length;
}

/** Line ends get a sign, and so do spaces and tabs if there is nothing else. @param {string} text */
function withSigns(text) {
  const spaced = text.trim() ? text : text.replaceAll(" ", "·").replaceAll("\t", "→");
  return spaced.replaceAll("\r", "␍").replaceAll("\n", "↵");
}

/**
 * A value with the part marked that differs from the other value.
 * @param {server.Cell | null} cell
 * @param {server.Cell | null} otherCell must have another value
 */
export function comparedValue(cell, otherCell) {
  const [text, otherText] = [cell, otherCell].map((each) => each && textOf(each));
  if (!cell || !otherCell || !text || !otherText) return shortValue(cell);
  const isHidden =
    (!isWhole(cell) && otherText.startsWith(text)) || (!isWhole(otherCell) && text.startsWith(otherText));
  if (isHidden) {
    const same = sizeLabel(Math.min(atob(cell.start).length, atob(otherCell.start).length));
    return html`<span class="same-start">${shortValue(cell)}</span>
      <span class="fact">${sizeLabel(cell.bytes)}; differs after the first ${same}</span>`;
  }
  const [own, other] = [[...text], [...otherText]];
  const start = commonLength(own, other);
  const areWhole = isWhole(cell) && isWhole(otherCell);
  const end = own.length - (areWhole ? commonLength(own.slice(start).reverse(), other.slice(start).reverse()) : 0);
  if (start === 0 && end === own.length) return shortValue(cell);
  const isLate = start > 2 * CONTEXT && Math.max(own.length, other.length) > FITS;
  const first = isLate ? wordStart(own, start - CONTEXT) : 0;
  const before = `${first ? "…" : ""}${own.slice(first, start).join("")}`;
  const marked = withSigns(own.slice(start, end).join(""));
  const after = `${own.slice(end).join("")}${isWhole(cell) ? "" : "…"}`;
  return html`<span class="short-value">${before}<mark>${marked}</mark>${after}</span>`;
}
