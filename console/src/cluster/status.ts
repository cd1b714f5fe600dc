// Facts that are derived from the cluster's status.
import type { NodeStatus, PlacementHealth, ShardStatus, StatusResponse } from "../generated/admin_pb";

export const nodeName = (id: bigint): string => `n${id}`;
export const nodeNames = (ids: bigint[]): string => ids.map(nodeName).join(" ");
export const shardBytes = (shard: ShardStatus): bigint => shard.segmentBytes + shard.chunkBytes + shard.stateBytes;

/** Returns the percentage of all tokens in `[start, end)`. An `end` of 0 means 2^64. */
export const tokenPercent = (start: bigint, end: bigint): number =>
  (100 * Number((end || 1n << 64n) - start)) / 2 ** 64;

/** An under-replicated shard still serves requests, but has fewer live replicas than it should have. */
export function shardHealth(
  { game, voters, leader }: ShardStatus,
  { games, nodes }: StatusResponse,
): "healthy" | "under-replicated" | "no leader" | "no quorum" {
  const live = voters.filter((voter) => nodes.some(({ id, reachable }) => id === voter && reachable));
  if (2 * live.length <= voters.length) return "no quorum";
  if (!leader) return "no leader";
  const wanted = games.find(({ name }) => name === game)?.replicas ?? 0;
  return live.length < Math.max(voters.length, wanted) ? "under-replicated" : "healthy";
}

/** Counts the shards that serve requests, and those among them that have all their replicas. */
export function shardCounts(status: StatusResponse): { available: number; replicated: number } {
  const states = status.shards.map((shard) => shardHealth(shard, status));
  const replicated = states.filter((state) => state === "healthy").length;
  return { available: replicated + states.filter((state) => state === "under-replicated").length, replicated };
}

/** Returns whether a node rejects writes for lack of space. An unreachable node's free space is unknown. */
export const isDiskFull = ({ reachable, bytesFree }: NodeStatus): boolean => reachable && bytesFree === 0n;

/** Names the nodes and zones whose loss alone would make the meta group or a shard unavailable. */
export function singlePointsOfFailure({ criticalNodes, criticalZones }: PlacementHealth): string {
  return [...criticalNodes.map(nodeName), ...criticalZones.map((zone) => `zone ${zone}`)].join(", ") || "none";
}

/** Describes the faults that need an operator. */
export function problems({ nodes, nodeId, damaged, diverged, failedReplicas }: StatusResponse): string[] {
  return [
    ...nodes.flatMap((node) => (node.reachable ? [] : `n${node.id} at ${node.grpcAddr} does not respond.`)),
    ...nodes.filter(isDiskFull).map(({ id }) => `The disk of n${id} is full, so the node rejects writes.`),
    ...nodes.flatMap((node) => (node.clockProblem ? `Clock of n${node.id}: ${node.clockProblem}` : [])),
    ...nodes.flatMap((node) => (node.backlogProblem ? `On n${node.id}, ${node.backlogProblem}.` : [])),
    ...nodes.flatMap((node) => (node.failedReplicas && node.id !== nodeId ? `n${node.id} has failed replicas.` : [])),
    ...failedReplicas.map((detail) => `Failed replica on n${nodeId}: ${detail}`),
    ...damaged.map((detail) => `Corruption on n${nodeId}: ${detail}`),
    ...diverged.map((detail) => `Replicas have diverged: ${detail}`),
  ];
}
