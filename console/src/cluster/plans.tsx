// The dialogs that show the plan of a split, a move or a drain before starting it.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { admin } from "../api/rpc";
import type { ShardStatus, StatusResponse } from "../generated/admin_pb";
import { NodeState } from "../generated/meta_pb";
import { usePoll } from "../state/requests";
import { Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Show } from "../ui/panel";
import { Table } from "../ui/table";
import { bytes, counted, percent } from "../values/format";
import { nodeName, nodeNames, shardBytes, tokenPercent } from "./status";

interface Closable {
  close: () => void;
}

export function SplitDialog({ shard, close }: Closable & { shard: ShardStatus }): VNode {
  const id = shard.shard;
  const plan = usePoll("plan", (signal) => admin.splitShard({ shard: id, dryRun: true }, { signal }), {
    everyMs: 600_000,
  });
  return (
    <Dialog
      title={`Split s${id}`}
      verb="Split"
      close={close}
      confirm={plan.data && (() => admin.splitShard({ shard: id, start: plan.data?.start }))}
    >
      <p>
        The shard has {counted(shard.events, "event")} of {shard.game}. Both parts stay on {nodeNames(shard.voters)}, so
        no data moves. Reads and writes continue.
      </p>
      <Show of={plan}>
        {({ start }) => (
          <Table
            rows={[
              { name: `s${id}`, from: shard.start, to: start },
              { name: "New shard", from: start, to: shard.end },
            ]}
            columns={[
              ["Shard", ({ name }) => name],
              ["First token", ({ from }) => <code>{from.toString(16).padStart(16, "0")}</code>],
              ["Share of tokens", ({ from, to }) => percent(tokenPercent(from, to)), "numeric"],
            ]}
          />
        )}
      </Show>
    </Dialog>
  );
}

export function MoveDialog({ shard, status, close }: Closable & { shard: ShardStatus; status: StatusResponse }): VNode {
  const [fromName, setFrom] = useState("");
  const [toName, setTo] = useState("");
  const { voters } = shard;
  const targets = status.nodes
    .filter(({ id, reachable, state }) => reachable && state === NodeState.NODE_ACTIVE && !voters.includes(id))
    .map(({ id }) => id);
  const from = voters.find((id) => nodeName(id) === fromName) ?? voters[0];
  const to = targets.find((id) => nodeName(id) === toName) ?? targets[0];
  const frame = { title: `Move a replica of s${shard.shard}`, verb: "Move", close };
  if (from === undefined || to === undefined) {
    return (
      <Dialog {...frame} confirm={false}>
        <p>Every active node already has a replica of this shard. Add a node first.</p>
      </Dialog>
    );
  }
  const nodes = voters.map((id) => (id === from ? to : id)).sort((a, b) => Number(a - b));
  // The shards of a Raft group move together.
  const moved = status.shards.filter(({ group }) => group === shard.group);
  return (
    <Dialog {...frame} confirm={!shard.wanted.length && (() => admin.setReplicas({ shard: shard.shard, nodes }))}>
      <div class="pairs">
        <Select label="From" options={voters.map(nodeName)} value={nodeName(from)} set={setFrom} />
        <Select label="To" options={targets.map(nodeName)} value={nodeName(to)} set={setTo} />
      </div>
      <Table
        rows={moved}
        columns={[
          ["Shard", (row) => `s${row.shard}`],
          ["Replicas now", () => nodeNames(voters)],
          ["Replicas after", () => nodeNames(nodes)],
          ["Data to copy", (row) => bytes(shardBytes(row)), "numeric"],
        ]}
      />
      <p>Reads and writes continue. The balancer may move the replica again later.</p>
    </Dialog>
  );
}

export function DrainDialog({ node, replicas, close }: Closable & { node: bigint; replicas: bigint }): VNode {
  const plan = usePoll("plan", (signal) => admin.planDrain({ node }, { signal }), { everyMs: 10_000 });
  return (
    <Dialog
      danger
      title={`Drain n${node}`}
      verb="Drain"
      close={close}
      confirm={plan.data && !plan.error && (() => admin.setNodeState({ node, state: NodeState.NODE_DRAINING }))}
    >
      <p>The balancer moves the node's {counted(replicas, "replica")} to other nodes while the node keeps serving.</p>
      <Show of={plan}>
        {({ steps, bytes: size }) => (
          <>
            <h2>
              {counted(steps.length, "step")}, {bytes(size)} to copy
            </h2>
            <Table
              rows={steps}
              empty="Nothing would move."
              columns={[
                ["Shard", ({ shard }) => `s${shard}`],
                ["Moves", ({ leaderOnly }) => (leaderOnly ? "leadership" : "replica")],
                ["From", ({ from }) => nodeName(from)],
                ["To", ({ to }) => nodeName(to)],
                ["Reason", ({ reason }) => reason, "wide"],
              ]}
            />
          </>
        )}
      </Show>
    </Dialog>
  );
}
