// Drives Chromium. Every test also fails on a script error, an external request, a CSP violation or injected markup.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { test } from "node:test";
import { chromium, type Locator, type Page } from "playwright-core";
import { DEADLINE_MS, eventually } from "./nodes";
import { node } from "./world";

export const browser = await chromium.launch({
  executablePath: process.env.CONSOLE_CHROMIUM,
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ],
});
// A zone far from UTC reveals any use of local time. The secure node's certificate comes from its own new CA.
const context = await browser.newContext({
  viewport: { width: 1366, height: 768 },
  timezoneId: "Pacific/Auckland",
  ignoreHTTPSErrors: true,
});
context.setDefaultTimeout(DEADLINE_MS);

const dist = process.env.CONSOLE_DIST;
if (dist) {
  await context.route(
    ({ pathname }) => !pathname.startsWith("/v1/"),
    async (route) => {
      const body = readFileSync(join(dist, basename(new URL(route.request().url()).pathname) || "index.html"));
      const headers = Object.entries((await route.fetch()).headers()).filter(
        ([name]) => !/^content-(length|encoding)$/.test(name),
      );
      await route.fulfill({ body, headers: Object.fromEntries(headers) });
    },
  );
}

export function pageTest(name: string, body: (page: Page) => Promise<void>) {
  test(name, async (t) => {
    const page = await context.newPage();
    const faults: string[] = [];
    page.on("pageerror", (error) => faults.push(String(error.stack)));
    page.on("console", (message) => /Content.Security.Policy/i.test(message.text()) && faults.push(message.text()));
    page.on("request", (request) => {
      const { origin, pathname } = new URL(request.url());
      if (request.isNavigationRequest()) return;
      if (origin !== new URL(page.url()).origin || !/^\/(v1|console)\//.test(pathname)) faults.push(request.url());
    });
    try {
      await body(page);
      assert.deepEqual(faults, []);
      assert.equal(await page.locator("[onerror]").count(), 0);
    } catch (error) {
      t.diagnostic([...faults, (await page.innerText("body")).replace(/\s+/g, " ").slice(0, 3000)].join("\n"));
      throw error;
    } finally {
      await page.close();
    }
  });
}

type Scope = Page | Locator;

export const visit = (page: Page, path: string, params: Record<string, string> = {}, target = node) =>
  page.goto(`${target.url}/#/${path}?${new URLSearchParams({ game: "rpg", ...params }).toString()}`);
export const panel = (page: Page, name: string) => page.locator(`section[aria-label="${name}"]`);
export const dialog = (page: Page) => page.locator("dialog");
export const button = (scope: Scope, name: string) => scope.getByRole("button", { name, exact: true });
export const field = (scope: Scope, label: string) => scope.getByLabel(label, { exact: true });
export const sees = (scope: Scope, text: string | RegExp) => scope.getByText(text).first().waitFor();
export const shown = (value: unknown) => Number(value).toLocaleString("en-US", { maximumFractionDigits: 2 });

/** Returns the text of a table's cells, in all columns or in the given ones. */
export async function cells(scope: Locator, columns?: number[]) {
  const rows = await scope
    .locator("tbody tr")
    .evaluateAll((all) => all.map((row) => [...row.children].map((cell) => cell.textContent)));
  return columns ? rows.map((row) => columns.map((column) => row[column])) : rows;
}

export const hasRows = (scope: Locator, expected: unknown[][], columns?: number[]) =>
  eventually(async () => assert.deepEqual(await cells(scope, columns), expected));
export const hasTile = (page: Page, name: string, expected: string) =>
  eventually(async () => assert.equal(await panel(page, name).locator("strong").textContent(), expected));

/** Waits until a canvas has coloured pixels. Axes and grid lines are grey. */
export const isPainted = (scope: Locator) =>
  eventually(async () =>
    assert(
      await scope.locator("canvas").evaluate((canvas: HTMLCanvasElement) => {
        const pixels =
          canvas.getContext("2d")?.getImageData(0, 0, canvas.width, canvas.height).data ?? new Uint8ClampedArray();
        const spread = (channels: Uint8ClampedArray) => Math.max(...channels) - Math.min(...channels);
        return pixels.some((alpha, at) => at % 4 === 3 && alpha > 200 && spread(pixels.subarray(at - 3, at)) > 100);
      }),
      "the canvas is blank",
    ),
  );

export async function downloaded(trigger: Locator) {
  const [download] = await Promise.all([trigger.page().waitForEvent("download"), trigger.click()]);
  return readFileSync(await download.path(), "utf8");
}

export async function confirm(page: Page, verb: string) {
  await button(dialog(page), verb).click();
  await dialog(page).waitFor({ state: "detached" });
}
