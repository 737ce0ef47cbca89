// Dialogs that change something. A change of many sites shows its reach first.

import { ask, namespace } from "./api.js";
import { button, count, difference, h, problem, refresh, row, say, small, table } from "./dom.js";

/** @import {Answer, Query} from "./api.js" */
/** @import {Content} from "./dom.js" */

/** The limit of the command line: a quarter of the sites, and ten always. */
export const MAX_SITES = "25%";
const LISTED_MAX = 10;

/** @param {string} label @param {string} name @param {Record<string, string | number | boolean>} attributes */
export const field = (label, name, attributes = {}) =>
  h("label", {}, label, h("input", { name, required: true, autocomplete: "off", ...attributes }));

/** A form that shows a refusal in place, and sends once at a time.
 * @param {Content} content @param {Content} buttons @param {(fields: Record<string, string>) => Promise<unknown>} send */
export function form(content, buttons, send) {
  const refusal = h("div");
  const element = h("form", {}, content, refusal, row(buttons));
  element.onsubmit = async (event) => {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    refusal.replaceChildren();
    const fields = [...new FormData(element, event.submitter)].map(([key, text]) => [key, String(text)]);
    await send(Object.fromEntries(fields)).catch((error) => refusal.replaceChildren(problem(error)));
    element.ariaBusy = null;
  };
  return element;
}

/** Opens a dialog. When `send` returns a result, all dialogs close.
 * @param {string} title @param {Content} content @param {string[]} actions
 * @param {(fields: Record<string, string>) => Promise<string | undefined>} send */
export function dialog(title, content, actions, send) {
  const element = h("dialog", { "aria-label": title }, h("h2", {}, title));
  const buttons = actions.map((action) =>
    h("button", { type: "submit", name: "action", value: action }, action),
  );
  element.append(
    form(content, [buttons, button("Cancel", () => element.close())], async (fields) => {
      const result = await send(fields);
      if (!result) return;
      closeDialogs();
      say(result);
      refresh();
    }),
  );
  element.onclose = () => element.remove();
  document.body.append(element);
  element.showModal();
}

export function closeDialogs() {
  for (const open of [...document.querySelectorAll("dialog")].reverse()) open.close();
}

/** Asks which sites a change reaches. `limit` gives the query with which the node enforces the operator's choice.
 * @param {{apply?: Answer[], delete?: Answer[]}} change */
export async function reach(change) {
  const body = { namespace: namespace(), ...change };
  const impact = await ask("v1/impact", { method: "POST", body });
  const isOver = impact.changed > Math.max(10, Math.floor(impact.sites / 4));
  /** @type {Answer[]} */
  const sites = impact.listed;
  /** @type {Answer[]} */
  const masks = impact.masked.listed;
  const content = h(
    "div",
    {},
    h(
      "p",
      {},
      h("b", {}, `${count(impact.changed)} of ${count(impact.sites)} sites`),
      " would run something else.",
      impact.offline > 0 && ` ${count(impact.offline)} of them are offline.`,
    ),
    small(
      sites
        .slice(0, LISTED_MAX)
        .map((site) => site.name)
        .join(", "),
      impact.changed > LISTED_MAX && ", …",
    ),
    sites
      .filter((site) => site.why)
      .slice(0, LISTED_MAX)
      .map((site) => h("p", { class: "bad" }, `${site.name}: ${site.why}`)),
    table(impact.paths.listed.slice(0, LISTED_MAX), {
      Path: (path) => path.path,
      Change: (path) => (path.varies ? "differs from site to site" : difference(path.before, path.after)),
      Sites: (path) => count(path.sites),
    }),
    impact.paths.total > LISTED_MAX && small(`and ${count(impact.paths.total - LISTED_MAX)} more paths`),
    masks
      .slice(0, LISTED_MAX)
      .map((mask) => small(`override/${mask.override} masks ${mask.paths.join(", ")}`)),
    isOver &&
      h(
        "label",
        { class: "warn" },
        h("input", { type: "checkbox", name: "all" }),
        ` Change all ${count(impact.changed)} sites at once, beyond the limit of ${MAX_SITES}`,
      ),
  );
  /** @param {Record<string, string>} fields @returns {Query} */
  function limit(fields) {
    if (isOver && !fields.all)
      throw new Error(`This reaches more than ${MAX_SITES} of the sites. Tick the box to allow that.`);
    return { maxSites: fields.all ? String(impact.changed) : MAX_SITES, reason: fields.reason };
  }
  return { content, limit };
}

/** Nests a value below keys. @param {string[]} keys @param {unknown} value @returns {any} */
export const nested = (keys, value) => keys.reduceRight((inner, key) => ({ [key]: inner }), value);
