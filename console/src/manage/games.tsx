// Creates, configures and drops games.
import type { VNode } from "preact";
import { admin } from "../api/rpc";
import type { Game } from "../generated/admin_pb";
import { usePoll } from "../state/requests";
import { link } from "../state/route";
import { Field, Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { PageHeader, Panel, Show } from "../ui/panel";
import { Table } from "../ui/table";
import { number } from "../values/format";
import { DestructiveDialog, useDialogs, useFields } from "./actions";
import { durationInput, durationMs, optionalCount } from "./input";

const REPLICAS = ["1", "3", "5"];

function CreateDialog({ close }: { close: () => void }): VNode {
  const [{ name, shards, replicas }, bind] = useFields({ name: "", shards: "", replicas: "default" });
  const create = (): Promise<unknown> =>
    admin.createGame({ name, shards: optionalCount("Shards", shards), replicas: Number(replicas) || 0 });
  return (
    <Dialog title="Create a game" verb="Create" close={close} confirm={create}>
      <Field label="Name" required placeholder="rpg" {...bind("name")} />
      <div class="pairs">
        <Field label="Shards" placeholder="8" {...bind("shards")} />
        <Select label="Replicas" options={["default", ...REPLICAS]} {...bind("replicas")} />
      </div>
    </Dialog>
  );
}

function SettingsDialog({ game, close }: { game: Game; close: () => void }): VNode {
  const [fields, bind] = useFields({
    events: durationInput(game.eventsRetentionMs),
    history: durationInput(game.historyRetentionMs),
    ids: durationInput(game.eventIdWindowMs),
    replicas: String(game.replicas),
  });
  const save = async (): Promise<void> => {
    // Parse all fields before the first call, so that a typing error changes nothing.
    const changed = (ms: bigint, old: bigint): bigint | undefined => (ms === old ? undefined : ms);
    const eventsRetentionMs = changed(durationMs("Event retention", fields.events), game.eventsRetentionMs);
    const eventIdWindowMs = changed(durationMs("Event id window", fields.ids), game.eventIdWindowMs);
    const historyRetentionMs = changed(durationMs("History retention", fields.history), game.historyRetentionMs);
    const replicas = Number(fields.replicas);

    if (eventsRetentionMs !== undefined || eventIdWindowMs !== undefined)
      await admin.alterGame({ name: game.name, eventsRetentionMs, eventIdWindowMs });
    if (historyRetentionMs !== undefined) await admin.setHistoryRetention({ game: game.name, historyRetentionMs });
    if (replicas !== game.replicas) {
      const { warning } = await admin.setGameReplicas({ game: game.name, replicas });
      if (warning) throw new Error(`Saved, but the shards must wait for more nodes: ${warning}`);
    }
  };
  return (
    <Dialog danger title={`Settings of ${game.name}`} verb="Save" close={close} confirm={save}>
      <div class="pairs">
        <Field label="Event retention" placeholder="Forever" {...bind("events")} />
        <Field label="History retention" placeholder="The nodes' setting" {...bind("history")} />
        <Field label="Event id window" placeholder="31 d" {...bind("ids")} />
        <Select label="Replicas" options={REPLICAS} {...bind("replicas")} />
      </div>
      <p>
        Write durations such as 30 d or 12 h. <b>A shorter retention deletes the older data for good.</b>
      </p>
    </Dialog>
  );
}

export function GamesPage(): VNode {
  const listed = usePoll("games", (signal) => admin.listGames({}, { signal }));
  const { opener, current } = useDialogs(listed.refresh);
  const actions = (game: Game): VNode[] => [
    opener("Settings…", (close) => <SettingsDialog game={game} close={close} />),
    opener("Drop…", (close) => (
      <DestructiveDialog
        title={`Drop ${game.name}`}
        verb="Drop permanently"
        name={game.name}
        run={() => admin.dropGame({ name: game.name })}
        close={close}
      >
        Deletes all events, state, definitions and API keys of this game. <b>This cannot be undone.</b>
      </DestructiveDialog>
    )),
  ];
  return (
    <>
      <PageHeader title="Games">
        {opener(
          "Create game…",
          (close) => (
            <CreateDialog close={close} />
          ),
          "primary",
        )}
      </PageHeader>
      <Panel title="All games">
        <Show of={listed}>
          {({ games }) => (
            <Table
              rows={games.toSorted((a, b) => a.name.localeCompare(b.name))}
              empty="The cluster has no games."
              columns={[
                ["Game", ({ name }) => <a href={link("overview", { game: name })}>{name}</a>],
                ["Shards", ({ shards }) => number(shards), "numeric"],
                ["Replicas", ({ replicas }) => number(replicas), "numeric"],
                ["Event retention", ({ eventsRetentionMs }) => durationInput(eventsRetentionMs) || "forever"],
                ["History retention", ({ historyRetentionMs }) => durationInput(historyRetentionMs) || "default"],
                ["Event id window", ({ eventIdWindowMs }) => durationInput(eventIdWindowMs) || "default"],
                ["", actions, "numeric"],
              ]}
            />
          )}
        </Show>
      </Panel>
      {current}
    </>
  );
}
