// Profiles: their sites, their revisions, and the editor.

import { address, ask, filtered, href, mayOperate, read, request, resource, session } from "./api.js";
import { differences, historyOf } from "./changes.js";
import { dialog, field, MAX_SITES, reach } from "./dialogs.js";
import {
  badge,
  button,
  count,
  h,
  live,
  meter,
  offset,
  PAGE,
  pager,
  row,
  section,
  small,
  table,
  writer,
} from "./dom.js";
import { siteTable } from "./sites.js";

/** @import {Answer} from "./api.js" */

const SITES_SHOWN = 10;
const REVISIONS_SHOWN = 10;
const IN_WAVES = "Roll out in waves";

/** Whether a profile is neither archived nor the draft that stores the namespace's site limit. */
const isInUse = (/** @type {Answer} */ { metadata, spec }) =>
  spec.lifecycle !== "Archived" && !(metadata.name === "driftless-limits" && spec.lifecycle === "Draft");

export const profiles = () => [
  h("h1", {}, "Profiles"),
  live(async () => {
    const list = await ask(resource("Profile"), { query: { limit: PAGE, continue: address().query.after } });
    const inUse = list.items.filter(isInUse);
    return h(
      "section",
      {},
      table(
        inUse,
        {
          Profile: ({ metadata }) => h("a", { href: href("profiles", metadata.name) }, metadata.name),
          Priority: ({ spec }) => spec.priority,
          Revision: ({ spec, status }) => [
            h("code", {}, status.revision),
            spec.revision && small(`pinned to ${spec.revision}`),
            small(spec.lifecycle),
          ],
          Sites: ({ status }) => [
            meter(status.applied, status.matched, "sites have the newest revision"),
            notApplied(status) && badge(notApplied(status).reason, "warn"),
          ],
          ...(mayOperate() && {
            Action: ({ metadata }) => button("Edit", () => edit(metadata.name), metadata.name),
          }),
        },
        "This page has no profile.",
      ),
      list.metadata.continue && row(h("a", { href: filtered({ after: list.metadata.continue }) }, "Next")),
    );
  }),
];

/** Returns a profile's condition `Applied` if it is false. @param {Answer} status */
const notApplied = ({ conditions }) =>
  conditions.find((/** @type {Answer} */ found) => found.type === "Applied" && found.status === "False");

/** @param {string} name */
export const profile = (name) => [
  h("h1", {}, `profile/${name}`),
  live(async () => {
    const { spec, status } = await ask(resource("Profile", name));
    const troubles = status.conditions.filter(
      (/** @type {Answer} */ found) =>
        found.status === "True" && !["Matched", "Applied"].includes(found.type),
    );
    return [
      row(
        badge(`revision ${status.revision}`, "dim"),
        spec.revision && badge(`pinned to ${spec.revision}`, "warn"),
        mayOperate() && button("Edit", () => edit(name)),
      ),
      notApplied(status) && h("p", { class: "warn" }, notApplied(status).message),
      troubles.map((/** @type {Answer} */ found) =>
        h("p", { class: "bad" }, `${found.type}: ${found.message}`),
      ),
    ];
  }),
  live(async () => {
    const found = await read("v1/sites", { profile: name, limit: SITES_SHOWN });
    return section(
      "Sites",
      siteTable(found.items),
      found.total > SITES_SHOWN &&
        row(h("a", { href: href("sites", "", { profile: name }) }, `All ${count(found.total)} sites`)),
    );
  }),
  live(async () => {
    const all = (await historyOf("Profile", name)).filter((entry) => entry.differences.length).reverse();
    const shown = all
      .slice(offset(), offset() + REVISIONS_SHOWN)
      .map((entry) => h("li", {}, writer(entry), differences(entry, 8)));
    return section(
      "Revisions",
      h("ol", { class: "timeline" }, shown),
      pager(all.length, "offset", REVISIONS_SHOWN),
    );
  }),
  live(async () => section("Content", h("code", {}, await specText(name)))),
];

/** The node writes and reads the YAML, so the page agrees with the command line. @param {string} name */
async function specText(name) {
  const text = await (await request(resource("Profile", name), { accept: "application/yaml" })).text();
  return text.split(/\n(?=\w)/).find((part) => part.startsWith("spec:")) ?? "";
}

/** The version that the editor read makes the node refuse the edit after a change by others. @param {string} name */
async function edit(name) {
  const path = resource("Profile", name);
  const before = await ask(path);
  const editor = h(
    "textarea",
    { name: "text", rows: 20, spellcheck: "false", autocapitalize: "none", wrap: "off" },
    await specText(name),
  );
  dialog(`Edit profile/${name}`, h("label", {}, "YAML", editor), ["Preview"], async ({ text }) => {
    const { spec } = await ask(path, {
      method: "PUT",
      type: "application/yaml",
      body: `${text}\nmetadata: ${JSON.stringify(before.metadata)}\n`,
      query: { dryRun: "All" },
    });
    const after = { kind: "Profile", metadata: before.metadata, spec };
    const isPinned = !spec.rollout && Boolean(spec.revision) && spec.revision === before.spec.revision;
    const { content, limit } = await reach({
      apply: [isPinned ? { ...after, spec: { ...spec, revision: "" } } : after],
    });
    const note = spec.rollout
      ? small("The edit goes out in the waves of spec.rollout, and replaces any rollout under way.")
      : small(
          isPinned && "The profile is pinned, so the edit reaches sites by a rollout. ",
          "Waves go to 10 %, 50 % and all, and each waits for you.",
        );
    dialog(
      "Reach of this edit",
      [content, field("Reason", "reason"), note],
      isPinned || spec.rollout ? [IN_WAVES] : ["Save", IN_WAVES],
      async (fields) => {
        if (fields.action === IN_WAVES && !spec.rollout) return rollOut(before, after, fields.reason);
        await ask(path, { method: "PUT", body: after, query: limit(fields) });
        return "The profile is saved.";
      },
    );
    return undefined;
  });
}

/** @param {Answer} before @param {Answer} after @param {string} reason */
async function rollOut(before, after, reason) {
  const { name } = before.metadata;
  const body = {
    ...after,
    spec: { ...after.spec, revision: before.spec.revision || before.status.revision },
  };
  const saved = await ask(resource("Profile", name), {
    method: "PUT",
    body,
    query: { reason, maxSites: MAX_SITES, ignoreWarning: "Undelivered" },
  });
  // The hub has undone the rollouts of a profile that is back at its base.
  if (saved.status.revision.startsWith(body.spec.revision)) return "The profile is saved.";
  const waves = ["10%", "50%"].map((upTo, index) => ({
    name: `wave-${index + 1}`,
    upTo,
    approval: "Manual",
  }));
  const spec = {
    subject: { kind: "Profile", name, toRevision: saved.status.revision },
    coordinator: session()?.node,
    waves,
  };
  const replaced = Object.keys(saved.status.moves ?? {}).join(",");
  const annotations = replaced ? { "driftless.dev/replaces": replaced } : {};
  await ask(resource("Rollout"), {
    method: "POST",
    body: { metadata: { generateName: `${name}-`, annotations }, spec },
    query: { reason },
  });
  location.assign(href(""));
  return "The rollout is saved.";
}
