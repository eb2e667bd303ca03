// Keeps values that may be secrets off the screen until they are asked for. This is no access control.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { keyLabel } from "./bytes.js";
import { focusOn, html } from "./html.js";
import { icon } from "./icons.js";

const SECRET = /passw(or)?d|passphrase|secret|credential|(api|access|private|signing|encryption)[-_. ]?key|\.key$/i;
const SECRET_WORD = /(^|[^a-z])(pass|pwd|dsn|tokens?)([^a-z]|$)/i; // but not "bypass" or "tokenizer"

/** Whether the name of a key suggests that its value is a secret. @param {string} name base64 */
export function looksSecret(name) {
  const words = atob(name).replace(/([a-z])([A-Z])/g, "$1_$2");
  return SECRET.test(atob(name)) || SECRET_WORD.test(words);
}

/**
 * Shows what it contains; for a key that looks like a secret, only after a click.
 * @param {{name: string, children?: Markup}} properties `name` is base64
 */
export function Secret({ name, children }) {
  const [shown, setShown] = useState("");
  const place = useRef(/** @type {Element | null} */ (null)); // of the button, which has the focus when it goes
  useLayoutEffect(() => focusOn(place.current?.querySelector("[type=text], [tabindex], a")), [shown]);
  /** @param {EventAt<HTMLElement>} event */
  const show = (event) => {
    place.current = event.currentTarget.parentElement;
    setShown(name);
  };
  if (shown === name || !looksSecret(name)) return children;
  return html`<button type="button" class="secret" aria-label="Show the value of ${keyLabel(name)}"
    onClick=${show}>${icon("eye")}••••••••</button>`;
}
