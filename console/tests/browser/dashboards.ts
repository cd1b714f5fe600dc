import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { browser, button, confirm, downloaded, field, hasRows, isPainted, pageTest, panel, sees, visit } from "./page";
import { DEADLINE_MS, eventually } from "./nodes";
import { HOSTILE, node, nodes } from "./world";

const anchor = (page: Page, name: string) => page.getByRole("link", { name, exact: true });
const titles = (page: Page, ...expected: string[]) =>
  eventually(async () => assert.deepEqual(await page.locator(".grid h2").allTextContents(), expected));

pageTest("a dashboard's link opens in another browser, on another node", async (page) => {
  await visit(page, "explore");
  await field(page, "Event").fill("purchase");
  await button(page, "Save…").click();
  await field(page, "Name").fill("Purchases");
  await field(page, "Add to a dashboard").selectOption({ label: "New dashboard…" });
  await field(page, "Name of the dashboard").fill(HOSTILE);
  await confirm(page, "Save");
  await visit(page, "sql", { query: "SELECT 41 + 1 AS answer" });
  await button(page, "Save…").click();
  await field(page, "Name").fill("Answer");
  await field(page, "Add to a dashboard").selectOption({ label: HOSTILE });
  await confirm(page, "Save");
  await anchor(page, "Dashboards").click();
  await anchor(page, HOSTILE).click();
  await titles(page, "Purchases", "Answer");

  const other = await browser.newPage();
  try {
    other.setDefaultTimeout(DEADLINE_MS);
    await other.goto(page.url().replace(node.url, nodes[1].url));
    await other.getByRole("heading", { name: HOSTILE }).waitFor();
    await isPainted(panel(other, "Purchases"));
    await hasRows(panel(other, "Answer"), [["42"]]);

    // Both users edit the same query. The second must not overwrite the first.
    for (const each of [page, other]) {
      await panel(each, "Purchases").getByRole("link", { name: "Open" }).click();
      assert.equal(await field(each, "Event").inputValue(), "purchase");
      await button(each, "Save…").click();
    }
    await field(other, "Name").fill("Sales by day");
    await confirm(other, "Save");
  } finally {
    await other.close();
  }
  await field(page, "Name").fill("Mine");
  await button(page, "Save").click();
  await sees(page.getByRole("alert"), "changed or deleted since you opened it");
  await field(page, "Save as a copy").check();
  await confirm(page, "Save");

  await button(page, "Delete Answer").click();
  await confirm(page, "Delete");
  await anchor(page, "Dashboards").click();
  await anchor(page, HOSTILE).click();
  await sees(page, "This query has been deleted.");
  await button(panel(page, "Saved query"), "Remove").click();
  await titles(page, "Sales by day");
  await button(page, "Add a query…").click();
  await page.locator("dialog select").selectOption({ label: "Mine" });
  await confirm(page, "Add");
  await button(panel(page, "Mine"), "Move up").click();
  await titles(page, "Mine", "Sales by day");
  const url = page.url();
  await button(page, "Delete…").click();
  await confirm(page, "Delete");
  await sees(page, "This game has no dashboards.");
  await page.goto(url);
  await sees(page, "This dashboard does not exist.");
});

pageTest("the browser's queries move to the cluster, and neither a dashboard nor a link runs a write", async (page) => {
  const write = "SELECT 1 AS one INTO planted";
  const sales = "SELECT event_type, item, sum(price) FROM events WHERE price > 0 GROUP BY 1, 2";
  const statements: string[] = [];
  page.on("request", (request) => request.url().endsWith("/sql") && statements.push(request.postData() ?? ""));
  await visit(page, "sql", { query: write });
  await button(page, "Save…").click();
  await sees(page, "cannot be on a dashboard");
  await confirm(page, "Cancel");

  const queries = [
    { name: "Sales", statement: sales, view: "Bar", pinned: true },
    { name: "Write", statement: write, view: "Table", pinned: true },
  ];
  await page.evaluate(
    (text) => localStorage.setItem("galoo.queries.rpg", text),
    JSON.stringify({ version: 1, queries }),
  );
  await anchor(page, "Dashboards").click();
  await button(page, "Move to the cluster…").click();
  await confirm(page, "Move");
  assert.equal(await page.evaluate(() => localStorage.length), 0);
  await anchor(page, "Pinned queries").click();
  await isPainted(panel(page, "Sales"));
  await sees(panel(page, "Sales"), HOSTILE);
  await sees(panel(page, "Write"), "does not run it");
  await panel(page, "Write").getByRole("link", { name: "Open" }).click();
  await sees(field(page, "Statement"), write);
  assert(statements.some((body) => body.includes(sales)) && !statements.some((body) => body.includes(write)));

  // An import adds only the query that differs from the stored ones.
  const file = (await downloaded(button(page, "Export statements"))).replace('"Write"', '"Written"');
  await page
    .locator("[type=file]")
    .setInputFiles({ name: "queries.json", mimeType: "application/json", buffer: Buffer.from(file) });
  await anchor(page, "Written").waitFor();
  assert.equal(await anchor(page, "Sales").count(), 1);
});

pageTest("a statement of release 0.4.0 reads times as timestamp until the user switches it", async (page) => {
  const game = "upgraded";
  const result = panel(page, "Result");
  const note = "as timestamp in UTC";
  await node.cli(`game create ${game} --shards 1`);
  await node.append(game, [{ player_id: "ann", event_type: "login", event_time_ms: Date.UTC(2026, 2, 1, 12) }]);
  const store = async (id: string, kind: string, body: object) => {
    const request = { method: "PUT", body: JSON.stringify({ kind, title: id, body: { format: 1, ...body } }) };
    const response = await fetch(`${node.url}/v1/games/${game}/documents/${id}`, request);
    assert(response.ok, await response.text());
  };
  const old = "SELECT event_time AT TIME ZONE 'UTC' AT TIME ZONE 'Asia/Tokyo' FROM events WHERE event_time >= $1";
  await store("Tokyo", "query", { statement: old, view: "Table" });
  await store("board", "dashboard", { queries: ["Tokyo"] });
  const runs = async (statement: string) => {
    await field(page, "Statement").press("Control+a");
    await page.keyboard.insertText(statement);
    await button(page, "Run").click();
  };
  const save = async () => {
    await button(page, "Save…").click();
    await confirm(page, "Save");
  };
  const checkBoard = async (hasNote: boolean) => {
    await visit(page, "dashboard", { game, id: "board" });
    await hasRows(panel(page, "Tokyo"), [["2026-03-01 21:00:00"]]);
    await eventually(async () => assert.equal(await page.getByText(note).count(), Number(hasNote)));
    await anchor(page, "Open").click();
    await page.getByRole("heading", { name: "Tokyo", level: 1 }).waitFor();
    const file = await downloaded(button(page, "Export statements"));
    assert.equal(file.includes('"zonedTimes":true'), !hasNote);
  };
  await checkBoard(true);
  await save();
  await checkBoard(true);

  // An edit keeps the type too.
  await sees(page, note);
  await runs(`${old} LIMIT 1`);
  await hasRows(result, [["2026-03-01 21:00:00"]]);
  await save();
  await checkBoard(true);

  await button(page, "Use timestamptz").click();
  await button(page, "Run").click();
  await sees(page.getByRole("alert"), "remove AT TIME ZONE 'UTC'");
  await runs("SELECT event_time AT TIME ZONE 'Asia/Tokyo' FROM events");
  await hasRows(result, [["2026-03-01 21:00:00"]]);
  await save();
  await checkBoard(false);
});

pageTest("a statement that is saved before the cluster's upgrade keeps the type timestamp", async (page) => {
  const game = "upgrading";
  await node.cli(`game create ${game} --shards 1`);
  // With this field, the node responds as it does below cluster version 5.
  await page.route("**/sql", (route) =>
    route.continue({ postData: { ...(route.request().postDataJSON() as object), plain_times: true } }),
  );
  await visit(page, "sql", { game, query: "SELECT max(event_time) FROM events" });
  await button(page, "Save…").click();
  await field(page, "Name").fill("Latest");
  await confirm(page, "Save");
  await anchor(page, "Latest").waitFor();
  const queries = [{ name: "Zoned", statement: "SELECT 1", view: "Table", pinned: false, zonedTimes: true }];
  const buffer = Buffer.from(JSON.stringify({ version: 1, queries }));
  await page.locator("[type=file]").setInputFiles({ name: "queries.json", mimeType: "application/json", buffer });
  await sees(page.getByRole("alert"), "galoo cluster upgrade");

  await page.unroute("**/sql");
  await page.reload();
  await sees(page, "as timestamp in UTC");
});
