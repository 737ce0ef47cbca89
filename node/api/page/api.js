// Requests to the node, the session, and the address of the page.

/** A response; see docs/reference/http-api.md. @typedef {Record<string, any>} Answer */
/** @typedef {Record<string, string | number | undefined | null>} Query */
/** @typedef {{method?: string, query?: Query, body?: unknown, type?: string, accept?: string, token?: string, signal?: AbortSignal}} Options */
/** @typedef {{token: string, name: string, node: string, site: string | null, namespaces: string[], mayWrite: boolean, expires: string}} Session */

const KEY = "driftless-session";

/** The node refused a request. */
export class Refusal extends Error {
  /** @param {number} code @param {Answer} status */
  constructor(code, status) {
    super(status.message ?? `The node answered with ${code}.`);
    this.code = code;
  }
}

/** @returns {Session | null} */
export const session = () => JSON.parse(localStorage.getItem(KEY) ?? "null");

/** Trades a credential for a session. The page keeps only the session. @param {string} token */
export async function signIn(token) {
  localStorage.setItem(KEY, JSON.stringify(await ask("v1/session", { method: "POST", token })));
}

export function forget() {
  localStorage.removeItem(KEY);
  dispatchEvent(new Event("session"));
}

/** @param {Query} query */
function encoded(query) {
  const given = Object.entries(query).filter(([, value]) => (value ?? "") !== "");
  return given.length ? `?${new URLSearchParams(given.map(([key, value]) => [key, String(value)]))}` : "";
}

/** @param {string} path @param {Options} options */
export async function request(path, { method = "GET", query = {}, body, type, accept, token, signal } = {}) {
  const shown = token ?? session()?.token;
  const response = await fetch(`../${path}${encoded(query)}`, {
    method,
    signal,
    cache: "no-store",
    body: typeof body === "string" ? body : JSON.stringify(body),
    headers: {
      Authorization: `Bearer ${shown}`,
      Accept: accept ?? "application/json",
      "Content-Type": type ?? "application/json",
    },
  });
  if (response.ok) return response;
  if (response.status === 401 && shown === session()?.token) forget();
  // A proxy may answer with a page of its own.
  throw new Refusal(response.status, await response.json().catch(() => ({})));
}

/** @param {string} path @param {Options} [options] @returns {Promise<Answer>} */
export const ask = async (path, options) => (await request(path, options)).json();

/** Reads in the page's namespace. @param {string} path @param {Query} query */
export const read = (path, query = {}) => ask(path, { query: { namespace: namespace(), ...query } });

/** @param {string} path @param {unknown} body @param {Query} query */
export const patch = (path, body, query = {}) =>
  ask(path, { method: "PATCH", type: "application/merge-patch+json", body, query });

/** Joins the parts of a path. @param {...string} parts */
export const at = (...parts) => parts.filter(Boolean).map(encodeURIComponent).join("/");

/** @param {string} kind @param {string} name */
export const resource = (kind, name = "") =>
  at("apis", "driftless.dev", "v1", "namespaces", namespace(), `${kind.toLowerCase()}s`, name);

/** The view and its filters stand behind the `#`. */
export function address() {
  const [path = "", query] = location.hash.slice(1).split("?");
  const [, view = "", name = ""] = path.split("/");
  return { view, name, query: Object.fromEntries(new URLSearchParams(query)) };
}

export const namespace = () => address().query.namespace ?? session()?.namespaces[0] ?? "default";

/** @param {string} view @param {string} name @param {Query} query */
export const href = (view, name = "", query = {}) =>
  `#/${at(view, name)}${encoded({ namespace: namespace(), ...query })}`;

/** Returns the present address with other filters, at its first page. @param {Query} changed */
export function filtered(changed) {
  const { view, name, query } = address();
  return href(view, name, { ...query, offset: "", ...changed });
}

/** Only hubs take changes of policy. */
export const mayOperate = () => Boolean(session()?.mayWrite && !session()?.site);
