// The properties of a game's events, and their declared types.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { admin } from "../api/rpc";
import { noteWrite } from "../api/staleness";
import { ValueKind } from "../generated/value_pb";
import { usePoll } from "../state/requests";
import { setParams, useRoute } from "../state/route";
import { Choice, plainOptions } from "../ui/choice";
import { Dialog } from "../ui/dialog";
import { Panel, Show } from "../ui/panel";
import { LongText, Table } from "../ui/table";
import { number } from "../values/format";
import type { TabProps } from "./actions";

/** The types of `galoo property declare`. The empty one removes a declaration. */
const KINDS = new Map([
  ["", ValueKind.ANY],
  ["int", ValueKind.INT],
  ["float", ValueKind.FLOAT],
  ["string", ValueKind.STRING],
  ["bool", ValueKind.BOOL],
]);

const typeOf = (kind: ValueKind): string => [...KINDS].find(([, known]) => known === kind)?.[0] ?? "";

interface Props extends TabProps {
  name: string;
  initial: string;
  close: () => void;
}

function DeclareDialog({ game, canWrite, name, initial, close }: Props): VNode {
  const [type, setType] = useState(KINDS.has(initial) ? initial : "");
  const declare = () => admin.declareProperty({ game, property: { name, kind: KINDS.get(type) } }).finally(noteWrite);
  return (
    <Dialog title={`Declare the type of ${name}`} verb="Declare" close={close} confirm={canWrite && declare}>
      <Choice label="Type" options={plainOptions([...KINDS.keys()], "Undeclared")} value={type} set={setType} />
      <p>
        SQL then reads a value of another type as null, or as its text in a string. Stored events do not change, and
        rollups that use the property are rebuilt.
      </p>
      {!canWrite && <p class="notice warn">Declaring a type needs the backend role.</p>}
    </Dialog>
  );
}

export function Properties({ game, canWrite }: TabProps): VNode {
  // The address names the open dialog, so that a warning can link to it.
  const { declare, type = "" } = useRoute().params;
  const list = usePoll(game, (signal) => admin.listProperties({ game }, { signal }), { everyMs: 15_000 });
  const close = (): void => {
    setParams({ declare: "", type: "" });
    list.refresh();
  };
  return (
    <Panel
      title="Properties"
      note="Without a declaration, a column's type follows from its values, which are counted by kind."
    >
      <Show of={list}>
        {({ properties }) => (
          <Table
            rows={properties}
            empty="No event has a property."
            columns={[
              ["Property", ({ name }) => <LongText value={name} />, "wide"],
              ["Column type", ({ columnType }) => columnType],
              ["Declared", ({ declared }) => typeOf(declared) || "–"],
              ["Numbers", ({ ints, floats, otherNumbers }) => number(ints + floats + otherNumbers), "numeric"],
              ["Strings", ({ strings }) => number(strings), "numeric"],
              ["Others", ({ bools, objectsAndArrays }) => number(bools + objectsAndArrays), "numeric"],
              ["Misfits", ({ misfits }) => number(misfits), "numeric"],
              [
                "",
                ({ name, declared }) => (
                  <button
                    class="link"
                    disabled={!canWrite}
                    onClick={() => setParams({ declare: name, type: typeOf(declared) })}
                  >
                    Declare…
                  </button>
                ),
              ],
            ]}
          />
        )}
      </Show>
      {declare && <DeclareDialog game={game} canWrite={canWrite} name={declare} initial={type} close={close} />}
    </Panel>
  );
}
