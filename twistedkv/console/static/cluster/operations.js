// Changes of the cluster. Each dialog says what will happen, and what that means for the quorum.
import { ask, call, follow } from "../server/api.js";
import { confirm, inform, notify } from "../shared/dialogs.js";
import { html } from "../shared/html.js";
import { countLabel, sizeLabel } from "../shared/labels.js";

const WAITING =
  "Waiting for the cluster, which accepts a change once all members have been connected for a few seconds…";

/**
 * Describe the quorum after a change.
 * @param {server.Votes} votes
 * @param {number} more how many voting members are added; negative if they are removed
 * @param {number} moreUp how many of those respond
 */
function quorumEffect({ voters, up }, more, moreUp) {
  const after = { voters: voters + more, up: up + moreUp };
  const quorum = Math.floor(after.voters / 2) + 1;
  const voting = countLabel(after.voters, "voting member");
  const left = after.up - quorum;
  if (left < 0) {
    return `The cluster would lose quorum: ${quorum} of ${voting} would have to respond, and only ${after.up} would.`;
  }
  const survives = left
    ? `It can tolerate the failure of ${countLabel(left, "member")}.`
    : "It cannot tolerate any member failure.";
  return `The cluster will have ${voting}, of which ${quorum} must respond. ${survives}`;
}

/** @param {server.Cluster} cluster */
export async function addMember({ votes }) {
  let settings = {};
  let invite = "";
  const done = await confirm({
    title: "Add a member",
    content: html`
      <p>Add the member first, and then start it with the settings that are shown next.</p>
      <label>Name<input name="name" required spellcheck=${false} autofocus /></label>
      <label>Peer URL<input name="url" required spellcheck=${false} placeholder="https://10.0.0.4:2380" /></label>
      <label><input type="checkbox" name="isLearner" value="yes" checked /> As a learner, which has no vote
        until it is promoted</label>
      <label><input type="checkbox" name="isReplica" value="yes" /> As a replica: a learner that serves all requests
        and is not promoted</label>
      <p class="muted">A learner does not change the quorum. If you add a voting member instead, the following applies
        until that member has started: ${quorumEffect(votes, 1, 0)}</p>
    `,
    action: "Add",
    act: async (fields, report) => {
      report(WAITING);
      const name = fields.name.trim();
      const peerURLs = fields.url.split(",").map((url) => url.trim());
      const isReplica = fields.isReplica === "yes";
      invite = `tkv member settings ${/^[\w.-]+$/.test(name) ? name : "NAME"}${isReplica ? " --replica" : ""}`;
      settings = await ask("add-member", { name, peerURLs, isLearner: fields.isLearner === "yes", isReplica });
    },
  });
  if (!done) return;
  const lines = Object.entries(settings).map(([name, value]) => `${name}=${JSON.stringify(value)}`);
  await inform(
    "Start the new member",
    html`<p>Start the member with these environment variables and an empty data directory. If the cluster uses TLS,
      the member also needs certificates from the same CA as the other members. If the cluster has its own
      CA, <code>${invite}</code> prints a command that gets them and starts the member.</p>
      <pre class="value settings" tabindex="0">${lines.join("\n")}</pre>`,
  );
}

/** @param {server.Cluster} cluster @param {server.Member} member */
export async function promoteMember({ votes }, member) {
  const done = await confirm({
    title: `Promote ${member.name}?`,
    content: html`<p>The learner becomes a voting member. ${quorumEffect(votes, 1, member.isUp ? 1 : 0)}</p>`,
    action: "Promote",
    act: async (_, report) => {
      report(WAITING);
      await ask("promote-member", { id: member.id });
    },
  });
  if (done) notify(`${member.name} is now a voting member.`);
}

/** @param {server.Cluster} cluster @param {server.Member} member */
export async function removeMember({ votes }, member) {
  const effect = member.isLearner
    ? "A learner does not vote, so the quorum is unchanged."
    : quorumEffect(votes, -1, member.isUp ? -1 : 0);
  const done = await confirm({
    title: `Remove ${member.name}?`,
    content: html`
      <p>A removed member cannot rejoin with its old data.${" "}
        ${member.isLeader && "Leadership is transferred to another member first."}</p>
      <p>${effect}</p>
    `,
    action: "Remove",
    dangerous: true,
    act: async (_, report) => {
      report(WAITING);
      await ask("remove-member", { id: member.id });
    },
  });
  if (done) notify(`Removed ${member.name}.`);
}

/** @param {server.Member} member */
export async function moveLeader(member) {
  const done = await confirm({
    title: `Make ${member.name} the leader?`,
    content: html`<p>Writes pause briefly while leadership is transferred. The quorum is unchanged.</p>`,
    action: "Make leader",
    act: () => ask("move-leader", { id: member.id }),
  });
  if (done) notify(`${member.name} is now the leader.`);
}

/** @param {server.Member[]} members */
export async function defragment(members) {
  const asked = members.filter((member) => member.size !== undefined);
  asked.sort((one, other) => Number(one.isLeader) - Number(other.isLeader)); // the leader last
  const unused = asked.reduce((sum, member) => sum + member.size - member.used, 0);
  const names = new Map(asked.map((member) => [member.id, member.name]));
  let freed = 0;
  const done = await confirm({
    title: `Defragment ${countLabel(asked.length, "member")}?`,
    content: html`<p>
      Frees up to ${sizeLabel(unused)} of disk space. A member may not respond while it is defragmented, so the
      members are defragmented one at a time, and the leader last.
    </p>`,
    action: "Defragment",
    isStoppable: true,
    act: async (_, report, signal) => {
      const ids = [...names.keys()];
      for await (const { id, size, newSize } of follow("defragment", { ids }, signal)) {
        if (newSize === undefined)
          report(`${names.get(id)} (${ids.indexOf(id) + 1} of ${ids.length}), ${sizeLabel(size)}…`);
        else freed += size - newSize;
      }
    },
  });
  if (done) notify(`Defragmented ${countLabel(asked.length, "member")} and freed ${sizeLabel(Math.max(0, freed))}.`);
}

export async function saveSnapshot() {
  const done = await confirm({
    title: "Save a snapshot",
    content: html`<p>
      Downloads all keys, users and roles as they are now, in a file from which a cluster can be restored with
      ${" "}<code class="command">tkv snapshot restore</code>. The cluster keeps running.
    </p>`,
    action: "Save",
    isStoppable: true,
    act: async (_, report, signal) => {
      for await (const line of follow("snapshot", {}, signal)) {
        if ("url" in line) Object.assign(document.createElement("a"), { href: line.url, download: "" }).click();
        else report(`${sizeLabel(line.sent)} of ${line.of ? sizeLabel(line.of) : "…"}`);
      }
    },
  });
  if (done) notify("Downloaded the snapshot.");
}

/** @param {server.Alarm} alarm @param {string} name of the member */
export async function disarm({ member, alarm }, name) {
  /** @type {Record<string, string | undefined>} */
  const advice = {
    NOSPACE: `Writes will be accepted again. If the database or the memory is still full, the alarm recurs; tkv
      doctor shows whether it is, and how to make room.`,
    CORRUPT: `The cluster will accept requests again, although the members' data may differ. Run tkv doctor first: the
      corrupt member may be another one.`,
  };
  await confirm({
    title: `Disarm ${alarm} of ${name}?`,
    content: html`<p>${advice[alarm] ?? "The alarm will be cleared."}</p>`,
    action: "Disarm",
    dangerous: true,
    act: () => call("maintenance/alarm", { action: "DEACTIVATE", memberID: BigInt(`0x${member}`).toString(), alarm }),
  });
}
