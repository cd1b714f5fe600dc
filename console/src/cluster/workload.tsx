// A game's running and slow statements, its jobs and its schedules, and the node's other slow requests.
import type { VNode } from "preact";
import { sql } from "../api/game";
import { DestructiveDialog, useDialogs } from "../manage/actions";
import { useAction, usePoll } from "../state/requests";
import { link, type PageProps } from "../state/route";
import { Failure, PageHeader, Panel, Show } from "../ui/panel";
import { LongText, Meter, Table, type TableColumn } from "../ui/table";
import { number } from "../values/format";
import { approximate, text, type Json } from "../values/json";
import { identifier, literal, type Result } from "../values/sql";
import { duration } from "../values/time";
import { StateBadge } from "./pipelines";

const SLOW_MAX = 100;

const STATEMENTS = "SELECT pid, username, client, began_at, seconds, query";
/** Without a minimum duration, the page's own queries would come and go. */
const RUNNING = `${STATEMENTS} FROM galoo.queries WHERE seconds >= 0.5 ORDER BY began_at`;
const SLOW = `${STATEMENTS} FROM galoo.slow_queries ORDER BY began_at DESC LIMIT ${SLOW_MAX}`;
const SLOW_REQUESTS = `SELECT * FROM galoo.slow_requests ORDER BY began_at DESC LIMIT ${SLOW_MAX}`;
const JOBS = `SELECT name, state, statement, error, dry_run, submitted_by, created_at,
  selected, remaining, changed, rejected FROM galoo.jobs ORDER BY created_at DESC`;
const SCHEDULES = `SELECT name, state, statement, error, timing, time_zone, owner, next_run, runs
FROM galoo.schedules ORDER BY name`;

type Row = Partial<Record<string, Json>>;

const toRows = ({ columns, rows }: Result): Row[] =>
  rows.map((row) => Object.fromEntries(columns.map(({ name }, index) => [name, row[index]])));
const time = (value?: Json): string => (value ? text(value).slice(0, 19).replace("T", " ") : "–");
const code = (value?: Json): VNode => (
  <code>
    <LongText value={text(value)} />
  </code>
);

const STATEMENT_COLUMNS: TableColumn<Row>[] = [
  ["Started (UTC)", (row) => time(row.began_at)],
  ["Duration", ({ seconds }) => duration(1000 * (approximate(seconds) ?? 0)), "numeric"],
  ["User", ({ username }) => text(username)],
  ["Client", ({ client }) => text(client)],
  ["Statement", ({ query }) => code(query), "wide"],
];

/** The columns of `galoo.slow_requests` that hold a wait, and its cause. */
const WAITS = [
  ["admission_ms", "admission"],
  ["election_ms", "an election"],
  ["forwarding_ms", "another node"],
  ["locks_ms", "locks"],
  ["sync_ms", "log writes"],
  ["apply_ms", "applying the log"],
] as const;

/** Describes a request's waits, from the longest. */
function waits(row: Row): string {
  const all = WAITS.map(([column, cause]) => ({ ms: approximate(row[column]) ?? 0, cause }));
  const sorted = all.filter(({ ms }) => ms > 0).sort((left, right) => right.ms - left.ms);
  return sorted.map(({ ms, cause }) => `${duration(ms)} for ${cause}`).join(", ") || "–";
}

const REQUEST_COLUMNS: TableColumn<Row>[] = [
  ["Started (UTC)", (row) => time(row.began_at)],
  ["Duration", ({ total_ms }) => duration(approximate(total_ms) ?? 0), "numeric"],
  ["Protocol", ({ protocol }) => text(protocol)],
  ["Call", ({ call }) => text(call)],
  ["Outcome", ({ outcome }) => text(outcome)],
  ["Waited", waits, "wide"],
];

/** The first columns of a job and of a schedule. */
const TASK_COLUMNS: TableColumn<Row>[] = [
  ["Name", ({ name }) => <b class="task-name">{text(name)}</b>],
  ["State", ({ state }) => <StateBadge state={text(state)} />],
  [
    "Statement",
    ({ statement, error, dry_run }) => (
      <>
        {dry_run && "Dry run: "}
        {code(statement)}
        <Failure error={text(error ?? "")} />
      </>
    ),
    "wide",
  ],
];

/** A connection keeps its pid for its next statement, so the start time identifies the one that the user saw. */
async function cancelStatement(game: string, { pid, began_at }: Row): Promise<void> {
  const condition = `pid = ${text(pid)} AND began_at = ${literal(text(began_at))}`;
  const { rows } = await sql(game, `SELECT pg_cancel_backend(pid) FROM galoo.queries WHERE ${condition}`);
  if (!rows.length) throw new Error("The statement is no longer running on this node.");
}

export function WorkloadPage({ game, canAnalyze, canWrite, isOperator }: PageProps): VNode {
  const useRows = (statement: string) => usePoll(game, (signal) => sql(game, statement, signal).then(toRows));
  const running = useRows(RUNNING);
  const slow = useRows(SLOW);
  const jobs = useRows(JOBS);
  const schedules = useRows(SCHEDULES);
  const requests = usePoll(isOperator ? game : null, (signal) => sql(game, SLOW_REQUESTS, signal).then(toRows));
  const refresh = (): void => [running, jobs, schedules].forEach((loaded) => loaded.refresh());
  const { opener, current } = useDialogs(refresh);
  const { busy, error, run } = useAction();

  const action = (label: string, statement: string): VNode => (
    <button class="link" disabled={busy} onClick={() => run(() => sql(game, statement).finally(refresh))}>
      {label}
    </button>
  );
  const cancel = (noun: string, effect: VNode | string, work: () => Promise<unknown>): VNode =>
    opener("Cancel…", (close) => (
      <DestructiveDialog title={`Cancel the ${noun}`} verb={`Cancel ${noun}`} run={work} close={close}>
        {effect}
      </DestructiveDialog>
    ));
  const jobActions = ({ name, state }: Row): (VNode | false)[] => {
    const job = `JOB ${literal(text(name))}`;
    const effect = `No further row of ${text(name)} changes. Changed rows stay changed.`;
    return [
      state === "running" && action("Pause", `PAUSE ${job}`),
      state === "paused" && action("Resume", `RESUME ${job}`),
      ["selecting", "running", "paused"].includes(text(state)) &&
        cancel("job", effect, () => sql(game, `CANCEL ${job}`)),
    ];
  };
  const scheduleAction = ({ name, state }: Row): VNode => {
    const verb = state === "paused" ? "Resume" : "Pause";
    return action(verb, `ALTER SCHEDULE ${identifier(text(name))} ${verb.toUpperCase()}`);
  };
  const queryLink = (count: Json | undefined, query: string): VNode => (
    <a href={link("sql", { game, query })}>{number(count)}</a>
  );
  const rejections = ({ name, rejected }: Row): VNode =>
    queryLink(rejected, `SELECT * FROM galoo.job_rejections WHERE job = ${literal(text(name))} LIMIT 100`);
  const history = ({ name, runs }: Row): VNode =>
    queryLink(
      runs,
      `SELECT * FROM galoo.schedule_history WHERE schedule = ${literal(text(name))}
ORDER BY ts DESC LIMIT 100`,
    );
  const progress = ({ selected, remaining }: Row): VNode => (
    <Meter share={1 - (approximate(remaining) ?? 0) / (approximate(selected) ?? 0)} />
  );
  const table = (of: typeof running, empty: string, columns: TableColumn<Row>[]): VNode => (
    <Show of={of}>{(rows) => <Table rows={rows} empty={empty} columns={columns} />}</Show>
  );
  return (
    <>
      <PageHeader title="Workload" />
      <Failure error={error} />
      <Panel
        title="Running statements"
        note="For half a second or more, on the node that serves this page. Only operators see those of other users."
      >
        {table(running, "No statement is running.", [
          ...STATEMENT_COLUMNS,
          ["", (row) => cancel("statement", code(row.query), () => cancelStatement(game, row))],
        ])}
      </Panel>
      <Panel title="Jobs">
        {table(jobs, "No jobs. CREATE JOB changes many players, each exactly once.", [
          ...TASK_COLUMNS,
          ["Created (UTC)", (row) => time(row.created_at)],
          ["By", (row) => text(row.submitted_by)],
          ["Progress", progress],
          ["Selected", ({ selected }) => number(selected), "numeric"],
          ["Changed", ({ changed }) => number(changed), "numeric"],
          ["Rejected", rejections, "numeric"],
          ["", (row) => canWrite && jobActions(row), "numeric"],
        ])}
      </Panel>
      <Panel title="Schedules">
        {table(schedules, "No schedules. CREATE SCHEDULE runs a statement at set times.", [
          ...TASK_COLUMNS,
          ["Timing", ({ timing, time_zone }) => `${text(timing)} ${text(time_zone ?? "")}`],
          ["Owner", ({ owner }) => text(owner ?? "–")],
          ["Next run (UTC)", (row) => time(row.next_run)],
          ["Runs", history, "numeric"],
          ["", (row) => canAnalyze && scheduleAction(row), "numeric"],
        ])}
      </Panel>
      <Panel title="Slow statements" note={`The latest ${SLOW_MAX} on this node that took a second or more.`}>
        {table(slow, "No slow statements.", STATEMENT_COLUMNS)}
      </Panel>
      {isOperator && (
        <Panel
          title="Slow requests"
          note={`The latest ${SLOW_MAX} that this node has logged, in all games and protocols.`}
        >
          {table(requests, "No slow requests.", REQUEST_COLUMNS)}
        </Panel>
      )}
      {current}
    </>
  );
}
