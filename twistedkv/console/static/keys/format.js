// Recognises what a value is, and formats it for reading and editing.

import { diffLines } from "diff/lib/diff/line.js";
import { messageOf } from "../server/request.js";
import { fromBytes, fromText, toBytes, toText } from "../shared/bytes.js";

const MAX_DIFF_MS = 2000; // then all lines count as changed
const MAX_YAML = 200_000; // characters; a longer value is shown as text
const BINARY = /[^\t-\r -\uffff]/; // control characters other than white space
const JSON_TOKENS = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

/** @typedef {"JSON" | "YAML" | "Text" | "Hex"} Kind */
/** @typedef {{text: string, line?: number}} Problem why a text is not of its kind; lines count from 1 */

/** The text of a value; null if it is binary. @param {string} value base64 */
export function readableText(value) {
  const text = toText(value);
  return text === null || BINARY.test(text) ? null : text;
}

/** The kinds as which a value can be shown, the best first. @param {string} value base64 @returns {Promise<Kind[]>} */
export async function kindsOf(value) {
  const text = readableText(value);
  if (text === null) return ["Hex"];
  if (/^\s*[{[]/.test(text) && !jsonError(text)) return ["JSON", "Text", "Hex"];
  const mayBeYaml = text.length < MAX_YAML && /^(---|\s*- |[^\s"'{[][^\n]*:(\s|$))/m.test(text) && text.includes("\n");
  return mayBeYaml && !(await yamlProblem(text)) ? ["YAML", "Text", "Hex"] : ["Text", "Hex"];
}

/** A value as text; as "Hex" if it is not UTF-8. @param {string} value base64 @param {Kind | ""} kind */
export function format(value, kind) {
  const text = toText(value);
  if (kind === "Hex" || text === null) return hexOf(toBytes(value));
  return kind === "JSON" && !jsonError(text) ? indented(text) : text;
}

/**
 * A value as a text field has it: with "\n" for each line break. JSON of several lines keeps its layout.
 * @param {string} value base64
 * @param {Kind | ""} kind
 */
export function editable(value, kind) {
  const text = toText(value) ?? "";
  return withNewlines(format(value, kind === "JSON" && !isOneLine(text) ? "Text" : kind));
}

/**
 * The value for an edited text. What was not edited keeps its spacing and its line breaks.
 * @param {string} text @param {Kind | ""} kind @param {string} before the value that was made {@link editable}; base64
 * @returns {string} base64
 */
export function parse(text, kind, before) {
  if (kind === "Hex")
    return fromBytes(Uint8Array.from(text.match(/[0-9a-f]{2}/gi) ?? [], (pair) => parseInt(pair, 16)));
  const old = toText(before) ?? "";
  const staysOneLine = kind === "JSON" && isOneLineJson(old) && !jsonError(text);
  return fromText(staysOneLine ? withSpacingOf(old, text) : withLineBreaksOf(old, text));
}

/**
 * Two values as texts that differ wherever the values differ. JSON of one line is indented, unless that would hide a
 * change of its spacing. Null is a key that does not exist.
 * @param {string | null} before base64 @param {string | null} after base64 @param {Kind} kind
 */
export function comparable(before, after, kind) {
  const [old, text] = [before, after].map((each) => toText(each ?? ""));
  let shownAs = /** @type {Kind} */ ("Text");
  if (kind === "Hex" || old === null || text === null) shownAs = "Hex";
  else if (kind === "JSON" && isOneLineJson(old) && isOneLineJson(text) && withSpacingOf(old, text) === text)
    shownAs = "JSON";
  return [before, after].map((each) => (each === null ? null : format(each, shownAs)));
}

/** Whether a text is JSON that the editor indents. @param {string} text */
export const isOneLineJson = (text) => isOneLine(text) && !jsonError(text);

/** @param {string} text */
const isOneLine = (text) => !text.trim().includes("\n");
/** @param {string} text */
const withNewlines = (text) => text.replace(/\r\n?/g, "\n");

/**
 * Restore the line breaks that a text field has replaced with "\n". Unchanged lines get their original line break, and
 * other lines get that of the first line.
 * @param {string} before
 * @param {string} edited
 */
export function withLineBreaksOf(before, edited) {
  const text = withNewlines(edited);
  if (!before.includes("\r")) return text;
  const lines = before.match(/[^\r\n]*(\r\n?|\n)|[^\r\n]+/g) ?? [];
  const usual = before.match(/\r?\n/)?.[0] ?? "\r";
  const parts = diffLines(withNewlines(before), text, { timeout: MAX_DIFF_MS });
  if (!parts) return text.replaceAll("\n", usual);
  let at = 0;
  const restored = parts.map(({ value, count, added, removed }) => {
    if (added) return value.replaceAll("\n", usual);
    at += count;
    return removed ? "" : lines.slice(at - count, at).join("");
  });
  return restored.join("");
}

/** Check an edited text. @param {Kind} kind @param {string} text @returns {Promise<Problem | null>} */
export async function problemOf(kind, text) {
  if (kind === "YAML") return yamlProblem(text);
  if (kind === "Hex") {
    const line = text.split("\n").findIndex((each) => /\S/.test(each.replace(/[0-9a-f]{2}/gi, ""))) + 1;
    return line ? { text: "Enter each byte as two hexadecimal digits.", line } : null;
  }
  const error = kind === "JSON" && jsonError(text);
  if (!error) return null;
  const offset = (await import("./syntax.js")).jsonMistake(text);
  if (offset === undefined) return { text: error };
  return {
    text: error.replace(/^JSON.parse( error)?: |( in JSON)? at (position|line) \d.*/gi, ""),
    line: text.slice(0, offset).split("\n").length,
  };
}

/** Why a text is not JSON; empty if it is. @param {string} text */
function jsonError(text) {
  try {
    JSON.parse(text);
    return "";
  } catch (error) {
    return messageOf(error);
  }
}

/** Why a text is not YAML with a structure. @param {string} text @returns {Promise<Problem | null>} */
async function yamlProblem(text) {
  const { loadAll, YAMLException } = await import("js-yaml");
  try {
    const hasStructure = loadAll(text).some((each) => typeof each === "object" && each);
    return hasStructure ? null : { text: "This is plain text, not a list or a mapping." };
  } catch (error) {
    if (error instanceof YAMLException && error.mark) return { text: error.reason, line: error.mark.line + 1 };
    return { text: messageOf(error) };
  }
}

/** Indent JSON without changing its numbers, which JavaScript could not keep if they are long. @param {string} text */
function indented(text) {
  const tokens = text.match(JSON_TOKENS) ?? [];
  let depth = 0;
  let result = "";
  tokens.forEach((token, at) => {
    const isEmpty = "}]".includes(token) && "{[".includes(tokens[at - 1]);
    if ("}]".includes(token)) depth -= 1;
    if (at && !isEmpty && ("}]".includes(token) || "{[,".includes(tokens[at - 1]))) result += `\n${"  ".repeat(depth)}`;
    result += token === ":" ? ": " : token;
    if ("{[".includes(token)) depth += 1;
  });
  return result;
}

/**
 * Undo {@link indented}. Unchanged tokens get the white space that they had, and others that of tokens like them.
 * @param {string} before valid JSON
 * @param {string} edited valid JSON
 */
function withSpacingOf(before, edited) {
  const old = before.match(JSON_TOKENS) ?? [];
  const tokens = edited.match(JSON_TOKENS) ?? [];
  const spaces = before.split(JSON_TOKENS); // before each token, and at the end
  /** What decides about the space before a token. @param {string[]} all @param {number} at */
  const placeOf = (all, at) => [all[at - 1], all[at]].map((each) => (/^[{}[\],:]/.test(each) ? each : "x")).join("");
  /** @type {Map<string, string>} */
  const usual = new Map();
  for (let at = old.length - 1; at > 0; at -= 1) usual.set(placeOf(old, at), spaces[at]);
  const afterSign = usual.get(",x") ?? usual.get(":x") ?? usual.get(":{") ?? usual.get(":[") ?? "";
  const origins = originsOf(old, tokens);
  /** @param {number} at */
  const spaceBefore = (at) => {
    if (at === 0) return spaces[0];
    const place = placeOf(tokens, at);
    const origin = origins[at] ?? (origins[at - 1] ?? Number.NaN) + 1;
    if (origin > 0 && origin < old.length && placeOf(old, origin) === place) return spaces[origin];
    return usual.get(place) ?? (",:".includes(tokens[at - 1]) ? (usual.get(`${tokens[at - 1]}x`) ?? afterSign) : "");
  };
  return tokens.map((token, at) => spaceBefore(at) + token).join("") + spaces[old.length];
}

/** For each unchanged token, its index among the old ones. @param {string[]} old @param {string[]} tokens */
function originsOf(old, tokens) {
  /** @type {(number | undefined)[]} */
  const origins = [];
  let at = 0;
  const parts = diffLines(`${old.join("\n")}\n`, `${tokens.join("\n")}\n`, { timeout: MAX_DIFF_MS }) ?? [];
  for (const { count, added, removed } of parts) {
    for (let each = 0; each < count && !removed; each += 1) origins.push(added ? undefined : at + each);
    if (!added) at += count;
  }
  return origins;
}

/** @param {Uint8Array} bytes */
function hexOf(bytes) {
  const pairs = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0"));
  const lines = [];
  for (let at = 0; at < pairs.length; at += 16) lines.push(pairs.slice(at, at + 16).join(" "));
  return lines.join("\n");
}

/**
 * Kubernetes stores its objects as protobuf.
 * @param {string} value base64
 * @returns {{kind: string, apiVersion: string, namespace: string, name: string} | null} null if it is no such object
 */
export function kubernetesObject(value) {
  const bytes = toBytes(value);
  if (fromBytes(bytes.subarray(0, 4)) !== btoa("k8s\0")) return null;
  try {
    const unknown = fieldsOf(bytes.subarray(4)); // runtime.Unknown: 1 typeMeta, 2 raw
    const type = fieldsOf(unknown[1]); // 1 apiVersion, 2 kind
    const meta = fieldsOf(fieldsOf(unknown[2])[1]); // ObjectMeta: 1 name, 3 namespace
    /** @param {Uint8Array} [field] */
    const text = (field) => new TextDecoder().decode(field ?? new Uint8Array());
    return { apiVersion: text(type[1]), kind: text(type[2]), name: text(meta[1]), namespace: text(meta[3]) };
  } catch {
    return null;
  }
}

/** The fields of a protobuf message that have a length, by their numbers. @param {Uint8Array} bytes */
function fieldsOf(bytes) {
  /** @type {Record<number, Uint8Array>} */
  const fields = {};
  let at = 0;
  const number = () => {
    let value = 0;
    for (let shift = 0; ; shift += 7) {
      const byte = bytes[at++];
      if (byte === undefined) throw new RangeError("incomplete message");
      value += (byte & 127) * 2 ** shift;
      if (byte < 128) return value;
    }
  };
  while (at < bytes.length) {
    const tag = number();
    const wireType = tag % 8;
    if (wireType === 2) {
      const size = number();
      fields[Math.floor(tag / 8)] ??= bytes.subarray(at, at + size);
      at += size;
    } else if (wireType === 0) {
      number();
    } else {
      at += wireType === 1 ? 8 : 4;
    }
  }
  return fields;
}
