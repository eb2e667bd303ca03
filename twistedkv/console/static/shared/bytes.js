// Keys and values are bytes. The page keeps them as base64, as the server sends them, and shows them as text.

const ENCODER = new TextEncoder();
const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
// Characters that cannot be seen or told apart. A space is visible only between two characters of the same folder name.
const HIDDEN = /[\p{Cc}\p{Cf}]|[^\S \u3000]|(?<![^\s/])\s|\s(?![^\s/])|\\(?=x[0-9a-fA-F]{2})/gu;

/** @param {string} byte a character up to \xff */
const toHex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
/** @param {string} digits */
const fromHex = (digits) => String.fromCharCode(parseInt(digits, 16));
/** @param {string} bytes */
const escapeBytes = (bytes) => bytes.replace(/./gs, (byte) => `\\x${toHex(byte)}`);

/** @param {string} base64 @returns {Uint8Array} */
export function toBytes(base64) {
  const characters = atob(base64);
  const bytes = new Uint8Array(characters.length);
  for (let at = 0; at < bytes.length; at += 1) bytes[at] = characters.charCodeAt(at); // Uint8Array.from is much slower
  return bytes;
}

/** @param {Uint8Array} bytes @returns {string} base64 */
export function fromBytes(bytes) {
  const parts = [];
  for (let start = 0; start < bytes.length; start += 0x8000) {
    parts.push(String.fromCharCode(...bytes.subarray(start, start + 0x8000)));
  }
  return btoa(parts.join(""));
}

/** @param {string} text @returns {string} base64 of its UTF-8 */
export function fromText(text) {
  return fromBytes(ENCODER.encode(text));
}

/** @param {string} base64 @returns {string | null} the text; null if it is not UTF-8 */
export function toText(base64) {
  try {
    return DECODER.decode(toBytes(base64));
  } catch {
    return null;
  }
}

/**
 * A key as readable text, with invisible bytes escaped like \x00. {@link typedKey} is the reverse.
 * @param {string} base64
 */
export function keyLabel(base64) {
  const text = toText(base64);
  if (text === null)
    return atob(base64)
      .replace(HIDDEN, escapeBytes)
      .replace(/[^ -~]/g, escapeBytes);
  return nameLabel(text);
}

/** The same for a name that is text, such as that of a user. @param {string} text */
export function nameLabel(text) {
  return text.replace(HIDDEN, (hidden) => escapeBytes(atob(fromText(hidden))));
}

/** The key for a label, or for what somebody has typed. @param {string} text @returns {string} base64 */
export function typedKey(text) {
  return btoa(atob(fromText(text)).replace(/\\x([0-9a-fA-F]{2})/g, (_, digits) => fromHex(digits)));
}

/**
 * The end of the range of all keys that start with `prefix`, as etcd's API wants it.
 * @param {string} prefix base64 @returns {string} base64
 */
export function prefixEnd(prefix) {
  const bytes = atob(prefix).replace(/\xff+$/, "");
  return btoa(bytes ? bytes.slice(0, -1) + String.fromCharCode(bytes.charCodeAt(bytes.length - 1) + 1) : "\0");
}

/**
 * The address of a key, or of a level, which ends with "/".
 * @param {string} name base64 @param {string} view the name of the view that shows it @returns {string}
 */
export function addressOf(name, view = "keys") {
  return `#/${view}/${atob(name).replace(/[^\w./~:@-]/g, (byte) => `%${toHex(byte)}`)}`;
}

/** @param {string} path what follows "#/keys/" in an address @returns {string} base64 of the name */
export function fromAddress(path) {
  return btoa(path.replace(/%([0-9A-Fa-f]{2})/g, (_, digits) => fromHex(digits)));
}
