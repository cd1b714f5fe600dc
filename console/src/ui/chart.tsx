// Line and bar charts of SQL results.
import type { VNode } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { assignColours } from "../values/colours";
import { compact, number } from "../values/format";
import { approximate, type Json } from "../values/json";
import { toPlot, type Gaps, type Plot } from "../values/plot";
import type { Result } from "../values/sql";
import { DAY_MS, MINUTE_MS, timeText } from "../values/time";
import { Empty } from "./panel";

const CHARACTER_PX = 6.5;
// eslint-disable-next-line @typescript-eslint/no-unsafe-enum-assignment -- uPlot's enums do not exist at run time
const RIGHT_SIDE: uPlot.Axis.Side = 1;
const DAY = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric", timeZone: "UTC" });

/** All charts of a tab share the colours of their series. */
const rememberedColours = new Map<string, number>();

export const seriesColours = (names: string[]): string[] => assignColours(names, rememberedColours);

interface Style {
  bars?: boolean;
  /** The points at this time and later belong to periods that have not ended. */
  unfinishedFromMs?: number;
  /** The name of a series that has its own scale, on the right. */
  rightAxis?: string;
  /** Formats a value in the legend. */
  format?: (value?: Json) => string;
}

/** Returns the smallest distance between two points. */
function spacing({ xs, axis }: Plot): number {
  if (xs.length < 2) return axis === "time" ? DAY_MS : 1;
  return Math.min(...xs.slice(1).map((x, index) => x - (xs[index] ?? 0))) || 1;
}

function tick(plot: Plot, x: number, step: number, widthPx: number): string {
  if (plot.axis === "category") {
    const label = plot.labels[x] ?? "";
    const fitting = Math.floor(widthPx / CHARACTER_PX);
    return label.length > fitting ? `${label.slice(0, fitting - 1)}…` : label;
  }
  if (plot.axis === "number") return number(x);
  if (step >= 28 * DAY_MS) return timeText(x).slice(0, 7);
  return x % DAY_MS === 0 ? DAY.format(x) : timeText(x).slice(11, step < MINUTE_MS ? 19 : 16);
}

/** Draws the bars of a series beside those of the other series. */
function barPaths(plot: () => Plot, index: number): uPlot.Series.PathBuilder | undefined {
  const width = (): number => (0.76 * spacing(plot())) / plot().series.length;
  const starts = (): number[] => {
    const offset = (index - plot().series.length / 2) * width();
    return plot().xs.map((x) => x + offset);
  };
  // eslint-disable-next-line @typescript-eslint/no-unsafe-enum-assignment -- uPlot's enums do not exist at run time
  const unit: uPlot.Series.BarsPathBuilderFacetUnit = 1;
  return uPlot.paths.bars?.({ disp: { x0: { unit, values: starts }, size: { unit, values: () => [width()] } } });
}

function options(
  plot: () => Plot,
  colours: string[],
  { bars, rightAxis }: Style,
): Omit<uPlot.Options, "width" | "height"> {
  const { axis, series } = plot();
  const style = { stroke: "#7f889d", font: "11px system-ui, sans-serif", ticks: { show: false } };
  const extent = (): uPlot.Range.MinMax => {
    const { xs } = plot();
    const margin = bars || xs.length === 1 ? spacing(plot()) / 2 : 0;
    return [(xs[0] ?? 0) - margin, (xs.at(-1) ?? 0) + margin];
  };
  const values: uPlot.Scale = { range: (_chart, min, max) => [Math.min(0, min * 1.08), Math.max(0, max * 1.08) || 1] };
  const vertical: uPlot.Axis = { ...style, size: 46, values: (_chart, ticks) => ticks.map(compact) };
  const right = series.findIndex(({ name }) => name === rightAxis);
  const part = (index: number, isFinished: boolean): uPlot.Series => {
    const colour = colours[index] ?? "";
    const common = { scale: index === right ? "right" : "y", stroke: colour };
    if (bars) {
      const look = isFinished ? { fill: colour, width: 0 } : { fill: `${colour}33`, width: 1 };
      return { ...common, ...look, paths: barPaths(plot, index), points: { show: false } };
    }
    const line = { ...common, width: 2, spanGaps: true };
    if (!isFinished) return { ...line, dash: [4, 4], points: { size: 5, space: 30, fill: `${colour}33` } };
    const fill = series.length === 1 ? `${colour}22` : undefined;
    return { ...line, fill, points: { size: 5, space: 30, fill: colour } };
  };
  return {
    ms: 1,
    tzDate: (ms) => uPlot.tzDate(new Date(ms), "Etc/UTC"),
    padding: [8, right < 0 ? 18 : 0, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, ...(bars && { points: { show: false } }) },
    scales: {
      x: { time: axis === "time", range: extent },
      y: values,
      right: values,
    },
    axes: [
      {
        ...style,
        size: 24,
        // A shortened name says more than a bar without one.
        space: axis === "category" ? 44 : 70,
        grid: { show: false },
        ...(axis === "category" && { incrs: [1, 2, 5, 10, 20, 50, 100, 500, 1000, 5000, 20_000] }),
        values: (_chart, ticks, _axis, space, step) => ticks.map((x) => tick(plot(), x, step, space)),
      },
      { ...vertical, grid: { stroke: "#7f889d26", width: 1 } },
      {
        ...vertical,
        show: right >= 0,
        scale: "right",
        side: RIGHT_SIDE,
        stroke: colours[right],
        grid: { show: false },
      },
    ],
    // uPlot has one style per series, so each is drawn in two parts: the finished periods, and the others.
    series: [{}, ...series.flatMap((_, index) => [part(index, true), part(index, false)])],
  };
}

function Canvas({ plot, ...style }: Style & { plot: Plot }): VNode {
  const { bars, unfinishedFromMs = Infinity, rightAxis, format = number } = style;
  const element = useRef<HTMLDivElement>(null);
  const chart = useRef<uPlot>(undefined);
  const latest = useRef(plot);
  latest.current = plot;
  const [hovered, setHovered] = useState<number | null>();
  const [isolated, setIsolated] = useState<string>();
  const isShown = (name: string): boolean => name === isolated || !plot.series.some((each) => each.name === isolated);
  const names = plot.series.map(({ name }) => name);
  const colours = useMemo(() => seriesColours(names), [JSON.stringify(names)]);
  const finished = plot.xs.filter((x) => x < unfinishedFromMs).length;
  // The dashed part of a line starts at the last finished point.
  const dashedFrom = bars || finished === plot.xs.length ? finished : finished - 1;
  const data = (): uPlot.AlignedData => [
    plot.xs,
    ...plot.series.flatMap(({ name, values }) => {
      const between = (from: number, to: number): (number | null)[] =>
        values.map((value, index) => (isShown(name) && index >= from && index < to ? approximate(value) : null));
      return [between(0, finished), between(dashedFrom, Infinity)];
    }),
  ];
  useLayoutEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const size = (): { width: number; height: number } => ({ width: parent.clientWidth, height: parent.clientHeight });
    const hooks = { setCursor: [({ cursor }: uPlot) => setHovered(cursor.idx)] };
    const created = new uPlot({ ...options(() => latest.current, colours, style), ...size(), hooks }, data(), parent);
    chart.current = created;
    const observer = new ResizeObserver(() => created.setSize(size()));
    observer.observe(parent);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [bars, rightAxis, plot.axis, colours]);
  useLayoutEffect(() => chart.current?.setData(data()), [plot, isolated, finished]);
  const point = hovered ?? plot.xs.length - 1;
  return (
    <>
      <div class="chart" ref={element} role="img" aria-label={`Chart of ${names.join(", ")}`} />
      <div class="legend">
        <span>
          {plot.labels[point]}
          {point >= finished && " (in progress)"}
        </span>
        {plot.series.map(({ name, values }, index) => (
          <button
            title="Show only this series, or all again"
            aria-pressed={isShown(name)}
            onClick={() => setIsolated(name === isolated ? undefined : name)}
          >
            <i style={{ background: colours[index] }} />
            {name}
            {name === rightAxis && " (right axis)"} <b>{format(values[point])}</b>
          </button>
        ))}
      </div>
    </>
  );
}

export function Chart({ result, gaps, ...style }: Style & { result: Result; gaps?: Gaps }): VNode {
  const plot = useMemo(() => (result.rows.length ? toPlot(result, gaps) : "No data to draw."), [result.rows]);
  return typeof plot === "string" ? <Empty>{plot}</Empty> : <Canvas plot={plot} {...style} />;
}
