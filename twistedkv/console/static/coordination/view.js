// Leases, and who holds or waits for the locks and elections.
import { useEffect, useRef, useState } from "preact/hooks";
import { subscribe, useFeedProblem } from "../changes/feed.js";
import { useKeyRights } from "../keys/rights.js";
import { isAborted, messageOf } from "../server/request.js";
import { keyLabel, typedKey } from "../shared/bytes.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel } from "../shared/labels.js";
import { usePages } from "../shared/pages.js";
import { usePolling } from "../shared/polling.js";
import { useShortcut } from "../shared/shortcuts.js";
import { loadStyles } from "../shared/styles.js";
import { Lease } from "./lease.js";
import { LeaseIndex } from "./leaseindex.js";
import { Queue } from "./queue.js";

loadStyles("coordination/style.css");

const REFRESH_S = 1; // sends requests only if something has changed
const QUEUES_SHOWN = 20;
const LEASES_SHOWN = 50;

const REFUSED = html`<p>
  You do not have permission to list leases, which requires read access to all of their keys. To see a lock or an
  election, enter its full name.
</p>`;
const LOADING = html`<p class="muted">Loading…</p>`;
const NO_MATCH = html`<p class="empty">No matches.</p>`;
const NO_LOCKS = emptyState(
  "lock",
  html`There are no active locks or elections. <code class="command">tkv lock NAME</code> acquires a
  lock, and <code class="command">tkv elect NAME VALUE</code> takes part in an election.`,
);
const NO_LEASES = emptyState(
  "clock",
  html`There are no leases. When a lease expires without being renewed, its keys are
  deleted. <code class="command">tkv lease grant 60</code> creates one for a minute.`,
);

/** @param {string} one @param {string} other */
const byLabel = (one, other) => (keyLabel(one) < keyLabel(other) ? -1 : 1);

export function View() {
  const [index] = useState(() => new LeaseIndex());
  const [, setDrawn] = useState(0);
  const [isLoaded, setLoaded] = useState(false);
  const [filter, setFilter] = useState("");
  const [failure, setProblem] = useState(/** @type {unknown} */ (null));
  const feedProblem = useFeedProblem(); // a member lists its leases even without a quorum
  const problem = failure || (!index.isRefused && feedProblem);
  const search = useRef(/** @type {HTMLInputElement | null} */ (null));
  const rights = useKeyRights();
  const redraw = () => setDrawn((count) => count + 1);
  useShortcut("/", "Search leases and locks", () => search.current?.select());

  const text = filter.trim().toLowerCase();
  index.searched = typedKey(text);
  /** @param {string} label */
  const matches = (label) => label.toLowerCase().includes(text);
  const names = index.isRefused
    ? [filter.trim()].filter(Boolean).map(typedKey)
    : index.names.filter((name) => matches(keyLabel(name))).sort(byLabel);
  const leases = [...index.leases.values()]
    .filter((lease) => matches(lease.label) || lease.keys.some((key) => matches(keyLabel(key))))
    .sort((one, other) => (one.label < other.label ? -1 : 1));
  const [shownNames, namePages] = usePages(names, QUEUES_SHOWN, "locks and elections");
  const [shownLeases, leasePages] = usePages(leases, LEASES_SHOWN, "leases");

  const shown = { names: shownNames, leases: shownLeases.map((lease) => lease.id) };
  const visible = useRef(shown);
  visible.current = shown;
  useEffect(() => subscribe((batch) => index.noteChanges(batch)), []);
  usePolling(async (signal) => {
    try {
      do {
        await index.refresh(visible.current.leases, signal);
        await index.readQueues(visible.current.names, signal);
        redraw();
      } while (index.unread);
      setLoaded(true);
      setProblem(null);
    } catch (error) {
      if (!isAborted(error)) setProblem(error);
    }
  }, REFRESH_S);
  useEffect(() => {
    const request = new AbortController();
    index.readQueues(shownNames, request.signal).then(redraw, () => {}); // the next refresh reports errors
    return () => request.abort();
  }, [shownNames.join()]);

  return html`<div class="coordination">
    <div class="toolbar">
      <input ref=${search} type="search" placeholder="Search" aria-label="Search by name, key or lease"
        spellcheck=${false} value=${filter} onInput=${withValue(setFilter)} />
      ${index.unread > 0 && html`<span role="status">Reading ${countLabel(index.unread, "more lease")}…</span>`}
    </div>
    ${index.isRefused && REFUSED}
    ${problem && html`<p class="error" role="alert">${messageOf(problem)}. Retrying…</p>`}
    <section aria-labelledby="locks">
      <h2 id="locks">${icon("lock")}Locks and elections</h2>
      ${!isLoaded && !problem && !names.length && LOADING}
      ${isLoaded && !index.isRefused && !names.length && (text ? NO_MATCH : NO_LOCKS)}
      <ul class="queues">
        ${shownNames.map((name) => html`<${Queue} key=${name} name=${name} queue=${index.queues.get(name)} />`)}
      </ul>
      ${namePages}
    </section>
    ${
      !index.isRefused &&
      html`<section aria-labelledby="leases" tabindex="-1">
        <h2 id="leases">${icon("clock")}Leases</h2>
        ${!isLoaded && !problem && !leases.length && LOADING}
        ${isLoaded && !leases.length && (index.unsearched.length ? LOADING : text ? NO_MATCH : NO_LEASES)}
        <ul class="leases">${shownLeases.map(
          (lease) => html`<${Lease} key=${lease.id} index=${index} lease=${lease}
            rights=${rights} onChange=${redraw} onError=${setProblem} />`,
        )}</ul>
        ${leasePages}
      </section>`
    }
  </div>`;
}
