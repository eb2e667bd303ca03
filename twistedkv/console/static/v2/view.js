// Keys of etcd's old v2 API.
import { useState } from "preact/hooks";
import { Rows } from "../keys/rows.js";
import { KeyTree, levelOf } from "../keys/tree.js";
import { ask } from "../server/api.js";
import { session } from "../server/session.js";
import { addressOf, fromAddress, fromText, nameLabel, toText } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { durationLabel } from "../shared/labels.js";
import { usePolling } from "../shared/polling.js";
import { Splitter } from "../shared/splitter.js";
import { loadStyles } from "../shared/styles.js";
import { REFRESH_S, useNode, Value } from "./node.js";
import { createNode, deleteNode, editKey } from "./operations.js";

loadStyles("keys/style.css");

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
  const mayCreate = !session.isReadOnly && tree.levels.get(tree.root)?.error === ""; // the API is enabled and permitted
  /** @param {boolean} isDirectory */
  const create = async (isDirectory) => {
    const name = await createNode(text(levelOf(selected)) || tree.root, isDirectory);
    if (!name) return;
    location.hash = addressOf(fromText(name), "v2");
    await Promise.all([refresh(), tree.reveal(atob(fromText(name)))]);
  };
  return html`<div class="split ${selected ? "has-detail" : ""}">
    <section id="browser" class="browser" aria-label="Browse">
      ${
        mayCreate &&
        html`<div class="toolbar">
          <button onClick=${() => create(false)}>${icon("plus")}New key</button>
          <button onClick=${() => create(true)}>${icon("plus")}New directory</button>
        </div>`
      }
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
  const { node, error, reload } = useNode(name);
  if (error) return html`<h1>${nameLabel(name)}</h1><p class="error" role="alert">${error}</p>`;
  if (!node) return html`<p class="muted">Loading…</p>`;
  const edit = () => editKey(node).then(reload);
  const remove = async () => {
    if (!(await deleteNode(node))) return;
    location.hash = "#/v2";
    onChange();
  };
  return html`
    <h1>${nameLabel(name)}</h1>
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
    ${!node.dir && html`<${Value} node=${node} />`}
  `;
}
