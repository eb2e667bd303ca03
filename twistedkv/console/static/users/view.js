// Users and roles, and whether the cluster asks for them.
import { useRef, useState } from "preact/hooks";
import { ask, call } from "../server/api.js";
import { messageOf } from "../server/request.js";
import { session } from "../server/session.js";
import { focusOn, html, withValue } from "../shared/html.js";
import { emptyState, icon } from "../shared/icons.js";
import { usePages } from "../shared/pages.js";
import { usePolling } from "../shared/polling.js";
import { useShortcut } from "../shared/shortcuts.js";
import { loadStyles } from "../shared/styles.js";
import { Role, User } from "./entries.js";
import { createRole, createUser, disableAuthentication, enableAuthentication } from "./operations.js";
import { Question } from "./question.js";

loadStyles("users/style.css");

const REFRESH_S = 5;
const SHOWN = 30; // users or roles on a page
const NO_USERS = emptyState("user", "There are no users. Create one for each person and each program.");
const NO_ROLES = emptyState("key", "There are no roles. Create one to let its users read or write some keys.");

/** @param {{access: server.Users, canChange: boolean, change: (operation: Promise<boolean>) => void}} properties */
function Authentication({ access, canChange, change }) {
  const { isEnabled, isComplete, user } = access;
  return html`<section class="card ${isEnabled ? "is-on" : "is-off"}" aria-labelledby="authentication">
    <h2 id="authentication">
      ${icon(isEnabled ? "shield" : "warning")}Authentication is ${isEnabled ? "enabled" : "disabled"}
    </h2>
    <p>${
      isEnabled
        ? "Every client must authenticate, and can do only what its user's roles permit."
        : "Anyone who can connect to this cluster can read and change everything. Users and roles have no effect yet."
    }</p>
    ${
      !isComplete &&
      user &&
      html`<p>You are ${user}. Only users with the role root can view or change other users and
        roles.</p>`
    }
    ${
      !isComplete &&
      !user &&
      html`<p>This console has no user, or does not know the user's name. To see the users, start the console
        with <code class="command">tkv ui --user root</code>.</p>`
    }
    ${
      canChange &&
      (isEnabled
        ? html`<button class="danger" onClick=${() => change(disableAuthentication())}>Disable</button>`
        : html`<button onClick=${() => change(enableAuthentication(access))}>Enable</button>`)
    }
  </section>`;
}

export function View() {
  const [access, setAccess] = useState(/** @type {(server.Users & {version: number}) | null} */ (null));
  const [error, setError] = useState("");
  const [filter, setFilter] = useState("");
  const search = useRef(/** @type {HTMLInputElement | null} */ (null));
  const began = useRef(0); // when the request was sent whose answer is shown
  useShortcut("/", "Search users and roles", () => search.current?.select());
  const load = async () => {
    const now = performance.now();
    try {
      const answer = await ask("users", {});
      if (now < began.current) return; // the answer to a later request came first
      began.current = now;
      setAccess((before) => ({ ...answer, version: (before?.version ?? 0) + 1 })); // all entries are read again
      setError("");
    } catch (failure) {
      setAccess((before) => before && { ...before, revision: "" }); // entries may not have been read either
      setError(messageOf(failure));
    }
  };
  usePolling(async () => {
    const status = access && (await call("auth/status", {}).catch(() => null)); // etcd before 3.7 may refuse it
    const { enabled = false, authRevision } = status ?? {};
    const isSame = authRevision === access?.revision && enabled === access?.isEnabled;
    if (!authRevision || !isSame) await load();
  }, REFRESH_S);

  /** @param {Promise<boolean>} operation */
  const change = async (operation) => {
    const pressed = document.activeElement;
    const [granted, entry, section] = [".granted", ".entry", "section"].map((place) => pressed?.closest(place));
    const isDone = await operation;
    await load(); // an operation of several steps may have failed after the first one
    if (!isDone) return;
    requestAnimationFrame(() => {
      if (!pressed?.isConnected)
        focusOn(section); // its user or role was deleted
      else if (granted) focusOn(entry); // the button goes when the entry was read again
    });
  };
  /** @param {string[]} names */
  const matching = (names = []) => names.filter((name) => name.toLowerCase().includes(filter.trim().toLowerCase()));
  const [users, userPages] = usePages(matching(access?.users), SHOWN, "users");
  const [roles, rolePages] = usePages(matching(access?.roles), SHOWN, "roles");
  const canChange = Boolean(access?.isComplete) && !session.isReadOnly;
  const hasUsers = Boolean(access?.users.length);
  const canList = access?.isComplete || hasUsers;
  const common = { version: access?.version, you: access?.user, isEnabled: access?.isEnabled, canChange, change };
  return html`<div class="users">
    ${error && html`<p class="error" role="alert">${error} <button onClick=${load}>Try again</button></p>`}
    ${!access && !error && html`<p class="muted">Loading…</p>`}
    ${
      access &&
      html`
        <div class="columns">
          <${Authentication} access=${access} canChange=${canChange} change=${change} />
          ${hasUsers && html`<${Question} ...${access} />`}
        </div>
        ${
          canList &&
          html`<div class="toolbar">
            <input ref=${search} type="search" placeholder="Search" aria-label="Search users and roles"
              spellcheck=${false} value=${filter} onInput=${withValue(setFilter)} />
            ${
              canChange &&
              html`<button onClick=${() => change(createUser())}>${icon("plus")}New user</button>
                <button onClick=${() => change(createRole())}>${icon("plus")}New role</button>`
            }
          </div>`
        }
        ${
          canList &&
          html`<div class="columns">
            <section class="card" aria-labelledby="users" tabindex="-1">
              <h2 id="users">${icon("user")}Users</h2>
              ${!users.length && (filter ? html`<p class="empty">No matching users.</p>` : NO_USERS)}
              <ul>
                ${users.map((name) => html`<${User} key=${name} name=${name} roles=${access.roles} ...${common} />`)}
              </ul>
              ${userPages}
            </section>
            <section class="card" aria-labelledby="roles" tabindex="-1">
              <h2 id="roles">${icon("key")}Roles</h2>
              ${!roles.length && (filter ? html`<p class="empty">No matching roles.</p>` : NO_ROLES)}
              <ul>${roles.map((name) => html`<${Role} key=${name} name=${name} ...${common} />`)}</ul>
              ${rolePages}
            </section>
          </div>`
        }
      `
    }
  </div>`;
}
