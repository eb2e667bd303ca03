// What protects the cluster and its data, and how to get what is missing.
import { html } from "../shared/html.js";
import { icon } from "../shared/icons.js";
import { durationLabel, sizeLabel, timeLabel } from "../shared/labels.js";
import { Certificate, SOON_MS } from "./members.js";

const LATE_INTERVALS = 2; // after so many without a backup, something is wrong
const LATE_CHANGES_S = 60;

/** @typedef {server.Member & {protection: server.Protection}} Known a member that runs twistedkv and has metrics */
/** @typedef {{state: string, level?: string, lines: Markup[]}} Verdict */

/** @param {server.Member[]} members */
const namesOf = (members) => members.map((member) => member.name).join(", ");

/** @param {Known[]} members @returns {Verdict} */
function backups(members) {
  const missing = members.filter((member) => !member.isLearner && !member.protection.backupEvery);
  const advice = html`Restart ${namesOf(missing)} with <code>--backup-dir=s3://BUCKET/PREFIX</code>, or with a
    directory on another machine.`;
  const all = members.map((member) => member.protection).filter((each) => each.backupEvery);
  if (!all.length) return { state: "off", level: "warning", lines: ["Automatic backups are not configured.", advice] };
  const [{ backupTime, backupBytes, backupEvery }] = all.sort((one, other) => other.backupTime - one.backupTime);
  const waiting = Math.ceil(Math.max(...all.map((each) => each.changesWaiting ?? -1)));
  const isLate = Date.now() / 1000 - backupTime > LATE_INTERVALS * backupEvery || waiting > LATE_CHANGES_S;
  const state = !backupTime ? "none yet" : isLate ? "overdue" : missing.length ? "partial" : "on";
  const lines = [
    backupTime > 0 && html`Latest: <strong>${timeLabel(backupTime)}</strong>, ${sizeLabel(backupBytes)}`,
    `Backups run every ${durationLabel(backupEvery)}.`,
    waiting === 0 && "All changes are backed up.",
    waiting > 0 && `Changes have been awaiting backup for ${durationLabel(waiting)}.`,
    missing.length > 0 && advice,
  ];
  return { state, level: state === "on" ? "good" : "warning", lines };
}

/** @param {Known[]} members @returns {Verdict} */
function encryption(members) {
  const missing = members.filter((member) => !member.protection.isEncrypted);
  if (!missing.length) return { state: "on", level: "good", lines: ["The stored data is encrypted."] };
  const advice = html`Restart ${namesOf(missing)} with <code>--encryption-key-file=FILE</code> to encrypt the stored
    data.`;
  return missing.length < members.length
    ? { state: "partial", level: "warning", lines: [advice] }
    : { state: "off", lines: [advice] };
}

/** @param {server.Member[]} members @returns {Verdict} */
function certificates(members) {
  const secure = members.filter((member) => member.certificateEnd);
  if (!secure.length) {
    const advice = html`Clients connect without TLS. Restart the members with <code>https://</code> URLs.`;
    return { state: "none", level: "warning", lines: [advice] };
  }
  const end = Math.min(...secure.map((member) => member.certificateEnd ?? 0));
  const manual = secure.filter((member) => !member.protection?.renews);
  const plain = members.filter((member) => !member.certificateEnd);
  const lines = [
    html`${secure.length > 1 ? "First to expire" : "The certificate"}: <${Certificate} end=${end} />`,
    manual.length
      ? `On ${namesOf(manual)}, certificates are not renewed automatically. Replace them before they expire.`
      : "Certificates are renewed automatically.",
    plain.length > 0 && `Clients connect to ${namesOf(plain)} without TLS.`,
  ];
  const leftMs = end * 1000 - Date.now();
  if (leftMs < 0) return { state: "expired", level: "danger", lines };
  if (leftMs < SOON_MS && manual.length) return { state: "expiring", level: "danger", lines };
  return plain.length ? { state: "partial", level: "warning", lines } : { state: "valid", level: "good", lines };
}

/** @param {server.Standby[]} found @returns {Verdict} */
function standbys(found) {
  const lines = found.map(({ url, state }) => html`<strong>${url}</strong>: ${state}`);
  if (found.length) return { state: String(found.length), lines };
  const advice = html`A process with <code>--standby</code> takes over a member whose data is in a database server. To
    see it here, add it to <code>--endpoints</code> of <code class="command">tkv ui</code>.`;
  return { state: "none found", lines: [advice] };
}

/** @param {server.Member[]} members @returns {Verdict} */
function replicas(members) {
  const found = members.filter((member) => member.isReplica);
  const advice = html`A replica serves reads and watches but does not vote. To add one, run${" "}
    <code>tkv member invite NAME --replica</code>.`;
  if (!found.length) return { state: "none", lines: [advice] };
  const lines = found.map(({ name, isRunning, lag }) => {
    const state = !isRunning ? "down" : lag === undefined ? "up" : lag ? `${lag} behind` : "up to date";
    return html`<strong>${name}</strong>: ${state}`;
  });
  const up = found.filter((member) => member.isRunning).length;
  return { state: `${up} of ${found.length} up`, level: up < found.length ? "warning" : "good", lines };
}

/** @param {import("../shared/icons.js").IconName} name @param {string} title @param {Verdict} verdict */
function card(name, title, { state, level = "", lines }) {
  return html`<section key=${title} class="card" aria-label=${title}>
    <h3>${icon(name)}${title} <span class="badge ${level}">${state}</span></h3>
    ${lines.map((line) => line && html`<p>${line}</p>`)}
  </section>`;
}

/** etcd has only the certificates. @param {{cluster: server.Cluster}} properties */
export function Protection({ cluster }) {
  const measured = cluster.members.filter((member) => member.metricsError === "");
  const known = /** @type {Known[]} */ (measured.filter((member) => member.protection));
  if (!measured.length) return null;
  return html`
    <h2>${icon("shield")}Protection</h2>
    <div class="protection">
      ${known.length > 0 && card("archive", "Backups", backups(known))}
      ${known.length > 0 && card("lock", "Encryption", encryption(known))}
      ${card("shield", "Certificates", certificates(measured))}
      ${known.length > 0 && card("copy", "Replicas", replicas(cluster.members))}
      ${known.length > 0 && card("server", "Standbys", standbys(cluster.standbys))}
    </div>
  `;
}
