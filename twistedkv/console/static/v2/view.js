// Keys of etcd's old v2 API.
import { useState } from "preact/hooks";
import { withLineBreaksOf } from "../keys/format.js";
import { Rows } from "../keys/rows.js";
import { KeyTree } from "../keys/tree.js";
import { ask } from "../server/api.js";
import { session } from "../server/session.js";
import { useAnswer } from "../shared/answers.js";
import { fromAddress, fromText, toText } from "../shared/bytes.js";
import { confirm, notify } from "../shared/dialogs.js";
import { html } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { durationLabel } from "../shared/labels.js";
import { usePolling } from "../shared/polling.js";
import { Secret } from "../shared/secrets.js";
import { Splitter } from "../shared/splitter.js";
import { loadStyles } from "../shared/styles.js";

loadStyles("keys/style.css");

const REFRESH_S = 5;
const NO_SELECTION = html`<p>Select a key to see its value.</p>
  <p>Programs wrote these keys with etcd's legacy v2 API. They are separate from other keys and have no history.</p>`;

/** @param {string} name a byte string */
const text = (name) => toText(btoa(name)) ?? name;

/** A tree of keys that is read with the v2 API. */
class DirectoryTree extends KeyTree {
  root = "/";

  /** @param {string} prefix */
  async read(prefix) {
    const { node } = await ask("v2", { key: text(prefix) });
    const entries = (node.nodes ?? []).map((each) => ({
      name: atob(fromText(each.dir ? `${each.key}/` : each.key)),
      isLevel: Boolean(each.dir),
    }));
    return { entries: entries.sort((left, right) => (left.name < right.name ? -1 : 1)), more: false };
  }

  async measure() {
    // The v2 API returns no sizes.
  }
}

/** @param {{path: string}} properties */
export function View({ path }) {
  const selected = atob(fromAddress(path));
  const [, redraw] = useState(0);
  const [tree] = useState(() => new DirectoryTree(() => redraw((count) => count + 1)));
  const refresh = () => Promise.all([tree.root, ...tree.open].map((prefix) => tree.load(prefix)));
  usePolling(refresh, REFRESH_S);
  return html`<div class="split ${selected ? "has-detail" : ""}">
    <section id="browser" class="browser" aria-label="Browse">
      <${Rows} tree=${tree} selected=${selected} view="v2" />
    </section>
    <${Splitter} controls="browser" />
    <section class="detail" aria-label="Selection">
      ${
        selected
          ? html`<p class="back"><a href="#/v2">← All keys</a></p>
            <${Detail} key=${selected} name=${text(selected)} onChange=${refresh} />`
          : emptyState("archive", NO_SELECTION)
      }
    </section>
  </div>`;
}

/** @param {{name: string, onChange: () => void}} properties */
function Detail({ name, onChange }) {
  const [saved, setSaved] = useState(0); // how often
  const [answer, error] = useAnswer((signal) => ask("v2", { key: name }, signal), [saved]);
  if (error) return html`<h1>${name}</h1><p class="error" role="alert">${error}</p>`;
  if (!answer) return null;
  const { node } = answer;
  const edit = async () => {
    const done = await confirm({
      title: `Edit ${name}`,
      content: html`<label>Value
        <textarea name="value" rows="10" spellcheck=${false} autofocus>${node.value}</textarea>
      </label>`,
      action: "Save",
      act: async ({ value }) => {
        const form = { value: withLineBreaksOf(node.value ?? "", value), prevIndex: node.modifiedIndex };
        await ask("v2", { method: "PUT", key: name, form: node.ttl ? { ...form, ttl: node.ttl } : form });
      },
    });
    if (done) setSaved(saved + 1);
  };
  const remove = async () => {
    const done = await confirm({
      title: `Delete ${name}?`,
      content: node.dir && html`<p>Deletes the directory with all its keys.</p>`,
      action: "Delete",
      dangerous: true,
      act: () =>
        ask("v2", { method: "DELETE", key: name.replace(/\/$/, ""), form: node.dir ? { recursive: true } : {} }),
    });
    if (!done) return;
    notify(`Deleted ${name}.`);
    location.hash = "#/v2";
    onChange();
  };
  return html`
    <h1>${name}</h1>
    <dl class="facts">
      <dt>Changed</dt><dd>index ${node.modifiedIndex}</dd>
      <dt>Created</dt><dd>index ${node.createdIndex}</dd>
      ${node.ttl && html`<dt>Expires</dt><dd>in ${durationLabel(node.ttl)}</dd>`}
    </dl>
    ${
      !session.isReadOnly &&
      html`<div class="toolbar">
        ${!node.dir && html`<button onClick=${edit}>${icon("pencil")}Edit</button>`}
        <button class="danger" onClick=${remove}>${icon("trash")}Delete</button>
      </div>`
    }
    ${
      !node.dir &&
      html`<${Secret} name=${fromText(name)} value=${fromText(node.value ?? "")}
      ><pre class="value" tabindex="0">${node.value}</pre><//>`
    }
  `;
}
