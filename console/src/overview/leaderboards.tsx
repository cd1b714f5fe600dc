// The best players of the game's leaderboards.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { post } from "../api/game";
import { admin } from "../api/rpc";
import { overviewStalenessMs } from "../api/staleness";
import { usePoll } from "../state/requests";
import { Select } from "../ui/controls";
import { Panel, Show } from "../ui/panel";
import { PlayerLink, Table } from "../ui/table";
import { number } from "../values/format";
import { text, type Json } from "../values/json";

interface Top {
  entries: Record<"rank" | "player_id" | "score", Json>[];
}

/** Shows rows of a rank, a player and a score. */
export function Ranking({ game, rows }: { game: string; rows: Json[][] }): VNode {
  return (
    <Table
      rows={rows}
      empty="No scores yet."
      columns={[
        ["Rank", ([rank]) => number(rank), "numeric"],
        ["Player", ([, id]) => <PlayerLink game={game} id={text(id)} />, "wide"],
        ["Score", ([, , score]) => <span title={text(score)}>{number(score)}</span>, "numeric"],
      ]}
    />
  );
}

export function Leaderboards({ game }: { game: string }): VNode | null {
  const [chosen, setChosen] = useState("");
  const list = usePoll(game, (signal) => admin.listLeaderboards({ game }, { signal }), { everyMs: 15_000 });
  const boards = list.data?.leaderboards.flatMap(({ leaderboard }) => leaderboard ?? []) ?? [];
  // A partitioned leaderboard has no single top.
  const names = boards.filter((board) => !board.partitionFamily && !board.partitionByQualifier).map(({ name }) => name);
  const name = names.includes(chosen) ? chosen : (names[0] ?? "");
  const top = usePoll(name || null, (signal) => {
    const body = { top: { limit: 10 }, max_staleness_ms: overviewStalenessMs() };
    return post<Top>(game, `leaderboards/${encodeURIComponent(name)}/query`, body, signal);
  });
  if (!name && !list.error) return null;
  return (
    <Panel
      span={6}
      title="Leaderboard"
      note="Current period; ignores the time range and any filter."
      actions={name && <Select label="Name" options={names} value={name} set={setChosen} />}
    >
      <Show of={name ? top : { ...list, data: undefined }}>
        {({ entries }: Top) => (
          <Ranking game={game} rows={entries.map((entry) => [entry.rank, entry.player_id, entry.score])} />
        )}
      </Show>
    </Panel>
  );
}
