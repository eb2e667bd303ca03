// Keeps values that may be secrets off the screen until they are asked for. This is no access control.
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { keyLabel, toBytes } from "./bytes.js";
import { focusOn, html } from "./html.js";
import { icon } from "./icons.js";
import { NAME_STEPS, VALUE_STEPS } from "./secretsteps.js";

/**
 * Run the steps of keyspace/redaction.py.
 * @param {typeof NAME_STEPS} steps @param {string} base64 @param {string} end is appended to the text
 */
function findsSecret(steps, base64, end = "") {
  let text = new TextDecoder().decode(toBytes(base64)) + end;
  if (!/[\x80-\uffff]/.test(text)) {
    text = text.replace(/\\u([0-9a-fA-F]{4})/g, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  }
  for (const [action, pattern, replacement] of steps) {
    if (action === "replace") text = text.replace(new RegExp(pattern, "g"), replacement);
    else if (action !== "find") text = action === "lower" ? text.toLowerCase() : text.split("").reverse().join("");
    else if (new RegExp(pattern).test(text)) return true;
  }
  return false;
}

/** Whether the name of a key suggests that its value is a secret. @param {string} name base64 */
export function looksSecret(name) {
  return findsSecret(NAME_STEPS, name);
}

/**
 * Whether a value contains something like a password.
 * @param {string} value base64 @param {number} bytes the size of the whole value, if `value` is only its beginning
 */
export function holdsSecret(value, bytes = 0) {
  return findsSecret(VALUE_STEPS, value, atob(value).length < bytes ? "@" : ""); // a URL may be cut inside its password
}

/**
 * Shows what it contains; if that may be a secret, only after a click.
 * @param {object} properties
 * @param {string} properties.name of the key; base64
 * @param {string} [properties.value] the value, or its beginning; base64
 * @param {number} [properties.bytes] the size of the whole value, if `value` may be only its beginning
 * @param {boolean} [properties.isSecret] true hides the content whatever the name and the value are
 * @param {Markup} [properties.children]
 */
export function Secret({ name, value = "", bytes = 0, isSecret = false, children }) {
  const [shown, setShown] = useState(/** @type {string | null} */ (null));
  const isSuspect = useMemo(() => looksSecret(name) || holdsSecret(value, bytes), [name, value, bytes]);
  const place = useRef(/** @type {Element | null} */ (null)); // of the button, which has the focus when it goes
  useLayoutEffect(() => focusOn(place.current?.querySelector("[type=text], [tabindex], a")), [shown]);
  /** @param {EventAt<HTMLElement>} event */
  const show = (event) => {
    place.current = event.currentTarget.parentElement;
    setShown(name);
  };
  if (shown === name || !(isSecret || isSuspect)) return children;
  return html`<button type="button" class="secret" aria-label="Show the value of ${keyLabel(name)}"
    onClick=${show}>${icon("eye")}••••••••</button>`;
}
