// The keys of the cluster: a tree or a list on the left, and what is selected on the right.
import { useEffect, useRef, useState } from "preact/hooks";
import { subscribe, useFeedProblem } from "../changes/feed.js";
import { Overview } from "../overview/view.js";
import { useAnswer } from "../shared/answers.js";
import { fromAddress, keyLabel, typedKey } from "../shared/bytes.js";
import { focusOn, html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { useShortcut } from "../shared/shortcuts.js";
import { Splitter } from "../shared/splitter.js";
import { loadStyles } from "../shared/styles.js";
import { KEY_SHORTCUTS, KeyDetail } from "./detail.js";
import { createKey } from "./operations.js";
import { useKeyRights } from "./rights.js";
import { Rows } from "./rows.js";
import { SearchState } from "./search.js";
import { KeyTree, levelOf } from "./tree.js";

loadStyles("keys/style.css");

const SEARCH_PAUSE_MS = 150; // without typing, before the search begins
const ALL_KEYS = "%"; // in an address; no key has it, because "%" is written as "%25"

function useTree() {
  const [, redraw] = useState(0);
  const [tree] = useState(() => {
    let isDue = false;
    return new KeyTree(() => {
      if (isDue) return;
      isDue = true;
      requestAnimationFrame(() => {
        isDue = false;
        redraw((count) => count + 1);
      });
    });
  });
  useEffect(() => subscribe((batch) => tree.apply(batch)), [tree]);
  useEffect(() => () => tree.close(), [tree]);
  return tree;
}

/**
 * What a cluster without keys shows.
 * @param {boolean | undefined} isRestricted
 * @param {false | (() => void)} create false if the user may not
 */
function noKeys(isRestricted, create) {
  const title = isRestricted ? "You do not have permission to read any keys." : "This cluster has no keys yet.";
  const importKeys = async () => (await import("../folder/transfer.js")).importFile("");
  return emptyState(
    "key",
    html`<p><strong>${title}</strong><br />Keys appear here as soon as a program writes them.</p>
      ${
        create &&
        html`<p><button class="primary" onClick=${create}>${icon("plus")}Create the first key</button>
        <button onClick=${importKeys}>${icon("upload")}Import</button></p>`
      }
      <p>In a terminal: <code class="command">tkv put /config/theme dark</code></p>`,
  );
}

/**
 * The page of a folder. The first page does not need its modules, so they are loaded here.
 * @param {Parameters<typeof import("./level.js").LevelDetail>[0]} properties
 */
function Folder(properties) {
  const [level, error] = useAnswer(() => import("./level.js"), []);
  if (error) return html`<p class="error" role="alert">Part of the console could not be loaded. Reload the page.</p>`;
  return level && html`<${level.LevelDetail} ...${properties} />`;
}

/** @param {{path: string}} properties */
export function View({ path: address }) {
  const [path, revision] = address.split("?"); // at which a folder is shown
  const selected = path === ALL_KEYS ? "" : fromAddress(path);
  const tree = useTree();
  const [prefix, setPrefix] = useState("");
  const [isFlat, setFlat] = useState(false);
  const [isAnywhere, setAnywhere] = useState(false); // the text has words that may be anywhere in names and values
  const search = useRef(/** @type {HTMLInputElement | null} */ (null));
  const problem = useFeedProblem();
  const rights = useKeyRights();
  const mayCreate = rights.mayChangeSome();
  useEffect(() => {
    const text = atob(typedKey(prefix));
    const show = () => (isAnywhere ? tree.show("", true, text) : tree.show(text, isFlat));
    const waiting = setTimeout(show, prefix ? SEARCH_PAUSE_MS : 0);
    return () => clearTimeout(waiting);
  }, [prefix, isFlat, isAnywhere]);
  useEffect(() => void tree.reveal(atob(selected)), [selected]);

  const isLevel = !selected || atob(selected).endsWith("/");
  const create = () => createKey(keyLabel(btoa(levelOf(atob(selected)))) || (isAnywhere ? "" : prefix));
  const type = withValue((typed) => {
    setPrefix(typed);
    if (!typed) setAnywhere(false);
  });
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    if (event.key === "Enter" && prefix) {
      if (tree.words === atob(typedKey(prefix))) tree.search(false);
      setAnywhere(true);
    }
    if (event.key !== "ArrowDown") return;
    event.preventDefault();
    focusOn(document.querySelector("[role=treeitem][tabindex='0']"));
  };
  useShortcut("/", "Search keys", () => search.current?.select());
  useShortcut("n", "Create a key", () => mayCreate && create());
  useShortcut("↑ ↓ ← →", "Navigate the tree");
  useShortcut("Enter", "Open a key or folder");
  for (const [key, description] of Object.entries(KEY_SHORTCUTS)) useShortcut(key, description);
  useShortcut("Ctrl+Enter", "Save the value");

  const top = tree.levels.get(tree.root);
  const isEmpty = top && !top.entries.length && !top.error;
  return html`<div class="split ${path ? "has-detail" : ""}">
    <section id="browser" class="browser" aria-label="Browse">
      <div class="toolbar">
        <input
          ref=${search}
          type="search"
          placeholder="Name or value"
          aria-label="Search keys"
          spellcheck=${false}
          value=${prefix}
          onInput=${type}
          onKeyDown=${press}
        />
        <div class="choice" role="group" aria-label="Show keys as">
          <button aria-pressed=${!isFlat && !isAnywhere} disabled=${isAnywhere}
            onClick=${() => setFlat(false)}>Tree</button>
          <button aria-pressed=${isFlat || isAnywhere} disabled=${isAnywhere}
            onClick=${() => setFlat(true)}>List</button>
        </div>
        ${
          mayCreate &&
          html`<button class="new" title="New key" onClick=${create}>${icon("plus")}<span>New key</span></button>`
        }
      </div>
      ${problem && html`<p class="error" role="alert">Live updates are unavailable: ${problem}</p>`}
      ${prefix && html`<${SearchState} tree=${tree} isAnywhere=${isAnywhere} setAnywhere=${setAnywhere} />`}
      ${isEmpty && !prefix && !tree.root && !tree.words && noKeys(top.isRestricted, mayCreate && create)}
      <${Rows} tree=${tree} selected=${atob(selected)} />
    </section>
    <${Splitter} controls="browser" />
    <section class="detail" aria-label="Selection">
      ${path && html`<p class="back"><a href="#/keys">← All keys</a></p>`}
      ${!path && html`<${Overview} />`}
      ${path && !isLevel && html`<${KeyDetail} key=${path} name=${selected} rights=${rights} />`}
      ${
        path &&
        isLevel &&
        html`<${Folder} key=${address} name=${selected} rights=${rights} start=${Number(revision) || 0} />`
      }
    </section>
  </div>`;
}
