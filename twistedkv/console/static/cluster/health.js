// The health of the cluster, for the header and the first page.
import { useEffect, useState } from "preact/hooks";
import { ask } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { html } from "../shared/html.js";
import { icon } from "../shared/icons.js";
import { usePolling } from "../shared/polling.js";

const REFRESH_S = 5; // a stream would take one of the six connections that all tabs share

export const LEVELS = {
  healthy: "good",
  degraded: "warning",
  "no quorum": "danger",
  alarm: "danger",
  unreachable: "danger",
  "not signed in": "warning",
};

/** @type {{health?: server.Health, members: string[]}} */
let known = { members: [] };

/** @param {server.Health} health @param {string[]} members their names */
export function showHealth(health, members = known.members) {
  known = { health, members };
  dispatchEvent(new Event("health"));
}

/** The latest health, and the names of the members. */
export function useHealth() {
  const [current, setCurrent] = useState(known);
  useEffect(() => {
    const update = () => setCurrent(known);
    update();
    addEventListener("health", update);
    return () => removeEventListener("health", update);
  }, []);
  return current;
}

/** Shows the health in a word, and keeps it current for the whole page. */
export function HealthBadge() {
  const { health } = useHealth();
  usePolling(
    (signal) =>
      ask("health", {}, signal).then(
        (answer) => showHealth(answer.health, answer.members),
        (error) => showHealth({ state: "unreachable", text: messageOf(error) }),
      ),
    REFRESH_S,
  );
  const state = health?.state ?? "checking…";
  return html`<span class="live" aria-live="polite">
    <a class="health badge ${health ? LEVELS[health.state] : ""}" href="#/cluster" title=${health?.text}
      aria-label="Health: ${state}">${health && icon(state === "healthy" ? "check" : "warning")}${state}</a>
  </span>`;
}
