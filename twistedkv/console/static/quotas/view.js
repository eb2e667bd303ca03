// What prefixes and users use, against their limits.
import { useRef, useState } from "preact/hooks";
import { ask } from "../server/api.js";
import { Code, hasCode, messageOf } from "../server/request.js";
import { session } from "../server/session.js";
import { useAnswer } from "../shared/answers.js";
import { addressOf } from "../shared/bytes.js";
import { html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, numberLabel, sentence } from "../shared/labels.js";
import { usePages } from "../shared/pages.js";
import { usePolling } from "../shared/polling.js";
import { useShortcut } from "../shared/shortcuts.js";
import { loadStyles } from "../shared/styles.js";
import { amountLabel, labelOf, TITLES } from "./labels.js";
import { createQuota, editQuota, removeQuota } from "./operations.js";

loadStyles("quotas/style.css");

const POLL_S = 5;
const ROWS_SHOWN = 20;
const LOOKS = ["", "warning", "danger", "danger"]; // by urgency
const STATES = ["", "near the limit", "at the limit", "over the limit"];

const UNSUPPORTED = html`<p>This cluster has no quotas for prefixes and users, because its members run etcd.${" "}
  <a href="#/cluster">Cluster</a> shows the quota of the whole database.</p>`;
const NO_PREFIXES = html`<p class="empty">No prefix has a quota. To set one, click New quota, or run:</p>
  <pre class="value settings" tabindex="0">tkv quota set tenants/a/ --bytes 100MB --keys 10000</pre>`;
const NO_OWN_PREFIXES = html`<p class="empty">None of the prefixes you can read has a quota.</p>`;
const NO_USER_LIMITS = html`<p class="empty">No user has limits. To set them, click New quota, or run:</p>
  <pre class="value settings" tabindex="0">tkv quota set --user shop --writes 500 --watches 1000</pre>`;
const NO_OWN_LIMITS = html`<p class="empty">Your user has no limits.</p>`;
const ONLY_WARNS = html`<span class="badge" title="Violations are counted and logged">warn only</span>`;
const NO_AUTHENTICATION = html`<p class="empty">Users are counted and limited only while${" "}
  <a href="#/users">authentication</a> is enabled.</p>`;

/** A position in {@link STATES}. @param {server.Meter} meter */
function urgencyOf({ used, limit, isHigh }) {
  if (limit === null || !isHigh) return 0;
  return 1 + Number(used >= limit) + Number(used > limit);
}

/** @param {server.QuotaSubject} subject */
const highestUrgencyOf = ({ meters }) => Math.max(...meters.map(urgencyOf));

/** @param {server.Meter} meter */
function meterOf(meter) {
  const { name, used, limit, isDefault, member } = meter;
  const title = html`<span class="muted">${TITLES[name]}</span>`;
  const place = member && html`<span class="place muted">on member ${member}</span>`;
  if (limit === null) {
    return html`<div class="measure">
      ${title} <span>${amountLabel(name, used)}</span> <span class="share muted">no limit</span> ${place}
    </div>`;
  }
  const amounts = `${amountLabel(name, used)} of ${amountLabel(name, limit)}`;
  const percent = limit ? Math.floor((used * 100) / limit) : 100 * Number(used > 0); // 100 only at the limit
  const filled = Math.min(percent, 100);
  return html`<div class="measure ${LOOKS[urgencyOf(meter)]}">
    ${title} <span title=${isDefault ? "The default for every user" : undefined}>${amounts}</span>${" "}
    <span class="share">${limit ? `${numberLabel(percent)} %` : "none allowed"}</span>
    <div class="track" role="meter" aria-label=${TITLES[name]} aria-valuenow=${filled} aria-valuetext=${amounts}>
      ${used > 0 && html`<div style=${{ width: `${filled}%` }} />`}
    </div>
    ${place}
  </div>`;
}

/** @param {server.QuotaSubject} subject */
function badgesOf(subject) {
  const { onlyWarns, isExempt, refused, warned } = subject;
  const urgency = highestUrgencyOf(subject);
  return html`${urgency > 0 && html`<span class="badge ${LOOKS[urgency]}">${STATES[urgency]}</span>`}
    ${onlyWarns && ONLY_WARNS}
    ${isExempt && html`<span class="badge">exempt as root</span>`}
    ${refused > 0 && html`<span class="muted">${countLabel(refused, "request")} rejected</span>`}
    ${warned > 0 && html`<span class="muted">${countLabel(warned, "warning")}</span>`}`;
}

/** @typedef {false | ((operation: Promise<boolean>) => void)} Change waits for a dialog; false without the right */

/** @param {server.QuotaSubject} subject @param {Change} change */
function buttonsOf(subject, change) {
  if (!change) return null;
  const label = labelOf(subject);
  return html`<div class="toolbar">
    <button aria-label="Edit the quota of ${label}" onClick=${() => change(editQuota(subject))}>Edit</button>
    ${
      subject.ownQuota &&
      html`<button class="danger" aria-label="Remove the quota of ${label}"
        onClick=${() => change(removeQuota(subject))}>Remove</button>`
    }
  </div>`;
}

/** @param {server.QuotaSubject} subject @param {Change} change */
function rowOf(subject, change) {
  const { kind, name, meters } = subject;
  const isFolder = kind === "prefix" && atob(name).endsWith("/"); // another address would be that of a key
  return html`<li key=${name}>
    <div class="subject">
      <h3>${isFolder ? html`<a href=${addressOf(name)}>${labelOf(subject)}</a>` : labelOf(subject)}</h3>
      ${badgesOf(subject)}
      ${buttonsOf(subject, change)}
    </div>
    <div class="measures">${meters.map(meterOf)}</div>
  </li>`;
}

/**
 * The most urgent first, and then by name. Sorting by use would reorder the rows whenever a rate changes.
 * @param {{subjects: server.QuotaSubject[], filter: string, noun: string, change: Change}} properties
 */
function Subjects({ subjects, filter, noun, change }) {
  const text = filter.trim().toLowerCase();
  const found = subjects
    .filter((each) => labelOf(each).toLowerCase().includes(text))
    .sort((a, b) => highestUrgencyOf(b) - highestUrgencyOf(a));
  const [shown, pages] = usePages(found, ROWS_SHOWN, noun);
  if (subjects.length && !found.length) return html`<p class="empty">No matches.</p>`;
  return html`<ul>${shown.map((each) => rowOf(each, change))}</ul>${pages}`;
}

/** @param {server.QuotaSubject} subject */
function defaultOf({ meters, onlyWarns }) {
  const limits = meters.flatMap(({ name, limit }) =>
    limit === null ? [] : `${TITLES[name].toLowerCase()} ${numberLabel(limit)}`,
  );
  return html`<p class="default">Default for every user: ${limits.join(", ")}. ${onlyWarns && ONLY_WARNS}</p>`;
}

/** The latest list, which is null if the cluster has no quotas, and the error if the latest request has failed. */
function useQuotas() {
  const [list, setList] = useState(/** @type {server.Quotas | null | undefined} */ (undefined));
  const [error, setError] = useState("");
  const latest = useRef(0); // the number of the latest request
  const load = async () => {
    const number = ++latest.current;
    try {
      const answer = await ask("quotas", {});
      if (number !== latest.current) return;
      setList(answer);
      setError("");
    } catch (failure) {
      const isUnsupported = hasCode(failure, Code.UNIMPLEMENTED);
      if (isUnsupported) setList(null);
      setError(isUnsupported ? "" : messageOf(failure));
    }
  };
  usePolling(load, POLL_S);
  return { list, error, load };
}

export function View() {
  const { list, error, load } = useQuotas();
  const ofKind = (/** @type {string} */ kind) => list?.subjects.filter((each) => each.kind === kind) ?? [];
  const [prefixes, users, [everyUser]] = ["prefix", "user", "every_user"].map(ofKind);
  const [attempt, setAttempt] = useState(0);
  // Users appear with authentication. Unlike the list of quotas, this request needs a quorum.
  const [auth, authError] = useAnswer((signal) => ask("users", {}, signal), [!list, !users.length, attempt]);
  usePolling(async () => authError && setAttempt(attempt + 1), POLL_S);
  const [filter, setFilter] = useState("");
  const search = useRef(/** @type {HTMLInputElement | null} */ (null));
  useShortcut("/", "Search prefixes and users", () => search.current?.select());
  const alert = (error || authError) && html`<p class="error" role="alert">${error || authError}</p>`;
  if (list === null) return html`<div class="quotas">${alert}${emptyState("gauge", UNSUPPORTED)}</div>`;
  if (!list) return html`<div class="quotas">${alert || html`<p class="muted">Loading…</p>`}</div>`;
  /** @type {Change} */
  const change = Boolean(auth?.isComplete) && !session.isReadOnly && ((operation) => operation.then(load));
  const hasUserLimits = everyUser || users.some(({ meters }) => meters.some(({ limit }) => limit !== null));
  const count = prefixes.length + users.length;
  return html`<div class="quotas">
    ${alert}
    ${list.notes.map((note) => html`<p class="card note" role="note">${icon("warning")}${sentence(note)}</p>`)}
    <div class="toolbar">
      ${
        (count > 1 || filter) &&
        html`<input ref=${search} type="search" placeholder="Search" aria-label="Search prefixes and users"
          spellcheck=${false} value=${filter} onInput=${withValue(setFilter)} />`
      }
      ${change && html`<button onClick=${() => change(createQuota(list.subjects))}>${icon("plus")}New quota</button>`}
    </div>
    <section class="card" aria-labelledby="prefixes">
      <h2 id="prefixes">${icon("folder")}Prefixes</h2>
      ${!prefixes.length && auth && (auth.isComplete ? NO_PREFIXES : NO_OWN_PREFIXES)}
      <${Subjects} subjects=${prefixes} filter=${filter} noun="prefixes" change=${change} />
    </section>
    <section class="card" aria-labelledby="users">
      <h2 id="users">${icon("user")}Users</h2>
      ${everyUser && [defaultOf(everyUser), buttonsOf(everyUser, change)]}
      ${auth && !auth.isEnabled && NO_AUTHENTICATION}
      ${auth?.isEnabled && !hasUserLimits && (auth.isComplete ? NO_USER_LIMITS : NO_OWN_LIMITS)}
      <${Subjects} subjects=${users} filter=${filter} noun="users" change=${change} />
    </section>
    ${
      count > 0 &&
      html`<p class="muted">Sizes count current keys and values, without their history. Rates and watches are limited at
        each member, and the page shows ${list.isOneMember ? "only this member" : "the busiest one"}. Rejections and
        warnings are counted since each member started.</p>`
    }
  </div>`;
}
