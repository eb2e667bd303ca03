// The first page, while no key is selected.
import { html } from "../shared/html.js";

export function Overview() {
  return html`<p class="empty">Select a key to see its value.</p>`;
}
