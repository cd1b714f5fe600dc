// A game's alerts, sources, sinks and rollups.
import type { VNode } from "preact";
import { sql } from "../api/game";
import { admin, pipes } from "../api/rpc";
import type { Pipe, PipeStatus } from "../generated/pipes_pb";
import { usePoll } from "../state/requests";
import { link, type PageProps } from "../state/route";
import { Badge, PageHeader, Panel, Show, type Tone } from "../ui/panel";
import { LongText, Table, type TableColumn } from "../ui/table";
import { number } from "../values/format";
import { text } from "../values/json";
import { literal } from "../values/sql";
import { duration } from "../values/time";

const ROLLUPS = `SELECT table_name, bucket, kept_for, events_behind, late_events, statement, type_change, approximate
  FROM galoo.rollups ORDER BY 1`;
const TONES: Record<string, Tone> = {
  running: "good",
  ok: "good",
  completed: "good",
  pending: "warn",
  paused: "warn",
  retrying: "bad",
  firing: "bad",
  failing: "bad",
  failed: "bad",
  orphaned: "bad",
};

/** Shows the state of a pipe or a job. */
export const StateBadge = ({ state }: { state: string }): VNode => <Badge tone={TONES[state]}>{state}</Badge>;

/** Returns the pipes of all games that are firing or failing. */
export async function troubledPipes(signal: AbortSignal): Promise<PipeStatus[]> {
  const all: PipeStatus[] = [];
  for (const { name } of (await admin.listGames({}, { signal })).games) {
    all.push(...(await pipes.listPipes({ game: name }, { signal })).pipes);
  }
  return all.filter(({ state }) => TONES[state] === "bad");
}

function describe({ definition }: Pipe): string {
  if (definition.case === "source") return `from topic ${definition.value.topic}`;
  if (definition.case !== "sink") return definition.value?.query ?? "";
  const { destination, filterText } = definition.value;
  const target =
    destination.case === "topic"
      ? `topic ${destination.value}`
      : destination.case === "files"
        ? destination.value.location
        : destination.value?.url;
  return `${filterText || "all events"} to ${target ?? ""}`;
}

export function PipelinesPage({ game }: PageProps): VNode {
  const list = usePoll(game, (signal) => pipes.listPipes({ game }, { signal }));
  const rollups = usePoll(game, (signal) => sql(game, ROLLUPS, signal));
  const lag: TableColumn<PipeStatus>[] = [
    ["Lag", (row) => number(row.lag), "numeric"],
    ["Oldest pending", ({ lagMs }) => (lagMs ? duration(lagMs) : "–"), "numeric"],
  ];
  const deadLetters = ({ pipe, deadLetters: count }: PipeStatus): VNode | string => {
    const query = `SELECT * FROM galoo.dead_letters WHERE pipe = ${literal(pipe?.name ?? "")} LIMIT 100`;
    return count ? <a href={link("sql", { game, query })}>{number(count)}</a> : "0";
  };
  const panel = (title: string, kind: Pipe["definition"]["case"], counter: string, empty: string): VNode => (
    <Panel title={title}>
      <Show of={list}>
        {(all) => (
          <Table
            rows={all.pipes.filter(({ pipe }) => pipe?.definition.case === kind)}
            empty={empty}
            columns={[
              ["Name", ({ pipe }) => <b>{pipe?.name}</b>],
              ["State", ({ state }) => <StateBadge state={state} />],
              [
                "Definition",
                ({ pipe, error }) => (
                  <>
                    <code>{pipe && <LongText value={describe(pipe)} />}</code>
                    {error && <p class="notice bad">{error}</p>}
                  </>
                ),
                "wide",
              ],
              ...(kind === "alert" ? [] : lag),
              [counter, ({ delivered }) => number(delivered), "numeric"],
              ["Dead letters", deadLetters, "numeric"],
            ]}
          />
        )}
      </Show>
    </Panel>
  );
  return (
    <>
      <PageHeader title="Pipelines" />
      {panel("Alerts", "alert", "Incidents", "No alerts. CREATE ALERT calls a webhook when a query returns rows.")}
      {panel("Sources", "source", "Loaded", "No sources. CREATE SOURCE loads a Kafka topic into the game.")}
      {panel("Sinks", "sink", "Delivered", "No sinks. CREATE SINK delivers events to a topic, a webhook or files.")}
      <Panel title="Rollups" note="Queries include pending events by aggregating them at read time.">
        <Show of={rollups}>
          {({ rows }) => (
            <Table
              rows={rows}
              empty="No rollups. CREATE ROLLUP keeps an aggregate up to date."
              columns={[
                ["Table", ([name]) => <b>{text(name)}</b>],
                ["Bucket", (row) => text(row[1])],
                ["Retention", (row) => text(row[2] ?? "forever")],
                [
                  "Definition",
                  (row) => (
                    <>
                      <code>
                        <LongText value={text(row[5])} />
                      </code>
                      {row[6] && <p class="notice warn">{text(row[6])}</p>}
                      {row[7] && <p>Approximate: {text(row[7])}</p>}
                    </>
                  ),
                  "wide",
                ],
                ["Pending events", (row) => number(row[3]), "numeric"],
                ["Late events", (row) => number(row[4]), "numeric"],
              ]}
            />
          )}
        </Show>
      </Panel>
    </>
  );
}
