// The backup schedule, the running backup and recent results.
import type { VNode } from "preact";
import { backup } from "../api/rpc";
import type { BackupStatus } from "../generated/backup_pb";
import { usePoll } from "../state/requests";
import { Badge, Failure, PageHeader, Panel, Show, Tile } from "../ui/panel";
import { Meter, Table } from "../ui/table";
import { bytes, counted, number } from "../values/format";
import { duration, secondText } from "../values/time";
import { backupOutcome } from "./outcome";

const TONES = { complete: "good", partial: "warn", failed: "bad" } as const;

function Instant({ title, ms, absent }: { title: string; ms?: bigint; absent: string }): VNode {
  return (
    <Tile
      title={title}
      value={ms ? secondText(ms).slice(0, 10) : "None"}
      note={ms ? `${secondText(ms).slice(11)} UTC` : absent}
    />
  );
}

function Status({ state, report }: BackupStatus): VNode {
  const { schedule, job, results = [], repositories = [] } = state ?? {};
  const errors = {
    Backup: report?.jobError,
    "Log archive": report?.archiveError,
    Erasures: report?.erasuresError,
    Retention: report?.retentionError,
  };
  return (
    <>
      {Object.entries(errors).map(([part, error]) => (
        <Failure error={error && `${part}: ${error}`} />
      ))}
      {repositories.map(
        ({ location, erasuresMissed }) =>
          erasuresMissed > 0 && <Failure error={`${location} has missed ${counted(erasuresMissed, "erasure")}.`} />,
      )}
      <div class="tiles">
        <Instant title="Latest backup" ms={state?.lastSuccessMs} absent="No backup has completed" />
        <Instant title="Log archived until" ms={report?.archivedMs} absent="A schedule starts the archive" />
        <Tile
          title="Schedule"
          value={schedule ? `Every ${duration(schedule.everyMs)}` : "None"}
          note={
            schedule
              ? `Retained for ${duration(schedule.keepMs)} in ${schedule.location}`
              : "Set one with galoo backup schedule"
          }
        />
        <Tile title="Failures" value={number(state?.failures ?? 0)} note="Since the latest complete backup" />
      </div>
      {job && (
        <Panel title="Running backup" note={`To ${job.location}, since ${secondText(job.id)} UTC.`}>
          {report?.job === job.id && (
            <>
              <Meter share={Number(report.groupsDone) / Number(report.groups)} />
              <p>
                {number(report.groupsDone)} of {counted(report.groups, "group")}, {bytes(report.bytesUploaded)} uploaded
              </p>
            </>
          )}
        </Panel>
      )}
      <Panel title="Recent backups">
        <Table
          rows={results.toReversed().map((result) => ({ ...result, outcome: backupOutcome(result) }))}
          empty="No backups yet. Take one with galoo backup create --to LOCATION."
          columns={[
            ["Ended (UTC)", ({ endedMs }) => secondText(endedMs)],
            ["Result", ({ outcome }) => <Badge tone={TONES[outcome.state]}>{outcome.state}</Badge>],
            [
              "Location",
              (row) => (
                <>
                  {row.job?.location}
                  <p class="note">{row.outcome.detail}</p>
                </>
              ),
              "wide",
            ],
            ["Size", (row) => row.backup && bytes(row.backup.bytes), "numeric"],
            ["New data", (row) => row.backup && bytes(row.backup.bytesNew), "numeric"],
          ]}
        />
      </Panel>
    </>
  );
}

export function BackupsPage(): VNode {
  const status = usePoll("backups", (signal) => backup.getBackupStatus({}, { signal }));
  return (
    <>
      <PageHeader title="Backups" />
      <Show of={status}>{(loaded) => <Status {...loaded} />}</Show>
    </>
  );
}
