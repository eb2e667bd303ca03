// Dialogs that change quotas. Each function resolves to true if the change was made.
import { useState } from "preact/hooks";
import { ask } from "../server/api.js";
import { fromText, typedKey } from "../shared/bytes.js";
import { confirm } from "../shared/dialogs.js";
import { html, withValue } from "../shared/html.js";
import { amountLabel, labelOf, TITLES } from "./labels.js";

const NONE = "none"; // the amount that lifts a limit

/** @param {string} kind of the subject @returns {server.Limit[]} */
const limitsOf = (kind) => (kind === "prefix" ? ["size_bytes", "keys"] : ["writes", "reads", "watches", "leases"]);

/** @param {{kind: string, amounts?: Record<string, string>, onlyWarns?: boolean}} properties */
function LimitFields({ kind, amounts = {}, onlyWarns }) {
  const placeholder = kind === "user" ? "as for every user" : "no limit";
  return html`
    ${limitsOf(kind).map(
      (name) => html`<label key=${name}>${TITLES[name]}
        <input name=${name} defaultValue=${amounts[name]} placeholder=${placeholder} autocomplete="off" /></label>`,
    )}
    <p class="muted">Enter amounts such as ${kind === "prefix" ? "100MB" : "500"} or 10k. A limit of 0
      allows nothing.</p>
    <label><input type="checkbox" name="onlyWarns" defaultChecked=${onlyWarns} /> Warn only: count and log what exceeds
      a limit, but allow it</label>`;
}

/**
 * The limits whose fields were edited. The others are not sent, because their amounts are shown rounded.
 * @param {string} kind @param {Record<string, string>} fields @param {Record<string, string>} amounts as first shown
 */
function editedLimits(kind, fields, amounts = {}) {
  const edited = limitsOf(kind).filter((name) => fields[name].trim() !== (amounts[name] ?? ""));
  return Object.fromEntries(edited.map((name) => [name, fields[name].trim() || NONE]));
}

function NewQuotaFields() {
  const [kind, setKind] = useState("prefix");
  return html`
    <label>Applies to<select name="kind" value=${kind} onChange=${withValue(setKind)}>
      <option value="prefix">all keys with a prefix</option>
      <option value="user">one user</option>
      <option value="every_user">every user, as the default</option>
    </select></label>
    ${
      kind !== "every_user" &&
      html`<label>${kind === "prefix" ? "Prefix" : "User"}
        <input name="name" required spellcheck=${false} autocomplete="off" autofocus /></label>`
    }
    ${
      kind === "prefix" &&
      html`<label><input type="checkbox" name="allowsPartialName" /> The prefix may end within a name</label>`
    }
    <${LimitFields} kind=${kind} />`;
}

/** @param {server.QuotaSubject[]} subjects those that are listed */
export function createQuota(subjects) {
  return confirm({
    title: "New quota",
    content: html`<${NewQuotaFields} />`,
    action: "Create",
    act: async ({ kind, name: typed = "", onlyWarns, allowsPartialName, ...fields }) => {
      const name = kind === "prefix" ? typedKey(typed) : fromText(typed.trim());
      const existing = subjects.find((each) => each.ownQuota && each.kind === kind && each.name === name);
      if (existing) throw new Error(`There is already a quota for ${labelOf(existing)}. Edit that one instead.`);
      const limits = editedLimits(kind, fields);
      if (!Object.keys(limits).length) throw new Error("Enter at least one limit.");
      await ask("set-quota", { kind, name, limits, onlyWarns: !!onlyWarns, allowsPartialName: !!allowsPartialName });
    },
  });
}

/** @param {server.QuotaSubject} subject */
export function editQuota(subject) {
  const { kind, name, meters, ownQuota } = subject;
  const amounts = Object.fromEntries(
    meters.map(({ name, limit, isDefault }) => [name, limit === null || isDefault ? "" : amountLabel(name, limit)]),
  );
  return confirm({
    title: `Edit the quota of ${labelOf(subject)}`,
    content: html`<${LimitFields} kind=${kind} amounts=${amounts} onlyWarns=${ownQuota?.onlyWarns} />`,
    action: "Save",
    act: (fields) => {
      const limits = editedLimits(kind, fields, amounts);
      return ask("set-quota", { kind, name, limits, onlyWarns: !!fields.onlyWarns, allowsPartialName: true });
    },
  });
}

/** @param {server.QuotaSubject} subject */
export function removeQuota(subject) {
  const { kind, name } = subject;
  const limits = Object.fromEntries(limitsOf(kind).map((each) => [each, NONE]));
  return confirm({
    title: `Remove the quota of ${labelOf(subject)}?`,
    content: html`<p>No key is deleted. ${kind === "user" && "Any limits for every user still apply."}</p>`,
    action: "Remove",
    dangerous: true,
    act: () => ask("set-quota", { kind, name, limits, allowsPartialName: true }),
  });
}
