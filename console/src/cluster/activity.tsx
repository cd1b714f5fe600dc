// The load of shards and players, and the lag of consumer groups.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import type { ActivityResponse, ShardActivity } from "../generated/admin_pb";
import { HeatMap, HeatScale, peakOf, type HeatCell } from "../ui/heatmap";
import { Empty } from "../ui/panel";
import { PlayerLink, Table } from "../ui/table";
import { counted, number } from "../values/format";
import { duration, secondText } from "../values/time";
import { nodeNames } from "./status";

const SHARDS_MAX = 32;

const total = ({ operations }: ShardActivity): number => operations.reduce((sum, count) => sum + Number(count), 0);

/** Returns the operations per second in the last complete interval. */
export function currentRate({ shards, intervals, intervalMs }: ActivityResponse): number {
  return (
    (1000 * shards.reduce((sum, { operations }) => sum + Number(operations[intervals - 2] ?? 0), 0)) /
    Number(intervalMs)
  );
}

export function LoadMap({ shards, startMs, intervalMs, intervals, missingNodes }: ActivityResponse): VNode {
  const [hovered, setHovered] = useState<HeatCell>();
  const busiest = new Set(shards.toSorted((a, b) => total(b) - total(a)).slice(0, SHARDS_MAX));
  const rows = shards.filter((shard) => busiest.has(shard));
  const cells = rows.flatMap(({ operations }, row) =>
    operations.map((count, column) => ({ column, row, value: Number(count) })),
  );
  const clock = (column: number): string => secondText(Number(startMs) + column * Number(intervalMs)).slice(11);
  const describe = ({ row, column, value }: HeatCell): string =>
    `s${rows[row]?.shard ?? ""} at ${clock(column)} UTC: ${counted(value, "operation")}`;
  return (
    <>
      {missingNodes.length > 0 && <p class="notice warn">The load of {nodeNames(missingNodes)} is missing.</p>}
      {rows.length ? (
        <>
          <div class="axes load">
            <div class="y-axis">
              {rows.map(({ shard, game }) => (
                <span>
                  {game} <b>s{String(shard)}</b>
                </span>
              ))}
            </div>
            <HeatMap
              label="Operations by shard and time"
              columns={intervals}
              rows={rows.length}
              cells={cells}
              hover={setHovered}
            />
            <div class="x-axis">
              {[0, 1, 2, 3].map((third) => (
                <span>{clock((third * intervals) / 3)}</span>
              ))}
            </div>
          </div>
          <div class="row">
            <span class="note grow">
              {hovered
                ? describe(hovered)
                : shards.length > rows.length && `The busiest ${rows.length} of ${shards.length} active shards`}
            </span>
            <HeatScale peak={peakOf(cells)} unit={`per ${duration(intervalMs)}`} />
          </div>
        </>
      ) : (
        <Empty>No operations in the last {duration(intervals * Number(intervalMs))}.</Empty>
      )}
    </>
  );
}

export function HotPlayers({ players }: ActivityResponse): VNode {
  return (
    <Table
      rows={players}
      empty="No player is busy."
      columns={[
        ["Player", ({ game, playerId }) => <PlayerLink game={game} id={playerId} />],
        ["Shard", ({ shard }) => `s${shard}`],
        ["Operations", ({ operations }) => number(operations), "numeric"],
      ]}
    />
  );
}

export function Consumers({ consumers }: ActivityResponse): VNode {
  return (
    <Table
      rows={consumers}
      empty="No Kafka consumer group has committed offsets."
      columns={[
        ["Group", ({ group }) => group],
        ["Topic", ({ topic }) => topic],
        ["Records behind", ({ records }) => number(records), "numeric"],
      ]}
    />
  );
}
