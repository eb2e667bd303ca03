// The part of the key space that the user has opened. Names are byte strings here: one character for each byte.
import { ask, follow } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { toText } from "../shared/bytes.js";

const MARK_MS = 2500; // how long a change is marked
const DETAILS_MS = 200; // the shortest time between two updates of sizes and marks, because each draws the tree again
const RECENT = 100; // changes that are kept for levels that are being read
const RELOAD_MS = 5000; // after changes that were not reported one by one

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
 * @property {boolean} [isRestricted] whether it has the prefixes and keys that the user may read, not all levels
 * @property {{read: number, of: number}} [progress] of a search that has not reached its end: the keys that were read
 * @property {boolean} [isStopped] whether that search was cancelled or has failed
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

/** @param {string} bytes */
const lowerCase = (bytes) => (toText(btoa(bytes)) ?? bytes).toLowerCase();

/** Whether a name contains each of the words. @param {string} name @param {string} words */
function hasWords(name, words) {
  if (!words) return true;
  const text = lowerCase(name);
  return lowerCase(words)
    .split(/\s+/)
    .every((word) => text.includes(word));
}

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
    this.reloading = 0;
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
    if (isFlat !== this.isFlat || words !== this.words) this.levels = new Map();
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
    clearTimeout(this.reloading);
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

  /** Load a level again from its beginning, or the next page of it. @param {string} prefix */
  async load(prefix, isNextPage = false) {
    if (this.words) return this.search(isNextPage);
    const { levels } = this; // of this view: the user may choose another one meanwhile
    const before = levels.get(prefix);
    const continued = isNextPage ? before : undefined;
    if (isNextPage && !continued) return; // the level was closed in the meantime
    if (continued) continued.hasMore = false; // or the next page could be loaded twice
    try {
      const answer = await this.read(prefix, continued?.last);
      const sizes = new Map(before?.entries.map(({ name, size }) => [name, size]));
      for (const entry of answer.entries) entry.size = sizes.get(entry.name); // until they are measured again
      const entries = continued ? [...continued.entries, ...answer.entries] : answer.entries;
      const last = answer.more ? entries.at(-1)?.name : undefined;
      const { more: hasMore, revision, isRestricted } = answer;
      levels.set(prefix, { entries, last, hasMore, error: "", revision, isRestricted });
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

  /** Find out how much is below these levels. @param {Entry[]} entries */
  async measure(entries) {
    const byName = new Map(entries.filter((each) => each.isLevel).map((each) => [btoa(each.name), each]));
    if (!byName.size) return;
    try {
      for await (const { name, ...size } of follow("sizes", { prefixes: [...byName.keys()] })) {
        const entry = byName.get(name);
        if (entry) entry.size = size;
        this.showDetailsSoon();
      }
    } catch {
      // The sizes stay unknown.
    }
  }

  /** Include a batch of changes. @param {import("../changes/feed.js").Batch} batch */
  apply(batch) {
    this.recent = [...this.recent, ...batch.changes].slice(-RECENT);
    for (const prefix of this.levels.keys()) for (const change of batch.changes) this.applyTo(prefix, change);
    /** @param {Level} level */
    const wasMissed = (level) => batch.isFirst && level.revision !== batch.revision;
    if (batch.skipped || [...this.levels.values()].some(wasMissed)) this.reloadSoon();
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
    if (entry?.name !== name) {
      if (change.isDeleted || (level.last !== undefined && name > level.last)) return;
      if (!hasWords(key, this.words)) return; // a change has only the beginning of its value
      if (level.isRestricted) {
        this.reloadSoon(); // only the server knows to which prefix the key belongs
        return;
      }
      const isLevel = !this.isFlat && /[^/]\/$/.test(name.slice(prefix.length));
      entry = { name, isLevel, size: { count: 0, bytes: 0, isExact: true } };
      level.entries.splice(at, 0, entry);
    }
    entry.changed = change.revision;
    setTimeout(() => this.unmark(level, entry, change.revision), MARK_MS);
    const { size } = entry;
    if (!entry.isLevel) {
      entry.lease = change.lease;
      entry.piece = undefined; // of the old value
      entry.isDeleted = change.isDeleted;
    } else if (size) {
      if (change.isNew) size.bytes += key.length + change.bytes;
      if (change.isDeleted) size.bytes -= Math.round(size.bytes / Math.max(size.count, 1)); // the key's size is unknown
      size.count += change.isDeleted ? -1 : Number(change.isNew);
      size.isExact &&= change.isNew;
      entry.isDeleted = size.count === 0;
    }
  }

  /** @param {Level} level @param {Entry} entry @param {string} revision */
  unmark(level, entry, revision) {
    if (entry.changed !== revision) return;
    entry.changed = "";
    if (entry.isDeleted) level.entries = level.entries.filter((each) => each !== entry);
    this.showDetailsSoon();
  }

  /** Load what is open again: not every change was seen. */
  reloadSoon() {
    this.reloading ||= setTimeout(async () => {
      this.reloading = 0;
      if (this.words) return; // a search reads all keys, so only the user starts one
      const { levels } = this;
      this.forgetHidden();
      for (const [prefix, { entries }] of [...levels]) {
        if (levels !== this.levels) return; // the user has chosen another view
        if (entries.length <= 200) await this.load(prefix);
      }
    }, RELOAD_MS);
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
