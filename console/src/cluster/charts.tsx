// The charts of the nodes' latency, CPU use and memory.
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { ActivityResponse, NodeUsage } from "../generated/admin_pb";
import type { Loaded } from "../state/requests";
import { Chart } from "../ui/chart";
import { Segments } from "../ui/controls";
import { Empty, Panel, Show } from "../ui/panel";
import { CHARTED_NODES_MAX, cpuPercent, latencyMs, memoryMebibytes, usageTable, type Measure } from "./usage";

const NO_SAMPLES = "The first sample is taken ten seconds after a node starts.";

interface Props {
  activity: Loaded<ActivityResponse>;
}

function NodeChart({ nodes, measure, empty }: { nodes: NodeUsage[]; measure: Measure; empty: string }): VNode {
  const result = useMemo(() => usageTable(nodes, measure), [nodes, measure]);
  if (!result.rows.length) return <Empty>{empty}</Empty>;
  return (
    <>
      <Chart result={result} />
      {nodes.length > CHARTED_NODES_MAX && (
        <p class="note">
          The {CHARTED_NODES_MAX} of {nodes.length} nodes with the highest peaks.
        </p>
      )}
    </>
  );
}

function Latency({
  activity,
  requests,
  ...text
}: Props & { requests: "data" | "sql"; title: string; note: string }): VNode {
  const [percentile, setPercentile] = useState<"p50" | "p99">("p99");
  const measure = useMemo(() => latencyMs(requests, percentile), [requests, percentile]);
  return (
    <Panel
      span={6}
      {...text}
      actions={<Segments label="Percentile" options={["p50", "p99"] as const} value={percentile} set={setPercentile} />}
    >
      <Show of={activity}>
        {({ nodes }) => <NodeChart nodes={nodes} measure={measure} empty="No recent requests." />}
      </Show>
    </Panel>
  );
}

export function UsageCharts({ activity }: Props): VNode {
  return (
    <div class="grid">
      <Latency
        activity={activity}
        requests="data"
        title="Request latency"
        note="Milliseconds per read or write of events and state, by the node that received it."
      />
      <Latency
        activity={activity}
        requests="sql"
        title="SQL latency"
        note="Milliseconds per query, including the console's."
      />
      <Panel span={6} title="CPU" note="Percent of the CPUs that each node may use.">
        <Show of={activity}>{({ nodes }) => <NodeChart nodes={nodes} measure={cpuPercent} empty={NO_SAMPLES} />}</Show>
      </Panel>
      <Panel span={6} title="Memory" note="MiB that each process holds, without the page cache.">
        <Show of={activity}>
          {({ nodes }) => <NodeChart nodes={nodes} measure={memoryMebibytes} empty={NO_SAMPLES} />}
        </Show>
      </Panel>
    </div>
  );
}
