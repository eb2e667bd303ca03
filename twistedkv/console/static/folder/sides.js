// A folder beside its own past or beside another folder, and the ways to make chosen keys equal.
import { useState } from "preact/hooks";
import { Comparison } from "../keys/history.js";
import { askAbout } from "../plans/confirm.js";
import { copyLabel, doneLabel } from "../plans/words.js";
import { call } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { keyLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, numberLabel } from "../shared/labels.js";
import { looksSecret, Secret } from "../shared/secrets.js";
import { comparedValue } from "./excerpts.js";
import { joined, nameLink, shortValue, useTable } from "./rows.js";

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
  const [ticked, setTicked] = useState(/** @type {server.Row[]} */ ([]));
  const [opened, setOpened] = useState(/** @type {string | null} */ (null));
  if (!table) return above;
  if (!table.count) return html`${above}${emptyState("search", "No matching keys on either side.")}`;

  const isPast = prefix === otherPrefix;
  const [own, other] = shortNames(prefix, otherPrefix);
  const titles = isPast ? ["Now", "Then"] : [own, other];
  const shown = new Map(table.rows.map((row) => [row.name, row]));
  // A tick counts even if the filter hides its row. Only the user can clear the ticks, and so get back to "all".
  const chosen = ticked.map((row) => shown.get(row.name) ?? row).filter((row) => row.differs);
  const choice = ticked.length ? { names: chosen.map((row) => row.name) } : { filter };
  /** @param {string} target @param {string} source */
  const act = async (target, source) => {
    const parameters = { prefix: target, otherPrefix: source, otherRevision, ...choice };
    if ((await restore(parameters))?.state !== "done") return;
    setTicked([]);
    if (isPast) onReverted();
  };
  /** @param {string} target */
  const label = (target) => {
    if (isPast && ticked.length) return `Revert ${countLabel(chosen.length, "key")}`;
    if (isPast)
      return filter
        ? `Revert ${countLabel(table.differing, "matching key")}`
        : `Revert all ${numberLabel(table.differing)}`;
    const name = target === prefix ? own : other;
    if (!ticked.length) return `Copy all ${filter ? "matching keys " : ""}to ${name}`;
    const deleted = chosen.filter((row) => !(target === prefix ? row.right : row.left)).length;
    return `${copyLabel(chosen.length - deleted, deleted)} ${deleted ? "in" : "to"} ${name}`;
  };
  /** @param {string} target @param {string} source */
  const button = (target, source) =>
    (table.differing > 0 || ticked.length > 0) &&
    rights.mayChangeSome(target) &&
    html`<button class=${isPast ? "primary" : ""} disabled=${isStale || (ticked.length > 0 && !chosen.length)}
      onClick=${() => act(target, source)}>${icon(isPast ? "undo" : "copy")}${label(target)}</button>`;
  const mayChoose = rights.mayChangeSome(prefix) || rights.mayChangeSome(otherPrefix);
  /** @param {server.Row} row */
  const line = (row) => {
    const { name, left, right, differs } = row;
    const key = joined(prefix, name);
    const [kind, state] = !right
      ? ["good", isPast ? "created since" : `only in ${own}`]
      : !left
        ? ["danger", isPast ? "deleted since" : `only in ${other}`]
        : ["warning", isPast ? "changed since" : "differs"];
    const isTicked = ticked.some((each) => each.name === name);
    const toggle = () => setTicked(isTicked ? ticked.filter((each) => each.name !== name) : [...ticked, row]);
    /** @param {server.Cell | null} cell @param {string} whole @param {string} title */
    const side = (cell, whole, title) => html`<td data-title=${title}>
      <${Secret} name=${cell ? whole : ""} value=${cell?.start} bytes=${cell?.bytes}>
        ${differs ? comparedValue(cell, cell === left ? right : left) : shortValue(cell)}
      <//></td>`;
    return html`<tr key=${name} class=${differs ? "differs" : "equal"}>
      <th scope="row"><div class="cell">
        ${
          differs &&
          mayChoose &&
          html`<input type="checkbox" aria-label="Select ${keyLabel(key)}"
            checked=${isTicked} onChange=${toggle} />`
        }
        ${nameLink(left ? prefix : otherPrefix, name)}
      </div></th>
      ${side(left, key, titles[0])}${side(right, joined(otherPrefix, name), titles[1])}
      <td class="state">
        ${differs && html`<span class="badge ${kind}">${state}</span>`}
        ${
          differs &&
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
    : `No differences in ${countLabel(table.count, "key")}`;
  const hidden = chosen.filter((row) => !shown.has(row.name)).length;
  const ticks = `${countLabel(chosen.length, "key")} selected${hidden ? `, ${numberLabel(hidden)} not shown` : ""}`;
  return html`
    ${above}
    <table class="folder sides" aria-label="Side-by-side comparison" aria-busy=${isStale}>
      <thead><tr>
        <th scope="col">Key</th>${titles.map((title) => html`<th scope="col">${title}</th>`)}
        <th scope="col" class="state">Difference</th>
      </tr></thead>
      <tbody>${table.rows.flatMap(line)}</tbody>
    </table>
    ${below}
    <div class="table-bar">
      <strong role="status">${ticked.length ? ticks : summary}</strong>
      ${ticked.length > 0 && html`<button class="quiet" onClick=${() => setTicked([])}>Clear selection</button>`}
      ${button(prefix, otherPrefix)}
      ${!isPast && button(otherPrefix, prefix)}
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

/** Revert keys, or copy them from the other folder. @param {server.Streams["restore"][0]} parameters */
function restore(parameters) {
  const { prefix, otherPrefix, otherRevision, filter } = parameters;
  const [target, source] = [prefix, otherPrefix].map((each) => keyLabel(each) || "all keys");
  const about = filter && `Only keys that match the filter “${keyLabel(filter)}”.`;
  if (prefix === otherPrefix) {
    const what = parameters.names ? `the selected keys${prefix ? ` in ${target}` : ""}` : target;
    return askAbout({ stream: "restore", parameters, title: `Revert ${what} to revision ${otherRevision}?`, about });
  }
  return askAbout({
    stream: "restore",
    parameters,
    title: `Copy from ${source} to ${target}?`,
    verb: "Copy",
    about,
    hidesValues: looksSecret(otherPrefix),
    describe: (made) => `Changed ${doneLabel(made)} in ${target} to match ${source}.`,
  });
}
