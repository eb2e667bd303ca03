// Lets the user sign in, at first and when the session has ended.
import { useEffect, useRef, useState } from "preact/hooks";
import { showDialog } from "../shared/dialogs.js";
import { fieldsOf, html } from "../shared/html.js";
import { request } from "./request.js";
import { session } from "./session.js";

/** For the methods that have no form. @type {Partial<Record<server.LoginMethod, string>>} */
const EXPLANATIONS = {
  token: "Open the address that the command printed. If the command has exited, run it again.",
  certificate: `Authentication is disabled, so you need a client certificate in your browser. Alternatively,
    enable authentication and sign in with a user and password. You can also run "tkv ui" on your own machine.`,
};

/** Like `ask`, but never signs in. @type {typeof import("./api.js").ask} */
const askOnce = async (action, parameters) => (await request(action, parameters)).json();

/** Get a cookie, for a password or without one. @param {{user?: string, password?: string}} fields */
async function enter(fields = {}) {
  await askOnce("login", fields);
  await checkSession();
}

/** Fail if there is no session. If it belongs to another user, cluster or version, reload the page and never end. */
async function checkSession() {
  const current = await askOnce("session", {});
  if (!session.version || JSON.stringify(session) === JSON.stringify(current)) return;
  location.reload();
  await new Promise(() => {}); // otherwise, the requests that wait for a session would be sent before the page is gone
}

/** Resolves when there is a session. @returns {Promise<void>} */
export async function signIn() {
  const { method } = await askOnce("login-method", {});
  if (method === "none") return enter();
  await showDialog((close) => html`<${Login} method=${method} done=${close} />`);
  if (method in EXPLANATIONS) await checkSession().catch(signIn);
}

/** @param {{method: server.LoginMethod, done: () => void}} properties */
function Login({ method, done }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [error, setError] = useState("");
  const open = () => dialog.current?.showModal();
  useEffect(open, []);
  const isExplained = method in EXPLANATIONS;
  /** @param {EventAt<HTMLFormElement>} event */
  const submit = (event) => {
    event.preventDefault();
    if (isExplained) done();
    else enter(fieldsOf(event.currentTarget)).then(done, (failure) => setError(failure.message));
  };
  return html`<dialog ref=${dialog} class="login" aria-labelledby="login-title" onClose=${open}>
    <form onSubmit=${submit}>
      <h1 id="login-title">twistedkv</h1>
      ${
        isExplained
          ? html`<p>${EXPLANATIONS[method]}</p>`
          : html`
            <label>User<input name="user" autocomplete="username" required autofocus /></label>
            <label>Password<input name="password" type="password" autocomplete="current-password" required /></label>
          `
      }
      ${error && html`<p class="error" role="alert">${error}</p>`}
      <div class="actions"><button class="primary">${isExplained ? "Try again" : "Sign in"}</button></div>
    </form>
  </dialog>`;
}
