// Whether a user may read or write a key, and why.
import { useState } from "preact/hooks";
import { ask } from "../server/api.js";
import { useAnswer } from "../shared/answers.js";
import { fieldsOf, html, withValue } from "../shared/html.js";
import { PermissionLabel, RangeLabel, rangeOf } from "./permissions.js";

/** @typedef {server.Access & {user: string, range: etcd.Range}} Answered the answer, with the question */

/** @param {{answer: Answered, access: server.Verdict, user: string}} properties */
function Reason({ answer, access, user }) {
  if (answer.isRoot) return html`<p>${user} has the role root, which has full access.</p>`;
  if (!answer.roles.length) return html`<p>${user} has no roles.</p>`;
  if (!access.isAllowed) return html`<p>None of the roles of ${user} permits this: ${answer.roles.join(", ")}.</p>`;
  return html`<ul>
    ${access.grants.map((grant) => html`<li>Role ${grant.role}: <${PermissionLabel} permission=${grant} /></li>`)}
  </ul>`;
}

/** @param {{answer: Answered}} properties */
function Answer({ answer }) {
  const { user, range } = answer;
  return html`<dl class="answer">
    ${Object.entries({ read: answer.read, write: answer.write }).map(
      ([verb, access]) => html`
        <dt class=${access.isAllowed ? "allowed" : "refused"}>
          ${access.isAllowed ? `Yes, ${user} can` : `No, ${user} cannot`} ${verb} <${RangeLabel} range=${range} />.
        </dt>
        <dd><${Reason} answer=${answer} access=${access} user=${user} /></dd>
      `,
    )}
  </dl>`;
}

/** @param {Record<string, string>} fields of the form @param {AbortSignal} signal @returns {Promise<Answered>} */
async function check({ user, key, isPrefix }, signal) {
  if (!key && !isPrefix) {
    throw new Error("Enter a key. To check all keys, leave the field empty and select the checkbox.");
  }
  const range = rangeOf(isPrefix ? "prefix" : "key", key);
  return { ...(await ask("access", { user, key: range.key, rangeEnd: range.range_end }, signal)), user, range };
}

/** @param {{users: string[], isEnabled: boolean, version: number}} properties a new `version` repeats the check */
export function Question({ users, isEnabled, version }) {
  const [name, setName] = useState(users.length === 1 ? users[0] : "");
  const [asked, setAsked] = useState(/** @type {Record<string, string> | null} */ (null));
  const [latest, error] = useAnswer(async (signal) => asked && check(asked, signal), [asked, version]);
  const answer = error ? null : latest;
  /** @param {EventAt<HTMLFormElement>} event */
  const submit = (event) => {
    event.preventDefault();
    setAsked({ ...fieldsOf(event.currentTarget), user: users.includes(name) ? name : name.trim() });
  };
  return html`<section class="card" aria-labelledby="question">
    <h2 id="question">Check permissions</h2>
    <form class="question" onSubmit=${submit}>
      <label>User<input name="user" list="known-users" required spellcheck=${false} autocomplete="off"
        value=${name} onInput=${withValue(setName)} /></label>
      <datalist id="known-users">${users.map((each) => html`<option value=${each} />`)}</datalist>
      <label>Key<input name="key" spellcheck=${false} autocomplete="off" /></label>
      <label class="check"><input type="checkbox" name="isPrefix" /> All keys with this prefix</label>
      <button class="primary">Check</button>
    </form>
    ${error && html`<p class="error" role="alert">${error}</p>`}
    <div aria-live="polite">
      ${answer && !isEnabled && html`<p>Authentication is disabled, so everyone has full access. If enabled:</p>`}
      ${answer && html`<${Answer} answer=${answer} />`}
    </div>
  </section>`;
}
