// Whether a user may read or write a key, and why.
import { useState } from "preact/hooks";
import { ask } from "../server/api.js";
import { messageOf } from "../server/request.js";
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

/** @param {{users: string[], isEnabled: boolean}} properties */
export function Question({ users, isEnabled }) {
  const [name, setName] = useState(users.length === 1 ? users[0] : "");
  const [answer, setAnswer] = useState(/** @type {Answered | null} */ (null));
  const [error, setError] = useState("");
  /** @param {EventAt<HTMLFormElement>} event */
  const submit = async (event) => {
    event.preventDefault();
    const { user, key, isPrefix } = fieldsOf(event.currentTarget);
    if (!key && !isPrefix) {
      setAnswer(null);
      setError("Enter a key. To check all keys, leave the field empty and select the checkbox.");
      return;
    }
    const range = rangeOf(isPrefix ? "prefix" : "key", key);
    try {
      const found = await ask("access", { user, key: range.key, rangeEnd: range.range_end });
      setAnswer({ ...found, user, range });
      setError("");
    } catch (failure) {
      setAnswer(null);
      setError(messageOf(failure));
    }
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
