import assert from "node:assert/strict";
import { button, field, hasRows, isPainted, pageTest, panel, sees, shown, visit } from "./page";
import { HOSTILE, node } from "./world";

pageTest("live events arrive, are filtered and can be paused", async (page) => {
  const hit = (damage: number, player_id = HOSTILE, event_type = "hit") => ({
    player_id,
    event_type,
    properties: { damage },
  });
  const listed = (...damages: number[]) =>
    hasRows(
      panel(page, "Events"),
      damages.map((damage) => [HOSTILE, "hit", `{"damage":${damage}}`]),
      [1, 2, 3],
    );
  await visit(page, "live");
  await sees(page, "Connected");
  await field(page, "Event types").fill("hit");
  await field(page, "Player id contains").fill("<img");
  await field(page, "Property").fill("damage >= 10");
  await node.append("rpg", [hit(9), hit(10), hit(11, "p1"), hit(12, HOSTILE, "miss")]);
  await sees(page, "4 events received");
  await listed(10);
  await button(page, "Pause").click();
  await sees(page, /^Paused$/);
  await node.append("rpg", [hit(20)]);
  await button(page, "Resume").click();
  await sees(page, "Connected");
  await node.append("rpg", [hit(30)]);
  await listed(30, 10);
});

pageTest("the map puts events where SQL finds them", async (page) => {
  const count = async (condition: string) =>
    shown((await node.sql("rpg", `SELECT count(*) FROM events WHERE ${condition}`))[0]?.[0]);
  await visit(page, "map", { range: "30d" });
  const map = panel(page, "Positions");
  await sees(map, new RegExp(`^${await count("x IS NOT NULL")} events$`));
  await field(page, "Event type").selectOption("level_fail");
  await sees(map, new RegExp(`^${await count("event_type = 'level_fail'")} events$`));
  await isPainted(map);
  const { width } = (await map.locator("canvas").boundingBox()) ?? assert.fail();
  await map.locator("canvas").hover({ position: { x: width - 5, y: 5 } });
  await sees(map, `${await count("x = 9 AND y = 9")} events at 9 to 10, 9 to 10`);
  await field(page, "Vertical axis").selectOption("price");
  await sees(map, "No matching event in the range has both x and price.");
});

pageTest("neither distant points nor a fast clock hide the other events", async (page) => {
  const game = "untidy";
  const at = (x: number, y: number, player_id = "ann", event_time_ms = Date.now() - 60_000) => ({
    player_id,
    event_type: "move",
    event_time_ms,
    properties: { x, y },
  });
  await node.cli(`game create ${game} --shards 1`);
  await node.append(game, [
    ...Array.from({ length: 100 }, (_, index) => at(index % 10, Math.floor(index / 10))),
    at(4_000_000_000, 0),
    at(0, -4_000_000_000),
    ...Array.from({ length: 100 }, () => at(0, 0, "fast", Date.now() + 86_400_000)),
  ]);
  await visit(page, "map", { game });
  const map = panel(page, "Positions");
  await sees(map, "The map omits 2 distant events.");
  await sees(map, /^0\s*1 per cell$/);
  await field(page, "Include distant events").click();
  await sees(map, /^102 events$/);
  await visit(page, "players", { game });
  await hasRows(panel(page, "Recently active"), [["ann"]], [0]);
});
