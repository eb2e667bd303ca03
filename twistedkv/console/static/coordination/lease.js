// One lease, with its keys.
import { call } from "../server/api.js";
import { Code, hasCode } from "../server/request.js";
import { session } from "../server/session.js";
import { addressOf, keyLabel } from "../shared/bytes.js";
import { confirm, notify } from "../shared/dialogs.js";
import { html } from "../shared/html.js";
import { countLabel, durationLabel, numberLabel } from "../shared/labels.js";
import { useSecondsLeft } from "../shared/leases.js";

/** @import { KnownLease, LeaseIndex } from "./leaseindex.js" */

const LOCK_WARNING = "The program that uses the lease loses its lock or leadership, or its place in the queue.";

/** @param {{lease: KnownLease, shown: number, areLinks?: boolean}} properties */
function Keys({ lease, shown, areLinks = false }) {
  const more = lease.count - Math.min(shown, lease.keys.length);
  /** @param {string} key */
  const label = (key) => (areLinks ? html`<a href=${addressOf(key)}>${keyLabel(key)}</a>` : keyLabel(key));
  return html`<ul class="attached">
    ${lease.keys.slice(0, shown).map((key) => html`<li key=${key}>${label(key)}</li>`)}
    ${more > 0 && html`<li class="muted">and ${numberLabel(more)} more</li>`}
  </ul>`;
}

/** Ask before a lease is revoked. @param {LeaseIndex} index @param {string} id */
async function revoke(index, id) {
  await index.read([id]); // its keys may have changed
  const lease = index.leases.get(id);
  if (!lease) {
    notify("This lease has already expired or been revoked.");
    return;
  }
  const done = await confirm({
    title: `Revoke lease ${lease.label}?`,
    content: lease.count
      ? html`<p>Deletes ${lease.count === 1 ? "this key" : `these ${countLabel(lease.count, "key")}`}:</p>
        <${Keys} lease=${lease} shown=${lease.keys.length} />
        ${lease.queues.length > 0 && html`<p>${LOCK_WARNING}</p>`}`
      : html`<p>No keys are attached to this lease. The program that uses it will need a new lease.</p>`,
    action: lease.count ? `Revoke and delete ${countLabel(lease.count, "key")}` : "Revoke",
    dangerous: true,
    act: async () => {
      try {
        await call("lease/revoke", { ID: id });
      } catch (error) {
        if (!hasCode(error, Code.NOT_FOUND)) throw error; // otherwise it has ended by itself
      }
    },
  });
  if (!done) return;
  index.leases.delete(id);
  notify(`Revoked lease ${lease.label}.`);
}

/**
 * @param {object} properties
 * @param {LeaseIndex} properties.index
 * @param {KnownLease} properties.lease
 * @param {import("../keys/rights.js").KeyRights} properties.rights
 * @param {() => void} properties.onChange
 * @param {(error: unknown) => void} properties.onError
 */
export function Lease({ index, lease, rights, onChange, onError }) {
  const left = useSecondsLeft(lease.id);
  const time =
    left === null ? "expired" : `${durationLabel(left ?? lease.ttl)} of ${durationLabel(lease.granted)} left`;
  const mayRevoke = !session.isReadOnly && lease.keys.every((key) => rights.mayChange(key)); // its keys are deleted
  /** @param {EventAt<HTMLElement>} event */
  const start = async ({ currentTarget: button }) => {
    const list = button.closest("section");
    try {
      await revoke(index, lease.id);
      onChange();
      requestAnimationFrame(() => button.isConnected || list?.focus());
    } catch (error) {
      onError(error);
    }
  };
  return html`<li class="lease">
    <code>${lease.label}</code>
    <span>${time}</span>
    ${lease.count ? html`<${Keys} lease=${lease} shown=${3} areLinks />` : html`<span class="muted">no keys</span>`}
    ${mayRevoke && html`<button aria-label="Revoke lease ${lease.label}" onClick=${start}>Revoke</button>`}
  </li>`;
}
