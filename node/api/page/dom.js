// Elements. All text enters the page as text nodes, and the node's policy forbids any other way.

import { address, filtered, href } from "./api.js";

/** @import {Answer} from "./api.js" */
/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | (Leaf | (Leaf | Leaf[])[])[]} Content */

export const PAGE = 50;
const VALUE_CHARS_MAX = 400;

/** @template {keyof HTMLElementTagNameMap} T @param {T} tag @param {Record<string, string | number | boolean>} attributes @param {...Content} content */
export function h(tag, attributes = {}, ...content) {
  const element = document.createElement(tag);
  for (const [key, value] of Object.entries(attributes))
    if (value !== false) element.setAttribute(key, String(value));
  for (const leaf of content.flat(3))
    if (leaf || leaf === 0) element.append(leaf instanceof Node ? leaf : String(leaf));
  return element;
}

/** Shows new content, and keeps equal elements. So focus, selection and a click under way survive an update.
 * @param {Element} parent @param {Content} content */
export function show(parent, content) {
  const wanted = [...h("div", {}, content).childNodes];
  for (const [index, next] of wanted.entries()) {
    const old = parent.childNodes[index];
    if (old instanceof HTMLDetailsElement && next instanceof HTMLDetailsElement) next.open = old.open;
    if (!old) parent.append(next);
    else if (!old.cloneNode().isEqualNode(next.cloneNode())) old.replaceWith(next);
    else if (old instanceof HTMLElement && next instanceof HTMLElement) {
      old.onclick = next.onclick;
      show(old, [...next.childNodes]);
    }
  }
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/** @param {unknown} error */
export const problem = (error) =>
  h("p", { class: "bad", role: "alert" }, error instanceof Error ? error.message : String(error));

/** A part that draws itself again after each change at the node. A slow part asks less often.
 * @param {() => Promise<Content>} draw */
export function live(draw) {
  const part = h("div", { "data-live": "" });
  let isDue = false;
  async function update() {
    isDue = true;
    if (part.ariaBusy) return;
    part.ariaBusy = "true";
    do {
      isDue = false;
      const begun = performance.now();
      // Without the node, the last content stays, and the banner says so.
      await draw().then(
        (content) => show(part, content),
        (error) =>
          error instanceof TypeError && part.firstChild ? console.warn(error) : show(part, problem(error)),
      );
      if (isDue) await new Promise((done) => setTimeout(done, performance.now() - begun));
    } while (isDue && part.isConnected);
    part.ariaBusy = null;
  }
  part.addEventListener("update", update);
  update();
  return part;
}

export function refresh() {
  for (const part of document.querySelectorAll("[data-live]")) part.dispatchEvent(new Event("update"));
}

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** Tells the result of an action, also to screen readers. @param {string} text */
export function say(text) {
  const said = document.createTextNode(text);
  byId("said").replaceChildren(said);
  setTimeout(() => said.remove(), 8000);
}

/** @param {string} text @param {() => unknown} act @param {string} about */
export function button(text, act, about = "") {
  const element = h("button", { type: "button", "aria-label": about ? `${text} ${about}` : false }, text);
  element.onclick = () =>
    Promise.resolve()
      .then(act)
      .catch((error) => say(error.message));
  return element;
}

/** @param {string} title @param {...Content} content */
export const section = (title, ...content) => h("section", {}, h("h2", {}, title), ...content);
/** @param {...Content} content */
export const row = (...content) => h("div", { class: "row" }, ...content);
/** @param {...Content} content */
export const small = (...content) => h("small", {}, ...content);
/** @param {string} text @param {string} tone */
export const badge = (text, tone) => h("span", { class: `badge ${tone}` }, text);
/** @param {number} number */
export const count = (number) => number.toLocaleString("en");
/** @param {string | number | undefined} time */
export const when = (time) =>
  time ? new Date(time).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" }) : "";

/** @param {unknown} shown */
export function value(shown) {
  if (shown === undefined) return h("span", { class: "dim" }, "not set");
  const text = JSON.stringify(shown);
  if (text.length <= VALUE_CHARS_MAX) return h("code", {}, text);
  return h("details", {}, h("summary", {}, `${text.slice(0, 40)}…`), h("code", {}, text));
}

/** @param {unknown} before @param {unknown} after */
export const difference = (before, after) =>
  h("span", {}, before !== undefined && [h("del", {}, value(before)), " → "], h("ins", {}, value(after)));

/** @param {string} pointer */
export const keysOf = (pointer) =>
  pointer
    .split("/")
    .slice(1)
    .map((key) => key.replaceAll("~1", "/").replaceAll("~0", "~"));
/** @param {string} pointer */
export const dotted = (pointer) =>
  keysOf(pointer)
    .join(".")
    .replace(/^spec\.values\./, "") || "deleted";

/** Links a resource, if it has a view. @param {string} kind @param {string} name */
export function named(kind, name) {
  const text = `${kind.toLowerCase()}/${name}`;
  return ["Site", "Profile"].includes(kind)
    ? h("a", { href: href(`${kind.toLowerCase()}s`, name) }, text)
    : text;
}

/** Says who made a change, when and why. @param {Answer | undefined} change */
export const writer = (change) =>
  change &&
  h(
    "div",
    {},
    h("a", { href: href("changes", change.event) }, change.reason || "no reason given"),
    small(`${change.by}, ${when(change.time)}`),
  );

/** @param {number} done @param {number} all @param {string} text */
export const meter = (done, all, text) =>
  h(
    "div",
    {},
    h("progress", { value: done, max: all || 1, "aria-label": text }),
    small(`${count(done)} of ${count(all)} ${text}`),
  );

/** @param {Answer[]} items @param {Record<string, (item: Answer) => Content>} columns @param {string} none */
export function table(items, columns, none = "") {
  if (!items.length) return h("p", { class: "dim" }, none);
  const heads = Object.keys(columns).map((head) => h("th", { scope: "col" }, head));
  const rows = items.map((item) =>
    h(
      "tr",
      {},
      Object.entries(columns).map(([head, cell]) => h("td", { "data-head": head }, h("div", {}, cell(item)))),
    ),
  );
  return h("table", {}, h("thead", {}, h("tr", {}, heads)), h("tbody", {}, rows));
}

/** @param {string} key */
export const offset = (key = "offset") => Math.max(0, Number.parseInt(address().query[key] ?? "", 10) || 0);

/** @param {number} total @param {string} key @param {number} size */
export function pager(total, key = "offset", size = PAGE) {
  const first = offset(key);
  return (
    (total > size || first > 0) &&
    row(
      first > 0 && h("a", { href: filtered({ [key]: Math.max(0, first - size) }) }, "Previous"),
      small(
        `${count(Math.min(first + 1, total))} to ${count(Math.min(first + size, total))} of ${count(total)}`,
      ),
      first + size < total && h("a", { href: filtered({ [key]: first + size }) }, "Next"),
    )
  );
}

/** A field whose text stands in the address. @param {string} label @param {string} key @param {string} placeholder */
export function filter(label, key, placeholder) {
  const input = h("input", {
    type: "search",
    placeholder,
    value: address().query[key] ?? "",
    autocapitalize: "none",
  });
  input.oninput = () => {
    history.replaceState(null, "", filtered({ [key]: input.value.trim() }));
    refresh();
  };
  return h("label", {}, label, input);
}
