// Confirms an erasure, and shows its receipt.
import { toJson } from "@bufbuild/protobuf";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { admin } from "../api/rpc";
import { noteWrite } from "../api/staleness";
import { ForgetPlayerResponseSchema, type ForgetPlayerResponse } from "../generated/admin_pb";
import { Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { download } from "../ui/download";
import { Panel } from "../ui/panel";
import { LongText, Table } from "../ui/table";
import { number } from "../values/format";
import { timeText } from "../values/time";
import { hlcMs, type Player } from "./cells";

interface Props {
  player: Player;
  done: (receipt: ForgetPlayerResponse) => void;
  close: () => void;
}

export function ForgetDialog({ player, done, close }: Props): VNode {
  const [typed, setTyped] = useState("");
  return (
    <Dialog
      danger
      title="Forget the player"
      verb="Forget permanently"
      close={close}
      confirm={typed === player.playerId && (() => admin.forgetPlayer(player).finally(noteWrite).then(done))}
    >
      <p>
        Erases this player's state, events and scores in {player.game}. <b>This cannot be undone.</b>
      </p>
      <pre>{player.playerId}</pre>
      <Field label="Type the player id to confirm" value={typed} set={setTyped} />
    </Dialog>
  );
}

export function Receipt({ player, receipt }: { player: Player; receipt: ForgetPlayerResponse }): VNode {
  const forgottenAt = `${timeText(hlcMs(receipt.hlc))} UTC`;
  const save = (): void =>
    download("erasure-receipt.json", "application/json", [
      JSON.stringify({ ...player, forgottenAt, receipt: toJson(ForgetPlayerResponseSchema, receipt) }, null, 2),
    ]);
  return (
    <Panel
      title="Erasure receipt"
      note={`Forgotten at ${forgottenAt}.`}
      actions={<button onClick={save}>Download</button>}
    >
      {receipt.places
        .filter(({ incomplete }) => incomplete)
        .map(({ place }) => (
          <p class="notice warn">{place} may still count the player.</p>
        ))}
      <Table
        rows={receipt.places}
        columns={[
          ["Location", ({ place }) => place],
          ["Count", ({ count }) => number(count), "numeric"],
          ["Action", ({ done }) => <LongText value={done} />],
          ["Physically removed", ({ clean }) => <LongText value={clean} />],
        ]}
      />
    </Panel>
  );
}
