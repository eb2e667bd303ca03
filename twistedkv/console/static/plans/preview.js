// Shows a plan: what it changes, and what it leaves out.
import { useState } from "preact/hooks";
import { keyLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { icon } from "../shared/icons.js";
import { countLabel, numberLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { changesOf, omittedLabel } from "./words.js";

const FOLDED_LINES = 3; // of a value that is created or deleted, so that it does not push the other keys out of sight
const ACTIONS = {
  created: { colour: "good", label: "create" },
  changed: { colour: "warning", label: "change" },
  deleted: { colour: "danger", label: "delete" },
};
const LEASES = {
  "": "",
  keeps: "keeps its lease",
  gets: "is reattached to its lease",
  had: "has a live lease",
  loses: "will never expire",
};
/** The parameter that includes the keys of a reason. @type {[server.Reason, keyof Leases, string][]} */
const CHOICES = [
  ["live-lease", "liveLeases", "Include keys with a live lease"],
  ["had-lease", "endedLeases", "Include keys that had a lease, as permanent keys"],
];

/** @typedef {{liveLeases?: boolean, endedLeases?: boolean}} Leases */

/** @param {{plan: server.Plan}} properties */
export function Counts({ plan }) {
  const moved = plan.kind === "rename" ? plan.created + plan.changed : 0; // a key may take the old name of another
  if (moved) return html`<span class="badge">${numberLabel(moved)} to rename</span>`;
  const actions = /** @type {const} */ (["created", "changed", "deleted"]).filter((action) => plan[action]);
  const badges = actions.map((action) => {
    const { colour, label } = ACTIONS[action];
    return html`<span class="badge ${colour}">${numberLabel(plan[action])} to ${label}</span> `;
  });
  return html`
    ${actions.length ? badges : html`<strong>Nothing would change.</strong> `}
    ${plan.same > 0 && html`<span class="badge">${numberLabel(plan.same)} unchanged</span>`}`;
}

/** A text that the user should read before confirming. @param {{children?: Markup}} properties */
export function Warning({ children }) {
  return html`<div class="plan-warning" role="alert">${icon("warning")}<div>${children}</div></div>`;
}

/** @param {{plan: server.Plan}} properties */
export function Warnings({ plan: { warnings, warningCount } }) {
  if (!warningCount) return null;
  const more = warningCount - warnings.length;
  return html`<${Warning}><ul class="names" tabindex=${warnings.length > 1 ? 0 : undefined} aria-label="Warnings">
    ${warnings.map(({ name, text }) => html`<li><code>${keyLabel(name)}</code>: ${text}</li>`)}
    ${more > 0 && html`<li>and ${countLabel(more, "more value")}</li>`}
  </ul><//>`;
}

/**
 * The keys that are left out, and the choice to include those with a lease. A choice stays when it has been made.
 * @param {{omitted: server.Omitted[], leases: Leases, onChange: (leases: Leases) => void}} properties
 */
export function LeftOut({ omitted, leases, onChange }) {
  const choices = CHOICES.filter(([reason, name]) => name in leases || omitted.some((each) => each.reason === reason));
  if (!omitted.length && !choices.length) return null;
  return html`<div class="left-out" role="group" aria-label="Skipped">
    <div>${omitted.map((each) => html`<${Omitted} key=${each.reason} omitted=${each} />`)}</div>
    ${choices.map(
      ([, name, text]) => html`<label key=${name}><input type="checkbox" checked=${Boolean(leases[name])}
        onChange=${() => onChange({ ...leases, [name]: !leases[name] })} />${text}</label>`,
    )}
  </div>`;
}

/** @param {{omitted: server.Omitted}} properties */
function Omitted({ omitted }) {
  const more = omitted.count - omitted.names.length;
  return html`<details open=${omitted.count <= 3}>
    <summary>Skips ${omittedLabel(omitted)}</summary>
    <ul>
      ${omitted.names.map((name) => html`<li><code>${keyLabel(name)}</code></li>`)}
      ${more > 0 && html`<li>and ${numberLabel(more)} more</li>`}
    </ul>
  </details>`;
}

/** @param {{plan: server.Plan, hidesValues: boolean}} properties */
export function Changes({ plan, hidesValues }) {
  const { changes, transactions } = plan;
  if (!changes.length) return null;
  const hidden = changesOf(plan) - changes.length;
  const remarks = [
    hidden > 0 &&
      `The list shows the first ${countLabel(changes.length, "change")}; ${numberLabel(hidden)} more are not shown.`,
    transactions > 1 &&
      `This takes ${numberLabel(transactions)} transactions, so other clients may see a partial change.`,
  ].filter(Boolean);
  return html`
    ${remarks.length > 0 && html`<p class="muted remarks">${remarks.join(" ")}</p>`}
    <ul class="planned" tabindex="0" aria-label="Changes">${changes.map(
      (change) => html`<${Change} key=${change.name} ...${change} isSecret=${change.isSecret || hidesValues} />`,
    )}</ul>`;
}

/** @param {server.PlannedChange} change */
function Change({ name, action, lines, isSecret, lease, warning }) {
  const [isOpen, setOpen] = useState(false);
  const mayFold = action !== "changed" && lines.length > FOLDED_LINES + 1;
  const shown = mayFold && !isOpen ? lines.slice(0, FOLDED_LINES) : lines;
  return html`<li>
    <div class="planned-key">
      <h3>${keyLabel(name)}</h3>
      ${warning && html`<span class="badge warning" title=${warning}>${icon("warning")} invalid</span>`}
      ${lease && html`<span class="badge">${icon("clock")} ${LEASES[lease]}</span>`}
      <span class="badge ${ACTIONS[action].colour}">${ACTIONS[action].label}</span>
    </div>
    <${Secret} name=${name} isSecret=${isSecret}>
      <div class="diff" tabindex="-1">${shown.map(diffLine)}</div>
      ${
        mayFold &&
        html`<button type="button" class="quiet unfold" aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>
          ${isOpen ? "Show less" : "Show more"}</button>`
      }
    <//>
  </li>`;
}

/** @param {server.DiffLine} line */
function diffLine({ mark, pieces }) {
  const text = pieces.map((piece, at) => (at % 2 ? html`<mark>${piece}</mark>` : piece));
  if (mark === "removed") return html`<del>${text}</del>`;
  return mark === "added" ? html`<ins>${text}</ins>` : html`<div class=${mark}>${text}</div>`;
}
