import assert from "node:assert/strict";
import { command, eventually } from "./nodes";
import {
  button,
  cells,
  confirm,
  field,
  hasRows,
  hasTile,
  isPainted,
  pageTest,
  panel,
  sees,
  shown,
  visit,
} from "./page";
import { daysAgo, HOSTILE, node } from "./world";

const rows = async (query: string) =>
  (await node.sql("rpg", query)).map((row) => row.map((value) => (typeof value === "number" ? shown(value) : value)));
const ofEvents = async (aggregate: string, condition = "true") =>
  String(await rows(`SELECT ${aggregate} FROM events WHERE ${condition}`));

pageTest("the overview's numbers equal SQL's", async (page) => {
  const response = await visit(page, "overview");
  assert.match(response?.headers()["content-security-policy"] ?? "", /default-src 'none'/);
  const playerDays = "count(DISTINCT player_id || event_time::date::text)";
  await hasTile(page, "Daily actives", await ofEvents(`${playerDays} / 10.0`));
  await sees(panel(page, "Daily actives"), "Nothing to compare with");
  await hasTile(page, "Monthly actives", "60");
  await hasTile(page, "Total revenue", await ofEvents("sum(price)"));
  await hasTile(page, "ARPDAU", await ofEvents(`sum(price) / ${playerDays}`));
  await hasRows(
    panel(page, "Levels"),
    await rows("SELECT level, starts, fails, completions FROM levels ORDER BY 1"),
    [0, 1, 2, 3],
  );
  await hasRows(
    panel(page, "Top items"),
    await rows("SELECT item, sum(price) FROM events WHERE price > 0 GROUP BY 1 ORDER BY 2 DESC"),
    [0, 2],
  );
  await hasRows(panel(page, "Best scores"), await rows("SELECT * FROM leaderboard ORDER BY 1, 2 LIMIT 10"));
  await hasRows(panel(page, "Leaderboard"), [
    ["1", HOSTILE, "9,007,199,254,740,993"],
    ["2", "p1", "5"],
  ]);
  await eventually(async () => {
    assert.deepEqual(await panel(page, "Funnel").locator("b").allTextContents(), ["60", "48", "8"]);
    const expected = (await node.sql("rpg", "SELECT * FROM retention ORDER BY 1 DESC")).map(
      ([cohort, players, ...days]) => [
        String(cohort).slice(0, 10),
        shown(players),
        ...days.map((share) => (share === null ? "" : `${Number(share).toFixed(1)}%`)),
      ],
    );
    const [average, ...cohorts] = await cells(panel(page, "Retention"));
    assert.deepEqual(cohorts, expected);
    assert.deepEqual(average?.slice(0, 3), ["Average", "60", "33.3%"]);
  });
  for (const chart of ["Active players", "Revenue", "Events"]) await isPainted(panel(page, chart));

  await button(page, "Custom").click();
  await field(page, "First day").fill(daysAgo(6));
  await field(page, "Last day").fill(daysAgo(5));
  await confirm(page, "Apply");
  await hasTile(
    page,
    "Total revenue",
    await ofEvents("sum(price)", `event_time::date BETWEEN '${daysAgo(6)}' AND '${daysAgo(5)}'`),
  );
  await button(panel(page, "Concurrent players"), "Data").click();
  const minutes = await cells(panel(page, "Concurrent players"));
  assert.equal(minutes.length, 60);
  assert.deepEqual(
    minutes.filter(([, players]) => players !== "0"),
    await rows(`SELECT date_trunc('minute', event_time)::timestamp::text || 'Z', count(DISTINCT player_id)
      FROM events WHERE event_time::date = '${daysAgo(5)}' GROUP BY 1 ORDER BY 1`),
  );
});

pageTest("a new game goes from empty to old data, metrics and live updates", async (page) => {
  await node.cli("game create young --shards 1");
  await visit(page, "overview", { game: "young" });
  const curl = await panel(page, "Send the first event").locator("pre").first().innerText();
  const properties = { cents: 250, platform: "ios", build: "0.9.0" };
  await node.append("young", [
    { player_id: "old", event_type: "login", event_time_ms: Date.UTC(2020, 4, 17) },
    { player_id: "old", event_type: "purchase", event_time_ms: Date.UTC(2020, 4, 17, 0, 12), properties },
  ]);
  await sees(page, "the range ends at the latest event: 2020-05-17");
  await isPainted(panel(page, "Events"));
  await isPainted(panel(page, "Active players"));
  await button(page, "Create game metrics").click();
  await field(page, "Price property").fill("cents");
  await confirm(page, "Create");
  await hasTile(page, "Total revenue", "250");
  await hasTile(page, "Sessions", "1");
  await hasTile(page, "Play time", "12 min");
  await isPainted(panel(page, "Sessions and play time"));
  await field(page, "Platform").getByRole("option", { name: "ios" }).waitFor({ state: "attached" });
  await field(page, "Build").getByRole("option", { name: "0.9.0" }).waitFor({ state: "attached" });
  await hasTile(page, "Online now", "0");
  assert.match(await command(["-c", `${curl} --noproxy '*'`], "", "sh"), /"stored":1/);
  await hasTile(page, "Online now", "1");
  await hasTile(page, "Total revenue", "0");
});

pageTest("a hidden tab sends no queries", async (page) => {
  let queries = 0;
  page.on("request", (request) => (queries += Number(request.url().endsWith("/sql"))));
  const setHidden = (value: boolean) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  await visit(page, "dashboard");
  await sees(page, "This game has no dashboards.");
  await setHidden(true);
  await page.getByRole("link", { name: "Overview" }).click();
  await button(page, "90d").click();
  await page.getByRole("button", { name: "90d", pressed: true }).waitFor();
  assert.equal(queries, 0);
  await setHidden(false);
  await hasTile(page, "Monthly actives", "60");
});

pageTest("wrong links say what is wrong", async (page) => {
  await visit(page, "overview", { game: HOSTILE });
  await sees(page, `The game “${HOSTILE}” does not exist.`);
  await visit(page, "overview", { range: "yesterday" });
  await sees(page, "The time range is invalid");
  await visit(page, "nowhere");
  await sees(page, "This page does not exist.");
});
