// A table of events.
import type { VNode } from "preact";
import type { GameEvent } from "../api/game";
import { toJson } from "../values/json";
import { timeText } from "../values/time";
import { JsonTree } from "./json-tree";
import { Badge } from "./panel";
import { PlayerLink, Table, type TableColumn } from "./table";

/** With `game`, the table has a column of links to the players. */
export function EventTable({ events, game, empty }: { events: GameEvent[]; game?: string; empty: string }): VNode {
  const columns: TableColumn<GameEvent>[] = [
    ["Time (UTC)", (event) => timeText(BigInt(event.event_time_ms.digits))],
    ["Type", (event) => <Badge>{event.event_type}</Badge>],
    // The key closes a tree when its row shows another event.
    ["Properties", ({ properties }) => <JsonTree key={toJson(properties)} value={properties} />, "wide"],
  ];
  if (game) columns.splice(1, 0, ["Player", (event) => <PlayerLink game={game} id={event.player_id} />]);
  return <Table rows={events} columns={columns} empty={empty} />;
}
