// One lock or election: who is first, and who waits.

import { ask } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { addressOf, keyLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { countLabel, durationLabel, numberLabel } from "../shared/labels.js";
import { useSecondsLeft } from "../shared/leases.js";
import { Secret } from "../shared/secrets.js";
import { leaseLabel } from "./leaseindex.js";

const SHOWN = 5; // waiting programs

const MAX_STARTS = 1000;

/** @type {Map<string, Promise<server.Start>>} by the queue's name and the key's create revision, oldest first */
const starts = new Map();

/**
 * See `find_start` in coordination.py. If the server does not know the time, it was before now.
 * @param {string} name
 * @param {string} revision
 */
async function askStart(name, revision) {
  const now = Date.now() / 1000;
  const start = await ask("holding", { name, revision });
  return start.time ? start : { time: now, isEarlier: true };
}

/**
 * When a key became the first in its queue. The answer is cached: with etcd, it is the time of the first request.
 * @param {string} name of the queue
 * @param {string} revision at which the key was created
 */
function startOf(name, revision) {
  const id = `${name} ${revision}`;
  let start = starts.get(id);
  if (!start) {
    start = askStart(name, revision);
    starts.set(id, start);
    start.catch(() => starts.delete(id));
    const [oldest] = starts.keys();
    if (starts.size > MAX_STARTS) starts.delete(oldest);
  }
  return start;
}

/** @param {{contender: server.Contender}} properties */
function Contender({ contender }) {
  const { key, value, lease, isRegular } = contender;
  const left = useSecondsLeft(lease);
  const label = !isRegular ? keyLabel(key) : value ? keyLabel(value) : `lease ${leaseLabel(lease)}`;
  const facts = [];
  if (!lease) facts.push("a key without a lease, which remains until it is deleted");
  else if (!isRegular) facts.push("a key that is not part of a lock or election");
  else if (value) facts.push(`lease ${leaseLabel(lease)}`);
  if (left === null) facts.push("lease has expired");
  else if (left !== undefined) facts.push(`${durationLabel(left)} left if not renewed`);
  const link = html`<a href=${addressOf(key)}>${label}</a>`;
  const hidden = html`<${Secret} name=${key} value=${value} bytes=${contender.bytes}>${link}<//>`;
  return html`${isRegular && value ? hidden : link} <span class="muted">${facts.join(", ")}</span>`;
}

/** @param {{name: string, contender: server.Contender, children: Markup}} properties */
function First({ name, contender, children }) {
  const [{ time, isEarlier } = { time: 0, isEarlier: false }] = useAnswer(() => startOf(name, contender.revision), []);
  const duration = durationLabel(Math.max(0, Math.round(Date.now() / 1000 - time)));
  const moment = new Date(time * 1000).toLocaleString("sv"); // as in ISO 8601
  return html`<p>
    ${children}
    ${
      time > 0 &&
      html`<span class="since">
        since ${isEarlier && "before "}<time>${moment}</time>, for ${isEarlier && "more than "}${duration}
      </span>`
    }
  </p>`;
}

/** @param {{consul: NonNullable<server.Queue["consul"]>, lock: server.Contender}} properties */
function ConsulLock({ consul: { key, holder }, lock }) {
  return html`<li class="card queue">
    <h3><a href=${addressOf(key)}>${keyLabel(key)}</a> <span class="kind badge">Consul lock</span></h3>
    <${First} key=${lock.revision} name=${lock.key} contender=${lock}>
      ${holder ? html`Held by session <bdi>${holder}</bdi>` : "Not held, but blocked by its lock delay"}
      ${lock.lease && html` <span class="muted">lease ${leaseLabel(lock.lease)}</span>`}
    <//>
  </li>`;
}

/** @param {{name: string, queue?: server.Queue}} properties */
export function Queue({ name, queue }) {
  const [first, ...waiting] = queue?.contenders ?? [];
  if (first && queue?.consul) return html`<${ConsulLock} consul=${queue.consul} lock=${first} />`;
  const isElection = Boolean(queue?.contenders.find((each) => each.isRegular)?.value);
  const verb = !first?.isRegular ? "Blocked by" : isElection ? "Led by" : "Held by";
  const count = queue ? queue.count - 1 : 0;
  const more = count - Math.min(waiting.length, SHOWN);
  return html`<li class="card queue">
    <h3>${keyLabel(name)} ${first && html`<span class="kind badge">${isElection ? "Election" : "Lock"}</span>`}</h3>
    ${!queue && html`<p class="muted">Loading…</p>`}
    ${queue?.isRefused && html`<p class="muted">You do not have permission to read a lock with this name.</p>`}
    ${queue?.count === 0 && !queue.isRefused && html`<p class="muted">Not held.</p>`}
    ${
      queue &&
      queue.count > 0 &&
      !first &&
      html`<p>${countLabel(queue.count, "key")} start with this name, which is too many for a
        lock.</p>`
    }
    ${
      first &&
      html`<${First} key=${first.revision} name=${name} contender=${first}>
        ${verb} <${Contender} contender=${first} />
      <//>`
    }
    ${
      waiting.length > 0 &&
      html`<p>${numberLabel(count)} waiting:</p>
        <ol>
          ${waiting.slice(0, SHOWN).map((each) => html`<li key=${each.key}><${Contender} contender=${each} /></li>`)}
        </ol>
        ${more > 0 && html`<p class="muted">and ${numberLabel(more)} more</p>`}`
    }
  </li>`;
}
