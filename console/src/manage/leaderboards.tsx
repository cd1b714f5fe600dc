// Creates and drops leaderboards, lists their entries, and removes cheaters.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { admin, data } from "../api/rpc";
import { noteWrite } from "../api/staleness";
import type { LeaderboardEntry } from "../generated/data_pb";
import { Leaderboard_Mode, Leaderboard_Order, Leaderboard_Period, type Leaderboard } from "../generated/value_pb";
import { valueJson } from "../players/cells";
import { usePoll } from "../state/requests";
import { Checkbox, Field, Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Pager } from "../ui/pager";
import { Badge, Panel, Show } from "../ui/panel";
import { LongText, PlayerLink, Table, type TableColumn } from "../ui/table";
import { number } from "../values/format";
import { text } from "../values/json";
import { parseTime, secondText } from "../values/time";
import { DestructiveDialog, useDialogs, useFields, type TabProps } from "./actions";
import { cellAddress, durationInput, durationMs, optionalCount } from "./input";

const PAGE_ENTRIES = 100;

const MODES = new Map([
  ["best", Leaderboard_Mode.BEST],
  ["latest", Leaderboard_Mode.LATEST],
  ["sum", Leaderboard_Mode.SUM],
]);
const PERIODS = new Map([
  ["all time", Leaderboard_Period.ALL_TIME],
  ["daily", Leaderboard_Period.DAILY],
  ["weekly", Leaderboard_Period.WEEKLY],
  ["monthly", Leaderboard_Period.MONTHLY],
  ["season", Leaderboard_Period.SEASON],
]);

const nameOf = <T,>(names: Map<string, T>, value: T): string | undefined =>
  [...names].find(([, each]) => each === value)?.[0];

function periodText({ period, seasonStartMs, seasonLengthMs }: Leaderboard): string | undefined {
  if (period !== Leaderboard_Period.SEASON) return nameOf(PERIODS, period);
  return `every ${durationInput(seasonLengthMs)} from ${secondText(seasonStartMs)}`;
}

function partitionText({ partitionByQualifier, partitionFamily, partitionQualifier }: Leaderboard): string {
  if (partitionByQualifier) return "each qualifier";
  return partitionFamily && `${partitionFamily}:${partitionQualifier}`;
}

function CreateDialog({ game, close }: { game: string; close: () => void }): VNode {
  const [fields, bind] = useFields({
    name: "",
    cell: "",
    mode: "best",
    isAscending: false,
    period: "all time",
    retained: "",
    start: "",
    length: "",
    partition: "",
    byQualifier: false,
    metadata: "",
    endEvents: false,
  });
  const hasPeriods = fields.period !== "all time";
  const isSeason = fields.period === "season";
  const create = (): Promise<unknown> => {
    const startMs = isSeason ? parseTime(fields.start.trim()) : 0;
    if (Number.isNaN(startMs)) throw new Error("Write the season's start as YYYY-MM-DD HH:MM:SS.");
    const partition = cellAddress(fields.partition);
    const metadata = cellAddress(fields.metadata);
    const leaderboard = {
      name: fields.name,
      ...cellAddress(fields.cell),
      mode: MODES.get(fields.mode),
      order: fields.isAscending ? Leaderboard_Order.ASCENDING : Leaderboard_Order.DESCENDING,
      period: PERIODS.get(fields.period),
      periodsRetained: hasPeriods ? optionalCount("Retained periods", fields.retained) : 0,
      endEvents: hasPeriods && fields.endEvents,
      seasonStartMs: BigInt(startMs),
      seasonLengthMs: isSeason ? durationMs("Season length", fields.length) : 0n,
      partitionFamily: partition.family,
      partitionQualifier: partition.qualifier,
      partitionByQualifier: fields.byQualifier,
      metadataFamily: metadata.family,
      metadataQualifier: metadata.qualifier,
    };
    return admin.declareLeaderboard({ game, leaderboard, mustBeNew: true });
  };
  return (
    <Dialog title="Create a leaderboard" verb="Create" close={close} confirm={create}>
      <div class="pairs">
        <Field label="Name" required {...bind("name")} />
        <Field label="Score cell" required placeholder="family:qualifier" {...bind("cell")} />
        <Select label="Mode" options={[...MODES.keys()]} {...bind("mode")} />
        <Select label="Period" options={[...PERIODS.keys()]} {...bind("period")} />
        {isSeason && <Field label="Season start (UTC)" required placeholder="2026-03-01" {...bind("start")} />}
        {isSeason && <Field label="Season length" required placeholder="14 d" {...bind("length")} />}
        <Field label="Partition cell" placeholder="None" {...bind("partition")} />
        <Field label="Metadata cell" placeholder="None" {...bind("metadata")} />
        {hasPeriods && <Field label="Retained periods" placeholder="10" {...bind("retained")} />}
      </div>
      <Checkbox label="Lower scores are better" {...bind("isAscending")} />
      <Checkbox label="Rank each qualifier of the family separately" {...bind("byQualifier")} />
      {hasPeriods && <Checkbox label="Store an event at the end of each period" {...bind("endEvents")} />}
    </Dialog>
  );
}

function Entries({ game, canWrite, board }: TabProps & { board: Leaderboard }): VNode {
  const leaderboard = board.name;
  const [cursors, setCursors] = useState<string[]>([]);
  const page = usePoll(cursors.at(-1) ?? "", (signal) =>
    data.readLeaderboard(
      { game, leaderboard, query: { case: "page", value: { limit: PAGE_ENTRIES, cursor: cursors.at(-1) } } },
      { signal },
    ),
  );
  const { opener, current } = useDialogs(page.refresh, canWrite);
  const remove = ({ playerId, partition }: LeaderboardEntry): VNode => {
    // The period is explicit, because the next one can begin while the dialog is open.
    const request = { game, leaderboard, playerId, partition, atMs: page.data?.periodStartMs };
    return opener("Remove…", (close) => (
      <DestructiveDialog
        title="Remove the entry"
        verb="Remove"
        run={() => admin.removeLeaderboardEntries(request).finally(noteWrite)}
        close={close}
      >
        Removes <bdi>{playerId}</bdi> from this period of {leaderboard}. The cell stays, and its next write starts a new
        entry.
      </DestructiveDialog>
    ));
  };
  const columns: TableColumn<LeaderboardEntry>[] = [
    ["Rank", ({ rank }) => number(rank), "numeric"],
    ["Player", ({ playerId }) => <PlayerLink game={game} id={playerId} />, "wide"],
    ["Score", ({ score }) => text(valueJson(score)), "numeric"],
    ["Achieved (UTC)", ({ achievedMs }) => secondText(achievedMs)],
    ["", remove, "numeric"],
  ];
  if (partitionText(board)) columns.unshift(["Partition", ({ partition = "" }) => <LongText value={partition} />]);
  const startMs = page.data?.periodStartMs;
  return (
    <Panel
      title={`Entries of ${leaderboard}`}
      note={startMs === undefined ? undefined : `The period from ${secondText(startMs)} UTC.`}
      actions={
        <Pager
          cursors={cursors}
          next={page.data?.nextCursor}
          set={setCursors}
          labels={["Previous entries", "Next entries"]}
        />
      }
    >
      <Show of={page}>{({ entries }) => <Table rows={entries} columns={columns} empty="No entries." />}</Show>
      {current}
    </Panel>
  );
}

export function Leaderboards({ game, canWrite }: TabProps): VNode {
  const listed = usePoll(game, async (signal) => {
    const { leaderboards } = await admin.listLeaderboards({ game }, { signal });
    return leaderboards.flatMap(({ leaderboard, ready }) => (leaderboard ? [{ ...leaderboard, ready }] : []));
  });
  const { opener, current } = useDialogs(listed.refresh, canWrite);
  const [chosenId, setChosenId] = useState<bigint>();
  const chosen = listed.data?.find(({ id }) => id === chosenId);
  const actions = ({ id, name, ready }: Leaderboard & { ready: boolean }): VNode[] => [
    <button class="link" disabled={!ready} aria-pressed={id === chosenId} onClick={() => setChosenId(id)}>
      Entries
    </button>,
    opener("Drop…", (close) => (
      <DestructiveDialog
        title={`Drop ${name}`}
        verb="Drop permanently"
        name={name}
        run={() => admin.dropLeaderboard({ game, name })}
        close={close}
      >
        Deletes the entries of all periods. The players' cells stay. <b>This cannot be undone.</b>
      </DestructiveDialog>
    )),
  ];
  return (
    <>
      <Panel
        title="Leaderboards"
        note="A leaderboard ranks players by the writes to one cell."
        actions={opener(
          "Create leaderboard…",
          (close) => (
            <CreateDialog game={game} close={close} />
          ),
          "primary",
        )}
      >
        <Show of={listed}>
          {(boards) => (
            <Table
              rows={boards}
              empty="No leaderboards."
              columns={[
                ["Name", ({ name }) => <b>{name}</b>],
                [
                  "State",
                  ({ ready }) => (ready ? <Badge tone="good">ready</Badge> : <Badge tone="warn">building</Badge>),
                ],
                ["Cell", ({ family, qualifier }) => `${family}:${qualifier || "*"}`],
                ["Mode", ({ mode }) => nameOf(MODES, mode)],
                ["First", ({ order }) => (order === Leaderboard_Order.ASCENDING ? "lowest" : "highest")],
                ["Period", periodText],
                ["Partitions", (board) => partitionText(board) || "–"],
                ["", actions, "numeric"],
              ]}
            />
          )}
        </Show>
      </Panel>
      {chosen && <Entries key={String(chosen.id)} game={game} canWrite={canWrite} board={chosen} />}
      {current}
    </>
  );
}
