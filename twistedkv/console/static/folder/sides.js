// A folder beside its own past or beside another folder, and the ways to make chosen keys equal.
import { useState } from "preact/hooks";
import { carryOut } from "../keys/changing.js";
import { Comparison } from "../keys/history.js";
import { call, follow } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { keyLabel } from "../shared/bytes.js";
import { confirm } from "../shared/dialogs.js";
import { html } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, numberLabel } from "../shared/labels.js";
import { looksSecret, Secret } from "../shared/secrets.js";
import { checked, Plan } from "./preview.js";
import { joined, nameLink, shortValue, textOf, useTable } from "./rows.js";

const SHORT = 24; // characters that fit into a cell; longer values can be compared line by line

/**
 * @param {object} properties
 * @param {string} properties.prefix
 * @param {string} properties.otherPrefix
 * @param {string} properties.otherRevision "0" for now
 * @param {string} properties.filter
 * @param {import("../keys/rights.js").KeyRights} properties.rights
 * @param {() => void} properties.onReverted
 */
export function Sides({ prefix, otherPrefix, otherRevision, filter, rights, onReverted }) {
  const sides = { prefix, otherPrefix, otherRevision };
  const { table, isStale, above, below } = useTable({ ...sides, filter, order: "name", isDescending: false });
  const [ticked, setTicked] = useState(/** @type {string[]} */ ([]));
  const [opened, setOpened] = useState(/** @type {string | null} */ (null));
  if (!table) return above;
  if (!table.count) return html`${above}${emptyState("search", "There are no such keys on either side.")}`;

  const isPast = prefix === otherPrefix;
  const [own, other] = shortNames(prefix, otherPrefix);
  const titles = isPast ? ["Now", "Then"] : [own, other];
  const names = table.rows.filter((row) => row.differs && ticked.includes(row.name)).map((row) => row.name);
  const choice = names.length ? { names } : { filter };
  const what = names.length ? countLabel(names.length, "key") : isPast ? `all ${numberLabel(table.differing)}` : "all";
  /** @param {string} target @param {string} source */
  const act = async (target, source) => {
    const title = isPast ? "Revert to the earlier values?" : `Copy from ${keyLabel(source)} to ${keyLabel(target)}?`;
    const parameters = { prefix: target, otherPrefix: source, otherRevision, ...choice };
    if (!(await restore(title, isPast ? ["Revert", "Reverted"] : ["Copy", "Changed"], parameters))) return;
    setTicked([]);
    if (isPast) onReverted();
  };
  /** @param {string} target @param {string} source @param {string} text */
  const button = (target, source, text) =>
    rights.mayChangeSome(target) &&
    html`<button class=${isPast ? "primary" : ""} disabled=${isStale} onClick=${() => act(target, source)}>
      ${icon(isPast ? "undo" : "copy")}${text}</button>`;
  const mayChoose = rights.mayChangeSome(prefix) || rights.mayChangeSome(otherPrefix);
  /** @param {server.Row} row */
  const line = ({ name, left, right, differs }) => {
    const key = joined(prefix, name);
    const [kind, state] = !right
      ? ["good", isPast ? "created since" : `only in ${own}`]
      : !left
        ? ["danger", isPast ? "deleted since" : `only in ${other}`]
        : ["warning", isPast ? "changed since" : "differs"];
    const isLong = [left, right].some((cell) => cell && (cell.bytes > SHORT || textOf(cell)?.includes("\n")));
    const toggle = () => setTicked(ticked.includes(name) ? ticked.filter((each) => each !== name) : [...ticked, name]);
    /** @param {server.Cell | null} cell @param {string} whole @param {string} title */
    const side = (cell, whole, title) => html`<td data-title=${title}>
      <${Secret} name=${cell ? whole : ""} value=${cell?.start} bytes=${cell?.bytes}>${shortValue(cell)}<//></td>`;
    return html`<tr key=${name} class=${differs ? "differs" : "equal"}>
      <th scope="row"><div class="cell">
        ${
          differs &&
          mayChoose &&
          html`<input type="checkbox" aria-label="Choose ${keyLabel(key)}"
            checked=${ticked.includes(name)} onChange=${toggle} />`
        }
        ${nameLink(left ? prefix : otherPrefix, name)}
      </div></th>
      ${side(left, key, titles[0])}${side(right, joined(otherPrefix, name), titles[1])}
      <td class="state">
        ${differs && html`<span class="badge ${kind}">${state}</span>`}
        ${
          differs &&
          isLong &&
          html`<button class="quiet only-icon" title="Compare line by line" aria-expanded=${opened === name}
            aria-label="Compare ${keyLabel(key)} line by line"
            onClick=${() => setOpened(opened === name ? null : name)}>
            ${icon("columns")}</button>`
        }
      </td>
    </tr>
    ${
      differs &&
      opened === name &&
      html`<tr key="lines" class="lines"><td colspan="4">
        <${Lines} key=${table.input} name=${name} left=${left} right=${right} ...${sides} titles=${titles} />
      </td></tr>`
    }`;
  };
  const summary = table.differing
    ? `${countLabel(table.differing, "difference")} in ${countLabel(table.count, "key")}`
    : `No difference in ${countLabel(table.count, "key")}`;
  return html`
    ${above}
    <table class="folder sides" aria-label="Both sides of each key" aria-busy=${isStale}>
      <thead><tr>
        <th scope="col">Key</th>${titles.map((title) => html`<th scope="col">${title}</th>`)}
        <th scope="col" class="state">Difference</th>
      </tr></thead>
      <tbody>${table.rows.flatMap(line)}</tbody>
    </table>
    ${below}
    <div class="table-bar">
      <strong role="status">${summary}</strong>
      ${table.differing > 0 && isPast && button(prefix, prefix, `Revert ${what}`)}
      ${table.differing > 0 && !isPast && button(prefix, otherPrefix, `Copy ${what} to ${own}`)}
      ${table.differing > 0 && !isPast && button(otherPrefix, prefix, `Copy ${what} to ${other}`)}
    </div>`;
}

/** The names of two folders without the folders that contain both. @param {string[]} prefixes */
function shortNames(...prefixes) {
  const [one, other] = prefixes.map((each) => keyLabel(each).split(/(?<=\/)/));
  let same = 0;
  while (same < Math.min(one.length, other.length) - 1 && one[same] === other[same]) same += 1;
  return [one, other].map((parts) => parts.slice(same).join("") || "all keys");
}

/**
 * The whole values of a row.
 * @param {server.Row & {prefix: string, otherPrefix: string, otherRevision: string, titles: string[]}} properties
 */
function Lines({ name, left, right, prefix, otherPrefix, otherRevision, titles }) {
  /** @param {server.Cell | null} cell @param {string} at @param {string} revision @param {AbortSignal} signal */
  const value = async (cell, at, revision, signal) =>
    cell && ((await call("kv/range", { key: joined(at, name), revision }, signal)).kvs?.[0].value ?? "");
  const [values, error] = useAnswer(
    (signal) => Promise.all([value(left, prefix, "0", signal), value(right, otherPrefix, otherRevision, signal)]),
    [left?.revision, right?.revision],
  );
  if (error) return html`<p class="error" role="alert">${error}</p>`;
  const key = [joined(otherPrefix, name)].find(looksSecret) ?? joined(prefix, name);
  return values && html`<${Comparison} name=${key} before=${values[0]} after=${values[1]} titles=${titles} />`;
}

/** @param {string} title @param {[string, string]} verbs @param {server.Streams["restore"][0]} parameters */
function restore(title, [action, done], parameters) {
  let plan = /** @type {server.Plan | null} */ (null);
  return confirm({
    title,
    content: html`<${Plan} inputs=${[]} skipped="whose lease has ended"
      onPlan=${(/** @type {server.Plan | null} */ found) => (plan = found)}
      read=${(/** @type {AbortSignal} */ signal) => follow("restore", { ...parameters, isPreview: true }, signal)} />`,
    action,
    act: (_, report, signal) => carryOut("restore", { ...parameters, seen: checked(plan).seen }, done, report, signal),
  });
}
