import assert from "node:assert/strict";
import { button, confirm, dialog, downloaded, field, hasRows, hasTile, pageTest, panel, sees, visit } from "./page";
import { HOSTILE, node } from "./world";

const records = (ndjson: string) =>
  ndjson
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line) as unknown);

pageTest("a player with a hostile name is shown, exported, rolled back and forgotten", async (page) => {
  const id = `${HOSTILE}2`;
  const exported = () => node.cli("export --game rpg", id);
  const startMs = Date.now() - 1000;
  await node.append(
    "rpg",
    Array.from({ length: 101 }, (_, step) => ({
      player_id: id,
      event_type: step ? "move" : HOSTILE,
      event_time_ms: startMs + step,
      properties: { said: HOSTILE },
    })),
  );
  for (const score of ["9007199254740993", "7"]) await node.cli("put --game rpg", id, "scores:arena", score);
  await visit(page, "players");
  await page.getByRole("link", { name: id }).click();
  await hasTile(page, "Events", "101");
  assert.equal(await page.textContent("h1"), id);
  await hasRows(panel(page, "State"), [["scores:arena", "7"]], [0, 1]);
  await hasRows(
    panel(page, "History"),
    [
      ["absent", "9007199254740993"],
      ["9007199254740993", "7"],
    ],
    [2, 3],
  );
  await button(page, "Older events").click();
  await hasRows(panel(page, "Timeline"), [[HOSTILE, JSON.stringify({ said: HOSTILE })]], [1, 2]);

  await button(page, "Export…").click();
  const file = await downloaded(button(page, "Download"));
  assert.match(file, /"score":9007199254740993/);
  await button(page, "Undo from here…").last().click();
  await hasRows(dialog(page), [["scores:arena", "7", "9007199254740993"]]);
  // This also shows that the preview changed nothing.
  assert.deepEqual(records(file), records(await exported()));
  await field(page, "Reason").fill("stolen account");
  await confirm(page, "Roll back");
  await hasRows(panel(page, "State"), [["scores:arena", "9007199254740993"]], [0, 1]);
  await sees(panel(page, "Timeline"), "stolen account");

  await button(page, "Forget…").click();
  await field(page, "Type the player id to confirm").fill(HOSTILE);
  assert(await button(page, "Forget permanently").isDisabled());
  await field(page, "Type the player id to confirm").fill(id);
  await confirm(page, "Forget permanently");
  await sees(panel(page, "Erasure receipt"), /^102$/);
  await panel(page, "Player not found").waitFor();
  assert.equal(await exported(), "");
});
