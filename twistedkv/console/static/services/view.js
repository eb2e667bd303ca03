// The services below services/, with their instances, and what came and went lately.
import { useRef, useState } from "preact/hooks";
import { useFeedProblem } from "../changes/feed.js";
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

const BELOW = { prefix: "services/" };
const SERVICES_SHOWN = 20;
const ROWS_SHOWN = 20;
const CHANGES = 20;
const BADGES = { came: "good", changed: "", went: "danger" };

const NO_SERVICES = html`<p>No service is registered. This command keeps an instance of <code>web</code> registered for
    as long as it runs:</p>
  <pre class="value settings" tabindex="0">tkv service register web 10.0.0.5:8080</pre>
  <p>Others find it with <code class="command">tkv service list</code>, by DNS, or in a template.</p>`;
const REFUSED = html`Your user may not read the keys below <code>services/</code>. Ask for a role that may.`;

/** A password that was put below services/ may look like the name of a host. @param {server.Instance} instance */
function addressLink({ name, address }) {
  const link = html`<a class="address" href=${addressOf(name)}>${address}</a>`;
  return atob(name).endsWith(address) ? link : html`<${Secret} name=${name}>${link}<//>`;
}

/** @param {server.Instance} instance */
function rowOf(instance) {
  const { name, tags, time, revision } = instance;
  const age = Math.max(0, Math.floor(Date.now() / 1000 - time));
  return html`<tr key=${name}>
    <td>${addressLink(instance)}</td>
    <td>${tags.map((tag) => html`<span class="badge">${tag}</span>${" "}`)}</td>
    <td class="number muted" title=${time ? `since ${clockLabel(time)}` : undefined}>
      ${time ? durationLabel(age < 60 ? age : age - (age % 60)) : `revision ${revision}`}
    </td>
  </tr>`;
}

/** @param {{name: string, instances: server.Instance[]}} properties */
function Service({ name, instances }) {
  const [shown, pages] = usePages(instances, ROWS_SHOWN, `instances of ${name}`);
  return html`<section class="card service" aria-label=${name}>
    <h2>${icon("services")}${name} <span class="badge good">${countLabel(instances.length, "instance")}</span></h2>
    <table>
      <thead>
        <tr><th scope="col">Address</th><th scope="col">Tags</th><th scope="col" class="number">Age</th></tr>
      </thead>
      <tbody>${shown.map(rowOf)}</tbody>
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

/** @param {{changes: server.ServiceChange[]}} properties */
function Lately({ changes }) {
  return html`<section class="card lately" aria-labelledby="lately">
    <h2 id="lately">${icon("history")}Came and went</h2>
    ${!changes.length && html`<p class="empty">No instance has come or gone lately.</p>`}
    <ol>${changes.map(
      (each) => html`<li key="${each.revision} ${each.name}">
        <span class="badge ${BADGES[each.change]}">${each.change}</span>${" "}
        <span><strong>${each.service}</strong> ${addressLink(each)}</span> ${when(each)}
      </li>`,
    )}</ol>
  </section>`;
}

export function View() {
  const [answer, error] = useLive((signal) => ask("services", {}, signal), BELOW);
  const [lately] = useLive(readChanges, BELOW);
  const problem = useFeedProblem();
  const [filter, setFilter] = useState("");
  const search = useRef(/** @type {HTMLInputElement | null} */ (null));
  useShortcut("/", "Search services", () => search.current?.select());
  const { instances = [], malformed = [] } = answer ?? {};
  const text = filter.trim().toLowerCase();
  /** @param {server.Instance} each */
  const matches = (each) => [each.service, each.address, ...each.tags].join(" ").toLowerCase().includes(text);
  const found = instances.filter(matches);
  const names = [...new Set(found.map((each) => each.service))];
  const [shown, pages] = usePages(names, SERVICES_SHOWN, "services");
  if (answer && !answer.mayRead) return html`<div class="services">${emptyState("lock", REFUSED)}</div>`;
  const changes = lately?.changes.filter(matches) ?? [];
  const hasAny = instances.length > 0;
  return html`<div class="services">
    ${(error || problem) && html`<p class="error" role="alert">${error || problem}</p>`}
    ${
      (hasAny || filter) &&
      html`<div class="toolbar">
        <input ref=${search} type="search" placeholder="Search" aria-label="Search by name, address or tag"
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
      ${(hasAny || changes.length > 0) && lately && html`<${Lately} changes=${changes} />`}
    </div>
  </div>`;
}
