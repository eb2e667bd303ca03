// The name of a key or folder as the heading of its page.
import { addressOf, keyLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";

/** @param {string} name */
const partsOf = (name) => name.match(/[^/]*\/|[^/]+/g) ?? [];

/** The folders that contain `name` are links. @param {{name: string}} properties `name` is base64 */
export function Breadcrumb({ name }) {
  const parts = partsOf(atob(name));
  const labels = partsOf(keyLabel(name));
  /** @param {string} label @param {number} at */
  const link = (label, at) => html`<a href=${addressOf(btoa(parts.slice(0, at + 1).join("")))}>${label}</a>`;
  return html`<h1 class="breadcrumb">${labels.slice(0, -1).map(link)}${labels.at(-1)}</h1>`;
}
