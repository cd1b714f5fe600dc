// A player's current cells, one page at a time.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { data } from "../api/rpc";
import type { Cell } from "../generated/value_pb";
import { usePoll } from "../state/requests";
import { Field } from "../ui/controls";
import { Pager } from "../ui/pager";
import { Panel, Show } from "../ui/panel";
import { Table, type TableColumn } from "../ui/table";
import { secondText } from "../values/time";
import { CellValue, type Player } from "./cells";
import { EditDialog } from "./edit";

const PAGE_CELLS = 100;
/** The families of Redis data, which only the Redis protocol may change. */
const INTERNAL_PREFIX = "_galoo.";

export function State({ player, canWrite }: { player: Player; canWrite: boolean }): VNode {
  const [family, setFamily] = useState("");
  const [cursors, setCursors] = useState<string[]>([]);
  // The dialog keeps the cell as it was shown, so that a refresh cannot replace the version under an edit.
  const [editing, setEditing] = useState<{ cell?: Cell }>();
  const request = { ...player, family, limit: PAGE_CELLS, cursor: cursors.at(-1) };
  const state = usePoll(JSON.stringify(request), (signal) => data.get(request, { signal }));

  const columns: TableColumn<Cell>[] = [
    ["Cell", (cell) => `${cell.family}:${cell.qualifier}`],
    [
      "Value",
      ({ value, expiresMs }) => (
        <>
          <CellValue value={value} />
          {expiresMs > 0 && <p class="note">Expires {secondText(expiresMs)}</p>}
        </>
      ),
      "wide",
    ],
  ];
  const edit = (cell: Cell): VNode => (
    <button class="link" disabled={cell.family.startsWith(INTERNAL_PREFIX)} onClick={() => setEditing({ cell })}>
      Edit…
    </button>
  );
  if (canWrite) columns.push(["", edit, "numeric"]);
  return (
    <Panel
      title="State"
      note="The current value of each cell."
      actions={
        <>
          <Pager
            cursors={cursors}
            next={state.data?.cursor}
            set={setCursors}
            labels={["Previous cells", "Next cells"]}
          />
          <Field
            label="Of family"
            placeholder="All"
            value={family}
            set={(name) => {
              setFamily(name);
              setCursors([]);
            }}
          />
          {canWrite && <button onClick={() => setEditing({})}>Add cell…</button>}
        </>
      }
    >
      <Show of={state}>
        {({ cells }) => (
          <Table
            rows={cells}
            columns={columns}
            empty={family || cursors.length ? "No cells." : "This player has no state."}
          />
        )}
      </Show>
      {editing && (
        <EditDialog
          player={player}
          cell={editing.cell}
          close={() => {
            setEditing(undefined);
            state.refresh();
          }}
        />
      )}
    </Panel>
  );
}
