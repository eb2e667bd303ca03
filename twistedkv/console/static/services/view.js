// The services below services/, with their instances and how they are doing, and what came and went lately.
import { useRef, useState } from "preact/hooks";
import { useFeedProblem } from "../changes/feed.js";
import { useKeyRights } from "../keys/rights.js";
import { useEarlier } from "../overview/earlier.js";
import { joined, useLive, when } from "../overview/live.js";
import { ask } from "../server/api.js";
import { addressOf, fromText, keyLabel } from "../shared/bytes.js";
import { confirm } from "../shared/dialogs.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { clockLabel, countLabel, durationLabel } from "../shared/labels.js";
import { usePages } from "../shared/pages.js";
import { Secret } from "../shared/secrets.js";
import { useShortcut } from "../shared/shortcuts.js";
import { loadStyles } from "../shared/styles.js";

/** @import { KeyRights } from "../keys/rights.js" */

loadStyles("services/style.css");

const LISTED = { prefixes: ["services/"] };
const REPORTED = { prefixes: ["services/", "service-status/"] };
const SERVICES_SHOWN = 20;
const ROWS_SHOWN = 20;
const CHANGES = 20;
const COLUMNS = { place: "Address", state: "State", labels: "Tags and details", number: "Since" }; // by their classes
const BADGES = { came: "good", changed: "", went: "danger" };
// The key of an instance is also deleted when a check fails, its maintenance begins, or its node dies.
const CHANGE_LABELS = { came: "registered", changed: "changed", went: "unavailable" };
// The most urgent state comes first.
const STATES = { failing: "danger", warning: "warning", maintenance: "warning", leaving: "", passing: "good" };

const NO_SERVICES = html`<p>No service is registered. This command keeps an instance of <code>web</code> registered for
    as long as it runs:</p>
  <pre class="value settings" tabindex="0">tkv service register web 10.0.0.5:8080</pre>
  <p>Others find it with <code class="command">tkv service list</code>, by DNS, or in a template.</p>`;
const REFUSED = html`You do not have permission to read <code>services/</code>. Ask for a role with access.`;

/** A password that was put below services/ may look like the name of a host. @param {server.Instance} instance */
function addressLink({ name, address }) {
  const link = html`<a class="address" href=${addressOf(name)}>${address}</a>`;
  const isInName = ["/", "+"].some((before) => atob(name).includes(before + address));
  return isInName ? link : html`<${Secret} name=${name}>${link}<//>`;
}

/** Instances that need attention come first, and so do their services. @param {server.InstanceStatus} instance */
function urgencyOf({ state }) {
  return state === "leaving" || state === "passing" ? 3 : Object.keys(STATES).indexOf(state);
}

/** @param {number} time in seconds since 1970 */
function ageLabel(time) {
  const age = Math.max(0, Math.floor(Date.now() / 1000 - time));
  return durationLabel(age < 60 ? age : age - (age % 60));
}

/** @param {server.InstanceStatus} instance */
function labelsOf({ tags, meta, weight, node, id }) {
  const notes = Object.entries(meta).map(([name, value]) => `${name}=${value}`);
  if (node) notes.unshift(`${id} on ${node}`);
  if (weight !== 1) notes.push(`weight ${weight}`);
  const isolated = notes.map((note, at) => html`${at > 0 && ", "}<bdi>${note}</bdi>`);
  return html`${tags.map((tag) => html`<span class="badge tag">${tag}</span>${" "}`)}
    ${notes.length > 0 && html`<span class="meta muted">${isolated}</span>`}`;
}

/** All that does not fit into the row of an instance. @param {server.InstanceStatus} instance */
function detailsOf(instance) {
  const { output, isRegistered } = instance;
  return html`<tr class="details"><td colspan="5">
    ${labelsOf(instance)}
    ${!isRegistered && html`<p>This instance is not registered; only its maintenance flag remains.</p>`}
    ${
      instance.isNodeDown &&
      html`<p>If the machine will not return, remove it with <code>tkv service forget</code>.</p>`
    }
    ${output && html`<pre class="value" tabindex="0">${output}</pre>`}
  </td></tr>`;
}

/** Ask before an instance is disabled or enabled. @param {server.InstanceStatus} instance @param {boolean} isLast */
function changeMaintenance({ service, address, state }, isLast) {
  if (state === "maintenance") {
    return confirm({
      title: `End maintenance for ${service} ${address}?`,
      content: html`<p>The instance receives requests again if it is registered and its checks pass.</p>`,
      action: "Enable",
      act: () => ask("enable-instance", { service, address }),
    });
  }
  return confirm({
    title: `Put ${service} ${address} into maintenance?`,
    content: html`<p>No instance at this address receives requests until it is enabled, even if it restarts. Programs
        and checks keep running.</p>
      ${isLast && html`<p class="error">This is the last passing instance of ${service}.</p>`}
      <label>Reason<input name="reason" placeholder="optional" autofocus /></label>`,
    action: "Disable",
    act: ({ reason }) => ask("disable-instance", { service, address, reason }),
  });
}

/** @param {{instance: server.InstanceStatus, passing: number, rights: KeyRights}} properties */
function Row({ instance, passing, rights }) {
  const [isOpen, setOpen] = useState(false);
  const { service, address, state, stateTime, revision, output, tags, meta, weight, isRegistered, node } = instance;
  const hasDetails =
    Boolean(output || node) || !isRegistered || tags.length + Object.keys(meta).length > 0 || weight !== 1;
  const since = state === "passing" ? instance.time : stateTime;
  const time = instance.isNodeDown ? 0 : since; // a node that dies cannot record when
  const withoutTime = state === "passing" ? `revision ${revision}` : "–";
  const folded = state === "maintenance" ? "reason" : "check output";
  const mayChange = rights.mayChange(fromText(`service-status/${service}/${address}/maintenance`));
  return html`<tr class="instance ${state}">
      <td class="place">${addressLink(instance)}</td>
      <td class="state"><span class="badge ${STATES[state]}">${instance.isNodeDown ? "node down" : state}</span></td>
      <td class="labels">
        ${
          hasDetails &&
          html`<button class="quiet" aria-expanded=${isOpen} aria-label="Details" title="Details"
            onClick=${() => setOpen(!isOpen)}>${icon("next")}</button>`
        }
        ${output && !instance.isNodeDown && html`<span class="folded">${folded}</span> `}
        ${labelsOf(instance)}
      </td>
      <td class="number muted" title=${time ? `since ${clockLabel(time)}` : undefined}>
        ${time ? ageLabel(time) : withoutTime}
      </td>
      <td class="change">${
        mayChange &&
        html`<button onClick=${() => changeMaintenance(instance, state === "passing" && passing === 1)}
          >${state === "maintenance" ? "End maintenance" : "Maintenance"}</button>`
      }</td>
    </tr>
    ${isOpen && hasDetails && detailsOf(instance)}`;
}

/** How many instances are in each state. @param {server.InstanceStatus[]} instances */
function countsOf(instances) {
  return Object.entries(STATES).map(([state, look]) => {
    const count = instances.filter((each) => each.state === state).length;
    const label = state === "maintenance" ? "in maintenance" : state;
    return count > 0 && html`<span class="badge ${look}">${count} ${label}</span>`;
  });
}

/**
 * @param {{name: string, instances: server.InstanceStatus[], passing: number, hasWarning: boolean, rights: KeyRights}}
 * properties `passing` counts instances. It and `hasWarning` ignore the user's filter.
 */
function Service({ name, instances, passing, hasWarning, rights }) {
  const verdict = hasWarning ? "degraded" : "down"; // DNS still returns an instance with a warning
  const [shown, pages] = usePages(instances, ROWS_SHOWN, `instances of ${name}`);
  return html`<section class="card service ${passing ? "" : verdict}" aria-label=${name}>
    <div class="name">
      <h2 class="title">${icon(passing ? "services" : "warning")}${name}${" "}
        ${!passing && html`<span class="badge verdict">${verdict}</span>`}</h2>
      ${instances.length > 1 && html`<span class="counts">${countsOf(instances)}</span>`}
    </div>
    <div class="instances">
      <table>
        <thead><tr>
          ${Object.entries(COLUMNS).map(([look, title]) => html`<th scope="col" class=${look}>${title}</th>`)}
          <th scope="col" class="change"><span class="visually-hidden">Maintenance</span></th>
        </tr></thead>
        <tbody>${shown.map(
          (each) => html`<${Row} key="${each.service} ${each.address} ${each.node} ${each.id}" instance=${each}
            passing=${passing} rights=${rights} />`,
        )}</tbody>
      </table>
      ${pages}
    </div>
  </section>`;
}

/** @param {{keys: server.Services["malformed"]}} properties */
function Malformed({ keys }) {
  const [shown, pages] = usePages(keys, ROWS_SHOWN, "malformed keys");
  return html`<section class="card malformed" aria-labelledby="malformed">
    <h2 id="malformed">${icon("warning")}${countLabel(keys.length, "malformed key")}</h2>
    <p class="muted">Service discovery ignores these keys. Correct or delete them.</p>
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
  const none = `No registration changes${isComplete ? "" : " in the history searched"}.`;
  const noMatch = `No matches in the last ${countLabel(among, "change")}.`;
  return html`<section class="card lately" aria-labelledby="lately">
    <h2 id="lately">${icon("history")}Recent activity</h2>
    ${!changes.length && html`<p class="empty">${among ? noMatch : none}</p>`}
    <ol>${changes.map(
      (each) => html`<li key="${each.revision} ${each.name}">
        <span class="badge ${BADGES[each.change]}">${CHANGE_LABELS[each.change]}</span>${" "}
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
  const rights = useKeyRights();
  const [filter, setFilter] = useState("");
  const search = useRef(/** @type {HTMLInputElement | null} */ (null));
  useShortcut("/", "Search services", () => search.current?.select());
  const { instances = [], malformed = [] } = answer ?? {};
  const text = filter.trim().toLowerCase();
  /** @param {server.Instance & {state?: string, node?: string}} each */
  const matches = (each) =>
    [each.service, each.address, each.state, each.node, ...each.tags].join(" ").toLowerCase().includes(text);
  const found = instances.filter(matches).sort((a, b) => urgencyOf(a) - urgencyOf(b));
  /** @type {Map<string, number>} */
  const passing = new Map();
  for (const { service, state } of instances) {
    if (state === "passing") passing.set(service, (passing.get(service) ?? 0) + 1);
  }
  const warned = new Set(instances.filter((each) => each.state === "warning").map((each) => each.service));
  /** @param {string} name */
  const rank = (name) => (passing.has(name) ? 2 : Number(warned.has(name)));
  const names = [...new Set(found.map((each) => each.service))];
  names.sort((a, b) => rank(a) - rank(b)); // those that are down come first
  const [shown, pages] = usePages(names, SERVICES_SHOWN, "services");
  if (answer && !answer.mayRead) return html`<div class="services">${emptyState("lock", REFUSED)}</div>`;
  const changes = lately.changes.filter(matches);
  const hasAny = instances.length > 0;
  return html`<div class="services">
    ${(error || problem) && html`<p class="error" role="alert">${error || problem}</p>`}
    ${!answer && !error && html`<p class="muted">Loading…</p>`}
    ${
      (hasAny || filter) &&
      html`<div class="toolbar">
        <input ref=${search} type="search" placeholder="Search" aria-label="Search by name, address, tag or state"
          spellcheck=${false} value=${filter} onInput=${withValue(setFilter)} />
        <span class="muted">${countLabel(names.length, "service")}, ${countLabel(found.length, "instance")}</span>
      </div>`
    }
    ${answer?.more && html`<p>This list is incomplete. <code>tkv service list</code> shows all instances.</p>`}
    <div class="columns">
      <div>
        ${answer && !hasAny && emptyState("services", NO_SERVICES)}
        ${hasAny && !found.length && html`<p class="empty">No matches.</p>`}
        ${shown.map(
          (name) =>
            html`<${Service} key=${name} name=${name} instances=${found.filter((each) => each.service === name)}
              passing=${passing.get(name) ?? 0} hasWarning=${warned.has(name)} rights=${rights} />`,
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
