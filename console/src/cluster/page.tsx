// The cluster's health, placement and load.
import type { VNode } from "preact";
import { admin } from "../api/rpc";
import { usePoll } from "../state/requests";
import { link } from "../state/route";
import { Failure, PageHeader, Panel, Show, Tile } from "../ui/panel";
import { bytes, counted, number } from "../values/format";
import { duration } from "../values/time";
import { Consumers, currentRate, HotPlayers, LoadMap } from "./activity";
import { UsageCharts } from "./charts";
import { troubledPipes } from "./pipelines";
import { FaultTolerance, Nodes, Operations, Shards } from "./placement";
import { problems, shardBytes, shardCounts } from "./status";

const SCHEDULE = { everyMs: 2000, pauseMsMax: 5000 };
const TIMEOUT_MS = 20_000;

export function ClusterPage(): VNode {
  const cluster = usePoll("status", (signal) => admin.status({}, { signal, timeoutMs: TIMEOUT_MS }), SCHEDULE);
  const activity = usePoll("activity", (signal) => admin.activity({}, { signal, timeoutMs: TIMEOUT_MS }), SCHEDULE);
  const troubled = usePoll("pipes", troubledPipes, { everyMs: 10_000 });
  const { data, refresh } = cluster;
  return (
    <>
      <PageHeader title="Cluster">
        {data && (
          <span class="note">
            Galoo {data.version} · connected to n{String(data.nodeId)}
          </span>
        )}
      </PageHeader>
      <Show of={cluster}>
        {(status) => {
          const { nodes, shards, games } = status;
          const { available, replicated } = shardCounts(status);
          const gameCount = games.filter(({ name }) => name !== "_system").length;
          return (
            <>
              {problems(status).map((problem) => (
                <Failure error={problem} />
              ))}
              <Failure error={troubled.error && `Cannot check the alerts, sources and sinks: ${troubled.error}`} />
              {troubled.data?.map(({ pipe, state }) => (
                <p class="notice warn">
                  The {pipe?.definition.case}{" "}
                  <a href={link(pipe?.definition.case === "schedule" ? "workload" : "pipelines", { game: pipe?.game })}>
                    {pipe?.name}
                  </a>{" "}
                  of {pipe?.game} is {state}.
                </p>
              ))}
              <div class="tiles">
                <Tile
                  title="Nodes up"
                  value={`${nodes.filter(({ reachable }) => reachable).length} of ${nodes.length}`}
                  note={`Cluster version ${status.clusterVersion}`}
                />
                <Tile
                  title="Available shards"
                  value={`${available} of ${shards.length}`}
                  note="With a quorum and a leader"
                />
                <Tile
                  title="Fully replicated shards"
                  value={`${replicated} of ${shards.length}`}
                  note="With all their replicas up"
                />
                <Tile
                  title="Data size"
                  value={bytes(shards.reduce((sum, shard) => sum + shardBytes(shard), 0n))}
                  note={`${counted(gameCount, "game")}; one replica of each reachable shard`}
                />
                <Tile
                  title="Operations per second"
                  value={activity.data && !activity.error ? number(currentRate(activity.data)) : "–"}
                  note="In the last complete interval"
                />
              </div>
              <Nodes status={status} refresh={refresh} />
              <UsageCharts activity={activity} />
              <FaultTolerance {...status} />
              <div class="grid">
                <Panel span={8} title="Load by shard" note="Operations: appended events, and players read or changed.">
                  <Show of={activity}>{(load) => <LoadMap {...load} />}</Show>
                </Panel>
                <Panel
                  span={4}
                  title="Hottest players"
                  note={
                    activity.data && `Estimated from a sample of the last ${duration(activity.data.playersWindowMs)}.`
                  }
                >
                  <Show of={activity}>{(load) => <HotPlayers {...load} />}</Show>
                </Panel>
                <Operations status={status} refresh={refresh} />
                <Panel span={6} title="Consumer lag">
                  <Show of={activity}>{(load) => <Consumers {...load} />}</Show>
                </Panel>
              </div>
              <Shards status={status} refresh={refresh} />
            </>
          );
        }}
      </Show>
    </>
  );
}
