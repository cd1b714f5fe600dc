// Turns the nodes' samples into chart data.
import type { NodeUsage, UsageSample } from "../generated/admin_pb";
import { Exact, type Json } from "../values/json";
import type { Result } from "../values/sql";
import { secondText } from "../values/time";
import { nodeName } from "./status";

/** A chart has this many colours. */
export const CHARTED_NODES_MAX = 8;

/** Returns a sample's value in the chart's unit, or undefined if it has none. */
export type Measure = (sample: UsageSample, node: NodeUsage) => number | undefined;

export const cpuPercent: Measure = ({ cpuMillicores }, { cpus }) => Number(cpuMillicores) / 10 / cpus;
export const memoryMebibytes: Measure = ({ memoryBytes }) => Number(memoryBytes) / 2 ** 20;
export const latencyMs =
  (requests: "data" | "sql", percentile: "p50" | "p99"): Measure =>
  (sample) => {
    const summary = sample[requests];
    return summary && Number(summary[`${percentile}Us`]) / 1000;
  };

/** Returns a row per time and a column per node. Of too many nodes, it keeps those with the highest peaks. */
export function usageTable(nodes: NodeUsage[], measure: Measure): Result {
  const series = nodes
    .map((node) => {
      const points = new Map<number, number>();
      for (const sample of node.samples) {
        const value = measure(sample, node);
        if (value !== undefined) points.set(Number(sample.timeMs), value);
      }
      return { id: node.node, points, peak: Math.max(0, ...points.values()) };
    })
    .sort((a, b) => b.peak - a.peak)
    .slice(0, CHARTED_NODES_MAX)
    .sort((a, b) => Number(a.id - b.id));

  const times = [...new Set(series.flatMap(({ points }) => [...points.keys()]))].sort((a, b) => a - b);
  const cell = (value?: number): Json => (value === undefined ? null : new Exact(String(value)));
  return {
    statement: "",
    columns: [
      { name: "time", type: "timestamp" },
      ...series.map(({ id }) => ({ name: nodeName(id), type: "numeric" })),
    ],
    rows: times.map((ms) => [secondText(ms), ...series.map(({ points }) => cell(points.get(ms)))]),
  };
}
