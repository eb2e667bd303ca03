// The frame of the page: tabs, the current view, colours, and help for the keyboard.
import { render } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect, useState } from "preact/hooks";
import { HealthBadge } from "./cluster/health.js";
import { JobNotices, showMadeChanges } from "./plans/undo.js";
import { ask } from "./server/api.js";
import { messageOf, NO_RESPONSE } from "./server/request.js";
import { setSession } from "./server/session.js";
import { useAnswer } from "./shared/answers.js";
import { confirm, inform } from "./shared/dialogs.js";
import { html } from "./shared/html.js";
import { icon } from "./shared/icons.js";
import { usePolling } from "./shared/polling.js";
import { listShortcuts, useShortcut } from "./shared/shortcuts.js";

const AGES_S = 5; // how often the page is drawn again, so that texts such as "5 min ago" stay true
const V2_CHECK_S = 10;
const SIGN_OUT_MS = 5000;

// A view's module exports `View`, which gets `path`: what follows the view's name in the address.
const VIEWS = [
  { name: "keys", title: "Keys", icon: icon("key"), load: () => import("./keys/view.js") },
  { name: "changes", title: "Changes", icon: icon("pulse"), load: () => import("./changes/view.js") },
  { name: "services", title: "Services", icon: icon("services"), load: () => import("./services/view.js") },
  { name: "cluster", title: "Cluster", icon: icon("server"), load: () => import("./cluster/view.js") },
  { name: "coordination", title: "Leases & locks", icon: icon("lock"), load: () => import("./coordination/view.js") },
  { name: "users", title: "Users", icon: icon("user"), load: () => import("./users/view.js") },
  { name: "quotas", title: "Quotas", icon: icon("gauge"), load: () => import("./quotas/view.js") },
  { name: "v2", title: "v2 keys", icon: icon("archive"), load: () => import("./v2/view.js"), isOptional: true },
];

/** The view and the rest of the address, which is "#/keys/…". */
function route() {
  const [, name = "", ...rest] = location.hash.split("/");
  return { view: VIEWS.find((view) => view.name === name) ?? VIEWS[0], path: rest.join("/") };
}

function useRoute() {
  const [current, setCurrent] = useState(route);
  useLayoutEffect(() => {
    // useEffect would miss a change of the address before the first paint.
    const update = () => setCurrent(route());
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return current;
}

/** Follow the system's colours until the user switches between light and dark. */
function useTheme() {
  const [theme, setTheme] = useState(() => localStorage.getItem("theme") ?? "");
  useEffect(() => {
    document.documentElement.dataset.theme = theme;
    localStorage.setItem("theme", theme);
  }, [theme]);
  const isDark = theme ? theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  return () => setTheme(isDark ? "light" : "dark");
}

function showHelp() {
  const rows = listShortcuts().map(
    ([key, text]) => html`<tr><th scope="row"><kbd>${key}</kbd></th><td>${text}</td></tr>`,
  );
  inform("Keyboard shortcuts", html`<table><tbody>${rows}</tbody></table>`);
}

async function signOut() {
  const act = () => ask("logout", {}, AbortSignal.timeout(SIGN_OUT_MS)).then(() => location.reload());
  try {
    await act();
  } catch (error) {
    const content = html`<p class="error">${messageOf(error)}</p>
      <p>Anyone who uses this browser can continue your session.</p>`;
    confirm({ title: "You are still signed in", content, action: "Sign out", act });
  }
}

/**
 * @param {import("./shared/icons.js").IconName} name
 * @param {string} label @param {() => void} act @param {string} [text] beside the icon, if there is room
 */
function headerButton(name, label, act, text) {
  return html`<button class="tool quiet only-icon" onClick=${act} title=${label} aria-label=${label}>
    ${icon(name)}${text && html`<span>${text}</span>`}
  </button>`;
}

/** Replaces a view that has failed. Browsers may not request its files again until the page is reloaded. */
function Unavailable({ reason = NO_RESPONSE }) {
  return html`<div class="card">
    <p class="error" role="alert">${reason}</p>
    <button onClick=${() => location.reload()}>Reload the page</button>
  </div>`;
}

/** Keeps the frame usable if a view cannot be drawn. @param {{children: Markup}} properties */
function ErrorBoundary({ children }) {
  const [error, reset] = useErrorBoundary((failure) => reportError(failure));
  useEffect(() => {
    if (error) reset();
  }, [location.hash]);
  return error ? html`<${Unavailable} reason="This page cannot be shown: ${messageOf(error)}" />` : children;
}

/** Whether the cluster has had v2 keys since the page was loaded. */
function useV2Keys() {
  const [hasKeys, setHasKeys] = useState(false);
  usePolling(
    async (signal) => hasKeys || setHasKeys(await ask("has-v2-keys", {}, signal).catch(() => false)),
    V2_CHECK_S,
  );
  return hasKeys;
}

/** @param {{session: server.Session}} properties */
function App({ session }) {
  const { view, path } = useRoute();
  const { name } = view;
  const load = async () => ({ name, View: (await view.load().catch(() => null))?.View ?? Unavailable });
  const [loaded] = useAnswer(load, [name]);
  const hasV2Keys = useV2Keys();
  const [, setTime] = useState(0);
  usePolling(async () => setTime(Date.now()), AGES_S);
  const switchTheme = useTheme();
  const [lastPaths] = useState(/** @type {Record<string, string>} */ ({})); // by the name of the view
  lastPaths[name] = path;
  useShortcut("?", "Show keyboard shortcuts", showHelp);
  useEffect(() => {
    document.title = `${view.title} · ${session.name || session.servers[0]}`;
    document.querySelector("header [aria-current]")?.scrollIntoView({ block: "nearest", inline: "nearest" });
  }, [view]);
  const tabs = VIEWS.filter((each) => !each.isOptional || hasV2Keys || each === view).map((each) => {
    const lastPath = each === view ? "" : lastPaths[each.name]; // the tab of the current view leads to its beginning
    const address = `#/${each.name}${lastPath ? `/${lastPath}` : ""}`;
    return html`<a href=${address} aria-current=${each === view ? "page" : undefined}>
      ${each.icon}${each.title}
    </a>`;
  });
  const servers = session.servers.join(", ");
  return html`
    <header>
      <a class="brand" href="#/"><img src="icon.svg" alt="" width="24" height="24" /><span>twistedkv</span></a>
      <nav aria-label="Views">${tabs}</nav>
      <span class="server" title=${servers}>${session.name || servers}</span>
      ${session.isReadOnly && html`<span class="badge">read-only</span>`}
      <${HealthBadge} />
      ${session.hasPassword && headerButton("leave", `Sign out ${session.user}`, signOut, session.user)}
      ${!session.isReadOnly && headerButton("undo", "Your changes", showMadeChanges)}
      ${headerButton("moon", "Toggle dark mode", switchTheme)}
      ${headerButton("help", "Keyboard shortcuts", showHelp)}
    </header>
    <main>
      <h1 class="visually-hidden">${view.title}</h1>
      <${ErrorBoundary}>${loaded?.name === name && html`<${loaded.View} path=${path} />`}<//>
    </main>
    <div id="notices" role="status" aria-atomic="false">
      <div id="brief-notices"></div>
      ${!session.isReadOnly && html`<${JobNotices} />`}
    </div>
  `;
}

try {
  const session = await ask("session", {}); // the user may have to sign in first
  setSession(session);
  render(html`<${App} session=${session} />`, document.body);
} catch (error) {
  render(html`<main><p class="error" role="alert">${messageOf(error)}</p></main>`, document.body);
}
