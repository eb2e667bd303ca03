// The revisions of a key, any two of them side by side, and the way back to one.
import { useEffect, useMemo, useState } from "preact/hooks";
import { useFeedProblem } from "../changes/feed.js";
import { ask, follow } from "../server/api.js";
import { isAborted, messageOf } from "../server/request.js";
import { useAnswer } from "../shared/answers.js";
import { keyLabel, toText } from "../shared/bytes.js";
import { confirm, inform, MessageField } from "../shared/dialogs.js";
import { html, withValue } from "../shared/html.js";
import { sizeLabel, timeLabel } from "../shared/labels.js";
import { holdsSecret, Secret } from "../shared/secrets.js";
import { putIfUnchanged } from "./changing.js";
import { Difference } from "./difference.js";
import { comparable, kindsOf } from "./format.js";

const SHOWN = 100; // revisions, until the user asks for more

/** @param {{name: string, pair: etcd.KeyValue | null, mayChange: boolean}} properties */
export function History({ name, pair, mayChange }) {
  const [revisions, setRevisions] = useState(/** @type {server.Revision[]} */ ([])); // newest first
  const [read, setRead] = useState(0); // revisions so far
  const [compacted, setCompacted] = useState(""); // the oldest revision that is left, or "0"; empty at first
  const [error, setError] = useState("");
  const [chosen, setChosen] = useState(/** @type {string[]} */ ([])); // two revisions
  const [limit, setLimit] = useState(SHOWN);
  const outage = useFeedProblem(); // when it is over, the history is read again
  useEffect(() => {
    const request = new AbortController();
    (async () => {
      /** @type {server.Revision[]} */
      let found = [];
      let last = "";
      for await (const part of follow("history", { key: name }, request.signal)) {
        if (Array.isArray(part)) found = [...part.reverse(), ...found];
        else last = part.compacted;
        setRead(found.length);
      }
      setRevisions(found);
      setCompacted(last);
      setError("");
      const all = found.map((each) => each.revision);
      setChosen((two) => (two.length > 1 && two.every((each) => all.includes(each)) ? two : all.slice(0, 2).reverse()));
    })().catch((failure) => isAborted(failure) || setError(messageOf(failure)));
    return () => request.abort();
  }, [name, pair?.mod_revision, outage]);
  const listed = revisions.slice(0, limit);

  /** @param {string} revision */
  const restore = async (revision) => {
    let value = "";
    try {
      value = (await ask("value-at", { key: name, revision })) ?? "";
    } catch (failure) {
      inform(`Could not restore revision ${revision}`, html`<p class="error" role="alert">${messageOf(failure)}</p>`);
      return;
    }
    const now = pair ? (pair.value ?? "") : null;
    await confirm({
      title: `Restore the value of revision ${revision}?`,
      content: html`<${Comparison} name=${name} before=${now} after=${value}
        titles=${["Now", `Revision ${revision}`]} /><${MessageField} />`,
      action: "Restore",
      act: async ({ message }) => {
        const text = `Restored ${keyLabel(name)} to the value of revision ${revision}.`;
        if (!(await putIfUnchanged(name, value, pair?.mod_revision ?? "0", text, message))) {
          throw new Error("Not restored: the key has changed in the meantime. Cancel and review its current value.");
        }
      },
    });
  };
  /** @param {number} at @param {string} revision */
  const select = (at, revision) => setChosen(at ? [chosen[0], revision] : [revision, chosen[1]]);

  const hasTimes = revisions.some((each) => each.time); // etcd does not record them
  const hasAuthors = listed.some((each) => each.author);
  const hasMessages = listed.some((each) => each.message);
  /** @param {server.Revision} each */
  const preview = (each) => html`<${Secret} name=${name} value=${each.preview} bytes=${each.bytes}
    >${toText(each.preview) ?? sizeLabel(each.bytes)}<//>`;
  const problem = error && html`<p class="error pinned" role="alert">${error}</p>`;
  if (!compacted) return problem || html`<p class="empty" role="status">Loading history… ${read || ""}</p>`;
  return html`
    ${problem}
    ${!revisions.length && html`<p class="empty">No history is available for this key.</p>`}
    ${chosen.length > 1 && html`<${Compared} name=${name} revisions=${revisions} chosen=${chosen} select=${select} />`}
    ${
      revisions.length > 0 &&
      html`<div class="scroll"><table class="revisions">
        <thead><tr>
          <th scope="col">Revision</th>${hasTimes && html`<th scope="col">Time</th>`}
          <th scope="col">Change</th>${hasAuthors && html`<th scope="col">Author</th>`}
          ${hasMessages && html`<th scope="col">Message</th>`}<th scope="col">Value</th><td></td>
        </tr></thead>
        <tbody>${listed.map(
          (each) => html`<tr key=${each.revision}>
            <td>${each.revision}</td>
            ${hasTimes && html`<td>${each.time ? timeLabel(each.time) : ""}</td>`}
            <td>${each.change}</td>
            ${hasAuthors && html`<td class="author">${each.author}</td>`}
            ${hasMessages && html`<td class="message">${each.message}</td>`}
            <td class="preview">${each.change === "deleted" ? "" : preview(each)}</td>
            <td>${
              mayChange &&
              each.change !== "deleted" &&
              each.revision !== pair?.mod_revision &&
              html`
                <button onClick=${() => restore(each.revision)}>Restore</button>`
            }</td>
          </tr>`,
        )}</tbody>
      </table></div>`
    }
    ${revisions.length > limit && html`<button onClick=${() => setLimit(limit * 10)}>Show older revisions</button>`}
    ${compacted !== "0" && html`<p class="empty">Revisions before ${compacted} have been compacted.</p>`}
  `;
}

/**
 * Two revisions that the user chooses, side by side.
 * @param {object} properties
 * @param {string} properties.name
 * @param {server.Revision[]} properties.revisions
 * @param {string[]} properties.chosen
 * @param {(at: number, revision: string) => void} properties.select
 */
function Compared({ name, revisions, chosen, select }) {
  /** @param {AbortSignal} signal */
  const read = async (signal) => {
    const [before, after] = await Promise.all(
      chosen.map((revision) => ask("value-at", { key: name, revision }, signal)),
    );
    return { before, after, titles: chosen.map((each) => `Revision ${each}`) };
  };
  const [sides, error] = useAnswer(read, [chosen.join()]);
  /** @param {number} at @param {string} label */
  const choice = (at, label) => html`<label>${label}
    <select value=${chosen[at]} onChange=${withValue((revision) => select(at, revision))}>
      ${revisions.map(
        (each) => html`<option key=${each.revision} value=${each.revision}>
          ${each.revision}${each.time ? `, ${timeLabel(each.time)}` : ""}
        </option>`,
      )}
    </select>
  </label>`;
  return html`<div class="compared">
    <div class="toolbar">${choice(0, "Compare revision")}${choice(1, "with revision")}</div>
    ${error && html`<p class="error" role="alert">${error}</p>`}
    ${sides && !error && html`<${Comparison} name=${name} ...${sides} />`}
  </div>`;
}

/**
 * Two values of the key `name`. Null is a key that does not exist.
 * @param {{name: string, before: string | null, after: string | null, titles: string[]}} properties
 */
export function Comparison({ name, before, after, titles }) {
  const findKind = async () => {
    const [left, right] = await Promise.all([kindsOf(before ?? ""), kindsOf(after ?? "")]);
    return (before ? left : right).find((each) => (after ? right : left).includes(each));
  };
  const [kind] = useAnswer(findKind, [before, after]);
  const texts = useMemo(() => kind && comparable(before, after, kind), [before, after, kind]);
  const isSecret = useMemo(() => [before, after].some((each) => holdsSecret(each ?? "")), [before, after]);
  if (!texts) return null;
  return html`<${Secret} name=${name} isSecret=${isSecret}>
    <${Difference} before=${texts[0]} after=${texts[1]} titles=${titles} />
  <//>`;
}
