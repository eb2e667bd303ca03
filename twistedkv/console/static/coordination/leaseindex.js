// What is known about the cluster's leases, and about the locks and elections that depend on them.
import { ask, call } from "../server/api.js";
import { Code, hasCode } from "../server/request.js";

const BATCH = 500; // leases in a request
const LIST_PAUSE_MS = 3000; // between requests for the list of all leases
const MAX_LIST_SHARE = 0.02; // of the time, for making long lists

/** The ID as etcdctl and tkv write it. @param {string} id decimal */
export function leaseLabel(id) {
  return BigInt(id).toString(16).padStart(16, "0");
}

/** @typedef {server.Lease & {label: string, revision: string, searched: string}} KnownLease as it was at `revision` */

export class LeaseIndex {
  constructor() {
    /** @type {Map<string, KnownLease>} by ID */
    this.leases = new Map();
    /** @type {Map<string, server.Queue & {revision: string}>} by name */
    this.queues = new Map();
    /** @type {Set<string>} IDs of the leases to read; those that changed last are at the end */
    this.outdated = new Set();
    this.unread = 0; // number of leases that the last refresh has left for the next one
    this.revision = ""; // the latest known revision of the cluster
    this.isRefused = false; // the list needs the permission to read the keys of all leases
    this.hasMissed = false; // keys of any lease may have changed
    this.nextList = 0; // when to read the list again, by performance.now()
    this.searched = ""; // base64; a lease lists only its first keys, and those that contain this text come first
  }

  /** IDs of the leases that may have unlisted keys with the searched text. */
  get unsearched() {
    const isUnsearched = (/** @type {KnownLease} */ lease) =>
      lease.count > lease.keys.length && lease.searched !== this.searched;
    return [...this.leases.values()].filter(isUnsearched).map((lease) => lease.id);
  }

  /** The names of all locks and elections, in no order. */
  get names() {
    return [...new Set([...this.leases.values()].flatMap((lease) => lease.queues))];
  }

  /** Note which leases have got new keys. @param {import("../changes/feed.js").Batch} batch */
  noteChanges({ revision, changes, skipped, skippedLeases = [], isFirst }) {
    this.revision = revision;
    if (this.isRefused) return;
    this.hasMissed ||= skipped > 0;
    if (isFirst) this.#outdate(this.leases.keys());
    this.#outdate(skippedLeases);
    const attached = changes.filter(({ name, lease }) => lease && !this.leases.get(lease)?.keys.includes(name));
    this.#outdate(attached.map((change) => change.lease));
  }

  /**
   * Read leases that are new or have changed, the latest ones first.
   * @param {string[]} shown IDs of leases
   * @param {AbortSignal} signal
   */
  async refresh(shown, signal) {
    if (!this.isRefused && performance.now() >= this.nextList) await this.#list(shown, signal);
    this.#outdate(this.unsearched);
    if (this.outdated.size) await this.read([...this.outdated].slice(-BATCH), signal);
    this.unread = this.outdated.size;
  }

  /** @param {string[]} shown @param {AbortSignal} signal */
  async #list(shown, signal) {
    const start = performance.now();
    let answer;
    try {
      answer = await call("lease/leases", {}, signal);
    } catch (error) {
      if (!hasCode(error, Code.PERMISSION_DENIED)) throw error;
      return this.#refuse();
    }
    const end = performance.now();
    this.nextList = end + Math.max(LIST_PAUSE_MS, (end - start) / MAX_LIST_SHARE);
    this.revision = answer.header.revision;
    const ids = new Set((answer.leases ?? []).map((lease) => lease.ID));
    for (const id of this.leases.keys()) if (!ids.has(id)) this.leases.delete(id);
    const names = new Set(this.names);
    for (const name of this.queues.keys()) if (!names.has(name)) this.queues.delete(name);
    // Under constant load, starting again before the last pass has ended would never read the first leases.
    if (this.hasMissed && !this.outdated.size) {
      this.hasMissed = false;
      this.#outdate(this.leases.keys());
    }
    this.#outdate([...ids].filter((id) => !this.leases.has(id) && !this.outdated.has(id)));
    this.#outdate(shown.filter((id) => this.leases.get(id)?.revision !== this.revision)); // keys may have been deleted
  }

  #refuse() {
    this.isRefused = true;
    this.leases.clear();
    this.outdated.clear();
  }

  /** @param {Iterable<string>} ids */
  #outdate(ids) {
    for (const id of ids) {
      this.outdated.delete(id);
      this.outdated.add(id);
    }
  }

  /** Read leases. Those that have ended are forgotten. @param {string[]} ids @param {AbortSignal} [signal] */
  async read(ids, signal) {
    const { revision, searched } = this;
    for (const id of ids) this.outdated.delete(id); // if one changes from now on, it has to be read again
    let found;
    try {
      found = await ask("leases", { ids, searched }, signal);
    } catch (error) {
      if (hasCode(error, Code.PERMISSION_DENIED)) return this.#refuse(); // the list was permitted, but not these keys
      this.#outdate(ids);
      throw error;
    }
    for (const id of ids) this.leases.delete(id);
    for (const lease of found) this.leases.set(lease.id, { ...lease, label: leaseLabel(lease.id), revision, searched });
  }

  /**
   * Read who is in these queues, unless nothing has changed in the cluster.
   * @param {string[]} names
   * @param {AbortSignal} signal
   */
  async readQueues(names, signal) {
    const { revision } = this;
    const outdated = names.filter((name) => this.isRefused || this.queues.get(name)?.revision !== revision);
    if (!outdated.length) return;
    const found = await ask("queues", { names: outdated }, signal);
    for (const queue of found) this.queues.set(queue.name, { ...queue, revision });
    const free = found.filter((queue) => !queue.count).map((queue) => queue.name);
    const released = [...this.leases.values()].filter((lease) => lease.queues.some((name) => free.includes(name)));
    this.#outdate(released.map((lease) => lease.id)); // they no longer have these keys
  }
}
