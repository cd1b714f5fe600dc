import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { invariantViolations } from "../../src/manage/statements";
import { button, confirm, dialog, field, hasRows, pageTest, panel, sees, visit } from "./page";
import { HOSTILE, node } from "./world";

const game = "managed";

async function fill(page: Page, values: Record<string, string>) {
  for (const [label, value] of Object.entries(values)) await field(dialog(page), label).fill(value);
}

const put = (player: string, family: string, qualifier: string, value: unknown) =>
  node.post(game, `players/${player}/mutate`, { mutations: [{ op: "put", family, qualifier, value }] });
const gameRow = (page: Page) => panel(page, "All games").locator("tr", { hasText: game });

pageTest("a game is created and configured", async (page) => {
  await visit(page, "games");
  await button(page, "Create game…").click();
  await fill(page, { Name: game, Shards: "1" });
  await confirm(page, "Create");
  await button(gameRow(page), "Settings…").click();
  await fill(page, { "Event retention": "90", "History retention": "36 h" });
  await button(page, "Save").click();
  await sees(dialog(page), /Event retention must be/);
  await fill(page, { "Event retention": "90d" });
  await confirm(page, "Save");
  await sees(gameRow(page), "90 d");
  await sees(gameRow(page), "36 h");
});

pageTest("a key shows its secret once, and is disabled and revoked", async (page) => {
  await visit(page, "keys", { game });
  const keys = panel(page, `Keys of ${game}`);
  await button(keys, "Create key…").click();
  await fill(page, { Name: HOSTILE });
  await field(page, "Scope").selectOption("viewer");
  await confirm(page, "Create");
  await sees(keys, /^gk_/);
  await page.reload();
  await hasRows(keys, [[HOSTILE, "viewer", "enabled"]], [1, 2, 3]);
  assert.equal(await keys.getByText(/gk_/).count(), 0);
  await button(keys, "Disable…").click();
  await confirm(page, "Disable");
  await hasRows(keys, [["disabled"]], [3]);
  await button(keys, "Revoke…").click();
  await confirm(page, "Revoke");
  await sees(keys, "No keys.");
});

pageTest("a leaderboard is created, loses a cheater and is dropped", async (page) => {
  await put("ann", "scores", "race", 31);
  await put("cheater", "scores", "race", 1);
  await visit(page, "definitions", { game, tab: "Leaderboards" });
  await button(page, "Create leaderboard…").click();
  await fill(page, { Name: "race", "Score cell": "scores:race" });
  await field(page, "Lower scores are better").check();
  await confirm(page, "Create");
  await button(page, "Entries").click();
  const entries = panel(page, "Entries of race");
  await hasRows(entries, [["cheater"], ["ann"]], [1]);
  await button(entries, "Remove…").first().click();
  await confirm(page, "Remove");
  await hasRows(entries, [["1", "ann", "31"]], [0, 1, 2]);
  await button(page, "Drop…").click();
  await fill(page, { "Type the name to confirm": "race" });
  await confirm(page, "Drop permanently");
  await sees(page, "No leaderboards.");
});

pageTest("an invariant is refused while cells violate it", async (page) => {
  const values = { a: -5, b: 0, c: 1.5, d: { gold: 1 }, e: null, f: 100, g: 101, h: 1e300 };
  for (const [player, value] of Object.entries(values)) await put(player, "wallet", "gold", value);
  await put("b", "wallet", "debt", -1);
  await visit(page, "definitions", { game, tab: "Invariants" });
  await button(page, "Create invariant…").click();
  await fill(page, { Name: "gold", Family: "wallet", Qualifier: "gold", Floor: "0", Ceiling: "100" });
  await button(page, "Save").click();
  await sees(dialog(page), /does not hold/);

  // Only an invariant of an earlier release can have such cells, so its query runs without the page.
  const violators = async (floor: bigint, ceiling?: bigint) => {
    const statement = invariantViolations({ family: "wallet", qualifier: "gold", floor, ceiling });
    return (await node.sql(game, statement)).map(([player]) => String(player));
  };
  assert.deepEqual(await violators(0n, 100n), ["a", "c", "d", "e", "g", "h"]);
  assert.deepEqual(await violators(-5n), ["c", "d", "e", "h"]);
  for (const player of await violators(0n, 100n)) await put(player, "wallet", "gold", 1);
  await confirm(page, "Save");
  await button(page, "Find violations").click();
  await sees(panel(page, "Violations of gold"), "No cell violates the rule.");
  await button(page, "Edit…").click();
  await fill(page, { Floor: "-5", Ceiling: "" });
  await confirm(page, "Save");
  await hasRows(panel(page, "Invariants"), [["gold", "-5"]], [0, 2]);
  await button(page, "Drop…").click();
  await confirm(page, "Drop");
  await sees(page, "No invariants.");
});

pageTest("a unique index shows its duplicates until they are resolved", async (page) => {
  for (const player of ["one", "two"]) await put(player, "account", "name", "Ann");
  await visit(page, "definitions", { game, tab: "Indexes" });
  await button(page, "Create index…").click();
  await fill(page, { Name: "names", Columns: "account:name" });
  await field(page, "Reject writes that repeat a value").check();
  await confirm(page, "Create");
  await sees(panel(page, "Duplicates"), "two");
  await put("two", "account", "name", "Bea");
  await hasRows(panel(page, "Indexes"), [["names", "ready", "account:name"]], [0, 1, 2]);
});

pageTest("a schema quarantines an event, which is replayed after a change", async (page) => {
  await visit(page, "definitions", { game });
  await button(page, "Policy…").click();
  await field(page, "On an unknown type").selectOption("reject");
  await confirm(page, "Save");
  await sees(panel(page, "Event types"), "Unknown types: reject.");
  await button(page, "Declare type…").click();
  await button(page, "Add a property").click();
  await field(page, "Type").selectOption("bigint");
  await fill(page, { Name: HOSTILE, Property: "price", Maximum: "100" });
  await confirm(page, "Save");
  await hasRows(panel(page, "Event types"), [[HOSTILE, "quarantine", "price bigint MAX 100"]], [0, 1, 2]);

  await node.post(game, "events", [{ player_id: "ann", event_type: HOSTILE, properties: { price: 499 } }]);
  await hasRows(panel(page, "Violations"), [[HOSTILE, "price", "range", "quarantine", "1"]], [0, 1, 2, 3, 4]);
  await hasRows(panel(page, "Quarantine"), [["ann", HOSTILE]], [1, 2]);
  await button(page, "Edit…").click();
  await fill(page, { Maximum: "", "Allowed values": "[499, 9007199254740993]" });
  await confirm(page, "Save");
  await sees(panel(page, "Event types"), "bigint IN (499, 9007199254740993)");
  await button(page, "Replay…").click();
  await confirm(page, "Replay");
  await sees(page, "The quarantine is empty.");
  assert.deepEqual(await node.sql(game, "SELECT price FROM events"), [[499]]);
});

pageTest("dropping a game needs its name", async (page) => {
  await visit(page, "games");
  await button(gameRow(page), "Drop…").click();
  assert(await button(page, "Drop permanently").isDisabled());
  await fill(page, { "Type the name to confirm": game });
  await confirm(page, "Drop permanently");
  await gameRow(page).waitFor({ state: "detached" });
  assert.doesNotMatch(await node.cli("game list"), new RegExp(game));
});
