// One change on its way, the button that takes it back, and conflicts.

import { address, ask, at, namespace, patch, read, resource, session } from "./api.js";
import { dialog, field, nested, reach } from "./dialogs.js";
import {
  badge,
  button,
  count,
  difference,
  dotted,
  filter,
  h,
  keysOf,
  live,
  meter,
  named,
  offset,
  PAGE,
  pager,
  row,
  section,
  small,
  table,
  value,
  when,
  writer,
} from "./dom.js";

/** @import {Answer} from "./api.js" */

/** Nodes and kubectl keep their books here. */
const BOOKKEEPING = /^\/status\/|last-applied-configuration$/;
/** The kinds that decide what sites run. */
const CONFIGURING = ["Profile", "Override", "App", "Release", "Site"];

/** Returns the changes of a resource, each with its differences to the values before.
 * @param {string} kind @param {string} name @returns {Promise<Answer[]>} */
export async function historyOf(kind, name, within = namespace()) {
  const { entries } = await ask(at("v1", "history", kind, within, name));
  // Of concurrent values, the last one in this order wins.
  entries.sort(
    (/** @type {Answer} */ a, /** @type {Answer} */ b) =>
      a.lamport - b.lamport || (a.event < b.event ? -1 : 1),
  );
  const values = new Map();
  for (const entry of entries) {
    entry.differences = [];
    for (const { path, value: after } of entry.effect === "Effective" ? entry.operations : []) {
      const before = values.get(path);
      if (!BOOKKEEPING.test(path) && JSON.stringify(before) !== JSON.stringify(after))
        entry.differences.push({ path, before, after });
      values.set(path, after);
    }
  }
  return entries;
}

/** @param {Answer} entry @param {number} most */
export const differences = ({ differences: all }, most) =>
  h(
    "div",
    {},
    all
      .slice(0, most)
      .map((/** @type {Answer} */ { path, before, after }) =>
        h("p", {}, `${dotted(path)}: `, difference(before, after)),
      ),
    all.length > most && small(`and ${count(all.length - most)} more`),
  );

/** The words and the tone of each state in which a site lacks a change, other than by delay. */
const EXCEPTIONS = {
  Masked: ["masked", "dim"],
  Superseded: ["superseded", "dim"],
  Pinned: ["held back by a pin", "warn"],
  WaitingForWave: ["waiting for their wave", "dim"],
  RolloutStopped: ["left out by a stopped rollout", "warn"],
  Failed: ["failed", "bad"],
  OnHold: ["on hold", "warn"],
  NoProfile: ["without a profile", "warn"],
  Offline: ["offline", "warn"],
};

/** @param {Record<string, number>} states */
export const stateBadges = (states = {}) =>
  Object.entries(EXCEPTIONS)
    .filter(([state]) => states[state])
    .map(([state, [words, tone]]) => badge(`${count(states[state])} ${words}`, tone));

/** @param {Answer} hop */
const hopState = ({ state, reason }) =>
  badge(state, state === "Applied" ? "good" : state === "Durable" && reason === "Held" ? "dim" : "warn");

/** @param {string} event */
export const change = (event) => [
  h("h1", {}, `Change ${event.slice(0, 12)}`),
  live(async () => {
    const trace = await ask(at("v1", "trace", event));
    const entry = (await historyOf(trace.kind, trace.name, trace.namespace)).find(
      (entry) => entry.event === trace.event,
    );
    const { counts } = trace;
    /** @type {Answer[]} */
    const sites = trace.sites.toSorted(
      (/** @type {Answer} */ a, /** @type {Answer} */ b) =>
        Number(a.state === "Applied") - Number(b.state === "Applied"),
    );
    return [
      section(
        trace.reason || "No reason given",
        h(
          "p",
          {},
          `${trace.by} changed `,
          named(trace.kind, trace.name),
          ` at ${trace.author}, ${when(trace.time)}.`,
        ),
        entry && differences(entry, 200),
        session()?.mayWrite && row(button("Revert", () => takeBack(trace))),
      ),
      section(
        "Hubs",
        table(trace.hubs, {
          Hub: (hub) => [hub.name, small(hub.region)],
          State: hopState,
          Why: (hub) => hub.message,
        }),
      ),
      section(
        "Sites",
        row(
          meter(counts.durable, counts.interested, "hold it"),
          meter(counts.applied, counts.interested, "have applied it"),
          stateBadges(trace.states),
        ),
        trace.obstacle && h("p", { class: "warn" }, trace.obstacle.message),
        row(
          trace.reasons.map((/** @type {Answer} */ found) =>
            badge(`${count(found.sites)} ${found.state}: ${found.reason}`, "dim"),
          ),
        ),
        hops(sites.slice(0, PAGE)),
        sites.length > PAGE && small(`These are the first ${PAGE}.`),
      ),
    ];
  }),
  section(
    "The way to one site",
    filter("Site", "site", "store-17"),
    live(async () => {
      const { site } = address().query;
      const [found] = site ? (await read("v1/sites", { search: site, limit: 1 })).items : [];
      return found && hops((await ask(at("v1", "trace", event), { query: { site: found.name } })).sites);
    }),
  ),
];

/** @param {Answer[]} sites */
const hops = (sites) =>
  table(
    sites,
    {
      Site: (hop) => named("Site", hop.site),
      Through: (hop) => hop.hub,
      State: hopState,
      Why: (hop) => hop.message,
    },
    "The change concerns no site.",
  );

/** @param {Answer} trace */
async function takeBack({ event, kind, name, namespace }) {
  const path = at("v1", "revert", event);
  const plan = await ask(path, { method: "POST", query: { dryRun: "All" } });
  if (!plan.changed.length)
    throw new Error("Later changes have replaced this one, so there is nothing to take back.");
  const undone = plan.after ? { apply: [plan.after] } : { delete: [{ kind, namespace, name }] };
  const { content, limit } = await reach(CONFIGURING.includes(kind) ? undone : {});
  const notes = [
    !plan.after && h("p", {}, `This deletes ${kind.toLowerCase()}/${name}.`),
    plan.before?.spec?.revision &&
      plan.before.spec.revision === plan.after?.spec?.revision &&
      h(
        "p",
        { class: "warn" },
        "The profile is pinned. Sites return only if you undo the rollout, or take back its finish.",
      ),
    plan.left.length > 0 && h("p", {}, `${plan.left.length} later values of others stay.`),
  ];
  dialog(
    "Take this change back",
    [notes, content, field("Reason", "reason", { required: false })],
    ["Revert"],
    async (fields) => {
      await ask(path, { method: "POST", query: { reason: limit(fields).reason } });
      return "The change is reverted.";
    },
  );
}

export const conflicts = () => [
  h("h1", {}, "Conflicts"),
  h(
    "p",
    {},
    "People changed these values while their hubs were apart. Sites get the value that won, until you settle it.",
  ),
  live(async () => {
    const { items } = await read("v1/conflicts");
    /** @type {[Answer, Answer][]} */
    const all = items.flatMap((/** @type {Answer} */ item) =>
      item.conflicts.map((/** @type {Answer} */ conflict) => [item, conflict]),
    );
    return [
      all.slice(offset(), offset() + PAGE).map((pair) => sides(...pair)),
      !all.length && h("section", {}, "There is no conflict."),
      pager(all.length),
    ];
  }),
];

/** @param {Answer} item @param {Answer} conflict */
function sides(item, conflict) {
  const { path, winner, losers } = conflict;
  const mayWrite = session()?.mayWrite;
  const isDeleted = conflict.kind === "DeletedUnder";
  return section(
    `${item.kind.toLowerCase()}/${item.name}: ${dotted(path)}`,
    h(
      "div",
      { class: "sides" },
      h(
        "div",
        { class: "tile" },
        badge("Won", "good"),
        isDeleted ? "deleted" : value(winner.value),
        writer(winner),
        mayWrite && row(button("Keep this", () => keep(item, path))),
      ),
      losers.map((/** @type {Answer} */ loser) =>
        h(
          "div",
          { class: "tile" },
          badge("Lost", "warn"),
          value(loser.value),
          writer(loser),
          mayWrite && !isDeleted && row(button("Use this", () => use(item, path, loser))),
        ),
      ),
    ),
  );
}

/** @param {Answer} item @param {string} path */
function keep({ kind, namespace, name }, path) {
  dialog(`Keep the value of ${dotted(path)}`, field("Reason", "reason"), ["Settle"], async ({ reason }) => {
    await ask("v1/conflicts/ack", { method: "POST", body: { kind, namespace, name, paths: [path], reason } });
    return "The conflict is settled.";
  });
}

/** @param {Answer} item @param {string} path @param {Answer} loser */
async function use({ kind, name }, path, loser) {
  const wanted = nested(keysOf(path), loser.value ?? null);
  const after = await patch(resource(kind, name), wanted, { dryRun: "All" });
  const { content, limit } = await reach(CONFIGURING.includes(kind) ? { apply: [after] } : {});
  dialog(
    `Use the other value of ${dotted(path)}`,
    [content, field("Reason", "reason")],
    ["Settle"],
    async (fields) => {
      await patch(resource(kind, name), wanted, limit(fields));
      return "The conflict is settled.";
    },
  );
}
