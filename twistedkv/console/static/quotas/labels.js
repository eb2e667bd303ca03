// Limits and their subjects as people read them.
import { keyLabel } from "../shared/bytes.js";
import { numberLabel, sizeLabel } from "../shared/labels.js";

export const TITLES = {
  size_bytes: "Size",
  keys: "Keys",
  writes: "Writes/s",
  reads: "Reads/s",
  watches: "Watches",
  leases: "Leases",
};

/** @param {server.Limit} name @param {number} amount */
export function amountLabel(name, amount) {
  if (name === "size_bytes") return sizeLabel(amount);
  return numberLabel(amount < 10 ? Math.round(amount * 10) / 10 : Math.round(amount));
}

/** @param {server.QuotaSubject} subject */
export const labelOf = ({ kind, name }) => keyLabel(name) || (kind === "prefix" ? "All keys" : "every user");
