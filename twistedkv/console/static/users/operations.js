// Dialogs that change users, roles and authentication. Each function resolves to true if the change was made.

import { useState } from "preact/hooks";
import { ask, call } from "../server/api.js";
import { session } from "../server/session.js";
import { useAnswer } from "../shared/answers.js";
import { nameLabel } from "../shared/bytes.js";
import { confirm, inform } from "../shared/dialogs.js";
import { html, withValue } from "../shared/html.js";
import { PermissionLabel, rangeOf, SCOPES } from "./permissions.js";

export const ROOT = "root"; // the user and the role that may do everything

function PasswordFields() {
  return html`
    <label>Password<input name="password" type="password" autocomplete="new-password" required /></label>
    <label>Confirm password<input name="repeated" type="password" autocomplete="new-password" required /></label>
  `;
}

/** @param {Record<string, string>} fields */
function checkPassword({ password, repeated }) {
  if (password !== repeated) throw new Error("The passwords do not match.");
}

const NO_INVITATIONS = html`<p class="muted">Invitations require an administrator's certificate. To create one, open
  the console with <code class="command">tkv ui</code>.</p>`;
const NEEDS_OWN_CA = html`<p class="muted">An invitation requires a cluster that issues its own certificates.
  Otherwise, as with <code class="command">tkv cluster</code>, choose a password.</p>`;

function NewUserFields() {
  const [login, setLogin] = useState(session.hasPassword ? "password" : "invitation");
  return html`
    <label>Name<input name="name" required spellcheck=${false} autocomplete="off" autofocus /></label>
    <label>Key prefixes
      <input name="prefixes" spellcheck=${false} autocomplete="off" placeholder="such as teams/shop/" /></label>
    <label>Services to register
      <input name="services" spellcheck=${false} autocomplete="off" placeholder="such as shop, shop-admin" /></label>
    <p class="muted">Both are optional lists, separated by commas, and require authentication to be enabled. With
      either, the user gets a role of the same name, and can also find all services.</p>
    <label>Logs in with<select name="login" value=${login} onChange=${withValue(setLogin)}>
      <option value="invitation" disabled=${session.hasPassword}>an invitation, which provides a certificate</option>
      <option value="password">a password</option>
      <option value="certificate">your own certificate with this common name or SPIFFE ID</option>
    </select></label>
    ${session.hasPassword && NO_INVITATIONS}
    ${login === "invitation" && NEEDS_OWN_CA}
    ${login === "password" && html`<${PasswordFields} />`}
  `;
}

/** @param {string} text */
const listIn = (text) => text.split(",").flatMap((item) => item.trim() || []);

/** @param {server.Actions["add-user"][1] & {name: string}} properties */
function CreatedUser({ name, report, token, isOnlyLocal }) {
  const [copying, setCopying] = useState("");
  const command = `tkv login ${token}`;
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(command);
      setCopying("Copied.");
    } catch {
      setCopying("The browser does not allow this. Select the command and copy it.");
    }
  };
  const where = isOnlyLocal ? "the cluster's machine, because it listens only on loopback" : `the machine of ${name}`;
  return html`<div class="created-user">
    ${report.length ? html`<pre tabindex="0">${report.join("\n")}</pre>` : html`<p>No user or role was changed.</p>`}
    ${
      token &&
      html`<p>Run this on ${where}. It works once, within an hour; keep it secret until then.</p>
        <pre class="value invitation" tabindex="0">${command}</pre>
        <p><button onClick=${copy}>Copy</button> <span role="status">${copying}</span></p>`
    }
  </div>`;
}

export async function createUser() {
  /** @type {Parameters<typeof CreatedUser>[0]} */
  let created = { name: "", report: [] };
  const isDone = await confirm({
    title: "New user",
    content: html`<${NewUserFields} />`,
    action: "Create",
    act: async (fields) => {
      checkPassword(fields);
      const { password, login } = fields;
      const name = fields.name.trim();
      const access = { prefixes: listIn(fields.prefixes), services: listIn(fields.services) };
      created = { name, ...(await ask("add-user", { name, ...access, isInvited: login === "invitation", password })) };
    },
  });
  if (isDone && (created.token || created.report.length > 1)) {
    await inform(
      `${created.token ? "Invitation for" : "User"} ${created.name}`,
      html`<${CreatedUser} ...${created} />`,
    );
  }
  return isDone;
}

/** @param {string} name @param {string} you the user of this console */
export function changePassword(name, you) {
  const nextStep = session.hasPassword ? "sign in again" : "start the console again with the new password";
  return confirm({
    title: `New password for ${nameLabel(name)}`,
    content: html`
      <p>Programs that log in as ${name} need the new password from then on.</p>
      ${name === you && html`<p>You are ${name}, so ${nextStep} afterwards.</p>`}
      <${PasswordFields} />
    `,
    action: "Change",
    act: async (fields) => {
      checkPassword(fields);
      await call("auth/user/changepw", { name, password: fields.password });
    },
  });
}

/** @param {string} name */
export function deleteUser(name) {
  return confirm({
    title: `Delete the user ${nameLabel(name)}?`,
    content: html`<p>Programs that log in as ${name} will be rejected. A role that was created with this user is
      deleted too, unless others have it. No keys are deleted.</p>`,
    action: "Delete",
    dangerous: true,
    act: () => call("auth/user/delete", { name }),
  });
}

/** @param {string} user @param {string[]} roles that the user does not have */
export function grantRole(user, roles) {
  return confirm({
    title: `Grant a role to ${nameLabel(user)}`,
    content: html`<label>Role
      <select name="role" required>
        <option value="">Choose a role</option>
        ${roles.map((role) => html`<option value=${role}>${nameLabel(role)}</option>`)}
      </select>
    </label>`,
    action: "Grant",
    act: ({ role }) => call("auth/user/grant", { user, role }),
  });
}

/** @param {string} name @param {string} role */
export function revokeRole(name, role) {
  return confirm({
    title: `Revoke the role ${nameLabel(role)} from ${nameLabel(name)}?`,
    content: html`<p>${name} keeps only the permissions of the remaining roles.</p>`,
    action: "Revoke",
    dangerous: true,
    act: () => call("auth/user/revoke", { name, role }),
  });
}

export function createRole() {
  return confirm({
    title: "New role",
    content: html`<label>Name<input name="name" required spellcheck=${false} autocomplete="off" autofocus /></label>`,
    action: "Create",
    act: ({ name }) => call("auth/role/add", { name: name.trim() }),
  });
}

/** @param {string} role */
export function deleteRole(role) {
  return confirm({
    title: `Delete the role ${nameLabel(role)}?`,
    content: html`<p>The role is revoked from all users who have it.</p>`,
    action: "Delete",
    dangerous: true,
    act: () => call("auth/role/delete", { role }),
  });
}

function PermissionFields() {
  const [scope, setScope] = useState("prefix");
  /** @param {string} name @param {string} label */
  const field = (name, label) =>
    html`<label>${label}<input name=${name} required spellcheck=${false} autocomplete="off" /></label>`;
  return html`
    <label>Access<select name="kind">
      <option value="READ">read</option>
      <option value="WRITE">write</option>
      <option value="READWRITE">read and write</option>
    </select></label>
    <label>Scope<select name="scope" value=${scope} onChange=${withValue(setScope)}>
      ${Object.entries(SCOPES).map(([name, text]) => html`<option value=${name}>${text}</option>`)}
    </select></label>
    ${scope !== "all" && field("first", scope === "prefix" ? "Prefix" : scope === "key" ? "Key" : "First key")}
    ${scope === "range" && field("end", "End of the range (exclusive)")}
    <p>Replaces a permission that the role has for exactly the same keys.</p>
  `;
}

/** @param {string} name */
export function grantPermission(name) {
  return confirm({
    title: `New permission for the role ${nameLabel(name)}`,
    content: html`<${PermissionFields} />`,
    action: "Grant",
    act: ({ kind, scope, first, end }) =>
      call("auth/role/grant", { name, perm: { permType: kind, ...rangeOf(scope, first, end) } }),
  });
}

/** @param {string} role @param {etcd.Permission} permission */
export function revokePermission(role, permission) {
  const { key, range_end } = permission;
  return confirm({
    title: `Revoke a permission from the role ${nameLabel(role)}?`,
    content: html`<p><${PermissionLabel} permission=${permission} /></p>`,
    action: "Revoke",
    dangerous: true,
    act: () => call("auth/role/revoke", { role, key, range_end }),
  });
}

function V2Warning() {
  const [warning] = useAnswer(() => ask("v2-warning", {}), []);
  return warning ? html`<p>${warning}</p>` : null;
}

/** Create what authentication needs, and enable it. @param {{users: string[], roles: string[]}} existing */
export function enableAuthentication({ users, roles }) {
  const hasRoot = users.includes(ROOT);
  const aboutRoot = hasRoot
    ? "This user exists, and is given the role if necessary. Make sure that you know its password."
    : "Choose a password for this user:";
  const nextSteps = html`<p>
    Afterwards, sign in as root. If you opened this page with <code class="command">tkv ui</code>, run that command
    again with <code class="command">--user root</code>.
  </p>`;
  return confirm({
    title: "Enable authentication?",
    content: html`
      <p>Every client must then authenticate, and can do only what its user's roles permit. Clients without a
        user are rejected.</p>
      <${V2Warning} />
      <p>There must be a user root with the role root, which has full access. ${aboutRoot}</p>
      ${!hasRoot && html`<${PasswordFields} />`}
      ${session.user !== ROOT && nextSteps}
    `,
    action: "Enable",
    dangerous: true,
    act: async (fields) => {
      if (!hasRoot) {
        checkPassword(fields);
        await call("auth/user/add", { name: ROOT, password: fields.password });
      }
      if (!roles.includes(ROOT)) await call("auth/role/add", { name: ROOT });
      await call("auth/user/grant", { user: ROOT, role: ROOT });
      await call("auth/enable", {});
      await ask("session", {}).catch(() => location.reload()); // a page that a member serves needs a login now
    },
  });
}

export function disableAuthentication() {
  return confirm({
    title: "Disable authentication?",
    content: html`<p>Anyone who can connect to the cluster can then read and change everything. Users and roles
      are kept.</p>`,
    action: "Disable",
    dangerous: true,
    act: () => call("auth/disable", {}),
  });
}
