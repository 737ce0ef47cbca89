// The list of sites. The node filters and counts, and sends one page.

import { address, filtered, href, read } from "./api.js";
import { badge, count, filter, h, live, offset, PAGE, pager, row, section, small, table } from "./dom.js";

/** @import {Answer} from "./api.js" */

/** Text and tone of each problem. @type {Record<string, [string, string]>} */
export const PROBLEMS = {
  unreachable: ["Unreachable", "warn"],
  behind: ["Lagging", "warn"],
  notApplied: ["Not applied", "warn"],
  failed: ["Failed", "bad"],
  drift: ["Drift", "bad"],
};

/** @param {string} text @param {number} number @param {string} tone @param {string} to */
export const tile = (text, number, tone, to, isChosen = false) =>
  h(
    "a",
    { class: "tile", href: to, "aria-current": isChosen },
    h("b", { class: number ? tone : "dim" }, count(number)),
    text,
  );

/** @param {Record<string, string> | null} all */
export const labels = (all) =>
  Object.entries(all ?? {}).map((pair) =>
    h(
      "a",
      { class: "badge dim", href: href("sites", "", { labelSelector: pair.join("=") }) },
      pair.join("="),
    ),
  );

export const sites = () => [
  h("h1", {}, "Sites"),
  row(
    filter("Name", "search", "store-17"),
    filter("Labels", "labelSelector", "class=store,country in (nl,be)"),
  ),
  live(async () => {
    const { query } = address();
    const found = await read("v1/sites", { ...query, offset: offset(), limit: PAGE });
    const tiles = Object.entries(PROBLEMS).map(([problem, [text, tone]]) =>
      tile(text, found.counts[problem], tone, filtered({ problem }), query.problem === problem),
    );
    return [
      h(
        "div",
        { class: "tiles" },
        tile("All", found.total, "", filtered({ problem: "" }), !query.problem),
        tiles,
      ),
      section(
        `Matching sites${query.profile ? ` of profile/${query.profile}` : ""}: ${count(found.matching)}`,
        siteTable(found.items),
        pager(found.matching),
      ),
    ];
  }),
];

/** @param {Answer[]} items */
export const siteTable = (items) =>
  table(
    items,
    {
      Site: ({ name, region }) => [h("a", { href: href("sites", name) }, name), small(region)],
      State: ({ problems, why }) =>
        problems.length
          ? [problems.map((/** @type {string} */ problem) => badge(...PROBLEMS[problem])), small(why)]
          : badge("Applied", "good"),
      Labels: (site) => labels(site.labels),
    },
    "No site matches.",
  );
