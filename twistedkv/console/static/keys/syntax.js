// Colours JSON and YAML, and finds mistakes in JSON. Loaded with import(), because the parsers are large.
import { highlightCode, jsonParser, tagHighlighter, tags, yamlParser } from "codemirror/parsers";
import { html } from "../shared/html.js";

/** The parts of a text that have a colour. Each class has a variable of the same name in keys/style.css. */
export const PARTS = [
  { class: "code-name", tag: tags.propertyName },
  { class: "code-string", tag: [tags.string, tags.content] },
  { class: "code-literal", tag: [tags.literal, tags.keyword, tags.labelName, tags.typeName] },
  { class: "code-comment", tag: [tags.comment, tags.meta] },
];

export const HIGHLIGHTER = tagHighlighter(PARTS);

/** @param {string} text @param {"JSON" | "YAML"} kind @returns {Markup[]} */
export function coloured(text, kind) {
  /** @type {Markup[]} */
  const pieces = [];
  highlightCode(
    text,
    (kind === "JSON" ? jsonParser : yamlParser).parse(text),
    HIGHLIGHTER,
    (piece, part) => pieces.push(part ? html`<span style=${{ color: `var(--${part})` }}>${piece}</span>` : piece),
    () => pieces.push("\n"),
  );
  return pieces;
}

/** The offset of the first mistake in JSON. JSON.parse tells it only in some browsers. @param {string} text */
export function jsonMistake(text) {
  try {
    jsonParser.configure({ strict: true }).parse(text);
    return undefined;
  } catch (error) {
    const offset = String(error).match(/\d+$/);
    return offset ? Number(offset[0]) : undefined;
  }
}
