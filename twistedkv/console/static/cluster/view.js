// The cluster: whether all is well, its members, what protects it, plots, and what can be improved.
import { useState } from "preact/hooks";
import { html } from "../shared/html.js";
import { icon } from "../shared/icons.js";
import { clockLabel } from "../shared/labels.js";
import { loadStyles } from "../shared/styles.js";
import { useCluster } from "./feed.js";
import { Findings } from "./findings.js";
import { LEVELS } from "./health.js";
import { Member } from "./members.js";
import { addMember, defragment, disarm, saveSnapshot } from "./operations.js";
import { Plot } from "./plot.js";
import { Protection } from "./protection.js";
import { Limits, useRights } from "./rights.js";

loadStyles("cluster/style.css");

const RECENT_S = 300;
const PLOTS = [
  { value: "requests_per_s", title: "Requests", unit: "per second", hint: "from clients, by member" },
  { value: "latency_ms", title: "Latency", unit: "ms", hint: "of a linearizable read" },
  {
    value: "sync_ms",
    title: "Disk sync",
    unit: "ms",
    hint: "mean time to write the log to disk",
    idle: "Nothing has been written yet.",
  },
  { value: "events_per_s", title: "Watch events", unit: "per second", hint: "sent to clients" },
];

/** @param {{members: server.Member[], samples: server.Sample[]}} properties */
function Plots({ members, samples }) {
  const unmeasured = members.filter((member) => member.metricsError);
  const [isRecent, setRecent] = useState(false);
  const end = samples[samples.length - 1].time;
  const age = end - samples[0].time;
  const shown = isRecent ? samples.filter((sample) => sample.time >= end - RECENT_S) : samples;
  const since = `Since ${clockLabel(Date.now() / 1000 - age).slice(0, -3)}`;
  return html`
    <div class="toolbar activity">
      <h2>${icon("pulse")}Activity</h2>
      ${
        age > RECENT_S
          ? html`<button aria-pressed=${!isRecent} onClick=${() => setRecent(false)}>${since}</button>
            <button aria-pressed=${isRecent} onClick=${() => setRecent(true)}>Last 5 minutes</button>`
          : html`<span class="muted">${since}</span>`
      }
    </div>
    ${unmeasured.map(
      ({ name, metricsError }) => html`<p class="muted">
        Only latency is available for ${name}: ${metricsError}
      </p>`,
    )}
    <div class="plots">${PLOTS.map(({ idle = "No data yet.", ...plot }) => {
      const empty = unmeasured.length ? "No data." : idle;
      return html`<${Plot} ...${plot} empty=${empty} members=${members} samples=${shown} />`;
    })}</div>
  `;
}

/** @param {{cluster: server.Cluster, canChange?: boolean}} properties */
function Alarms({ cluster, canChange }) {
  const names = new Map(cluster.members.map((member) => [member.id, member.name]));
  return cluster.alarms.map((each) => {
    const name = names.get(each.member) ?? each.member;
    return html`<p class="alarm">
      <strong>${each.alarm}</strong> on ${name}${" "}
      ${canChange && html`<button onClick=${() => disarm(each, name)}>Disarm…</button>`}
    </p>`;
  });
}

export function View() {
  const { problem, health, votes, alarms = [], standbys = [], members, samples } = useCluster();
  const rights = useRights();
  if (!health || !votes || !members) {
    const error = problem || health?.text;
    if (error) return html`<div class="cluster"><p class="error" role="alert">${error}</p></div>`;
    return html`<div class="cluster"><p class="muted">Loading cluster status…</p></div>`;
  }
  const cluster = { health, votes, alarms, members, standbys };
  const { state, text } = problem ? /** @type {const} */ ({ state: "unreachable", text: problem }) : health;
  const reachable = members.filter(({ id }) => id === (rights?.onlyMember ?? id));
  const hashed = members.filter((member) => member.size !== undefined && (member.isReplica || !member.isLearner));
  return html`<div class="cluster">
    <div role="status"><h1 class="summary ${LEVELS[state]}">${text}</h1></div>
    ${["unreachable", "not signed in"].includes(state) && html`<p>This is the last known state:</p>`}
    <${Alarms} cluster=${cluster} canChange=${rights?.canChange} />
    <div class="toolbar">
      <h2>${icon("server")}Members</h2>
      ${
        rights?.canChange &&
        html`
          <button onClick=${() => addMember(cluster)}>Add a member…</button>
          <button onClick=${() => defragment(reachable)}>Defragment…</button>
        `
      }
      ${rights?.isAdmin && html`<button onClick=${saveSnapshot}>Save a snapshot…</button>`}
    </div>
    ${rights && html`<${Limits} rights=${rights} members=${members} />`}
    <ul class="members">
      ${members.map((each) => html`<${Member} key=${each.id} member=${each} cluster=${cluster} rights=${rights} />`)}
    </ul>
    <${Plots} members=${members} samples=${samples} />
    <${Protection} cluster=${cluster} />
    <${Findings}
      cause=${text}
      canCompare=${rights?.isAdmin && !rights.onlyMember && hashed.length > 1}
      canRestore=${rights?.isAdmin && members.some((each) => each.protection?.backupEvery)}
    />
  </div>`;
}
