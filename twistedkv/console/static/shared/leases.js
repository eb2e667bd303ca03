// How long leases have left. All leases that are shown are asked for together.
import { useEffect, useState } from "preact/hooks";
import { ask } from "../server/api.js";

const REFRESH_MS = 10_000; // a lease that is renewed jumps up at the latest after this time
const PAUSE_MS = 500; // at least, between requests

/** @type {Map<string, number>} how many components show each lease, by its ID */
const shown = new Map();
/** @type {Map<string, number | null>} when each lease ends, in milliseconds; null if it has ended */
const ends = new Map();
let timer = 0;
let refreshed = 0;

async function tick() {
  const now = Date.now();
  // Asking again when half of the time is over keeps a lease that is being renewed from counting down to zero.
  const isDue = [...shown.keys()].some((id) => !ends.has(id) || (ends.get(id) ?? Infinity) - now < now - refreshed);
  if (!document.hidden && now - refreshed > (isDue ? PAUSE_MS : REFRESH_MS)) {
    refreshed = Infinity; // one request at a time
    try {
      const left = await ask("leases-left", { ids: [...shown.keys()] });
      for (const [id, seconds] of Object.entries(left)) {
        if (shown.has(id)) ends.set(id, seconds === null ? null : Date.now() + seconds * 1000);
      }
    } catch {
      // The feed of changes reports that the cluster cannot be reached.
    }
    refreshed = Date.now();
  }
  dispatchEvent(new Event("leases"));
}

/** The seconds that a lease has left; null if it has ended, undefined if it is not known yet. @param {string} id */
export function useSecondsLeft(id) {
  const [, update] = useState(0);
  useEffect(() => {
    if (!id) return undefined;
    shown.set(id, (shown.get(id) ?? 0) + 1);
    timer ||= setInterval(tick, 1000);
    if (!ends.has(id)) setTimeout(tick);
    const redraw = () => update((count) => count + 1);
    addEventListener("leases", redraw);
    return () => {
      removeEventListener("leases", redraw);
      shown.set(id, (shown.get(id) ?? 0) - 1);
      if (!shown.get(id)) {
        shown.delete(id);
        ends.delete(id);
      }
      if (!shown.size) {
        clearInterval(timer);
        timer = 0;
      }
    };
  }, [id]);
  const end = ends.get(id);
  return end ? Math.max(0, Math.round((end - Date.now()) / 1000)) : end;
}
