// The browser of `driftless-bench page`. It takes one order a line, and answers each with a line of JSON.

import { createInterface } from "node:readline";
import { door, drawn, inspect, launch, open } from "./rig.mjs";

const [program, dir] = process.argv.slice(2);
const browser = await launch();
const { url } = await door(program, "--data-dir", dir, "ui", "--no-browser");
const first = await open(browser, url);
await drawn(first.page);
const base = url.split("#")[0];
const session = await first.page.evaluate(() => localStorage.getItem("driftless-session"));
const pages = [first];
const VIEWS = ["", "sites", "sites/store-0001", "profiles/base", "sites?problem=unreachable"];

/** Opens a signed-in browser profile with an empty cache. */
async function another() {
  const opened = await open(browser, "about:blank");
  await opened.page.addInitScript((text) => localStorage.setItem("driftless-session", text), session);
  pages.push(opened);
  return opened.page;
}

const orders = {
  ready: () => first.page.close().then(() => ({})),
  async visit() {
    const page = await another();
    await page.goto(base);
    const loaded = await page.waitForFunction(() => {
      const entries = [
        ...performance.getEntriesByType("navigation"),
        ...performance.getEntriesByType("resource"),
      ];
      const bytes = entries.reduce((sum, entry) => sum + entry.transferSize, 0);
      return (
        document.querySelector(".tile") &&
        document.querySelector("progress") && { drawnMs: performance.now(), bytes }
      );
    });
    const reason = `visit-${pages.length}`;
    const begun = performance.now();
    await fetch(`${base}../apis/driftless.dev/v1/namespaces/default/sites/store-0001?reason=${reason}`, {
      method: "PATCH",
      headers: {
        Authorization: `Bearer ${JSON.parse(session).token}`,
        "Content-Type": "application/merge-patch+json",
      },
      body: JSON.stringify({ metadata: { labels: { reason } } }),
    });
    await page.waitForFunction((text) => document.body.textContent.includes(text), reason);
    const answer = { changeMs: performance.now() - begun, ...(await loaded.jsonValue()) };
    await page.close();
    return answer;
  },
  async open(count) {
    const findings = [];
    for (let number = 0; number < Number(count); number++) {
      const page = await another();
      await page.goto(`${base}#/${VIEWS[number % VIEWS.length]}`);
      await drawn(page);
      if (number < 2) findings.push(...(await inspect(page, `large-${VIEWS[number] || "start"}`)));
    }
    return { findings };
  },
  seen: () => ({
    requests: pages.flatMap(({ seen }) => seen.requests.splice(0)).length,
    errors: pages.flatMap(({ seen }) => seen.errors),
  }),
};

for await (const line of createInterface(process.stdin)) {
  const [order, argument] = line.split(" ");
  console.log(JSON.stringify(await orders[order](argument)));
}
await browser.close();
process.exit();
