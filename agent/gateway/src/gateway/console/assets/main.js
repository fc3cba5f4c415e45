// Starts the console: signs in, draws the navigation, and opens the page that the URL fragment names.

import { hasToken, session, setToken } from "./api.js";
import { clusterPage } from "./cluster.js";
import { consumersPage } from "./consumers.js";
import { closeDetail, isDetailOpen } from "./detail.js";
import { doctorPage } from "./doctor.js";
import { h } from "./dom.js";
import { keysPage } from "./keys.js";
import { memberPage } from "./member.js";
import { recordsPage } from "./records.js";
import { route, show } from "./screen.js";
import { servicesPage } from "./services.js";
import { status, watchStatus } from "./status.js";
import { streamsPage } from "./streams.js";
import { topicsPage } from "./topics.js";
import { badge, icon, notice, prose } from "./widgets.js";

/** @import { Child } from "./dom.js" */

const PAGES = [
  { id: "cluster", title: "Cluster", open: clusterPage, path: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3" },
  { id: "records", title: "Records", open: recordsPage, path: "M4 6h1M9 6h11M4 12h1M9 12h11M4 18h1M9 18h11" },
  { id: "streams", title: "Streams", open: streamsPage, path: "M3 6q4.5-3 9 0t9 0M3 12q4.5-3 9 0t9 0M3 18q4.5-3 9 0t9 0" },
  { id: "topics", title: "Topics", open: topicsPage, path: "m12 3 9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5" },
  { id: "consumers", title: "Consumers", open: consumersPage, path: "M12 3v11M7 9l5 5 5-5M4 15v5h16v-5" },
  { id: "keys", title: "Keys and locks", open: keysPage, path: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4M12 15v2" },
  { id: "services", title: "Services", open: servicesPage, path: "M3 4h18v6H3zM3 14h18v6H3zM7 7h.5M7 17h.5" },
  { id: "doctor", title: "Doctor", open: doctorPage, path: "M2 12h5l3-8 4 16 3-8h5" },
];
/** Links lead to this page. It has no entry in the navigation. */
const MEMBER_PAGE = { id: "member", title: "Member", open: memberPage, path: "" };
/** These pages filter in the browser, so a change of their filters keeps their data and sends no request. */
const FILTERED_LOCALLY = ["cluster", "member", "services"];
const THEME = "quorate.theme";

let page = PAGES[0];
/** The parameter `name` with which the page was opened. It selects data, so it is not a filter. */
let subject = route().params.name;
/** Ends the requests of this token. */
let signedIn = new AbortController();
/** Ends the requests of this page with these filters. */
let opened = new AbortController();

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement | null} */ (document.querySelector(selector));

const brand = h("div.brand", {}, h("img", { src: import.meta.resolve("./icon.svg"), alt: "" }), "Quorate");

function start() {
  // `quorate console` prints a link with a token, which must not stay in the address bar.
  if (location.hash.startsWith("#token=")) {
    setToken(new URLSearchParams(location.hash.slice(1)).get("token"));
    history.replaceState(null, "", "#cluster");
  }
  signedIn.abort();
  signedIn = new AbortController();
  watchStatus(signedIn.signal);
  openPage();
}

const routedPage = () => [...PAGES, MEMBER_PAGE].find((it) => it.id === route().page) ?? PAGES[0];

function openPage() {
  const previous = page;
  const hadFocus = document.activeElement;
  page = routedPage();
  subject = route().params.name;
  opened.abort();
  opened = new AbortController();
  closeDetail();
  const view = page.open(route().params, AbortSignal.any([signedIn.signal, opened.signal]));
  document.title = `${page.title} · Quorate`;
  show(() => shell(view()));
  if (page !== previous || !hadFocus?.isConnected) {
    find("h1")?.focus();
    scrollTo(0, 0);
  }
}

/** @param {Child} content */
function shell(content) {
  const { data, problem } = status;
  const links = PAGES.map(({ id, title, path }, i) =>
    h("a", { href: `#${id}`, "aria-current": id === page.id && "page", "aria-keyshortcuts": i + 1 },
      icon(path),
      h("span", {}, title),
      id === "doctor" && !!data?.problems.length && h("span.count", { title: "Problems" }, data.problems.length),
      h("kbd", { "aria-hidden": "true" }, i + 1)),
  );
  const theme = { title: "Light or dark", "aria-label": "Light or dark", onclick: toggleTheme };
  return h("div.shell", {},
    h("button.skip", { onclick: () => find("h1")?.focus() }, "Skip to content"),
    h("aside", {},
      brand,
      h("nav", { "aria-label": "Pages" }, links),
      h("div.session", {},
        h("p", {}, data && [h("b", {}, data.name), `version ${data.version}`]),
        hasToken() && h("button.quiet", { onclick: signOut }, "Sign out"),
        h("button.quiet", theme, icon("M20 14.5A8.5 8.5 0 1 1 9.5 4a7 7 0 0 0 10.5 10.5z")))),
    h("main", { key: page.id },
      h("header", {},
        h("h1", { tabindex: -1 }, page.title),
        h("a", { href: "#cluster", "aria-live": "polite" },
          problem ? badge("unreachable", "status unknown") : data && badge(data.state, describe(data.state)))),
      content));
}

/** @param {string} state */
const describe = (state) => ({ alone: "one voter", "no-leader": "no leader", removed: "agent removed" })[state] ?? `cluster ${state}`;

function signOut() {
  setToken(null);
  location.reload();
}

/** @param {string} reason Why the previous token was not accepted. */
function askForToken(reason) {
  signedIn.abort();
  setToken(null);
  closeDetail();
  /** @param {SubmitEvent & { target: HTMLFormElement }} event */
  const onsubmit = (event) => {
    event.preventDefault();
    if (setToken(String(new FormData(event.target).get("token")).trim())) start();
    else askForToken("This is not a token: it has spaces or unusual characters.");
  };
  document.title = "Sign in · Quorate";
  show(() =>
    h("form.card.login", { onsubmit },
      brand,
      h("h1", {}, "Sign in"),
      reason && h("div", { role: "alert" }, notice("error", prose(reason))),
      h("label", {}, "API token", h("input", { name: "token", type: "password", required: true, autocomplete: "off" })),
      h("button.primary", {}, "Sign in"),
      h("p", {}, prose("The token stays in this tab. If `quorate console` serves this page, open the link that it printed.")),
      h("p", {}, "Otherwise, an admin creates a token with:"),
      h("code", {}, "quorate token create api NAME --role read")));
  find("input")?.focus();
}

function toggleTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const theme = (document.documentElement.dataset.theme ?? system) === "dark" ? "light" : "dark";
  document.documentElement.dataset.theme = theme;
  // Back at the system's theme, the console follows the system again.
  if (theme === system) localStorage.removeItem(THEME);
  else localStorage.setItem(THEME, theme);
}

addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, select");
  if (isTyping || isDetailOpen() || signedIn.signal.aborted || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "/") find("main input")?.focus();
  else if (event.key === "p") find("[aria-keyshortcuts=p]")?.click();
  else if (/^[1-8]$/.test(event.key)) location.hash = PAGES[Number(event.key) - 1].id;
  else return;
  event.preventDefault();
});

addEventListener("hashchange", () => {
  if (signedIn.signal.aborted || location.hash.startsWith("#token=")) start();
  else if (routedPage() === page && route().params.name === subject && FILTERED_LOCALLY.includes(page.id)) show();
  else openPage();
});

session.addEventListener("refused", (event) => {
  const { detail } = /** @type {CustomEvent<Error>} */ (event);
  askForToken(hasToken() ? `The token was not accepted (${detail.message}).` : "");
});

const theme = localStorage.getItem(THEME);
if (theme) document.documentElement.dataset.theme = theme;
start();
