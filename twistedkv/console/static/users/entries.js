// A user with its roles, and a role with its permissions. Each reads its own details.

import { call } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { nameLabel } from "../shared/bytes.js";
import { html } from "../shared/html.js";
import {
  changePassword,
  deleteRole,
  deleteUser,
  grantPermission,
  grantRole,
  ROOT,
  revokePermission,
  revokeRole,
} from "./operations.js";
import { PermissionLabel } from "./permissions.js";

/**
 * @typedef {object} Common the properties of users and roles
 * @property {string} name
 * @property {string} you the user of this console
 * @property {boolean} isEnabled whether authentication is on, which needs the user root with the role root
 * @property {number} version when it changes, the entry is read again
 * @property {boolean} canChange
 * @property {(operation: Promise<boolean>) => void} change waits for an operation, and reads everything again
 */

/**
 * A role or permission, with a button that revokes it.
 * @param {{label: string, onRevoke: false | (() => void), children: Markup}} properties
 */
function Granted({ label, onRevoke, children }) {
  return html`<li>
    <span>${children}</span>
    ${onRevoke && html`<button class="quiet" aria-label=${label} title="Revoke" onClick=${onRevoke}>✕</button>`}
  </li>`;
}

/** @param {Common & {roles: string[]}} properties `roles`: all roles of the cluster */
export function User({ name, roles, you, isEnabled, version, canChange, change }) {
  const [answer, error] = useAnswer((signal) => call("auth/user/get", { name, with_options: true }, signal), [version]);
  const own = answer?.roles ?? [];
  const others = roles.filter((role) => !own.includes(role));
  const hasNoPassword = answer?.options?.no_password; // etcd does not report this
  const isNeeded = isEnabled && name === ROOT;
  return html`<li class="entry" tabindex="-1">
    <h3>${nameLabel(name)}${name === you && html` <span class="muted">(you)</span>`}</h3>
    ${hasNoPassword && html`<p class="muted">No password: logs in only with a certificate.</p>`}
    ${error && html`<p class="error">${error}</p>`}
    ${answer && !own.length && html`<p class="muted">No roles, so this user cannot read or write any keys.</p>`}
    <ul class="granted" aria-label="Roles of ${name}">
      ${own.map(
        (role) => html`<${Granted} key=${role} label="Revoke the role ${role} from ${name}"
          onRevoke=${canChange && !(isNeeded && role === ROOT) && (() => change(revokeRole(name, role)))}
          >${nameLabel(role)}<//>`,
      )}
    </ul>
    ${canChange && isNeeded && html`<p class="muted">Cannot be deleted while authentication is enabled.</p>`}
    ${
      canChange &&
      html`<div class="toolbar">
        ${others.length > 0 && html`<button onClick=${() => change(grantRole(name, others))}>Grant role</button>`}
        ${!hasNoPassword && html`<button onClick=${() => change(changePassword(name, you))}>Password</button>`}
        ${!isNeeded && html`<button class="danger" onClick=${() => change(deleteUser(name))}>Delete</button>`}
      </div>`
    }
  </li>`;
}

/** @param {Common} properties */
export function Role({ name, isEnabled, version, canChange, change }) {
  const [answer, error] = useAnswer((signal) => call("auth/role/get", { role: name }, signal), [version]);
  const permissions = answer?.perm ?? [];
  const isRoot = name === ROOT;
  return html`<li class="entry" tabindex="-1">
    <h3>${nameLabel(name)}</h3>
    ${error && html`<p class="error">${error}</p>`}
    ${isRoot && html`<p>Has full access, including user and cluster management.</p>`}
    ${answer && !isRoot && !permissions.length && html`<p class="muted">No permissions.</p>`}
    ${
      !isRoot &&
      html`<ul class="granted" aria-label="Permissions of ${name}">
        ${permissions.map(
          (each) => html`<${Granted} label="Revoke this permission from ${name}"
            onRevoke=${canChange && (() => change(revokePermission(name, each)))}>
            <${PermissionLabel} permission=${each} />
          <//>`,
        )}
      </ul>`
    }
    ${
      canChange &&
      !(isEnabled && isRoot) &&
      html`<div class="toolbar">
        ${!isRoot && html`<button onClick=${() => change(grantPermission(name))}>Add permission</button>`}
        <button class="danger" onClick=${() => change(deleteRole(name))}>Delete</button>
      </div>`
    }
  </li>`;
}
