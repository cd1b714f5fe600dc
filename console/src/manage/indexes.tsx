// Creates and drops indexes on state, and shows the duplicates that block a unique one.
import type { VNode } from "preact";
import { admin } from "../api/rpc";
import { columnName } from "../players/lookup";
import { usePoll } from "../state/requests";
import { link } from "../state/route";
import { Checkbox, Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Badge, Panel, Show } from "../ui/panel";
import { PlayerLink, Table } from "../ui/table";
import { DestructiveDialog, useDialogs, useFields, type TabProps } from "./actions";
import { indexColumns } from "./input";

function CreateDialog({ game, close }: { game: string; close: () => void }): VNode {
  const [fields, bind] = useFields({ name: "", columns: "", idPrefix: "", unique: false, ignoreCase: false });
  const create = (): Promise<unknown> =>
    admin.createIndex({ game, index: { ...fields, columns: indexColumns(fields.columns) } });
  return (
    <Dialog title="Create an index" verb="Create" close={close} confirm={create}>
      <div class="pairs">
        <Field label="Name" required {...bind("name")} />
        <Field label="Id prefix" placeholder="All rows" {...bind("idPrefix")} />
      </div>
      <Field label="Columns" required placeholder="account:name, account:profile/country" {...bind("columns")} />
      <Checkbox label="Ignore case" {...bind("ignoreCase")} />
      <Checkbox label="Reject writes that repeat a value" {...bind("unique")} />
    </Dialog>
  );
}

export function Indexes({ game, canWrite }: TabProps): VNode {
  const listed = usePoll(game, async (signal) => {
    const { indexes } = await admin.listIndexes({ game }, { signal });
    return indexes.flatMap(({ index, ready, duplicates }) => (index ? [{ ...index, ready, duplicates }] : []));
  });
  const { opener, current } = useDialogs(listed.refresh, canWrite);
  const drop = ({ name }: { name: string }): VNode =>
    opener("Drop…", (close) => (
      <DestructiveDialog
        title={`Drop ${name}`}
        verb="Drop"
        name={name}
        run={() => admin.dropIndex({ game, name })}
        close={close}
      >
        Queries of this index fail from now on, and its values are no longer kept unique. The cells stay.
      </DestructiveDialog>
    ));
  const duplicates = listed.data?.flatMap(({ name, duplicates: all }) => all.map(({ entries }) => ({ name, entries })));
  return (
    <>
      <Panel
        title="Indexes"
        note="An index finds players by the values of their cells."
        actions={opener(
          "Create index…",
          (close) => (
            <CreateDialog game={game} close={close} />
          ),
          "primary",
        )}
      >
        <Show of={listed}>
          {(indexes) => (
            <Table
              rows={indexes}
              empty="No indexes."
              columns={[
                ["Name", ({ name }) => <a href={link("players", { game, index: name })}>{name}</a>],
                [
                  "State",
                  ({ ready }) => (ready ? <Badge tone="good">ready</Badge> : <Badge tone="warn">building</Badge>),
                ],
                ["Columns", ({ columns }) => columns.map(columnName).join(", ")],
                ["Unique", ({ unique }) => (unique ? "yes" : "no")],
                ["Ignores case", ({ ignoreCase }) => (ignoreCase ? "yes" : "no")],
                ["Id prefix", ({ idPrefix }) => idPrefix || "–"],
                ["", drop, "numeric"],
              ]}
            />
          )}
        </Show>
      </Panel>
      {duplicates?.[0] && (
        <Panel title="Duplicates" note="A unique index becomes ready once these rows have different values.">
          <Table
            rows={duplicates}
            columns={[
              ["Index", ({ name }) => name],
              [
                "Rows",
                ({ entries }) => entries.map(({ playerId }) => <PlayerLink game={game} id={playerId} />),
                "wide",
              ],
            ]}
          />
        </Panel>
      )}
      {current}
    </>
  );
}
