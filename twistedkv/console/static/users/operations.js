// Dialogs that change users, roles and authentication. Each function resolves to true if the change was made.
import { useState } from "preact/hooks";
import { ask, call } from "../server/api.js";
import { session } from "../server/session.js";
import { useAnswer } from "../shared/answers.js";
import { confirm } from "../shared/dialogs.js";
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

function NewUserFields() {
  const [hasPassword, setHasPassword] = useState(true);
  return html`
    <label>Name<input name="name" required spellcheck=${false} autocomplete="off" autofocus /></label>
    <label>
      <input type="checkbox" name="isWithout" checked=${!hasPassword} onChange=${() => setHasPassword(!hasPassword)} />
      ${" "}No password: the user needs a client certificate with this common name
    </label>
    ${hasPassword && html`<${PasswordFields} />`}
  `;
}

export function createUser() {
  return confirm({
    title: "New user",
    content: html`<${NewUserFields} />`,
    action: "Create",
    act: async (fields) => {
      checkPassword(fields);
      const { name, password, isWithout } = fields;
      await call("auth/user/add", isWithout ? { name, options: { no_password: true } } : { name, password });
    },
  });
}

/** @param {string} name @param {string} you the user of this console */
export function changePassword(name, you) {
  const nextStep = session.hasPassword ? "sign in again" : "start the console again with the new password";
  return confirm({
    title: `New password for ${name}`,
    content: html`
      <p>Programs that log in as ${name} need the new password from then on. A user that was created without a
        password cannot be given one.</p>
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
    title: `Delete the user ${name}?`,
    content: html`<p>Programs that log in as ${name} will be rejected. No keys are deleted.</p>`,
    action: "Delete",
    dangerous: true,
    act: () => call("auth/user/delete", { name }),
  });
}

/** @param {string} user @param {string[]} roles that the user does not have */
export function grantRole(user, roles) {
  return confirm({
    title: `Grant a role to ${user}`,
    content: html`<label>Role
      <select name="role">${roles.map((role) => html`<option>${role}</option>`)}</select>
    </label>`,
    action: "Grant",
    act: ({ role }) => call("auth/user/grant", { user, role }),
  });
}

/** @param {string} name @param {string} role */
export function revokeRole(name, role) {
  return confirm({
    title: `Revoke the role ${role} from ${name}?`,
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
    act: ({ name }) => call("auth/role/add", { name }),
  });
}

/** @param {string} role */
export function deleteRole(role) {
  return confirm({
    title: `Delete the role ${role}?`,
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
    title: `New permission for the role ${name}`,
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
    title: `Revoke a permission from the role ${role}?`,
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
