// Changes, deletes or adds one cell, with a reason.
import type { VNode } from "preact";
import { useId, useMemo, useState } from "preact/hooks";
import { admin } from "../api/rpc";
import { noteWrite } from "../api/staleness";
import type { Cell } from "../generated/value_pb";
import { Checkbox, Field, Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { CellValue, type Player } from "./cells";
import { fromDraft, toDraft, VALUE_TYPES, type Draft, type ValueType } from "./draft";

interface Props {
  player: Player;
  /** The cell as the user saw it. Without one, the dialog adds a cell. */
  cell?: Cell;
  close: () => void;
}

export function EditDialog({ player, cell, close }: Props): VNode {
  const original = useMemo((): Draft => (cell ? toDraft(cell.value) : { type: "int", source: "" }), [cell]);
  const [draft, setDraft] = useState(original);
  const [family, setFamily] = useState(cell?.family ?? "");
  const [qualifier, setQualifier] = useState(cell?.qualifier ?? "");
  const [isDelete, setDelete] = useState(false);
  const [reason, setReason] = useState("");
  const [sourceAndSink, setSourceAndSink] = useState(false);
  const valueId = useId();

  const value = useMemo(() => (isDelete ? undefined : fromDraft(draft)), [isDelete, draft]);
  const isChanged = isDelete || !cell || draft.type !== original.type || draft.source !== original.source;
  const request = { ...player, family, qualifier, expectedVersion: cell?.version ?? 0n, reason, sourceAndSink };
  const confirm =
    isChanged &&
    Boolean(family && qualifier && reason.trim()) &&
    typeof value !== "string" &&
    (() => admin.editCell({ ...request, value }).finally(noteWrite));
  return (
    <Dialog
      title={cell ? `Edit ${family}:${qualifier}` : "Add a cell"}
      verb={isDelete ? "Delete" : "Save"}
      danger={isDelete}
      close={close}
      confirm={confirm}
    >
      {cell ? (
        <>
          <div class="field">
            <span>Current value</span>
            <CellValue value={cell.value} />
          </div>
          <Checkbox label="Delete the cell" value={isDelete} set={setDelete} />
        </>
      ) : (
        <div class="pairs">
          <Field label="Family" value={family} set={setFamily} />
          <Field label="Qualifier" value={qualifier} set={setQualifier} />
        </div>
      )}
      {!isDelete && (
        <Select
          label="Type"
          options={[...VALUE_TYPES]}
          value={draft.type}
          set={(type) => setDraft({ ...draft, type: type as ValueType })}
        />
      )}
      {!isDelete && draft.type !== "null" && (
        <div class="field">
          <label for={valueId}>New value</label>
          <textarea
            id={valueId}
            class="value"
            spellcheck={false}
            value={draft.source}
            onInput={(event) => setDraft({ ...draft, source: event.currentTarget.value })}
          />
          {typeof value === "string" && <p class="note">{value}</p>}
          {original.source.includes("\r") && <p class="notice warn">Editing turns carriage returns into line feeds.</p>}
        </div>
      )}
      <Field label="Reason" placeholder="A ticket number, without personal data" value={reason} set={setReason} />
      <Checkbox label="Allow conserved sums to change" value={sourceAndSink} set={setSourceAndSink} />
      <p class="note">
        Your name and the reason are recorded in the player's timeline and, in secure mode, in the audit log. The edit
        fails if the cell has changed since you opened it.
      </p>
    </Dialog>
  );
}
