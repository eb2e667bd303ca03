// The part of the key space that the user has opened. Names are byte strings here: one character for each byte.
import { ask, follow } from "../server/api.js";
import { messageOf } from "../server/request.js";

const MARK_MS = 2500; // how long a change is marked
const DETAILS_MS = 200; // the shortest time between two updates of sizes and marks, because each draws the tree again
const RECENT = 100; // changes that are kept for levels that are being read
const MIN_PAUSE_MS = 300; // before what has changed is read again
const MAX_PAUSE_MS = 10_000;
const REST = 4; // that pause, as a multiple of the time that the last reading took
const MAX_UNCHECKED = 1000; // changed keys that a search remembers

/**
 * A line of the tree.
 * @typedef {object} Entry
 * @property {string} name the whole key, or the prefix of a level
 * @property {boolean} [isLevel]
 * @property {string} [lease] ID of the key's lease
 * @property {string[]} [piece] of the value, in which a search has found every second text
 * @property {boolean} [isSecret] whether the value of the piece looks like a secret
 * @property {server.Size} [size] of the keys below a level, once it is known
 * @property {string} [changed] the revision of the last change that was seen, which is marked for a moment
 * @property {boolean} [isDeleted] shown for a moment, and then removed
 */

/** The level that contains all keys with this prefix: "a/b" and "a/" are in "a/". @param {string} prefix */
export function levelOf(prefix) {
  return prefix.slice(0, prefix.lastIndexOf("/") + 1);
}

/**
 * The entry directly below `prefix` that contains `key`; as `entry_of` in levels.py.
 * @param {string} key
 * @param {string} prefix
 */
function entryOf(key, prefix) {
  let named = prefix.length;
  while (key[named] === "/") named += 1;
  const end = key.indexOf("/", named);
  return end < 0 ? key : key.slice(0, end + 1);
}

/**
 * What is directly below a prefix, or what a search has found.
 * @typedef {object} Level
 * @property {Entry[]} entries
 * @property {string} [last] the name up to which it was read; undefined if that is all
 * @property {boolean} hasMore whether the next page can be loaded
 * @property {string} error
 * @property {string} [revision] at which it was read
 * @property {boolean} [isStale] whether it may lack changes that were not reported one by one
 * @property {boolean} [isRestricted] whether it has the prefixes and keys that the user may read, not all levels
 * @property {{read: number, of: number}} [progress] of a search that has not reached its end: the keys that were read
 * @property {boolean} [isStopped] whether that search was cancelled or has failed
 * @property {boolean} [isIncomplete] whether keys have changed that the search has not checked
 * @property {number} [count] of all keys, if this is a search
 */

/**
 * What is on the screen, line by line. `at` and `of` are the position of an entry in its level.
 * @typedef {{id: string, depth: number}} Place
 * @typedef {Place & {kind: "entry", entry: Entry, parent: string, isOpen: boolean, at: number, of: number}} EntryRow
 * @typedef {Place & {kind: "more", prefix: string}} MoreRow
 * @typedef {EntryRow | MoreRow | (Place & {kind: "loading" | "error", text: string})} Row
 */

/** @param {server.Entry} entry @returns {Entry} */
const withBytes = (entry) => ({ ...entry, name: atob(entry.name) });

export class KeyTree {
  /** @param {() => void} onChange called after each change of what is shown */
  constructor(onChange) {
    this.onChange = onChange;
    /** @type {Map<string, Level>} by prefix */
    this.levels = new Map();
    /** @type {Set<string>} */
    this.open = new Set();
    this.root = "";
    this.isFlat = false;
    this.words = "";
    this.searching = new AbortController();
    /** @type {server.Change[]} */
    this.recent = [];
    this.forgotten = 0; // `recent` may lack changes up to this revision
    /** @type {Set<string>} the levels whose size has changed, or the keys that a search has to check again */
    this.unchecked = new Set();
    this.isDue = false;
    this.refreshing = 0;
    this.restsUntil = 0;
    this.isClosed = false;
    this.updating = 0;
  }

  /** Show sizes and marks soon. */
  showDetailsSoon() {
    this.updating ||= setTimeout(() => {
      this.updating = 0;
      this.onChange();
    }, DETAILS_MS);
  }

  /**
   * Show the keys that start with `prefix`: as levels, or `isFlat` as one list; or those that contain `words`.
   * @param {string} prefix
   * @param {boolean} isFlat
   */
  async show(prefix, isFlat, words = "") {
    if (isFlat !== this.isFlat || words !== this.words) {
      this.levels = new Map();
      this.unchecked = new Set();
    }
    this.root = prefix;
    this.isFlat = isFlat;
    this.words = words;
    this.searching.abort();
    this.forgetHidden();
    await this.load(prefix);
    if (this.isFlat || this.words) return;
    const forgotten = [...this.open].filter((each) => each.startsWith(this.root) && !this.levels.has(each));
    await Promise.all(forgotten.map((each) => this.load(each)));
  }

  /** Stop what is going on in the background. */
  close() {
    this.searching.abort();
    this.isClosed = true;
  }

  /** Forget the levels that are closed, and the results of earlier searches. */
  forgetHidden() {
    for (const prefix of this.levels.keys()) {
      if (prefix !== this.root && !this.open.has(prefix)) this.levels.delete(prefix);
    }
  }

  /** Open the levels above a key. @param {string} name */
  async reveal(name) {
    let prefix = this.root;
    while (!this.isFlat && name.startsWith(prefix)) {
      const next = entryOf(name, prefix);
      if (!next.endsWith("/") || next === name) return;
      await this.toggle(next, true);
      prefix = next;
    }
  }

  /** @param {string} name of a level */
  async toggle(name, isOpen = !this.open.has(name)) {
    if (isOpen) {
      this.open.add(name);
      if (!this.levels.has(name)) await this.load(name);
    } else {
      this.open.delete(name);
    }
    this.onChange();
  }

  /** Load a level again, as far as it was loaded before, or the next page of it. @param {string} prefix */
  async load(prefix, isNextPage = false) {
    if (this.words) return this.search(isNextPage);
    const { levels } = this; // of this view: the user may choose another one meanwhile
    const before = levels.get(prefix);
    const continued = isNextPage ? before : undefined;
    if (isNextPage && !continued) return; // the level was closed in the meantime
    if (continued) continued.hasMore = false; // or the next page could be loaded twice
    try {
      const answer = await this.read(prefix, continued?.last);
      const known = continued ? 0 : (before?.entries.length ?? 0);
      while (answer.more && answer.entries.length < known) {
        const page = await this.read(prefix, answer.entries.at(-1)?.name);
        answer.entries.push(...page.entries);
        answer.more = page.more;
      }
      const sizes = new Map(before?.entries.map(({ name, size }) => [name, size]));
      for (const entry of answer.entries) entry.size = sizes.get(entry.name); // until they are measured again
      const entries = continued ? [...continued.entries, ...answer.entries] : answer.entries;
      const last = answer.more ? entries.at(-1)?.name : undefined;
      const { more: hasMore, revision, isRestricted } = answer;
      const isStale = continued?.isStale || Number(revision) < this.forgotten;
      levels.set(prefix, { entries, last, hasMore, error: "", revision, isRestricted, isStale });
      if (isStale) this.refreshSoon();
      // Later changes may have been reported before the answer.
      for (const change of this.recent)
        if (Number(change.revision) > Number(answer.revision)) this.applyTo(prefix, change);
      this.measure(answer.entries);
    } catch (error) {
      levels.set(prefix, { entries: before?.entries ?? [], hasMore: false, error: messageOf(error) });
    }
    this.onChange();
  }

  /**
   * Read the entries of a level that follow `after`.
   * @param {string} prefix
   * @param {string} [after]
   * @returns {Promise<Omit<server.Level, "entries"> & {entries: Entry[]}>} with byte strings as names
   */
  async read(prefix, after) {
    const answer = await ask("level", { prefix: btoa(prefix), flat: this.isFlat, after: btoa(after ?? "") });
    return { ...answer, entries: answer.entries.map(withBytes) };
  }

  /**
   * Show the keys that contain `words` as they are found, from the start or after the last key that was read.
   * @param {boolean} isNextPage
   */
  async search(isNextPage) {
    this.searching.abort();
    this.searching = new AbortController();
    const { signal } = this.searching;
    /** @type {Level} */
    const level = (isNextPage && this.levels.get(this.root)) || { entries: [], hasMore: false, last: "", error: "" };
    this.levels.set(this.root, level);
    Object.assign(level, { hasMore: false, isStopped: false, error: "" });
    level.progress ??= { read: 0, of: 0 };
    this.onChange();
    try {
      for await (const line of follow("search", { words: btoa(this.words), after: btoa(level.last ?? "") }, signal)) {
        level.count ??= line.left;
        level.progress = { read: level.count - line.left, of: level.count };
        level.entries.push(...line.entries.map(withBytes));
        level.last = atob(line.last);
        level.hasMore = Boolean(line.more);
        this.onChange();
      }
      level.progress = undefined;
      if (!level.hasMore) level.last = undefined;
      if (this.unchecked.size) this.refreshSoon();
    } catch (error) {
      if (signal.aborted) return;
      level.error = messageOf(error);
      level.isStopped = true;
    }
    this.onChange();
  }

  /** Stop the search, and keep what it has found. The server stops reading when the request ends. */
  cancelSearch() {
    this.searching.abort();
    const level = this.levels.get(this.root);
    if (level) level.isStopped = true;
    this.onChange();
  }

  /** Find out how much is below these levels, and remove the empty ones. @param {Entry[]} entries */
  async measure(entries) {
    const byName = new Map(entries.filter((each) => each.isLevel).map((each) => [btoa(each.name), each]));
    if (!byName.size) return;
    try {
      for await (const { name, ...size } of follow("sizes", { prefixes: [...byName.keys()] })) {
        const entry = byName.get(name);
        if (entry) entry.size = size;
        if (!size.count) this.removeEmpty(atob(name));
        this.showDetailsSoon();
      }
    } catch {
      for (const entry of byName.values()) entry.size = undefined;
      this.showDetailsSoon();
    }
  }

  /** A prefix with a permission stays, so that the user sees where keys may be created. @param {string} name */
  removeEmpty(name) {
    if (this.unchecked.has(name)) return; // a key may have been created since it was measured
    for (const level of this.levels.values()) {
      if (!level.isRestricted) level.entries = level.entries.filter((each) => !each.isLevel || each.name !== name);
    }
  }

  /** Include a batch of changes. @param {import("../changes/feed.js").Batch} batch */
  apply({ changes, skipped, isFirst, revision }) {
    if (isFirst) this.recent = []; // a restored backup may have undone them
    this.recent.push(...changes);
    const dropped = this.recent.splice(0, this.recent.length - RECENT);
    this.forgotten = Number((skipped || isFirst ? revision : dropped.at(-1)?.revision) ?? this.forgotten);
    for (const [prefix, level] of this.levels) {
      level.isStale ||= skipped > 0 || (isFirst && level.revision !== revision);
      for (const change of changes) this.applyTo(prefix, change);
      if (level.isStale) this.refreshSoon();
    }
    this.onChange();
  }

  /**
   * Include a change in the level with this prefix, if it is there.
   * @param {string} prefix
   * @param {server.Change} change
   */
  applyTo(prefix, change) {
    const key = atob(change.name);
    const level = this.levels.get(prefix);
    if (!level || !key.startsWith(prefix)) return;
    const part = level.entries.find((each) => level.isRestricted && each.isLevel && key.startsWith(each.name));
    const name = part?.name ?? (this.isFlat || level.isRestricted ? key : entryOf(key, prefix));
    let at = level.entries.findIndex((each) => each.name >= name);
    if (at < 0) at = level.entries.length;
    let entry = level.entries[at];
    if (this.words) this.checkSoon(name, level); // a change has only the beginning of its value
    if (entry?.name !== name) {
      if (this.words || change.isDeleted || (level.last !== undefined && name > level.last)) return;
      if (level.isRestricted) {
        level.isStale = true; // only the server knows to which prefix the key belongs
        return this.refreshSoon();
      }
      entry = { name, isLevel: !this.isFlat && /[^/]\/$/.test(name.slice(prefix.length)) };
      level.entries.splice(at, 0, entry);
    }
    entry.changed = change.revision;
    setTimeout(() => this.unmark(level, entry, change.revision), MARK_MS);
    if (entry.isLevel) return this.checkSoon(name, level);
    entry.lease = change.lease;
    entry.isDeleted = change.isDeleted;
  }

  /** @param {Level} level @param {Entry} entry @param {string} revision */
  unmark(level, entry, revision) {
    if (entry.changed !== revision) return;
    entry.changed = "";
    if (entry.isDeleted) level.entries = level.entries.filter((each) => each !== entry);
    this.showDetailsSoon();
  }

  /** @param {string} name @param {Level} level that contains it */
  checkSoon(name, level) {
    if (this.unchecked.size < MAX_UNCHECKED) this.unchecked.add(name);
    else level.isStale = true;
    this.refreshSoon();
  }

  /** Read what is stale or unchecked, with pauses that leave the server most of its time. */
  refreshSoon() {
    this.isDue = true;
    this.refreshing ||= setTimeout(() => this.refresh(), Math.max(MIN_PAUSE_MS, this.restsUntil - performance.now()));
  }

  async refresh() {
    if (this.isClosed) return;
    this.isDue = false;
    const began = performance.now();
    await (this.words ? this.refreshFound() : this.refreshLevels());
    this.restsUntil = performance.now() + Math.min(REST * (performance.now() - began), MAX_PAUSE_MS);
    this.refreshing = 0;
    if (this.isDue) this.refreshSoon();
  }

  async refreshLevels() {
    const { levels, unchecked } = this;
    this.unchecked = new Set();
    this.forgetHidden();
    const current = [...levels.values()].filter((level) => !level.isStale).flatMap((level) => level.entries);
    await this.measure(current.filter((entry) => unchecked.has(entry.name)));
    for (const [prefix, level] of [...levels]) {
      if (levels !== this.levels) return; // the user has chosen another view
      if (level.isStale) await this.load(prefix);
    }
  }

  /** Check the keys that have changed. A whole search reads all keys, so only the user starts one. */
  async refreshFound() {
    const level = this.levels.get(this.root);
    if (!level) return;
    const wasRead = (/** @type {string} */ name) => level.last === undefined || name <= level.last;
    const names = new Set([...this.unchecked].filter(wasRead));
    // The search may have read the other keys before they changed, but not have reported them yet.
    this.unchecked = new Set([...this.unchecked].filter((name) => level.progress && !wasRead(name)));
    if (level.isStale) for (const { name } of level.entries) names.add(name);
    level.isIncomplete ||= level.isStale;
    level.isStale = false;
    try {
      const found = await ask("matching-keys", { words: btoa(this.words), names: [...names].map(btoa) });
      const entries = [...level.entries.filter((each) => !names.has(each.name)), ...found.map(withBytes)];
      level.entries = entries.sort((one, other) => (one.name < other.name ? -1 : 1));
    } catch {
      level.isIncomplete = true;
    }
    this.onChange();
  }

  /** What is on the screen, from top to bottom: entries, errors, and where more can be loaded. */
  rows() {
    /** @type {Row[]} */
    const rows = [];
    /** @param {string} prefix @param {number} depth */
    const add = (prefix, depth) => {
      const level = this.levels.get(prefix);
      if (!level) {
        rows.push({ kind: "loading", id: `${prefix}…`, depth, text: "Loading…" }); // no byte string contains "…"
        return;
      }
      level.entries.forEach((entry, at) => {
        const isOpen = Boolean(entry.isLevel) && this.open.has(entry.name);
        const id = entry.name === prefix ? `${prefix}…key` : entry.name;
        rows.push({ kind: "entry", id, entry, parent: prefix, depth, isOpen, at, of: level.entries.length });
        if (isOpen) add(entry.name, depth + 1);
      });
      if (level.error) rows.push({ kind: "error", id: `${prefix}…error`, depth, text: level.error });
      if (level.hasMore) rows.push({ kind: "more", id: `${prefix}…more`, depth, prefix });
    };
    add(this.root, 1);
    return rows;
  }
}
