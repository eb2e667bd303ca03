// The services below services/, with their instances and how they are doing, and what came and went lately.
import { useRef, useState } from "preact/hooks";
import { useFeedProblem } from "../changes/feed.js";
import { useEarlier } from "../overview/earlier.js";
import { joined, useLive, when } from "../overview/live.js";
import { ask } from "../server/api.js";
import { addressOf, keyLabel } from "../shared/bytes.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { clockLabel, countLabel, durationLabel } from "../shared/labels.js";
import { usePages } from "../shared/pages.js";
import { Secret } from "../shared/secrets.js";
import { useShortcut } from "../shared/shortcuts.js";
import { loadStyles } from "../shared/styles.js";

loadStyles("services/style.css");

const LISTED = { prefixes: ["services/"] };
const REPORTED = { prefixes: ["services/", "service-status/"] };
const SERVICES_SHOWN = 20;
const ROWS_SHOWN = 20;
const CHANGES = 20;
const BADGES = { came: "good", changed: "", went: "danger" };
const STATES = { failing: "danger", maintenance: "warning", leaving: "", passing: "good" }; // the most urgent first

const NO_SERVICES = html`<p>No service is registered. This command keeps an instance of <code>web</code> registered for
    as long as it runs:</p>
  <pre class="value settings" tabindex="0">tkv service register web 10.0.0.5:8080</pre>
  <p>Others find it with <code class="command">tkv service list</code>, by DNS, or in a template.</p>`;
const REFUSED = html`Your user may not read the keys below <code>services/</code>. Ask for a role that may.`;

/** A password that was put below services/ may look like the name of a host. @param {server.Instance} instance */
function addressLink({ name, address }) {
  const link = html`<a class="address" href=${addressOf(name)}>${address}</a>`;
  return atob(name).includes(`/${address}`) ? link : html`<${Secret} name=${name}>${link}<//>`;
}

/** Instances that need attention come first, and so do their services. @param {server.InstanceStatus} instance */
function urgencyOf({ state }) {
  return state === "leaving" || state === "passing" ? 2 : Object.keys(STATES).indexOf(state);
}

/** @param {number} time in seconds since 1970 */
function ageLabel(time) {
  const age = Math.max(0, Math.floor(Date.now() / 1000 - time));
  return durationLabel(age < 60 ? age : age - (age % 60));
}

/** @param {server.InstanceStatus} instance */
function labelsOf({ tags, meta, weight }) {
  const notes = Object.entries(meta).map(([name, value]) => `${name}=${value}`);
  if (weight !== 1) notes.push(`weight ${weight}`);
  return html`${tags.map((tag) => html`<span class="badge">${tag}</span>${" "}`)}
    ${notes.length > 0 && html`<span class="meta muted">${notes.join(", ")}</span>`}`;
}

/** Why an instance gets no requests, and since when. @param {server.InstanceStatus} instance */
function troubleOf({ service, address, state, stateTime, output, isRegistered }) {
  return html`<tr class="trouble"><td colspan="3">
    <span class="badge ${STATES[state]}">${state}</span>
    ${stateTime > 0 && html` <span title="since ${clockLabel(stateTime)}">for ${ageLabel(stateTime)}</span>`}
    ${!isRegistered && ", and not registered"}
    ${output && html`<pre class="value" tabindex="0">${output}</pre>`}
    ${
      state === "maintenance" &&
      html`<p class="muted">To end it: <code>tkv service enable ${service} ${address}</code></p>`
    }
  </td></tr>`;
}

/** @param {{instance: server.InstanceStatus}} properties */
function Rows({ instance }) {
  const { state, time, revision } = instance;
  return html`<tr class=${state}>
      <td>${addressLink(instance)}</td>
      <td>${labelsOf(instance)}</td>
      <td class="number muted" title=${time ? `since ${clockLabel(time)}` : undefined}>
        ${time ? ageLabel(time) : `revision ${revision}`}
      </td>
    </tr>
    ${state !== "passing" && troubleOf(instance)}`;
}

/** How many instances are in each state. @param {server.InstanceStatus[]} instances */
function countsOf(instances) {
  return Object.entries(STATES).map(([state, look]) => {
    const count = instances.filter((each) => each.state === state).length;
    const label = state === "maintenance" ? "in maintenance" : state;
    return count > 0 && html`<span class="badge ${look}">${count} ${label}</span>`;
  });
}

/** @param {{name: string, instances: server.InstanceStatus[]}} properties */
function Service({ name, instances }) {
  const [shown, pages] = usePages(instances, ROWS_SHOWN, `instances of ${name}`);
  return html`<section class="card service" aria-label=${name}>
    <h2>${icon("services")}${name} <span class="counts">${countsOf(instances)}</span></h2>
    <table>
      <thead>
        <tr><th scope="col">Address</th><th scope="col">Tags</th><th scope="col" class="number">Age</th></tr>
      </thead>
      <tbody>${shown.map((each) => html`<${Rows} key=${each.name} instance=${each} />`)}</tbody>
    </table>
    ${pages}
  </section>`;
}

/** @param {{keys: server.Services["malformed"]}} properties */
function Malformed({ keys }) {
  const [shown, pages] = usePages(keys, ROWS_SHOWN, "malformed keys");
  return html`<section class="card malformed" aria-labelledby="malformed">
    <h2 id="malformed">${icon("warning")}${countLabel(keys.length, "malformed key")}</h2>
    <p class="muted">Programs that look for services skip these. Correct or delete them.</p>
    <ul>${shown.map(
      ({ name, reason }) => html`<li key=${name}>
        <a class="address" href=${addressOf(name)}>${keyLabel(name)}</a>: <${Secret} name=${name}>${reason}<//>
      </li>`,
    )}</ul>
    ${pages}
  </section>`;
}

/** @param {AbortSignal} signal @param {server.Latest<server.ServiceChange>} [before] */
async function readChanges(signal, before) {
  return joined(await ask("service-changes", { after: before?.revision ?? "0" }, signal), before, CHANGES);
}

/**
 * @param {{changes: server.ServiceChange[], among: number, isComplete: boolean, note: Markup}} properties
 * `among`: the number of changes before the user's filter
 */
function Lately({ changes, among, isComplete, note }) {
  const none = `No instance has come or gone${isComplete ? "" : " in the part of the history that was read"}.`;
  const noMatch = `Nothing matches among the last ${countLabel(among, "change")}.`;
  return html`<section class="card lately" aria-labelledby="lately">
    <h2 id="lately">${icon("history")}Came and went</h2>
    ${!changes.length && html`<p class="empty">${among ? noMatch : none}</p>`}
    <ol>${changes.map(
      (each) => html`<li key="${each.revision} ${each.name}">
        <span class="badge ${BADGES[each.change]}">${each.change}</span>${" "}
        <span><strong>${each.service}</strong> ${addressLink(each)}</span> ${when(each)}
      </li>`,
    )}</ol>
    ${note}
  </section>`;
}

export function View() {
  const [answer, error] = useLive((signal) => ask("services", {}, signal), REPORTED);
  const [latest, latestError] = useLive(readChanges, LISTED);
  const lately = useEarlier("earlier-service-changes", latest, CHANGES);
  const problem = useFeedProblem() || latestError;
  const [filter, setFilter] = useState("");
  const search = useRef(/** @type {HTMLInputElement | null} */ (null));
  useShortcut("/", "Search services", () => search.current?.select());
  const { instances = [], malformed = [] } = answer ?? {};
  const text = filter.trim().toLowerCase();
  /** @param {server.Instance & {state?: string}} each */
  const matches = (each) =>
    [each.service, each.address, each.state, ...each.tags].join(" ").toLowerCase().includes(text);
  const found = instances.filter(matches).sort((a, b) => urgencyOf(a) - urgencyOf(b));
  const names = [...new Set(found.map((each) => each.service))];
  const [shown, pages] = usePages(names, SERVICES_SHOWN, "services");
  if (answer && !answer.mayRead) return html`<div class="services">${emptyState("lock", REFUSED)}</div>`;
  const changes = lately.changes.filter(matches);
  const hasAny = instances.length > 0;
  return html`<div class="services">
    ${(error || problem) && html`<p class="error" role="alert">${error || problem}</p>`}
    ${
      (hasAny || filter) &&
      html`<div class="toolbar">
        <input ref=${search} type="search" placeholder="Search" aria-label="Search by name, address, tag or state"
          spellcheck=${false} value=${filter} onInput=${withValue(setFilter)} />
        <span class="muted">${countLabel(names.length, "service")}, ${countLabel(found.length, "instance")}</span>
      </div>`
    }
    ${answer?.more && html`<p>There are more than this page reads. <code>tkv service list</code> shows all.</p>`}
    <div class="columns">
      <div>
        ${answer && !hasAny && emptyState("services", NO_SERVICES)}
        ${hasAny && !found.length && html`<p class="empty">Nothing matches.</p>`}
        ${shown.map(
          (name) =>
            html`<${Service} key=${name} name=${name} instances=${found.filter((each) => each.service === name)} />`,
        )}
        ${pages}
        ${malformed.length > 0 && html`<${Malformed} keys=${malformed} />`}
      </div>
      ${
        latest &&
        (hasAny || changes.length > 0 || !lately.isComplete) &&
        html`<${Lately} ...${lately} changes=${changes} among=${lately.changes.length} />`
      }
    </div>
  </div>`;
}
