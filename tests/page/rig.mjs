// A real browser and the command line, for the tests and measurements of the page.

import { execFileSync, spawn } from "node:child_process";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

/** `.ci/page` installs the tools here, outside the sources. */
export const TOOLS = fileURLToPath(new URL("../../target/page/", import.meta.url));
export const tool = createRequire(TOOLS);

export function launch() {
  const executablePath =
    process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  return tool("playwright-core").chromium.launch({ executablePath });
}

/** Starts a command that prints the page's address first, and keeps it running. */
export async function door(program, ...words) {
  const child = spawn(program, words, { stdio: ["pipe", "pipe", "inherit"] });
  process.on("exit", () => child.kill());
  for await (const line of createInterface(child.stdout)) {
    return { child, url: line.match(/http:\S+/)[0] };
  }
  throw new Error(`${words.join(" ")} printed no address`);
}

/** Opens an address in a browser profile of its own, and notes errors and requests. */
export async function open(browser, url) {
  const page = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage();
  const seen = { errors: [], requests: [] };
  page.on("console", (line) => line.type() === "error" && seen.errors.push(line.text()));
  page.on("pageerror", (error) => seen.errors.push(error.message));
  page.on("request", (request) => seen.requests.push(request.url()));
  await page.goto(url);
  return { page, seen };
}

export const drawn = (page) => page.locator("main:has(h1):not(:has([aria-busy]))").waitFor();

/** Writes pictures at three widths, light and dark. Returns what axe-core finds serious, and sideways scrolling. */
export async function inspect(page, name) {
  const found = [];
  await drawn(page);
  await page.evaluate(tool("axe-core").source);
  for (const width of [375, 768, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({
        path: `${TOOLS}pictures/${name}-${width}-${colorScheme}.png`,
        fullPage: true,
        caret: "initial",
      });
      const { violations } = await page.evaluate(() => globalThis.axe.run());
      const serious = violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
      found.push(
        ...serious.map(({ id, nodes }) => `${name} ${width} ${colorScheme}: ${id} at ${nodes[0].html}`),
      );
    }
    if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth))
      found.push(`${name} is wider than ${width}`);
  }
  return found;
}
