// A player's summary, history and events.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { post, sql, type GameEvent } from "../api/game";
import { admin } from "../api/rpc";
import { CellChange_Kind, type HistoryCursor } from "../generated/support_pb";
import { usePoll } from "../state/requests";
import { Field } from "../ui/controls";
import { EventTable } from "../ui/events";
import { Pager } from "../ui/pager";
import { Panel, Show, Tile } from "../ui/panel";
import { Table } from "../ui/table";
import { number } from "../values/format";
import { text, type Json } from "../values/json";
import { literal } from "../values/sql";
import { secondText, timeText } from "../values/time";
import { CHANGE_COLUMNS, hlcMs, type Player } from "./cells";

export function Summary({ game, playerId }: Player): VNode {
  const statement = `SELECT count(*), count(DISTINCT event_time::date), min(event_time), max(event_time)
    FROM events WHERE player_id = ${literal(playerId)}`;
  const summary = usePoll(playerId, async (signal) => (await sql(game, statement, signal)).rows[0] ?? []);
  const seen = (title: string, time?: Json): VNode => (
    <Tile
      title={title}
      value={time ? text(time).slice(0, 10) : "–"}
      note={time ? `${text(time).slice(11, 19)} UTC` : "No events"}
    />
  );
  return (
    <Show of={summary}>
      {([events, days, first, last]) => (
        <div class="tiles">
          <Tile title="Events" value={number(events)} note="Retained events" />
          <Tile title="Active days" value={number(days)} note="UTC days with an event" />
          {seen("First seen", first)}
          {seen("Last seen", last)}
        </div>
      )}
    </Show>
  );
}

export function History({ player, rollBack }: { player: Player; rollBack?: (toMs: number) => void }): VNode {
  const [cursors, setCursors] = useState<HistoryCursor[]>([]);
  const history = usePoll(String(cursors.length), (signal) =>
    admin.playerHistory({ ...player, cursor: cursors.at(-1) }, { signal }),
  );
  return (
    <Panel
      title="History"
      note={history.data && `Changes since ${secondText(history.data.completeFromMs)} UTC, oldest first.`}
      actions={
        <Pager
          cursors={cursors}
          next={history.data?.next}
          set={setCursors}
          labels={["Older changes", "Newer changes"]}
        />
      }
    >
      <Show of={history}>
        {({ changes }) => (
          <Table
            rows={changes}
            empty="No changes in the retained history."
            columns={[
              ["Time (UTC)", ({ version }) => timeText(hlcMs(version))],
              ...CHANGE_COLUMNS,
              [
                "",
                ({ version, kind }) =>
                  kind === CellChange_Kind.EXPIRY
                    ? "expired"
                    : rollBack && (
                        <button class="link" onClick={() => rollBack(Number(hlcMs(version)) - 1)}>
                          Undo from here…
                        </button>
                      ),
                "numeric",
              ],
            ]}
          />
        )}
      </Show>
    </Panel>
  );
}

export function Timeline({ game, playerId }: Player): VNode {
  const [type, setType] = useState("");
  const [cursors, setCursors] = useState<string[]>([]);
  const request = {
    player_id: playerId,
    newest_first: true,
    limit: 100,
    event_types: type ? [type] : [],
    cursor: cursors.at(-1),
  };
  const page = usePoll(JSON.stringify(request), (signal) =>
    post<{ events: GameEvent[]; cursor: string | null }>(game, "scan", request, signal),
  );
  return (
    <Panel
      title="Timeline"
      actions={
        <>
          <Pager
            cursors={cursors}
            next={page.data?.cursor}
            set={setCursors}
            labels={["Newer events", "Older events"]}
          />
          <Field
            label="Event type"
            placeholder="All"
            value={type}
            set={(value) => {
              setType(value);
              setCursors([]);
            }}
          />
        </>
      }
    >
      <Show of={page}>{({ events }) => <EventTable events={events} empty="No matching events." />}</Show>
    </Panel>
  );
}
