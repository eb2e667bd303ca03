// A button with a list of rarer actions: https://www.w3.org/WAI/ARIA/apg/patterns/menu-button/
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { focusOn, html } from "./html.js";
import { icon } from "./icons.js";

/**
 * @typedef {object} MenuItem
 * @property {string} label
 * @property {import("./icons.js").IconName} icon
 * @property {() => unknown} act
 * @property {boolean} [isDangerous]
 */

/** @param {{label: string, items: MenuItem[]}} properties */
export function Menu({ label, items }) {
  // By label, because items come and go while the menu is open. Null while it is closed.
  const [focused, setFocused] = useState(/** @type {string | null} */ (null));
  const button = useRef(/** @type {HTMLElement | null} */ (null));
  const list = useRef(/** @type {HTMLElement | null} */ (null));
  const id = useId();
  const isOpen = focused !== null;
  const at = items.findIndex((item) => item.label === focused);
  useLayoutEffect(() => focusOn(list.current?.children[Math.max(0, at)]), [focused]);

  /** @param {number} index may be beyond either end */
  const focus = (index) => setFocused(items.at(index % items.length)?.label ?? null);
  // A dialog that an item opens gives the focus back to the element that had it, which must still be there.
  const close = () => {
    setFocused(null);
    focusOn(button.current);
  };
  /** @param {string} letter */
  const focusNextWith = (letter) => {
    const following = [...items.slice(at + 1), ...items];
    setFocused(following.find((item) => item.label.toLowerCase().startsWith(letter.toLowerCase()))?.label ?? focused);
  };
  /** @param {KeyboardEvent} event */
  const pressOnButton = (event) => {
    if (event.key !== "ArrowDown" && event.key !== "ArrowUp") return;
    event.preventDefault();
    focus(event.key === "ArrowDown" ? 0 : -1);
  };
  /** @param {KeyboardEvent} event */
  const pressInList = (event) => {
    event.stopPropagation(); // a letter is not a shortcut here
    /** @type {Record<string, () => void>} */
    const actions = {
      ArrowDown: () => focus(at + 1),
      ArrowUp: () => focus(at - 1),
      Home: () => focus(0),
      End: () => focus(-1),
      Escape: close,
    };
    const isLetter = /^\S$/.test(event.key) && !event.ctrlKey && !event.metaKey && !event.altKey;
    if (!isLetter && !actions[event.key]) return;
    event.preventDefault();
    if (isLetter) focusNextWith(event.key);
    else actions[event.key]();
  };
  /** @param {FocusEvent & EventAt<HTMLElement>} event */
  const leave = ({ currentTarget, relatedTarget }) => {
    if (!(relatedTarget instanceof Node && currentTarget.contains(relatedTarget))) setFocused(null);
  };
  /** Safari does not focus a button that is clicked, so the menu would close before the click. @param {Event} event */
  const keepFocus = (event) => event.preventDefault();
  /** @param {MenuItem} item */
  const entry = (item) => {
    const choose = () => {
      close();
      item.act();
    };
    return html`<button key=${item.label} role="menuitem" tabindex="-1"
      class="quiet ${item.isDangerous ? "danger" : ""}" onClick=${choose}>${icon(item.icon)}${item.label}</button>`;
  };
  return html`<div class="menu" onfocusout=${leave} onMouseDown=${keepFocus}>
    <button ref=${button} id=${id} class="only-icon" title=${label} aria-label=${label} aria-haspopup="menu"
      aria-expanded=${isOpen} tabindex=${isOpen ? -1 : 0} onKeyDown=${pressOnButton}
      onClick=${() => (isOpen ? close() : focus(0))}>${icon("more")}</button>
    ${
      isOpen &&
      html`<div ref=${list} role="menu" aria-labelledby=${id} onKeyDown=${pressInList}>${items.map(entry)}</div>`
    }
  </div>`;
}
