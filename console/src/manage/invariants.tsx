// Declares and drops invariants, and finds the stored cells that violate one.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { sql } from "../api/game";
import { admin } from "../api/rpc";
import type { Invariant } from "../generated/value_pb";
import { usePoll } from "../state/requests";
import { Checkbox, Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Empty, Panel, Show } from "../ui/panel";
import { ResultTable, Table } from "../ui/table";
import { number } from "../values/format";
import { HOUR_MS } from "../values/time";
import { DestructiveDialog, useDialogs, useFields, type TabProps } from "./actions";
import { optionalInteger } from "./input";
import { invariantViolations, VIOLATIONS_MAX } from "./statements";

function InvariantDialog({ game, old, close }: { game: string; old?: Invariant; close: () => void }): VNode {
  const [fields, bind] = useFields({
    name: old?.name ?? "",
    family: old?.family ?? "",
    qualifier: old?.qualifier ?? "",
    floor: String(old?.floor ?? ""),
    ceiling: String(old?.ceiling ?? ""),
    conserved: old?.conserved ?? false,
  });
  const save = async (): Promise<void> => {
    const floor = optionalInteger("Floor", fields.floor);
    const ceiling = optionalInteger("Ceiling", fields.ceiling);
    // The API would replace it without a word.
    if (!old && (await admin.listInvariants({ game })).invariants.some(({ name }) => name === fields.name))
      throw new Error(`The invariant ${fields.name} already exists.`);
    await admin.setInvariant({ game, invariant: { ...fields, floor, ceiling } });
  };
  return (
    <Dialog title={old ? `Edit ${old.name}` : "Create an invariant"} verb="Save" close={close} confirm={save}>
      {!old && <Field label="Name" required {...bind("name")} />}
      <div class="pairs">
        <Field label="Family" required {...bind("family")} />
        <Field label="Qualifier" placeholder="Each cell of the family" {...bind("qualifier")} />
        <Field label="Floor" placeholder="None" {...bind("floor")} />
        <Field label="Ceiling" placeholder="None" {...bind("ceiling")} />
      </div>
      <Checkbox label="Conserve the sum over all players" {...bind("conserved")} />
      <p class="note">The stored values must satisfy the rule. Writes that violate it are rejected from now on.</p>
    </Dialog>
  );
}

function Violations({ game, invariant }: { game: string; invariant: Invariant }): VNode {
  const statement = invariantViolations(invariant);
  // The query reads the whole family, so it repeats on request and otherwise rarely.
  const found = usePoll(statement, (signal) => sql(game, statement, signal), { everyMs: HOUR_MS, expensive: true });
  return (
    <Panel
      title={`Violations of ${invariant.name}`}
      note={`Up to ${VIOLATIONS_MAX} cells that are out of bounds or hold no integer. They are older than the rule.`}
      actions={<button onClick={found.refresh}>Check again</button>}
    >
      <Show of={found}>
        {(result) =>
          result.rows.length ? <ResultTable game={game} result={result} /> : <Empty>No cell violates the rule.</Empty>
        }
      </Show>
    </Panel>
  );
}

export function Invariants({ game, canWrite }: TabProps): VNode {
  const listed = usePoll(game, (signal) => admin.listInvariants({ game }, { signal }));
  const { opener, current } = useDialogs(listed.refresh, canWrite);
  const [checked, setChecked] = useState<string>();
  const chosen = listed.data?.invariants.find(({ name }) => name === checked);
  const actions = (invariant: Invariant): VNode[] => [
    <button class="link" aria-pressed={invariant === chosen} onClick={() => setChecked(invariant.name)}>
      Find violations
    </button>,
    opener("Edit…", (close) => <InvariantDialog game={game} old={invariant} close={close} />),
    opener("Drop…", (close) => (
      <DestructiveDialog
        title={`Drop ${invariant.name}`}
        verb="Drop"
        run={() => admin.dropInvariant({ game, name: invariant.name })}
        close={close}
      >
        Writes are no longer checked against this rule.
      </DestructiveDialog>
    )),
  ];
  return (
    <>
      <Panel
        title="Invariants"
        note="An invariant rejects every write that takes a cell out of its bounds, or changes a conserved sum."
        actions={opener(
          "Create invariant…",
          (close) => (
            <InvariantDialog game={game} close={close} />
          ),
          "primary",
        )}
      >
        <Show of={listed}>
          {({ invariants }) => (
            <Table
              rows={invariants}
              empty="No invariants."
              columns={[
                ["Name", ({ name }) => <b>{name}</b>],
                ["Cells", ({ family, qualifier }) => `${family}:${qualifier || "*"}`],
                ["Floor", ({ floor }) => number(floor), "numeric"],
                ["Ceiling", ({ ceiling }) => number(ceiling), "numeric"],
                ["Sum", ({ conserved }) => (conserved ? "conserved" : "–")],
                ["", actions, "numeric"],
              ]}
            />
          )}
        </Show>
      </Panel>
      {chosen && <Violations game={game} invariant={chosen} />}
      {current}
    </>
  );
}
