import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { command, Node } from "./nodes";
import { button, field, hasRows, hasTile, pageTest, panel, sees, visit } from "./page";

const PASSWORD = "correct hörse: 電池";

pageTest("secure mode needs a login, and the console follows the role", async (page) => {
  const tls = ["--certs-dir", "certs"];
  await command(["cert", "init", ...tls]);
  const secure = new Node(undefined, tls);
  await secure.reaches("ready");
  for (const user of ["admin", "ann", "vic"]) {
    await command(["user", "set", user, "--addr", secure.announced.grpc, ...tls], `${PASSWORD}\n`);
  }
  await secure.cli("user grant admin operator");
  const signIn = async (user: string, password = PASSWORD) => {
    await field(page, "User name").fill(user);
    await field(page, "Password").fill(password);
    await button(page, "Sign in").click();
  };
  const signOut = async () => {
    await button(page, "Sign out").click();
    await panel(page, "Sign in").waitFor();
    assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length + document.cookie.length), 0);
  };

  await page.goto(secure.url);
  await signIn("admin", "wrong");
  await sees(page.getByRole("alert"), /password/);
  await signIn("admin");
  await field(page, "Name").fill("rpg");
  await button(page, "Create game").click();
  await sees(panel(page, "Send the first event"), "Bearer $KEY");
  await signOut();

  await secure.cli("user grant ann analyst --game rpg");
  await secure.cli("put --game rpg bob wallet:gold 5");
  await visit(page, "players", { id: "bob" }, secure);
  await signIn("ann");
  await hasRows(panel(page, "State"), [["wallet:gold", "5"]]);
  assert(await button(page, "Forget…").isDisabled());
  assert.equal(await page.getByRole("link", { name: "Cluster" }).count(), 0);
  await visit(page, "cluster", {}, secure);
  await sees(page, "This page needs the operator role.");
  await visit(page, "sql", { query: "SELECT * FROM galoo.audit_log" }, secure);
  await button(page, "Run").click();
  await sees(page.getByRole("alert"), /operator.*42501/);
  await signOut();

  await secure.cli("user grant vic viewer --game rpg");
  await visit(page, "players", { id: "bob" }, secure);
  await signIn("vic");
  await hasRows(panel(page, "State"), [["wallet:gold", "5"]]);
  await hasRows(panel(page, "History"), [["wallet:gold"]], [1]);
  assert(await button(page, "Forget…").isDisabled());
  assert(await button(page, "Roll back…").isDisabled());
  assert.equal(await button(page, "Undo from here…").count(), 0);
  assert.equal(await button(page, "Edit…").count(), 0);
  await visit(page, "definitions", {}, secure);
  await sees(page, "No violations.");
  await sees(page, "The quarantine is empty.");
  assert(await button(page, "Declare type…").isDisabled());
  await visit(page, "keys", {}, secure);
  await sees(page, "This page needs the operator role.");
  await visit(page, "pipelines", {}, secure);
  await sees(page, "No alerts.");
  await sees(page, "No rollups.");
  await visit(page, "workload", {}, secure);
  for (const empty of ["No statement is running.", "No jobs.", "No schedules."]) await sees(page, empty);
  await visit(page, "live", {}, secure);
  await sees(page, "Connected");

  // The overview offers the game metrics only for a game with events, and only to a role that may create them.
  writeFileSync("login.ndjson", JSON.stringify({ player_id: "bob", event_type: "login", event_time_ms: Date.now() }));
  await secure.cli("import --game rpg login.ndjson");
  await visit(page, "overview", {}, secure);
  await hasTile(page, "Online now", "1");
  assert.equal(await button(page, "Create game metrics").count(), 0);
  await secure.cli("user grant vic analyst --game rpg");
  await button(page, "Create game metrics").waitFor();
  await signOut();

  const key = JSON.parse(await secure.cli("key create rpg --scope backend --json")) as { id: string; key: string };
  await visit(page, "players", { id: "bob" }, secure);
  await button(page, "API key").click();
  await field(page, "API key").fill(key.key);
  await button(page, "Sign in").click();
  assert(await button(page, "Forget…").isEnabled());
  await button(page, "Edit…").click();
  await field(page, "New value").fill("6");
  await field(page, "Reason").fill("ticket 7");
  await button(page, "Save").click();
  await sees(panel(page, "Timeline"), `"edit_author":"key ${key.id}"`);
  await visit(page, "live", {}, secure);
  await sees(page, "Connected");
  await secure.cli("key revoke rpg", key.id);
  await panel(page, "Sign in").waitFor();
  secure.process.kill("SIGKILL");
});

pageTest("a node without certificates needs a login once it has a user", async (page) => {
  const plain = new Node();
  await plain.reaches("ready");
  await plain.cli("game create rpg --shards 1");
  await visit(page, "overview", {}, plain);
  await panel(page, "Send the first event").waitFor();

  await command(["user", "set", "admin", "--operator", "--addr", plain.announced.grpc], `${PASSWORD}\n`);
  await sees(panel(page, "Sign in"), "galoo user set NAME --operator");
  await field(page, "User name").fill("admin");
  await field(page, "Password").fill("wrong");
  await button(page, "Sign in").click();
  await sees(page.getByRole("alert"), /password/);
  await field(page, "Password").fill(PASSWORD);
  await button(page, "Sign in").click();
  await sees(panel(page, "Send the first event"), "Bearer $KEY");
  await visit(page, "live", {}, plain);
  await sees(page, "Connected");
  await visit(page, "dashboard", {}, plain);
  await sees(page, "This game has no dashboards.");
  plain.process.kill("SIGKILL");
});
