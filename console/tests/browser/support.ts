import assert from "node:assert/strict";
import { eventually } from "./nodes";
import { button, cells, confirm, dialog, field, hasRows, pageTest, panel, sees, visit } from "./page";
import { HOSTILE, node } from "./world";

const game = "helpdesk";

const put = (player: string, family: string, values: Record<string, unknown>) =>
  node.post(game, `players/${player}/mutate`, {
    mutations: Object.entries(values).map(([qualifier, value]) => ({ op: "put", family, qualifier, value })),
  });

pageTest("players are found by indexed cells, and an unknown id is reported", async (page) => {
  await node.cli(`game create ${game} --shards 1`);
  for (const [id, name] of Object.entries({ a: "Ann", b: "Anna", c: "7", d: 7, e: HOSTILE }))
    await put(id, "account", { name });
  await node.cli(`index declare ${game} names --column account:name --ignore-case`);
  await visit(page, "players", { game });
  await field(page, "Search by").selectOption("names");
  const finds = async (term: string, ids: string[]) => {
    await field(page, "account:name").fill(term);
    await button(page, "Search").click();
    await hasRows(
      panel(page, "Matches"),
      ids.map((id) => [id]),
      [0],
    );
  };
  await finds("ANN", ["a"]);
  await finds("7", ["c", "d"]);
  await finds(HOSTILE, ["e"]);
  await field(page, "Starts with").check();
  await finds("an", ["a", "b"]);
  await page.reload();
  await panel(page, "Matches").getByRole("link", { name: "b" }).click();
  await hasRows(panel(page, "State"), [["account:name", '"Anna"']], [0, 1]);

  await visit(page, "players", { game, id: "B" });
  await panel(page, "Player not found").waitFor();
  assert.equal(await panel(page, "State").count(), 0);
});

pageTest("JSON opens as a tree, and a row above 4 MiB is paged", async (page) => {
  await put("big", "bag", { items: { [HOSTILE]: { count: 3 }, list: Array.from({ length: 101 }, (_, at) => at) } });
  const slots = ["1", "2", "3", "4", "5", "6"];
  for (const slot of slots) await put("big", "save", { [slot]: "x".repeat(1_000_000) });
  await visit(page, "players", { game, id: "big" });
  const state = panel(page, "State");
  await state.locator("summary").click();
  await state.locator("li summary", { hasText: HOSTILE }).click();
  await sees(state, "count: 3");
  await state.locator("li summary", { hasText: "list" }).click();
  await button(state, "Show more (1 left)").click();
  await sees(state, "100: 100");

  const names: unknown[] = [];
  while (!names.includes("save:6")) {
    if (names.length) await button(state, "Next cells").click();
    const shown = await eventually(async () => {
      const column = (await cells(state, [0])).flat();
      assert(column.length && !names.includes(column[0]));
      return column;
    });
    names.push(...shown);
  }
  assert.deepEqual(names, ["bag:items", ...slots.map((slot) => `save:${slot}`)]);
});

pageTest("an edit needs a reason, is recorded, and does not overwrite a newer value", async (page) => {
  await put("rich", "wallet", { gold: 100 });
  await node.cli(`invariant set ${game} gold --cell wallet:gold --floor 0`);
  await visit(page, "players", { game, id: "rich" });
  const state = panel(page, "State");
  await button(state, "Edit…").click();
  await field(page, "New value").fill("9007199254740993");
  assert(await button(page, "Save").isDisabled());
  await field(page, "Reason").fill(HOSTILE);
  await put("rich", "wallet", { gold: 50 });
  // The refresh behind the dialog must not replace the version that was shown.
  await hasRows(state, [["wallet:gold", "50"]], [0, 1]);
  await button(page, "Save").click();
  await sees(dialog(page), /has changed since it was read/);
  await button(page, "Cancel").click();

  await button(state, "Edit…").click();
  await field(page, "Reason").fill("ticket 7");
  await field(page, "New value").fill("-1");
  await button(page, "Save").click();
  await sees(dialog(page), /invariant "gold"/);
  await field(page, "New value").fill("9007199254740993");
  await confirm(page, "Save");
  await hasRows(state, [["wallet:gold", "9007199254740993"]], [0, 1]);
  assert.deepEqual(await node.sql(game, "SELECT event_type, edit_reason, edit_old, edit_new FROM events"), [
    ["galoo.cell_edit", "ticket 7", "50", "9007199254740993"],
  ]);

  await button(state, "Edit…").click();
  await field(page, "Delete the cell").check();
  await field(page, "Reason").fill("ticket 8");
  await confirm(page, "Delete");
  await sees(state, "This player has no state.");
  await button(state, "Add cell…").click();
  await field(page, "Family").fill("flags");
  await field(page, "Qualifier").fill("note");
  await field(page, "Type").selectOption("string");
  await field(page, "New value").fill("7");
  await field(page, "Reason").fill("ticket 9");
  await confirm(page, "Save");
  await hasRows(state, [["flags:note", '"7"']], [0, 1]);
});
