import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { backupOutcome } from "../../src/cluster/outcome";
import { problems, shardBytes, singlePointsOfFailure } from "../../src/cluster/status";
import { PlacementHealthSchema, ShardStatusSchema, StatusResponseSchema } from "../../src/generated/admin_pb";
import { JobResultSchema } from "../../src/generated/backup_pb";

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
