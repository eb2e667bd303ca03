// The first page, while no key is selected: which cluster this is, how it is, what it holds, and what has changed.
import { grouped, repeatsOf } from "../changes/repeats.js";
import { LEVELS, useHealth } from "../cluster/health.js";
import { ask, follow } from "../server/api.js";
import { session } from "../server/session.js";
import { addressOf, keyLabel, toText } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { countLabel, sizeLabel } from "../shared/labels.js";
import { Secret } from "../shared/secrets.js";
import { loadStyles } from "../shared/styles.js";
import { useEarlier } from "./earlier.js";
import { addressBefore, joined, openDeletion, useLive, when } from "./live.js";

loadStyles("overview/style.css");

const BARS = 6;
const CHANGES = 10;
const MAX_PAGES = 4; // of levels that are read; each has 30 entries
const ALL_KEYS = "#/keys/%";
const BADGES = { created: "good", changed: "", deleted: "danger" };

/**
 * The levels with the most keys at the top, or in the only level there, such as Kubernetes' /registry/.
 * @param {AbortSignal} signal
 */
async function readLargest(signal) {
  /** @type {server.Entry[]} */
  let entries = [];
  let prefix = "";
  let more = true;
  for (let page = 0; more && page < MAX_PAGES; page += 1) {
    const level = await ask("level", { prefix, flat: false, after: entries.at(-1)?.name }, signal);
    const [first, second] = level.entries;
    if (!entries.length && first?.isLevel && !second && page < MAX_PAGES - 1) {
      prefix = first.name;
      continue;
    }
    entries = [...entries, ...level.entries];
    more = level.more;
  }
  const levels = entries.filter((entry) => entry.isLevel).map((entry) => entry.name);
  const prefixes = levels.length || !prefix ? levels : [prefix];
  const sizes = [];
  if (prefixes.length) for await (const size of follow("sizes", { prefixes }, signal)) sizes.push(size);
  sizes.sort((one, other) => other.count - one.count || (other.bytes ?? 0) - (one.bytes ?? 0));
  return { sizes: sizes.slice(0, BARS), among: more && levels.length ? entries.length : 0 };
}

/** The tree beside this page reports errors, so this only names the reason on request. @param {string} error */
const unknown = (error) => html`<p class="muted" title=${error}>${error ? "Currently unavailable." : "Loading…"}</p>`;

function Largest() {
  const [answer, error] = useLive(readLargest, { rest: 10 });
  if (!answer) return unknown(error);
  const { sizes, among } = answer;
  if (!sizes.length) return emptyState("folder", "Names with a slash, such as config/web/port, form folders.");
  const bars = sizes.map(({ name, count, bytes }) => {
    const address = atob(name).endsWith("/") ? addressOf(name) : undefined; // a permission may be for any prefix
    return html`<li key=${name}>
      <a href=${address}>
        <span class="label">${keyLabel(name)}</span>${" "}
        <span class="muted">${countLabel(count, "key")}${bytes !== null && ` · ${sizeLabel(bytes)}`}</span>
        <span class="bar" style=${{ width: `${(100 * count) / (sizes[0].count || 1)}%` }}></span>
      </a>
    </li>`;
  });
  return html`<ul class="bars">${bars}</ul>
    ${among > 0 && html`<p class="muted">Only the first ${among} names were compared.</p>`}`;
}

/** @param {server.LatestChange} latest */
function lineOf(latest) {
  const { name, revision, change, count, bytes, preview } = latest;
  const value =
    change !== "deleted" &&
    html`<${Secret} name=${name} value=${preview} bytes=${bytes}
    >${toText(preview) ?? sizeLabel(bytes)}<//>`;
  const isFolderGone = count > 1 && change === "deleted";
  const address = isFolderGone ? addressBefore(latest) : name ? addressOf(name) : ALL_KEYS;
  const open = (/** @type {MouseEvent} */ click) => isFolderGone && openDeletion(click, latest);
  return html`<li key="${revision} ${change} ${name}" class=${change}>
    <span class="badge ${BADGES[change]}">${change}</span>${" "}
    <a class="label" href=${address} onClick=${open}>${keyLabel(name) || "several folders"}</a>${" "}
    <span class="excerpt muted">${count > 1 ? countLabel(count, "key") : value}</span>${" "}
    <span class="when">${repeatsOf(latest)} ${when(latest)}</span>
  </li>`;
}

/** The same grouping as in latest.py. @param {server.LatestChange[]} changes */
function withoutRepeats(changes) {
  return grouped(changes, ({ change, name, count, revision }) =>
    [change, name, count, change === "deleted" && count > 1 && revision].join(),
  );
}

/** @param {AbortSignal} signal @param {server.Latest<server.LatestChange>} [before] */
async function readLatest(signal, before) {
  return joined(await ask("latest", { after: before?.revision ?? "0" }, signal), before, CHANGES, withoutRepeats);
}

function Latest() {
  const [answer, error] = useLive(readLatest);
  const { changes, note, isComplete } = useEarlier("earlier-changes", answer, CHANGES, withoutRepeats);
  if (!answer) return unknown(error);
  if (changes.length || !isComplete) return html`<ol class="latest">${changes.map(lineOf)}</ol>${note}`;
  return emptyState("pulse", html`No recent changes. Try <code class="command">tkv put greeting hello</code>.`);
}

export function Overview() {
  const { health, members } = useHealth();
  const named = members.filter((name) => name !== "default");
  const others = named.length > 3 ? ` and ${named.length - 3} more` : "";
  const text = health?.state === "unreachable" ? "The cluster cannot be reached." : health?.text;
  return html`<div class="overview">
    <div class="introduction">
      <h2>${named.slice(0, 3).join(", ") + others || session.servers[0]}</h2>
      <p class="state ${health ? LEVELS[health.state] : ""}">${text ?? "Loading cluster status…"}</p>
      <div class="time-travel">
        ${icon("history")}
        <div><a href=${ALL_KEYS}>Go back in time</a>
        <p>View earlier values and restore deleted keys.</p></div>
      </div>
    </div>
    <section aria-labelledby="largest">
      <h3 id="largest">${icon("folder")}Folders with the most keys</h3><${Largest} />
    </section>
    <section aria-labelledby="latest"><h3 id="latest">${icon("pulse")}Recent changes</h3><${Latest} /></section>
  </div>`;
}
