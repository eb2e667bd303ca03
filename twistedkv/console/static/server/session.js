// What the page may do, and for which cluster.

/** Set before any view is loaded. @type {server.Session} */
export let session = { name: "", user: "", hasPassword: false, isReadOnly: false, servers: [], version: "" };

/** @param {server.Session} current */
export function setSession(current) {
  session = current;
}
