// Ranges of keys in permissions, as etcd's API has them and as people read them.
import { keyLabel, prefixEnd, typedKey } from "../shared/bytes.js";
import { html } from "../shared/html.js";

const NO_END = btoa("\0"); // as range_end: all keys from the first one on
const KINDS = { READ: "Read", WRITE: "Write", READWRITE: "Read and write" };

/** The ways to say which keys are meant. */
export const SCOPES = {
  prefix: "all keys that start with",
  key: "a single key",
  range: "a range of keys",
  from: "all keys from a given key on",
  all: "all keys",
};

/**
 * The range in a request. The API has no empty key, so all keys begin at "\0".
 * @param {string} scope a key of {@link SCOPES}
 * @param {string} first @param {string} end as typed
 * @returns {{key: string, range_end: string}} base64
 */
export function rangeOf(scope, first, end = "") {
  if (scope === "all" || (scope === "prefix" && !first)) return { key: NO_END, range_end: NO_END };
  const key = typedKey(first);
  const rangeEnd = { prefix: prefixEnd(key), range: typedKey(end), from: NO_END }[scope] ?? "";
  if (scope === "range" && atob(rangeEnd) <= atob(key)) throw new Error("The range ends before its first key.");
  return { key, range_end: rangeEnd };
}

/** The keys of a range. @param {{range: etcd.Range}} properties */
export function RangeLabel({ range }) {
  const { key = "", range_end: end = "" } = range;
  /** @param {string} name */
  const code = (name) => html`<code>${keyLabel(name)}</code>`;
  if (!end) return html`the key ${code(key)}`;
  if (end === NO_END && (!key || key === NO_END)) return SCOPES.all;
  if (end === prefixEnd(key)) return html`${SCOPES.prefix} ${code(key)}`;
  if (end === NO_END) return html`all keys from ${code(key)} on`;
  return html`all keys from ${code(key)} up to, but not including, ${code(end)}`;
}

/** A permission. Its kind is missing in JSON if it is READ. @param {{permission: etcd.Permission}} properties */
export function PermissionLabel({ permission }) {
  return html`${KINDS[permission.permType ?? "READ"]} <${RangeLabel} range=${permission} />`;
}
