// Previews and confirms a rollback.
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { admin } from "../api/rpc";
import { noteWrite } from "../api/staleness";
import { usePoll } from "../state/requests";
import { Checkbox, Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Failure, Show } from "../ui/panel";
import { Table } from "../ui/table";
import { counted } from "../values/format";
import { parseTime, timeText } from "../values/time";
import { CHANGE_COLUMNS, type Player } from "./cells";

interface Props {
  player: Player;
  initialMs: number;
  done: (message: string) => void;
  close: () => void;
}

export function RollbackDialog({ player, initialMs, done, close }: Props): VNode {
  const [time, setTime] = useState(timeText(initialMs));
  const [family, setFamily] = useState("");
  const [reason, setReason] = useState("");
  const [sourceAndSink, setSourceAndSink] = useState(false);
  const toMs = parseTime(time.trim());
  const isValid = toMs >= 0;
  const request = { ...player, toMs: BigInt(isValid ? toMs : 0), family, sourceAndSink };
  // Confirming again after a lost response must not undo the player's later changes.
  const idempotencyKey = useMemo(
    () => crypto.getRandomValues(new BigUint64Array(2)).join("-"),
    [toMs, family, sourceAndSink],
  );
  const plan = usePoll(isValid ? idempotencyKey : null, (signal) =>
    admin.rollbackPlayer({ ...request, dryRun: true }, { signal }),
  );
  const confirm = async (): Promise<void> => {
    const { cellsChanged } = await admin.rollbackPlayer({ ...request, reason, idempotencyKey }).finally(noteWrite);
    done(`Rolled back ${counted(cellsChanged, "cell")} to ${timeText(toMs)} UTC.`);
  };
  const isAllowed = plan.data && !plan.error && plan.data.cellsChanged > 0 && !plan.data.violations.length;
  return (
    <Dialog danger title="Roll back the player" verb="Roll back" close={close} confirm={isAllowed && confirm}>
      <p>
        Restores the state of <bdi>{player.playerId}</bdi> in one write. Events and other players do not change.
      </p>
      <div class="pairs">
        <Field label="Time (UTC)" value={time} set={setTime} />
        <Field label="Family" placeholder="All families" value={family} set={setFamily} />
      </div>
      <Field label="Reason" value={reason} set={setReason} />
      <Checkbox label="Allow conserved sums to change" value={sourceAndSink} set={setSourceAndSink} />
      {isValid ? (
        <Show of={plan}>
          {({ changes, cellsChanged, violations }) => (
            <>
              <h2>{counted(cellsChanged, "cell")} would change</h2>
              <Table rows={changes} columns={CHANGE_COLUMNS} empty="The state was the same at that time." />
              {violations.map((violation) => (
                <Failure error={violation} />
              ))}
            </>
          )}
        </Show>
      ) : (
        <Failure error="Write the time as YYYY-MM-DD HH:MM:SS." />
      )}
    </Dialog>
  );
}
