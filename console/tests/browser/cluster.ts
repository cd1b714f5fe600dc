import assert from "node:assert/strict";
import { resolve } from "node:path";
import { command, eventually, Node } from "./nodes";
import {
  button,
  cells,
  confirm,
  dialog,
  field,
  hasRows,
  hasTile,
  isPainted,
  pageTest,
  panel,
  sees,
  visit,
} from "./page";
import { HOSTILE, node, nodes, webhook } from "./world";

pageTest("pipes, rollups, consumer lag and load are shown", async (page) => {
  const kcat = (args: string, input = "") => command(["-b", node.announced.kafka, ...args.split(" ")], input, "kcat");
  await visit(page, "pipelines");
  await sees(page, "No alerts.");
  await node.sql("rpg", "CREATE SOURCE loader FROM TOPIC raw");
  await node.sql("rpg", "CREATE SINK copier TO TOPIC copies");
  await node.sql("rpg", "ALTER SINK copier PAUSE");
  await node.sql(
    "rpg",
    `CREATE ALERT always WHEN (SELECT 1) EVERY '1 second' TO WEBHOOK '${webhook}'
      WITH (secret = 'whsec_${btoa("a signing key for the tests")}')`,
  );
  await kcat("-P -t raw", '{"player_id":"p1"}\n');
  await kcat("-G readers -X auto.offset.reset=earliest -e raw");
  await kcat("-P -t raw", '{"player_id":"p2"}\nnot JSON\n');
  await hasRows(panel(page, "Sources"), [["loader", "running", "2", "1"]], [0, 1, 5, 6]);
  await hasRows(panel(page, "Sinks"), [["copier", "paused", "all events to topic copies"]], [0, 1, 2]);
  await hasRows(panel(page, "Alerts"), [["always", "firing"]], [0, 1]);
  await hasRows(panel(page, "Rollups"), await node.sql("rpg", "SELECT table_name FROM galoo.rollups ORDER BY 1"), [0]);

  await node.append("rpg", Array<object>(3000).fill({ player_id: HOSTILE, event_type: "spam" }));
  await visit(page, "cluster");
  await eventually(async () => assert.equal((await cells(panel(page, "Hottest players")))[0]?.[0], HOSTILE));
  await isPainted(panel(page, "Load by shard"));
  await hasRows(panel(page, "Consumer lag"), [["readers", "raw", "2"]]);
  await sees(page, "The alert always of rpg is firing.");
});

pageTest("three nodes have no single point of failure", async (page) => {
  await visit(page, "cluster");
  await sees(panel(page, "Fault tolerance"), "Meta voters: n1 n2 n3");
  await sees(panel(page, "Fault tolerance"), "Single points of failure: none");
});

pageTest("latency, CPU and memory are charted for each node", async (page) => {
  await node.append("rpg", [{ player_id: "p1", event_type: "login" }]);
  await node.sql("rpg", "SELECT 1");
  await visit(page, "cluster");
  for (const title of ["Request latency", "SQL latency", "CPU", "Memory"]) await isPainted(panel(page, title));
  await sees(panel(page, "Memory"), "n3");
  await button(panel(page, "Request latency"), "p50").click();
  await isPainted(panel(page, "Request latency"));
});

pageTest("backups are listed", async (page) => {
  await visit(page, "backups");
  await sees(page, "No backups yet.");
  await node.cli("backup create --to", resolve("backups"));
  await hasRows(panel(page, "Recent backups"), [["complete", resolve("backups")]], [1, 2]);
});

pageTest("move, split and drain show their plan before they run", async (page) => {
  await node.cli("game create solo --shards 1 --replicas 1");
  await node.append(
    "solo",
    Array.from({ length: 50 }, (_, index) => ({ player_id: `p${index}`, event_type: "login" })),
  );
  const listed = () => node.cli("shard list --game solo");
  await visit(page, "cluster");
  await field(page, "Of game").selectOption("solo");
  const shards = panel(page, "Shards");
  await hasRows(shards, [["healthy", "50"]], [2, 7]);
  const [[shard, from] = []] = await cells(shards, [0, 4]);
  const to = from === "n2" ? "n3" : "n2";
  await sees(panel(page, "Fault tolerance"), `Single points of failure: ${from}`);
  await sees(panel(page, "Fault tolerance"), "Warning: game solo has one replica");

  await button(shards, "Move…").click();
  await field(page, "To").selectOption(to);
  await hasRows(dialog(page), [[shard, from, to]], [0, 1, 2]);
  assert(!(await listed()).includes(to));
  await confirm(page, "Move");
  await hasRows(shards, [[to, to]], [3, 4]);

  await button(shards, "Split…").click();
  const token = `${(await dialog(page).locator("code").nth(1).innerText()).slice(0, 4)}-end`;
  assert(!(await listed()).includes(token));
  await confirm(page, "Split");
  await hasRows(shards, [["healthy"], ["healthy"]], [2]);
  assert.match(await listed(), new RegExp(token));

  await button(panel(page, "Nodes").locator("tr", { hasText: to }), "Drain…").click();
  await sees(dialog(page), /needs 3 replicas, but only 2 nodes would be left/);
  await new Node(["--grpc", "127.0.0.1:0", "--join", node.announced.grpc, "--config", "cluster.toml"]).reaches("ready");
  await eventually(async () =>
    assert((await cells(dialog(page), [0, 1, 2])).map(String).includes(String([shard, "replica", to]))),
  );
  assert.doesNotMatch(await node.cli("node list"), /draining/);
  await confirm(page, "Drain");
  await hasRows(panel(page, "Operations in progress"), [[`Drain of ${to}`]], [0]);
  assert.match(await node.cli("node list"), /draining/);
  await button(page, "Stop…").click();
  await confirm(page, "Stop");
  await sees(page, "No split, move, merge or drain is running.");
});

pageTest("a killed node shows as down, and stale data is marked", async (page) => {
  await visit(page, "cluster");
  await hasTile(page, "Nodes up", "4 of 4");
  nodes[2].process.kill("SIGKILL");
  await hasTile(page, "Nodes up", "3 of 4");
  await sees(panel(page, "Nodes").locator("tr", { hasText: "n3" }), "down");
  await sees(panel(page, "Shards"), "under-replicated");
  await eventually(async () => {
    const states = (await cells(panel(page, "Shards"), [2])).flat();
    const count = (...wanted: string[]) =>
      `${states.filter((state) => wanted.includes(String(state))).length} of ${states.length}`;
    const tile = (name: string) => panel(page, name).locator("strong").textContent();
    assert.equal(await tile("Available shards"), count("healthy", "under-replicated"));
    assert.equal(await tile("Fully replicated shards"), count("healthy"));
    assert.notEqual(count("under-replicated"), count());
  });
  await sees(page, "The load of n3 is missing.");
  node.process.kill("SIGKILL");
  await sees(page, /Cannot reach the node at .* Last updated/);
});
