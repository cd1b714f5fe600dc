import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { backupOutcome } from "../../src/cluster/outcome";
import { problems, shardBytes, shardCounts, singlePointsOfFailure } from "../../src/cluster/status";
import { cpuPercent, latencyMs, memoryMebibytes, usageTable } from "../../src/cluster/usage";
import {
  NodeUsageSchema,
  PlacementHealthSchema,
  ShardStatusSchema,
  StatusResponseSchema,
} from "../../src/generated/admin_pb";
import { JobResultSchema } from "../../src/generated/backup_pb";
import { toJson } from "../../src/values/json";
import { toPlot } from "../../src/values/plot";

test("only a reachable node without free space has a full disk", () => {
  const nodes = [
    { id: 1n, reachable: true, bytesFree: 1n },
    { id: 2n, reachable: true, bytesFree: 0n },
    { id: 3n, reachable: false, bytesFree: 0n, grpcAddr: "c:7400" },
  ];
  assert.deepEqual(problems(create(StatusResponseSchema, { nodes })), [
    "n3 at c:7400 does not respond.",
    "The disk of n2 is full, so the node rejects writes.",
  ]);
});

test("a shard stays available without one of three replicas", () => {
  const counts = (up: number, voters = [1n, 2n, 3n], leader = 1n) => {
    const nodes = [1n, 2n, 3n].map((id) => ({ id, reachable: id <= up }));
    const shards = [{ game: "rpg", voters, leader }];
    return Object.values(
      shardCounts(create(StatusResponseSchema, { nodes, shards, games: [{ name: "rpg", replicas: 3 }] })),
    );
  };
  assert.deepEqual(counts(3), [1, 1]);
  assert.deepEqual(counts(2), [1, 0]);
  assert.deepEqual(counts(1), [0, 0]);
  assert.deepEqual(counts(3, [1n]), [1, 0]);
  assert.deepEqual(counts(3, [1n, 2n, 3n], 0n), [0, 0]);
});

test("the samples of nodes line up by time, and a node without requests has no latency", () => {
  const nodes = [
    { node: 1n, cpus: 2, samples: [{ timeMs: 10_000n, cpuMillicores: 500n, data: { p99Us: 1500n } }] },
    { node: 2n, cpus: 4, samples: [{ timeMs: 0n }, { timeMs: 10_000n, cpuMillicores: 4000n }] },
  ].map((node) => create(NodeUsageSchema, node));
  assert.equal(
    toJson(usageTable(nodes, cpuPercent).rows),
    '[["1970-01-01 00:00:00",null,0],["1970-01-01 00:00:10",25,100]]',
  );
  assert.equal(toJson(usageTable(nodes, latencyMs("data", "p99")).rows), '[["1970-01-01 00:00:10",1.5,null]]');
});

test("a chart of many nodes shows those with the highest peaks", () => {
  const nodes = [5n, 1n, 5n, 5n, 5n, 5n, 5n, 5n, 9n].map((memoryBytes, at) =>
    create(NodeUsageSchema, { node: BigInt(at + 1), samples: [{ memoryBytes }] }),
  );
  const plot = toPlot(usageTable(nodes, memoryMebibytes));
  assert(typeof plot !== "string" && plot.axis === "time");
  assert.equal(plot.series.map(({ name }) => name).join(" "), "n1 n3 n4 n5 n6 n7 n8 n9");
});

test("single points of failure include nodes and zones", () => {
  const placement = create(PlacementHealthSchema, { criticalNodes: [1n, 3n], criticalZones: ["east"] });
  assert.equal(singlePointsOfFailure(placement), "n1, n3, zone east");
  assert.equal(singlePointsOfFailure(create(PlacementHealthSchema)), "none");
});

test("a backup that omits games is partial, and names them", () => {
  const results = [{ backup: {} }, { backup: { omittedGames: ["chess", "rpg"] } }, { error: "no space" }];
  assert.deepEqual(
    results.map((result) => backupOutcome(create(JobResultSchema, result))),
    [
      { state: "complete", detail: "" },
      { state: "partial", detail: "Unavailable games omitted: chess, rpg" },
      { state: "failed", detail: "no space" },
    ],
  );
});

test("a shard's size includes its events and its state", () => {
  assert.equal(shardBytes(create(ShardStatusSchema, { segmentBytes: 1n, chunkBytes: 20n, stateBytes: 300n })), 321n);
});
