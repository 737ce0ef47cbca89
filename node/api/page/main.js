// The frame of the page: sign-in, the choice of a view, and the one watch that keeps it up to date.

import { address, ask, forget, href, namespace, Refusal, request, session, signIn } from "./api.js";
import { change, conflicts } from "./changes.js";
import { closeDialogs, field, form } from "./dialogs.js";
import { button, byId, h, problem, refresh, show, small, when } from "./dom.js";
import { profile, profiles } from "./profiles.js";
import { site } from "./site.js";
import { sites } from "./sites.js";
import { start } from "./start.js";

/** The node sends a line at least every 20 seconds. */
const SILENCE_MS = 45000;
const RETRY_MS = 2000;
const VIEWS = { "": "Start", sites: "Sites", profiles: "Profiles", conflicts: "Conflicts" };

let watching = new AbortController();
let watched = "";

async function route() {
  const link = new URLSearchParams(location.hash.slice(1));
  const token = link.get("session");
  let refusal;
  if (token) {
    history.replaceState(null, "", href("", "", { namespace: link.get("namespace") }));
    refusal = await signIn(token).catch(problem);
  }
  closeDialogs();
  byId("top").replaceChildren(...top());
  byId("view").replaceChildren(session() ? h("div", {}, view()) : entrance(refusal));
  document.title = `${document.querySelector("h1")?.textContent} · Driftless`;
  byId("view").focus({ preventScroll: true });
  scrollTo(0, 0);
  follow();
}

function view() {
  const { view, name } = address();
  if (view === "sites") return name ? site(name) : sites();
  if (view === "profiles") return name ? profile(name) : profiles();
  if (view === "changes") return change(name);
  return view === "conflicts" ? conflicts() : start();
}

function top() {
  const own = session();
  if (!own) return [];
  const names = [...new Set([...own.namespaces, namespace()])];
  const choice = h(
    "select",
    { "aria-label": "Namespace", hidden: names.length < 2 },
    names.map((name) => h("option", { selected: name === namespace() }, name)),
  );
  choice.onchange = () => location.assign(href("", "", { namespace: choice.value }));
  const links = Object.entries(VIEWS).map(([view, text]) =>
    h("a", { href: href(view), "aria-current": view === address().view && "page" }, text),
  );
  const leave = () => ask("v1/session", { method: "DELETE" }).finally(forget);
  return [
    h("b", {}, "Driftless"),
    h("nav", {}, links),
    choice,
    small(`${own.name.split("/").pop()} at ${own.node}`),
    button("Sign out", leave),
  ];
}

/** @param {HTMLElement | void} refusal */
function entrance(refusal) {
  const send = (/** @type {Record<string, string>} */ fields) => signIn(fields.token.trim()).then(route);
  return h(
    "section",
    { class: "narrow" },
    h("h1", {}, "Sign in"),
    refusal || null,
    form(
      field("Access token", "token", { type: "password" }),
      h("button", { type: "submit" }, "Sign in"),
      send,
    ),
    small(
      "With a client certificate, run ",
      h("code", {}, "driftless ui"),
      ". It opens this page signed in.",
    ),
  );
}

/** Keeps one watch. A hidden tab gives its own up, because browsers open six connections to a node at most. */
async function follow() {
  const wanted = session() && !document.hidden ? `${namespace()} ${session()?.token}` : "";
  if (wanted === watched) return;
  watched = wanted;
  watching.abort();
  watching = new AbortController();
  const { signal } = watching;
  show(byId("freshness"), "");
  const heard = { at: Date.now() };
  while (wanted && !signal.aborted) {
    await watch(signal, heard).catch((error) => {
      const why = error instanceof Refusal ? error.message : "The node does not answer";
      if (!signal.aborted) show(byId("freshness"), `${why}. This page is as of ${when(heard.at)}.`);
    });
    await new Promise((done) => setTimeout(done, RETRY_MS));
  }
}

/** @param {AbortSignal} signal @param {{at: number}} heard */
async function watch(signal, heard) {
  const response = await request("v1/pulse", { query: { namespace: namespace() }, signal });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const silence = setTimeout(() => reader.cancel(), SILENCE_MS);
    const { value } = await reader.read().finally(() => clearTimeout(silence));
    if (value === undefined) throw new Error("the watch has ended");
    heard.at = Date.now();
    const lines = (rest + value).split("\n");
    rest = lines.pop() ?? "";
    const last = lines.findLast(Boolean);
    if (!last) continue;
    const { isCutOff, asOf, newestChange } = JSON.parse(last);
    const since = asOf
      ? `as of ${when(asOf)}`
      : `up to the change of ${when(newestChange) || "its enrolment"}`;
    show(byId("freshness"), isCutOff && `This edge hears no hub. It shows what it knows, ${since}.`);
    refresh();
  }
}

for (const event of ["hashchange", "session", "storage"]) addEventListener(event, route);
document.addEventListener("visibilitychange", follow);
route();
