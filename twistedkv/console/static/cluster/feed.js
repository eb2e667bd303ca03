// The state of all members, which the server samples every two seconds while a page shows them.
import { useEffect, useState } from "preact/hooks";
import { follow } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { showHealth } from "./health.js";

const RETRY_MS = 2000;

/**
 * `problem`: why the page's server cannot be reached. The cluster's fields are missing until a member has responded.
 * @typedef {Partial<server.Cluster> & {samples?: server.Sample[], problem?: string}} State
 */

/** @param {AbortSignal} signal @param {(update: (before: State) => State) => void} show */
async function followCluster(signal, show) {
  while (!signal.aborted) {
    /** @type {server.Sample[]} */
    let samples = [];
    try {
      for await (const state of follow("cluster", {}, signal)) {
        samples = state.isComplete ? state.samples : [...samples, ...state.samples]; // the server bounds their number
        showHealth(state.health);
        show((before) => ({ ...before, ...state, samples, problem: "" }));
      }
    } catch (error) {
      if (signal.aborted) return;
      show((before) => ({ ...before, problem: messageOf(error) }));
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/** The latest state of the cluster. It is not updated while the tab is hidden. */
export function useCluster() {
  const [state, setState] = useState(/** @type {State} */ ({}));
  useEffect(() => {
    let running = new AbortController();
    const update = () => {
      running.abort();
      running = new AbortController();
      if (!document.hidden) followCluster(running.signal, setState);
    };
    update();
    document.addEventListener("visibilitychange", update);
    return () => {
      running.abort();
      document.removeEventListener("visibilitychange", update);
    };
  }, []);
  return state;
}
