// A card for each member, with what can be done with it.
import { html } from "../shared/html.js";
import { numberLabel, sizeLabel } from "../shared/labels.js";
import { moveLeader, promoteMember, removeMember } from "./operations.js";

export const SOON_MS = 30 * 24 * 3600 * 1000;

/** @param {server.Member} member */
function roleOf(member) {
  if (!member.isUp) return member.isRunning ? "unreachable" : "down";
  if (member.isReplica) return "replica";
  if (member.isLearner) return "learner";
  if (member.size === undefined) return "up";
  return member.isLeader ? "leader" : "follower";
}

/** @param {{used: number, room: number, label: string, noun: string}} properties */
function Usage({ used, room, label, noun }) {
  const share = used / room;
  return html`<meter min="0" max="1" high="0.8" value=${share} aria-label=${label}>${share}</meter>
    <span class="muted">${Math.round(share * 100)} % of the ${sizeLabel(room)} ${noun}</span>`;
}

/** @param {{member: server.Status}} properties */
function Space({ member }) {
  const { size, used, quota, quotaUsed } = member;
  return html`
    ${sizeLabel(size)}${size > used && html` <span class="muted">(${sizeLabel(used)} in use)</span>`}
    ${quota > 0 && html`<${Usage} used=${quotaUsed} room=${quota} label="Quota usage" noun="quota" />`}
  `;
}

/** @param {{used: number, room: number}} properties */
function Memory({ used, room }) {
  return html`<dt>Memory</dt>
    <dd>${sizeLabel(used)} <${Usage} used=${used} room=${room} label="Memory usage" noun="for data" /></dd>`;
}

/** @param {{end: number}} properties seconds since 1970 */
export function Certificate({ end }) {
  const date = new Date(end * 1000);
  const isSoon = date.getTime() - Date.now() < SOON_MS;
  const day = date.toLocaleDateString("en-CA");
  return isSoon
    ? html`<strong class="error">${date.getTime() < Date.now() ? "expired on" : "expires on"} ${day}</strong>`
    : html`valid until ${day}`;
}

/** @param {{member: server.Member, cluster: server.Cluster, rights: import("./rights.js").Rights | null}} properties */
export function Member({ member, cluster, rights }) {
  const role = roleOf(member);
  const hasStatus = member.size !== undefined;
  const lag = member.lag ? `${numberLabel(member.lag)} behind` : "up to date";
  const canChangeLeader = !rights?.onlyMember;
  const canLead = role === "follower" && canChangeLeader;
  const canPromote = member.isLearner && !member.isReplica;
  const canRemove = cluster.members.length > 1 && (!member.isLeader || canChangeLeader);
  return html`<li class="card member">
    <h3>${member.name} <span class="role ${role}">${role}</span></h3>
    ${member.error && html`<p class="error">${member.error}</p>`}
    ${member.errors?.map((error) => html`<p class="error">${error}</p>`)}
    <dl>
      ${
        hasStatus &&
        html`
          <dt>Version</dt><dd>${member.release}</dd>
          <dt>Database</dt><dd>${member.database && `${member.database}, `}<${Space} member=${member} /></dd>
          ${member.memory.room > 0 && html`<${Memory} ...${member.memory} />`}
          <dt>Raft index</dt>
          <dd>${numberLabel(member.index)} <span class="muted">(${lag}, term ${member.term})</span></dd>
          ${member.certificateEnd && html`<dt>Certificate</dt><dd><${Certificate} end=${member.certificateEnd} /></dd>`}
        `
      }
      <dt>Address</dt><dd>${member.urls.join(", ") || html`<span class="muted">not known yet</span>`}</dd>
      <dt>ID</dt><dd><code>${member.id}</code></dd>
    </dl>
    ${
      rights?.canChange &&
      html`<div class="actions">
        ${canPromote && html`<button onClick=${() => promoteMember(cluster, member)}>Promote…</button>`}
        ${canLead && html`<button onClick=${() => moveLeader(member)}>Make leader…</button>`}
        ${canRemove && html`<button class="danger" onClick=${() => removeMember(cluster, member)}>Remove…</button>`}
      </div>`
    }
  </li>`;
}
