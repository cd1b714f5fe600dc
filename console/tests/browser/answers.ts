// Questions whose obvious answer would be wrong, on a game with many items, builds and countries.
import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { eventually } from "./nodes";
import { button, cells, confirm, downloaded, field, hasRows, pageTest, panel, sees, visit } from "./page";
import { daysAgo, node } from "./world";

const game = "store";
const range = `${daysAgo(6)}..${daysAgo(4)}`;

/**
 * Players 0 to 23 are in twelve countries, two in each. Six days ago, each buys the country's item for 1, and `shared`
 * for 2. The first eight return on the next day. Player 24 has played every day for ten days, and buys the pass.
 */
function* history() {
  const event = (player: number, event_type: string, age: number, properties: object) => ({
    player_id: `p${player}`,
    event_type,
    event_time_ms: Date.parse(`${daysAgo(age)}T12:0${Number(event_type !== "login")}:00Z`),
    properties: { country: player < 24 ? `c${10 + (player % 12)}` : "日本", ...properties },
  });
  for (let player = 0; player < 24; player++) {
    yield event(player, "login", 6, { build: player < 4 ? "1.8.2" : player < 10 ? "1.9.0" : "1.10.0" });
    yield event(player, "purchase", 6, { item: `item${10 + (player % 12)}`, price: 1 });
    yield event(player, "purchase", 6, { item: "shared", price: 2 });
    yield event(player, player < 8 ? "login" : "gift", 5, {});
  }
  for (let age = 10; age > 0; age--) yield event(24, "login", age, {});
  yield event(24, "purchase", 6, { item: "pass", price: 100 });
}

async function createGame() {
  await node.cli(`game create ${game} --shards 2`);
  await node.append(game, [...history()]);
  await node.sql(
    game,
    `CREATE GAME METRICS WITH (price = 'price', item = 'item', country = 'country', build = 'build', passive = 'gift',
      funnel = 'login, purchase')`,
  );
}

let created: Promise<void> | undefined;

async function open(page: Page, path: string, params = {}) {
  await (created ??= createGame());
  await visit(page, path, { game, range, ...params });
}

const result = (page: Page) => panel(page, "Result");

/** Requires the first and the last row of a panel's table, in some columns. */
const hasEnds = (page: Page, name: string, columns: number[], first: string[], last: string[]) =>
  eventually(async () => {
    const rows = await cells(panel(page, name), columns);
    assert.deepEqual([rows[0], rows.at(-1)], [first, last]);
  });

pageTest("the overview ranks groups by the measure, and combines the rest", async (page) => {
  await open(page, "overview", { by: "country" });
  await hasEnds(page, "Top items", [0, 2], ["pass", "100"], ["(other)", "10"]);
  await hasEnds(page, "Retention", [0, 1, 2], ["c10", "2", "50.0%"], ["(other)", "8", "0.0%"]);
  await sees(panel(page, "Events"), "(other)");
  assert.match(await downloaded(button(panel(page, "Revenue"), "CSV")), /^\uFEFFday,breakdown,revenue\r\n.*,日本,100/);
  await button(panel(page, "Revenue"), "Data").click();
  const revenue = (await cells(panel(page, "Revenue"), [1, 2])).map(([name, sum]) => [name, Number(sum)]);
  assert.deepEqual(
    [revenue[0], revenue[8]],
    [
      ["日本", 100],
      ["(other)", 30],
    ],
  );
});

pageTest("Explore ranks groups by the measure, and combines the rest", async (page) => {
  await open(page, "explore");
  await field(page, "Event").fill("purchase");
  await field(page, "Measure").selectOption("Sum");
  await field(page, "Of").selectOption("event:price");
  await field(page, "Breakdown").selectOption("event:item");
  await sees(result(page), "(other)");
  await button(result(page), "Data").click();
  await hasEnds(page, "Result", [1, 2], ["pass", "100"], ["(other)", "12"]);
  await field(page, "Measure").selectOption("Maximum");
  await hasEnds(page, "Result", [1, 2], ["pass", "100"], ["(other)", "1"]);
  await button(result(page), "Data").click();

  await button(page, "Retention").click();
  await field(page, "Start event").fill("purchase");
  await field(page, "Return event").fill("login");
  await field(page, "Breakdown").selectOption("dimension:country");
  await hasEnds(page, "Result", [0, 1, 3], ["c10", "2", "50.0%"], ["(other)", "9", "11.1%"]);

  await button(page, "Funnel").click();
  await field(page, "Step 1").fill("purchase");
  await field(page, "Step 2").fill("login");
  await sees(result(page), "(other): 11.1%");
  await sees(result(page), /^11.1% of the previous step$/);
});

pageTest("Explore shows totals by group", async (page) => {
  await open(page, "explore");
  await button(page, "Totals").click();
  await field(page, "Measure").selectOption("Sum");
  await field(page, "Of").selectOption("event:price");
  await button(page, "Add series").click();
  await field(page, "Measure").last().selectOption("Players");
  await hasRows(result(page), [["All", "", "172", "25"]]);
  await field(page, "Breakdown").selectOption("event:item");
  await hasEnds(page, "Result", [0, 2, 3], ["pass", "100", "1"], ["(none)", "0", "25"]);
});

pageTest("Explore compares builds as versions", async (page) => {
  await open(page, "explore");
  await button(page, "Totals").click();
  await field(page, "Breakdown").selectOption("dimension:build");
  await button(page, "Add filter").click();
  await field(page, "Operator").selectOption(">=");
  await field(page, "Value").fill("1.9.0");
  for (const property of ["event:build", "dimension:build"]) {
    await field(page, "Property").selectOption(property);
    await hasRows(result(page), [
      ["1.10.0", "", "14"],
      ["1.9.0", "", "6"],
    ]);
  }
});

pageTest("retention is the same in the overview and in Explore, and the funnels say how they differ", async (page) => {
  const cohorts = [
    ["Average", "24", "33.3%"],
    [daysAgo(6), "24", "33.3%"],
  ];
  await open(page, "overview");
  await hasRows(panel(page, "Retention"), cohorts, [0, 1, 2]);
  await sees(panel(page, "Funnel"), "Each player's best attempt.");
  await node.sql(game, "ALTER GAME METRICS SET (funnel_attempt = 'first')");
  await sees(panel(page, "Funnel"), "first attempt, whereas Explore counts the best");

  await open(page, "explore");
  await button(page, "Funnel").click();
  await sees(result(page), "best attempt");
  await button(page, "Retention").click();
  await hasRows(result(page), cohorts, [0, 1, 3]);
});

pageTest("a dashboard has one time range for its explorations and statements", async (page) => {
  const save = async (name: string, dashboard: string) => {
    await button(page, "Save…").click();
    await field(page, "Name").fill(name);
    await field(page, "Add to a dashboard").selectOption({ label: dashboard });
    if (dashboard !== "Week") await field(page, "Name of the dashboard").fill("Week");
    await confirm(page, "Save");
  };
  const count = "SELECT count(*) FROM events WHERE event_type = 'login'";
  await open(page, "explore");
  await button(page, "Totals").click();
  await field(page, "Event").fill("login");
  await save("Explored", "New dashboard…");
  await open(page, "sql", { query: `${count} AND event_time >= $1 AND event_time < $2` });
  await button(page, "Run").click();
  await hasRows(result(page), [["35"]]);
  await save("In range", "Week");
  await open(page, "sql", { query: count });
  await save("All time", "Week");

  await page.getByRole("link", { name: "Dashboards" }).click();
  await page.getByRole("link", { name: "Week" }).click();
  await hasRows(panel(page, "Explored"), [["35"]], [2]);
  await hasRows(panel(page, "In range"), [["42"]]);
  await button(page, "Custom").click();
  await field(page, "First day").fill(daysAgo(5));
  await field(page, "Last day").fill(daysAgo(5));
  await confirm(page, "Apply");
  await page.reload();
  await hasRows(panel(page, "Explored"), [["9"]], [2]);
  await hasRows(panel(page, "In range"), [["9"]]);
  await sees(panel(page, "All time"), "Ignores the time range");
  await button(page, "As saved").click();
  await hasRows(panel(page, "Explored"), [["35"]], [2]);
});
