// The changes of the keys with one prefix, and the gaps where changes may be missing.
import { ask } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { clockLabel } from "../shared/labels.js";
import { endOf, watchChanges } from "./feed.js";
import { grouped } from "./repeats.js";

const KEPT = 500; // lines, unless the user loads more; also the most changes in an answer
const EARLIER = 100; // changes that are shown at first

/** @typedef {server.Change & server.Repeated & {clock: string, isMarked?: boolean}} Entry a line of the log */
/**
 * A part of the history that is not shown; see `read_past_changes` in changes.py.
 * @typedef {server.HistoryPart & {count?: number, isCompacted?: boolean, isLoading?: boolean, error?: string}} Gap
 */
/** @typedef {{lines: Entry[], gap?: Gap}} Section changes with none missing between them, and the gap below them */

/** @param {server.Change} change */
export const kindOf = (change) => (change.isDeleted ? "deleted" : change.isNew ? "created" : "changed");

/** @param {Entry[]} changes */
const withoutRepeats = (changes) => grouped(changes, (change) => `${kindOf(change)} ${change.name}`);

export class ChangeLog {
  /** @type {Section[]} newest first; only the last one may have no gap */
  sections = [];
  seen = "0"; // the revision up to which each change has a line, or is in a gap
  start = "0"; // the log contains only changes after this revision
  ranges = ""; // of the keys that the user could read when the lines were added
  limit = KEPT;
  problem = "";

  /** @param {string} prefix base64 @param {() => void} onChange called after each change of what is shown */
  constructor(prefix, onChange) {
    this.prefix = prefix;
    this.onChange = onChange;
  }

  /** Add the changes since the last one that was seen, and then new ones. @param {AbortSignal} signal */
  watch(signal) {
    /** @param {string} problem */
    const report = (problem) => {
      this.problem = problem;
      this.onChange();
    };
    /** @param {server.Batch} batch @param {boolean} isFirst */
    const take = (batch, isFirst) => {
      if (isFirst) this.catchUp(batch, signal);
      else this.add(batch);
      this.seen = endOf(batch);
    };
    watchChanges(() => ({ prefix: this.prefix, limit: KEPT }), take, report, signal);
  }

  /** @param {server.Batch} batch the first one of a watch @param {AbortSignal} signal */
  catchUp({ revision: now, ranges = "" }, signal) {
    if (ranges !== this.ranges) this.clear(this.start);
    this.ranges = ranges;
    if (Number(now) < Number(this.seen)) this.clear("0"); // a backup was restored
    if (now === this.seen) return;
    const section = { lines: [], gap: { after: this.seen, revision: String(Number(now) + 1), name: "" } };
    this.sections.unshift(section);
    this.fill(section, this.seen === "0" ? EARLIER : KEPT, signal);
  }

  /** @param {server.Batch} batch */
  add({ changes, skipped }) {
    if (!changes.length) return;
    const { revision, name } = changes[0];
    if (skipped) this.sections.unshift({ lines: [], gap: { after: this.seen, revision, name, count: skipped } });
    this.sections[0] ??= { lines: [] };
    const clock = clockLabel(Date.now() / 1000);
    const isMarked = changes.length <= EARLIER; // too many marks keep the browser busy
    const added = changes.map((change) => ({ ...change, clock, isMarked })).reverse();
    this.sections[0].lines = withoutRepeats([...added, ...this.sections[0].lines]);
    this.trim();
  }

  /** Load the latest changes of a gap, without dropping other lines for them. @param {Section} section */
  loadMore(section) {
    this.limit += KEPT;
    this.fill(section, KEPT);
  }

  /** @param {Section} section @param {number} limit @param {AbortSignal} [signal] */
  async fill(section, limit, signal) {
    const { gap } = section;
    if (!gap) return;
    Object.assign(gap, { isLoading: true, error: "" });
    this.onChange();
    try {
      const { after, revision, name } = gap;
      const parameters = { prefix: this.prefix, limit, after, revision, name };
      const { changes, rest, isCompacted } = await ask("past-changes", parameters, signal);
      const at = this.sections.indexOf(section);
      if (at < 0 || section.gap !== gap) return; // it was cleared or trimmed in the meantime
      const found = changes.map((change) => ({ ...change, clock: change.time ? clockLabel(change.time) : "earlier" }));
      const [below] = rest ? [] : this.sections.splice(at + 1, 1);
      section.lines = withoutRepeats([...section.lines, ...found, ...(below?.lines ?? [])]);
      section.gap = rest ? { after, ...rest, isCompacted, count: gap.count && gap.count - found.length } : below?.gap;
    } catch (error) {
      Object.assign(gap, { isLoading: false, error: signal?.aborted ? "" : messageOf(error) });
    }
    this.trim();
  }

  /** Replace the lines beyond the limit with a gap. */
  trim() {
    let room = this.limit;
    for (const [at, section] of this.sections.entries()) {
      const isLast = at === this.sections.length - 1;
      if (section.lines.length > room || (section.lines.length === room && !isLast)) {
        const { revision, name } = section.lines[room - 1];
        section.lines = section.lines.slice(0, room);
        section.gap = { after: this.start, revision, name };
        this.sections.length = at + 1;
        break;
      }
      room -= section.lines.length;
    }
    this.onChange();
  }

  /** Show only the changes after a revision. */
  clear(revision = this.seen) {
    Object.assign(this, { sections: [], seen: revision, start: revision, limit: KEPT });
    this.onChange();
  }
}
