// Finds a player, and offers the support actions.
import { Fragment, type VNode } from "preact";
import { useState } from "preact/hooks";
import { sql } from "../api/game";
import type { ForgetPlayerResponse } from "../generated/admin_pb";
import { usePoll } from "../state/requests";
import { link, type PageProps, type Params } from "../state/route";
import { Dialog } from "../ui/dialog";
import { Empty, PageHeader, Panel, Show } from "../ui/panel";
import { PlayerLink, Table } from "../ui/table";
import { text } from "../values/json";
import { MINUTE_MS } from "../values/time";
import type { Player } from "./cells";
import { exportPlayer } from "./export";
import { ForgetDialog, Receipt } from "./forget";
import { History, Summary, Timeline } from "./panels";
import { RollbackDialog } from "./rollback";
import { playerExists } from "./row";
import { Finder } from "./search";
import { State } from "./state";

/** Without the bound, the future events of one device with a fast clock would displace all others. */
const RECENT = `SELECT player_id, event_type, event_time FROM events WHERE event_time <= now()
ORDER BY event_time DESC LIMIT 100`;

function Search({ game, params }: { game: string; params: Params }): VNode {
  const recent = usePoll(game, (signal) => sql(game, RECENT, signal), { everyMs: 30_000 });
  return (
    <>
      <PageHeader title="Players" />
      <Finder game={game} params={params} />
      <Panel title="Recently active" note="The players of the latest 100 events.">
        <Show of={recent}>
          {({ rows }) => (
            <Table
              rows={rows.filter((row) => rows.find(([player]) => player === row[0]) === row)}
              empty="This game has no events up to now."
              columns={[
                ["Player", ([player]) => <PlayerLink game={game} id={text(player)} />],
                ["Last event", ([, type]) => text(type)],
                ["Time (UTC)", ([, , time]) => text(time).replace("T", " ")],
              ]}
            />
          )}
        </Show>
      </Panel>
    </>
  );
}

function Profile({ player, canWrite }: { player: Player; canWrite: boolean }): VNode {
  const [dialog, setDialog] = useState<"export" | "forget" | { rollbackMs: number }>();
  const [outcome, setOutcome] = useState<VNode>();
  const [revision, setRevision] = useState(0);
  const exists = usePoll(String(revision), (signal) => playerExists(player, signal), { everyMs: 10_000 });
  const close = (): void => setDialog(undefined);
  const changed = (message: VNode): void => {
    setOutcome(message);
    setRevision(revision + 1);
  };
  const forgotten = (receipt: ForgetPlayerResponse): void => changed(<Receipt player={player} receipt={receipt} />);
  const rollBack = (rollbackMs: number): void => setDialog({ rollbackMs });
  return (
    <>
      <PageHeader title={player.playerId}>
        {!canWrite && <span class="note">Changing a player needs the backend role.</span>}
        <button onClick={() => setDialog("export")}>Export…</button>
        <button disabled={!canWrite || exists.data === false} onClick={() => rollBack(Date.now() - MINUTE_MS)}>
          Roll back…
        </button>
        <button disabled={!canWrite} onClick={() => setDialog("forget")}>
          Forget…
        </button>
      </PageHeader>
      {outcome}
      {exists.data === false && (
        <Panel title="Player not found">
          <Empty>
            {player.game} has no state, history or events with this id. Ids are case-sensitive. The player may have been
            forgotten, or the id may be an alias of another one.{" "}
            <a href={link("players", { game: player.game })}>Search again</a>
          </Empty>
        </Panel>
      )}
      {/* After a failed check, each panel reports its own error, and some may still load. */}
      {(exists.data ?? exists.error) && (
        <Fragment key={revision}>
          <Summary {...player} />
          <State player={player} canWrite={canWrite} />
          <History player={player} rollBack={canWrite ? rollBack : undefined} />
          <Timeline {...player} />
        </Fragment>
      )}
      {exists.data === undefined && !exists.error && <Empty>Loading…</Empty>}
      {dialog === "export" && (
        <Dialog title="Export the player" verb="Download" close={close} confirm={() => exportPlayer(player)}>
          <p>
            Downloads the state, scores, events and rollup rows of <bdi>{player.playerId}</bdi> as NDJSON. A later
            erasure does not reach this file.
          </p>
        </Dialog>
      )}
      {dialog === "forget" && <ForgetDialog player={player} close={close} done={forgotten} />}
      {typeof dialog === "object" && (
        <RollbackDialog
          player={player}
          initialMs={dialog.rollbackMs}
          close={close}
          done={(message) =>
            changed(
              <p class="notice good" role="status">
                {message}
              </p>,
            )
          }
        />
      )}
    </>
  );
}

export function PlayersPage({ game, params, canWrite }: PageProps): VNode {
  const { id } = params;
  return id ? (
    <Profile key={id} player={{ game, playerId: id }} canWrite={canWrite} />
  ) : (
    <Search game={game} params={params} />
  );
}
