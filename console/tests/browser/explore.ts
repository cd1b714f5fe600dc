// Explore, and the overview's segments, on a game whose results follow from the numbers of its players.
import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { eventually } from "./nodes";
import { button, cells, field, hasRows, hasTile, isPainted, pageTest, panel, sees, visit } from "./page";
import { daysAgo, HOSTILE, node } from "./world";

const game = "shop";
/** Noon in Tokyo, so that the local date is the UTC date. */
const noon = (age: number) => Date.parse(`${daysAgo(age)}T03:00:00Z`);
const range = `${daysAgo(6)}..${daysAgo(4)}`;

/**
 * Players 0 to 39 start six days ago, and players 40 to 59 five days ago. Every fourth is on iOS, and buys for 2.50
 * after a minute. Those with even numbers see variant b, and return on the next day. Ten others played eight days ago.
 */
function* history() {
  for (let player = 0; player < 70; player++) {
    const age = player < 40 ? 6 : player < 60 ? 5 : 8;
    const os = player % 4 ? HOSTILE : "ios";
    const event = (event_type: string, event_time_ms: number, properties: object) => ({
      player_id: `p${player}`,
      event_type,
      event_time_ms,
      properties,
    });
    yield event("login", noon(age), { os, arm: player % 2 ? "a" : "b" });
    if (player >= 60) continue;
    if (player % 4 === 0) yield event("purchase", noon(age) + 60_000, { price: 2.5 });
    if (player % 2 === 0) yield event("login", noon(age - 1), { os });
  }
}

async function createGame() {
  await node.cli(`game create ${game} --shards 2`);
  await node.append(game, [...history()]);
  await node.cli(`put --game ${game} p0 stats:rank 7`);
  await node.sql(
    game,
    "CREATE GAME METRICS WITH (price = 'price', currency = 'USD', platform = 'os', time_zone = 'Asia/Tokyo')",
  );
}

let created: Promise<void> | undefined;

async function open(page: Page, path: string) {
  await (created ??= createGame());
  await visit(page, path, { game, range });
}

const group = (page: Page, name: string) => page.getByRole("group", { name, exact: true });
const result = (page: Page) => panel(page, "Result");
const midnight = (age: number) => `${daysAgo(age)} 00:00:00`;

async function addFilter(page: Page, property: string, value: string) {
  await button(page, "Add filter").click();
  await field(group(page, "filter 1"), "Property").selectOption(property);
  await field(group(page, "filter 1"), "Value").fill(value);
}

pageTest("Explore builds a trend, shows its SQL, and has a link", async (page) => {
  await open(page, "explore");
  await isPainted(result(page));
  await field(page, "Event").fill("login");
  await field(page, "Measure").selectOption("Players");
  await field(page, "Breakdown").selectOption("dimension:platform");
  await sees(result(page), HOSTILE);
  await addFilter(page, "event:os", HOSTILE);
  await button(result(page), "Data").click();
  const expected = [
    [midnight(6), HOSTILE, "30"],
    [midnight(5), HOSTILE, "25"],
    [midnight(4), HOSTILE, "5"],
  ];
  await hasRows(result(page), expected);
  const statement = await panel(page, "Statement").locator("pre").innerText();
  assert.deepEqual(
    (await node.sql(game, statement)).map(([, , players]) => players),
    [30, 25, 5],
  );

  await page.reload();
  assert.equal(await field(page, "Value").inputValue(), HOSTILE);
  await button(result(page), "Data").click();
  await hasRows(result(page), expected);
  await field(page, "Property").selectOption({ label: "rank" });
  await sees(result(page), "Enter a number for “rank”.");
  await field(page, "Value").fill("7");
  await sees(result(page), "ios 0");

  await visit(page, "explore", { game, q: '{"analysis":' });
  await sees(page.getByRole("alert"), "invalid or cut off");
});

pageTest("Explore builds a funnel with a filter and a breakdown", async (page) => {
  const hasPlayers = (...expected: string[]) =>
    eventually(async () => assert.deepEqual(await result(page).locator("li b").allTextContents(), expected));
  await open(page, "explore");
  await button(page, "Funnel").click();
  await field(page, "Step 1").fill("login");
  await field(page, "Step 2").fill("purchase");
  await hasPlayers("60", "15");
  await sees(result(page), "25.0% of the previous step, after a median of 1 min");
  await sees(panel(page, "Statement"), "analyze_funnel(");
  await field(page, "Breakdown").selectOption("event:os");
  await hasPlayers("45", "15", "0", "15");
  // Only logins have the property, and the purchases must still count.
  await addFilter(page, "event:os", "ios");
  await hasPlayers("15", "15");
});

pageTest("Explore shows retention with an average and the recent cohorts first", async (page) => {
  await open(page, "explore");
  await button(page, "Retention").click();
  await field(page, "Start event").fill("login");
  await field(page, "Number of periods").fill("1");
  await hasRows(result(page), [
    ["Average", "60", "25.0%", "50.0%"],
    [daysAgo(5), "20", "25.0%", "50.0%"],
    [daysAgo(6), "40", "25.0%", "50.0%"],
  ]);
  await field(page, "Number of periods").fill("7");
  await result(page).locator(".unfinished").first().waitFor();
  await field(page, "Breakdown").selectOption("event:os");
  await hasRows(
    result(page),
    [
      [HOSTILE, "45", "33.3%"],
      ["ios", "15", "100.0%"],
    ],
    [0, 1, 3],
  );
});

pageTest("Explore evaluates an experiment, and warns about its sample ratio", async (page) => {
  await open(page, "explore");
  await button(page, "Experiment").click();
  await field(page, "Exposure event").fill("login");
  await field(page, "Variant property").selectOption("event:arm");
  await field(page, "Control").fill("a");
  await field(page, "Variant 1").fill("b");
  await field(group(page, "metric 1"), "Event").fill("purchase");
  const expected = [
    ["a", "30", "0.0%", "", "Control"],
    ["b", "30", "50.0%", "+50.0 pp", "Higher"],
  ];
  await hasRows(result(page), expected, [0, 1, 2, 4, 7]);
  assert.equal(await page.getByText("Sample ratio mismatch").count(), 0);
  await field(group(page, "variant 1"), "Planned share").fill("9");
  await sees(result(page), "Sample ratio mismatch");
});

pageTest("the overview has trends, a currency, filters and a breakdown", async (page) => {
  await open(page, "overview");
  await sees(page, "Asia/Tokyo");
  await hasTile(page, "New players", "60");
  await sees(panel(page, "New players"), "▲ 500.0% vs. previous 3 d");
  await hasTile(page, "Total revenue", "$37.50");
  await sees(panel(page, "Active players"), "monthly (right axis)");

  await field(page, "Breakdown").selectOption("platform");
  await hasRows(
    panel(page, "Retention"),
    [
      [HOSTILE, "45", "33.3%"],
      ["ios", "15", "100.0%"],
    ],
    [0, 1, 2],
  );
  const daily = panel(page, "Daily active players");
  const colour = () => daily.getByRole("button", { name: /^ios/ }).locator("i").getAttribute("style");
  const before = await colour();
  await field(page, "Platform").selectOption({ label: "ios" });
  await hasTile(page, "New players", "15");
  await hasTile(page, "Daily actives", "10");
  await eventually(async () => assert.equal((await cells(panel(page, "Retention"))).length, 1));
  assert.equal(await colour(), before);

  await button(page, "30d").click();
  await sees(daily, "(in progress)");
});
