import assert from "node:assert/strict";
import { button, confirm, pageTest, panel, sees, visit } from "./page";
import { HOSTILE, node } from "./world";

const game = "busy";

pageTest("statements and jobs are cancelled, and jobs and schedules are paused", async (page) => {
  await node.cli(`game create ${game} --shards 1`);
  await node.sql(
    game,
    `INSERT INTO state (player_id, family, qualifier, value)
    SELECT 'p' || n, 'wallet', 'gold', '1' FROM generate_series(1, 500) AS numbers (n)`,
  );
  await node.sql(game, "CREATE JOB refund WITH (rows_per_second = 1) AS DELETE FROM state WHERE family = 'wallet'");
  await node.sql(game, "CREATE TABLE ticks (n bigint)");
  await node.sql(game, "CREATE SCHEDULE tick EVERY '1 hour' AS (INSERT INTO ticks VALUES (1))");
  await visit(page, "workload", { game });
  const running = panel(page, "Running statements");
  await sees(running, "No statement is running.");

  const query = `SELECT max(n % 7) FROM generate_series(1, 1000000000000) AS numbers (n) -- ${HOSTILE}`;
  const cancelled = assert.rejects(node.sql(game, query), /57014/);
  const row = running.locator("tr", { hasText: query });
  await sees(row, /^[\d.]+ s$/);
  await button(row, "Cancel…").click();
  await confirm(page, "Cancel statement");
  await cancelled;
  await sees(panel(page, "Slow statements"), query);

  // On a busy machine, any request can be slow.
  await sees(panel(page, "Slow requests"), /^(No slow requests\.|Waited)$/);

  const hasState = (title: string, name: string, state: string) =>
    sees(panel(page, title).locator("tr", { hasText: name }).locator(".badge"), state);
  for (const [title, name, active] of [
    ["Jobs", "refund", "running"],
    ["Schedules", "tick", "waiting"],
  ] as const) {
    await button(panel(page, title), "Pause").click();
    await hasState(title, name, "paused");
    await button(panel(page, title), "Resume").click();
    await hasState(title, name, active);
  }
  await button(panel(page, "Jobs"), "Cancel…").click();
  await confirm(page, "Cancel job");
  await hasState("Jobs", "refund", "cancelled");
});
