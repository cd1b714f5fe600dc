// The tables of nodes, shards and operations in progress, and the fault tolerance of the placement.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { admin } from "../api/rpc";
import type { NodeStatus, ShardStatus, StatusResponse } from "../generated/admin_pb";
import { NodeState } from "../generated/meta_pb";
import { Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Badge, Panel } from "../ui/panel";
import { Table } from "../ui/table";
import { bytes, counted, number, percent } from "../values/format";
import { DrainDialog, MoveDialog, SplitDialog } from "./plans";
import {
  isDiskFull,
  nodeName,
  nodeNames,
  shardBytes,
  shardHealth,
  singlePointsOfFailure,
  tokenPercent,
} from "./status";

interface Props {
  status: StatusResponse;
  refresh: () => void;
}

function NodeBadge(node: NodeStatus): VNode {
  const { reachable, state, slow } = node;
  if (state === NodeState.NODE_REMOVED) return <Badge>removed</Badge>;
  if (!reachable) return <Badge tone="bad">down</Badge>;
  if (isDiskFull(node)) return <Badge tone="bad">disk full</Badge>;
  if (state === NodeState.NODE_DRAINING) return <Badge tone="warn">draining</Badge>;
  return slow ? <Badge tone="warn">slow</Badge> : <Badge tone="good">up</Badge>;
}

export function Nodes({ status, refresh }: Props): VNode {
  const [draining, setDraining] = useState<NodeStatus>();
  return (
    <Panel title="Nodes">
      <Table
        rows={status.nodes}
        columns={[
          ["Node", ({ id }) => <b>{nodeName(id)}</b>],
          ["State", (node) => <NodeBadge {...node} />],
          ["Address", ({ grpcAddr }) => grpcAddr],
          ["Zone", ({ zone }) => zone || "–"],
          ["Replicas", ({ replicas }) => number(replicas), "numeric"],
          ["Leaders", ({ leads }) => number(leads), "numeric"],
          ["Lag (entries)", ({ reachable, lag }) => (reachable ? number(lag) : "–"), "numeric"],
          ["Log write", ({ logWriteUs }) => (logWriteUs ? `${number(Number(logWriteUs) / 1000)} ms` : "–"), "numeric"],
          ["Free disk", ({ reachable, bytesFree }) => (reachable ? bytes(bytesFree) : "–"), "numeric"],
          [
            "",
            (node) => (
              <button class="link" disabled={node.state !== NodeState.NODE_ACTIVE} onClick={() => setDraining(node)}>
                Drain…
              </button>
            ),
            "numeric",
          ],
        ]}
      />
      {draining && (
        <DrainDialog
          node={draining.id}
          replicas={draining.replicas}
          close={() => {
            setDraining(undefined);
            refresh();
          }}
        />
      )}
    </Panel>
  );
}

export function FaultTolerance({ metaVoters, placement }: StatusResponse): VNode {
  return (
    <Panel
      title="Fault tolerance"
      note="The loss of a single point of failure would make the meta group or a shard unavailable."
    >
      <p>Meta voters: {nodeNames(metaVoters) || "unknown"}</p>
      <p>Single points of failure: {placement ? singlePointsOfFailure(placement) : "unknown"}</p>
      {placement?.warnings.map((warning) => (
        <p class="notice warn">Warning: {warning}</p>
      ))}
    </Panel>
  );
}

export function Shards({ status, refresh }: Props): VNode {
  const [game, setGame] = useState("");
  const [dialog, setDialog] = useState<{ verb: string; id: bigint }>();
  const chosen = status.shards.find(({ shard }) => shard === dialog?.id);
  const close = (): void => {
    setDialog(undefined);
    refresh();
  };
  const health = (shard: ShardStatus): VNode => {
    const state = shardHealth(shard, status);
    return <Badge tone={state === "healthy" ? "good" : state === "under-replicated" ? "warn" : "bad"}>{state}</Badge>;
  };
  const actions = ({ shard, wanted, splittingOff, mergingInto }: ShardStatus): VNode[] =>
    ["Split", "Move"].map((verb) => (
      <button
        class="link"
        disabled={Boolean(wanted.length || splittingOff || mergingInto)}
        onClick={() => setDialog({ verb, id: shard })}
      >
        {verb}…
      </button>
    ));
  return (
    <Panel
      title="Shards"
      actions={
        <Select label="Of game" options={["", ...status.games.map(({ name }) => name)]} value={game} set={setGame} />
      }
    >
      <Table
        rows={status.shards.filter((shard) => !game || shard.game === game)}
        empty="The cluster has no games."
        columns={[
          ["Shard", ({ shard }) => <b>s{String(shard)}</b>],
          ["Game", (shard) => shard.game],
          ["State", health],
          ["Leader", ({ leader }) => (leader ? nodeName(leader) : "–")],
          ["Replicas", ({ voters }) => nodeNames(voters)],
          ["Raft group", ({ group }) => `s${group}`],
          ["Tokens", ({ start, end }) => percent(tokenPercent(start, end)), "numeric"],
          ["Events", ({ events, replicas }) => (replicas.length ? number(events) : "–"), "numeric"],
          ["Size", (shard) => (shard.replicas.length ? bytes(shardBytes(shard)) : "–"), "numeric"],
          ["", actions, "numeric"],
        ]}
      />
      {chosen &&
        (dialog?.verb === "Split" ? (
          <SplitDialog shard={chosen} close={close} />
        ) : (
          <MoveDialog shard={chosen} status={status} close={close} />
        ))}
    </Panel>
  );
}

interface Operation {
  name: string;
  detail: string;
  cancel: () => Promise<unknown>;
}

function* operations({ nodes, shards }: StatusResponse): Generator<Operation> {
  for (const { id, replicas } of nodes.filter(({ state }) => state === NodeState.NODE_DRAINING)) {
    yield {
      name: `Drain of n${id}`,
      detail: `${counted(replicas, "replica")} left`,
      cancel: () => admin.setNodeState({ node: id, state: NodeState.NODE_ACTIVE }),
    };
  }
  for (const { shard, voters, wanted, splittingOff, mergingInto } of shards) {
    if (splittingOff) {
      yield {
        name: `Split of s${shard}`,
        detail: `creating s${splittingOff}`,
        cancel: () => admin.cancelSplit({ shard }),
      };
    }
    if (mergingInto) {
      yield { name: `Merge of s${shard}`, detail: `into s${mergingInto}`, cancel: () => admin.cancelMerge({ shard }) };
    }
    if (wanted.length) {
      yield {
        name: `Move of s${shard}`,
        detail: `${nodeNames(voters)} → ${nodeNames(wanted)}`,
        cancel: () => admin.setReplicas({ shard, nodes: voters }),
      };
    }
  }
}

export function Operations({ status, refresh }: Props): VNode {
  const [stopping, setStopping] = useState("");
  const rows = [...operations(status)];
  const chosen = rows.find(({ name }) => name === stopping);
  return (
    <Panel span={6} title="Operations in progress">
      <Table
        rows={rows}
        empty="No split, move, merge or drain is running."
        columns={[
          ["Operation", ({ name }) => name],
          ["Detail", ({ detail }) => detail, "wide"],
          [
            "",
            ({ name }) => (
              <button class="link" onClick={() => setStopping(name)}>
                Stop…
              </button>
            ),
          ],
        ]}
      />
      {stopping && (
        <Dialog
          title={stopping}
          verb="Stop"
          close={() => setStopping("")}
          confirm={chosen && (() => chosen.cancel().then(refresh))}
        >
          <p>
            {chosen
              ? "Stops the operation. Replicas that have already moved stay where they are."
              : "The operation has ended."}
          </p>
        </Dialog>
      )}
    </Panel>
  );
}
