import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { eventually } from "./nodes";
import { button, confirm, dialog, downloaded, field, hasRows, pageTest, panel, sees, visit } from "./page";
import { HOSTILE, node, webhook } from "./world";

async function run(page: Page, statement: string) {
  await field(page, "Statement").press("Control+a");
  await page.keyboard.insertText(statement);
  await button(page, "Run").click();
}

pageTest("SQL has a schema, completion, exact results, CSV and errors", async (page) => {
  await visit(page, "sql");
  await field(page, "Find a table or column").fill("arppu");
  await button(page, "Query this table").click();
  await field(page, "Statement").press("Control+Enter");
  await sees(panel(page, "Result"), "10 rows");
  await page.keyboard.press("Control+a");
  await page.keyboard.insertText("SELECT * FROM daily_revenue WHERE arpd");
  await page.keyboard.press("Control+Space");
  await page.getByRole("option", { name: "arpdau" }).waitFor();

  const digits = "12345678901234567890.123456789";
  await run(
    page,
    `SELECT min(player_id) a, -9007199254740993 b, '${digits}'::numeric c, NULL d, 'NaN'::float8 e FROM events`,
  );
  await hasRows(panel(page, "Result"), [[HOSTILE, "-9007199254740993", digits, "NULL", "NaN"]]);
  assert.equal(
    await downloaded(button(page, "Download CSV")),
    `\uFEFFa,b,c,d,e\r\n"'${HOSTILE.replace('"', '""')}",-9007199254740993,${digits},,NaN\r\n`,
  );
  await run(page, "SELECT * FROM generate_series(1, 101) ORDER BY 1");
  await button(page, "Next").click();
  await hasRows(panel(page, "Result"), [["101"]]);
  await run(page, "SELECT missing FROM events");
  await sees(page.getByRole("alert"), /missing.*42703/s);
});

pageTest("cancel stops the statement on the server", async (page) => {
  const query = "SELECT max(n % 7) FROM generate_series(1, 1000000000000) AS numbers (n)";
  const running = (count: number) =>
    eventually(async () =>
      assert.deepEqual(await node.sql("rpg", "SELECT count(*) FROM galoo.queries WHERE query LIKE 'SELECT max(n%'"), [
        [count],
      ]),
    );
  await visit(page, "sql", { query });
  await button(page, "Run").click();
  await running(1);
  await button(page, "Cancel").click();
  await sees(page, "The statement was cancelled.");
  await running(0);
});

pageTest("warnings and receipts are shown, with their cures", async (page) => {
  const game = "mistyped";
  const purchase = (price: unknown) => ({ player_id: "ann", event_type: "purchase", properties: { price } });
  await node.cli(`game create ${game} --shards 1`);
  await node.append(game, [purchase(5), purchase(7)]);
  await visit(page, "overview", { game });
  await button(page, "Create game metrics").click();
  await field(page, "Price property").fill("prize");
  await button(page, "Create").click();
  await sees(dialog(page).getByRole("alert"), 'perhaps you meant "price"');
  await field(page, "Price property").fill("cost");
  await button(page, "Create").click();
  await sees(dialog(page), 'no event has property "cost"');
  await confirm(page, "Close");

  await node.sql(game, "DROP GAME METRICS");
  await node.sql(
    game,
    "CREATE ROLLUP sales AS SELECT time_bucket('1 day', event_time) AS day, sum(price) AS total FROM events GROUP BY 1",
  );
  await node.append(game, [purchase("free")]);
  await visit(page, "sql", { game, query: "SELECT * FROM sales" });
  await button(page, "Run").click();
  await page.getByRole("link", { name: "Find these events" }).first().click();
  await button(page, "Run").click();
  await hasRows(panel(page, "Result"), [["ann", "free"]], [1, 3]);

  await run(page, "SELECT price FROM events WHERE price < 'free'");
  await page.getByRole("link", { name: "Declare its type…" }).click();
  await confirm(page, "Declare");
  await hasRows(panel(page, "Properties"), [["price", "double precision", "float", "2", "1"]], [0, 1, 2, 3, 4]);
  await visit(page, "sql", { game, query: "SELECT sum(price) FROM events" });
  await button(page, "Run").click();
  await sees(panel(page, "Result").locator("td"), "12");

  const secret = `whsec_${btoa("a signing key for the tests")}`;
  await node.sql(game, `CREATE SINK mirror TO WEBHOOK '${webhook}' WITH (secret = '${secret}')`);
  await run(page, "DELETE FROM events WHERE price IS NULL");
  await sees(page.getByRole("status"), "mirror");
});
