// Times one visit to the overview with an empty browser cache. Fails if a panel shows an error or has no data.
import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const DEADLINE_MS = 300_000;

/** Runs in the page. Sets a performance mark, named after the panel, after the first frame that shows its content. */
function markPanels() {
  const seen = new Set<string>();
  new MutationObserver(() => {
    const alert = document.querySelector("[role=alert]");
    if (alert) performance.mark("alert", { detail: alert.textContent });
    for (const panel of document.querySelectorAll("section.panel")) {
      const { ariaLabel: name, textContent: text } = panel;
      if (!name || seen.has(name) || text.includes("Loading…")) continue;
      seen.add(name);
      // A task that an animation frame callback queues runs after that frame's layout and paint.
      requestAnimationFrame(() => setTimeout(() => performance.mark(name, { detail: text })));
    }
  }).observe(document, { childList: true, characterData: true, subtree: true });
}

/** Runs in the page. Returns a panel's time since the start of navigation, and its content. */
function describe(panel: Element) {
  const [mark] = performance.getEntriesByName(panel.ariaLabel ?? "") as PerformanceMark[];
  const canvas = panel.querySelector("canvas");
  const pixels = canvas?.getContext("2d")?.getImageData(0, 0, canvas.width, canvas.height / 2).data;
  const link = panel.querySelector<HTMLAnchorElement>('a[href^="#/sql?"]');
  return {
    drawn_ms: mark?.startTime,
    timed_text: String(mark?.detail),
    value: panel.querySelector("strong")?.textContent ?? null,
    sql: link && new URLSearchParams(link.hash.slice("#/sql".length)).get("query"),
    // Axes and grid lines are grey, and a series reaches the upper half of its chart unless it is all zeros.
    has_data: pixels
      ? pixels.some(
          (red, at) => at % 4 === 0 && Number(pixels[at + 3]) > 200 && Math.abs(red - Number(pixels[at + 2])) > 100,
        )
      : [...panel.querySelectorAll("strong, td.numeric, li b")].some((cell) => /[1-9]/.test(cell.textContent)),
  };
}

const [url = "", ...names] = process.argv.slice(2);
const browser = await chromium.launch({
  executablePath: process.env.CONSOLE_CHROMIUM,
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ],
});
try {
  // The viewport is tall enough for every panel to be painted.
  const page = await browser.newPage({ viewport: { width: 1366, height: 2400 } });
  page.setDefaultTimeout(DEADLINE_MS);
  const faults: string[] = [];
  page.on("pageerror", (error) => faults.push(String(error.stack)));
  // A first frame keeps the browser's start out of the measurement.
  await page.setContent("<p>Ready</p>");
  await page.evaluate(() => new Promise(requestAnimationFrame));
  await page.addInitScript(markPanels);
  await page.goto(url);
  await page.waitForFunction(
    (names) => {
      const isMarked = (name: string) => performance.getEntriesByName(name).length > 0;
      return isMarked("alert") || names.every(isMarked);
    },
    names,
    { polling: 250 },
  );
  const alerts = await page.evaluate(() =>
    performance.getEntriesByName("alert").map((mark) => String((mark as PerformanceMark).detail)),
  );
  assert.deepEqual([...faults, ...alerts], []);
  const panels: Record<string, object> = {};
  for (const name of names) {
    const { has_data, timed_text, ...panel } = await page.locator(`section[aria-label="${name}"]`).evaluate(describe);
    // A tile reports an error as a dash with a note, and a later refresh may have replaced it.
    assert(has_data && !timed_text.startsWith(`${name}–`), `the panel ${name} has no data: ${timed_text}`);
    panels[name] = panel;
  }
  console.log(JSON.stringify(panels));
} finally {
  await browser.close();
}
