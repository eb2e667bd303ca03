// Which keys the user may change: buttons for changes that the cluster would refuse are not shown.
import { useMemo, useState } from "preact/hooks";
import { call } from "../server/api.js";
import { Code, hasCode } from "../server/request.js";
import { session } from "../server/session.js";
import { prefixEnd } from "../shared/bytes.js";
import { usePolling } from "../shared/polling.js";

const REFRESH_S = 5;
/** @type {etcd.Permission[]} */
const ALL_KEYS = [{ permType: "READWRITE", key: btoa("\0"), range_end: btoa("\0") }];
const NO_END = "\u0100"; // comes after all names, which are byte strings here

/** Whether authentication is on. Before 3.7, etcd only tells users with the role root. @param {AbortSignal} signal */
async function isEnabled(signal) {
  try {
    return Boolean((await call("auth/status", {}, signal)).enabled);
  } catch (error) {
    if (!hasCode(error, Code.PERMISSION_DENIED)) throw error;
    return true;
  }
}

/**
 * The permissions of the user's roles. Makes no request that an audit log would report as refused.
 * @param {AbortSignal} signal
 */
async function readPermissions(signal) {
  if (!(await isEnabled(signal))) return ALL_KEYS;
  const { roles = [] } = await call("auth/user/get", { name: session.user }, signal);
  if (roles.includes("root")) return ALL_KEYS;
  const answers = await Promise.all(roles.map((role) => call("auth/role/get", { role }, signal)));
  return answers.flatMap((answer) => answer.perm ?? []);
}

/**
 * The first name of a range, and the first one after it.
 * @param {string} key base64
 * @param {string} [rangeEnd] base64
 * @returns {[string, string]}
 */
function boundsOf(key, rangeEnd) {
  const start = atob(key);
  if (!rangeEnd) return [start, `${start}\0`];
  return [start, rangeEnd === btoa("\0") ? NO_END : atob(rangeEnd)];
}

/**
 * The keys that the user may read and write. Permission to write is not enough: the page's transactions compare a key
 * before they change it, which counts as a read.
 */
export class KeyRights {
  /** @param {etcd.Permission[]} permissions */
  constructor(permissions) {
    /** @param {string} other */
    const rangesWithout = (other) =>
      permissions
        .filter(({ permType = "READ" }) => permType !== other)
        .map(({ key = "", range_end: rangeEnd }) => boundsOf(key, rangeEnd))
        .sort(([one], [other]) => (one < other ? -1 : 1));
    this.kinds = [rangesWithout("WRITE"), rangesWithout("READ")]; // readable and writable names
  }

  /**
   * Whether the user may change a key, or a range of keys.
   * @param {string} key base64
   * @param {string} [rangeEnd] base64
   */
  mayChange(key, rangeEnd) {
    return this.covers(...boundsOf(key, rangeEnd));
  }

  /** Whether there are names with this prefix that the user may change. @param {string} prefix base64 */
  mayChangeSome(prefix = "") {
    const [start, end] = boundsOf(prefix, prefixEnd(prefix));
    const starts = [start, ...this.kinds.flat().map(([first]) => first)];
    return starts.some((name) => name >= start && name < end && this.covers(name, `${name}\0`));
  }

  /** @param {string} start @param {string} end */
  covers(start, end) {
    return this.kinds.every((ranges) => {
      let reached = start; // several ranges may cover the names together
      for (const [first, next] of ranges) if (first <= reached && next > reached) reached = next;
      return reached >= end;
    });
  }
}

/** What the user may change now. If the cluster does not say, all buttons are shown, and the cluster decides. */
export function useKeyRights() {
  const [permissions, setPermissions] = useState(session.isReadOnly || session.user ? null : ALL_KEYS);
  usePolling(async (signal) => {
    if (session.isReadOnly || !session.user) return;
    const found = await readPermissions(signal).catch(() => permissions ?? ALL_KEYS);
    if (JSON.stringify(found) !== JSON.stringify(permissions)) setPermissions(found);
  }, REFRESH_S);
  return useMemo(() => new KeyRights(permissions ?? []), [permissions]);
}
