// What `tkv doctor` finds.
import { useEffect, useRef, useState } from "preact/hooks";
import { ask } from "../server/api.js";
import { html } from "../shared/html.js";
import { icon } from "../shared/icons.js";

const LABELS = { problem: "Problem", warning: "Warning", ok: "OK" };
const ORDER = Object.keys(LABELS);

const UNKNOWN = { found: /** @type {server.Finding[]} */ ([]), error: "", busy: false };

/**
 * A check on the server: its latest findings, `run`, which repeats it, and `forget`. It ends when the view is left.
 * @param {"check-cluster" | "compare-members" | "verify-backup"} action
 */
function useCheck(action) {
  const [state, setState] = useState(UNKNOWN);
  const running = useRef(new AbortController());
  useEffect(() => () => running.current.abort(), []);
  const run = async () => {
    running.current.abort();
    running.current = new AbortController();
    const { signal } = running.current;
    setState((before) => ({ ...before, error: "", busy: true }));
    const result = await ask(action, {}, signal).then(
      (found) => ({ found }),
      (error) => ({ error: error.message }),
    );
    if (!signal.aborted) setState((before) => ({ ...before, ...result, busy: false }));
  };
  return { ...state, run, forget: () => setState(UNKNOWN) };
}

/**
 * @param {object} options
 * @param {string} options.cause when it changes, the cluster is checked again
 * @param {boolean} options.canCompare whether the user may compare the members' data
 * @param {boolean} options.canRestore whether there are backups, and the user may test them
 */
export function Findings({ cause, canCompare, canRestore }) {
  const checks = useCheck("check-cluster");
  const comparison = useCheck("compare-members");
  const restore = useCheck("verify-backup");
  useEffect(() => void checks.run(), [cause]);
  const checkAgain = () => {
    comparison.forget(); // the data may have been repaired
    restore.forget();
    checks.run();
  };
  const found = [...checks.found, ...comparison.found, ...restore.found];
  found.sort((one, other) => ORDER.indexOf(one.level) - ORDER.indexOf(other.level));
  return html`<section aria-labelledby="findings-title">
    <h2 id="findings-title">${icon("search")}Diagnostics</h2>
    ${found.some((each) => each.advice) && html`<p class="muted">Run the commands below with <code>tkv</code>.</p>`}
    ${[checks, comparison, restore].map(({ error }) => error && html`<p class="error" role="alert">${error}</p>`)}
    <ul class="findings" aria-busy=${checks.busy || comparison.busy || restore.busy}>
      ${found.map(
        (each) => html`<li class=${each.level}>
          <span class="level">${LABELS[each.level]}</span>
          <div>${each.text}${each.advice && html`<p class="muted">${each.advice}</p>`}</div>
        </li>`,
      )}
    </ul>
    <div class="toolbar">
      <button disabled=${checks.busy || comparison.busy} onClick=${checkAgain}>
        ${checks.busy ? "Checking…" : "Check again"}
      </button>
      ${
        canRestore &&
        html`<button disabled=${restore.busy} onClick=${restore.run}>
          ${restore.busy ? "Verifying…" : "Verify backup"}
        </button>`
      }
      ${
        canCompare &&
        html`
          <button disabled=${comparison.busy} onClick=${comparison.run}>Check data consistency</button>
          <span class="muted">${comparison.busy ? "Comparing…" : "This check reads all data on every member."}</span>
        `
      }
    </div>
  </section>`;
}
