// Line and bar charts of SQL results. The colours are readable on both themes.
import type { VNode } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { compact, number } from "../values/format";
import { approximate } from "../values/json";
import { toPlot, type Plot } from "../values/plot";
import type { Result } from "../values/sql";
import { DAY_MS, MINUTE_MS, timeText } from "../values/time";
import { Empty } from "./panel";

const COLOURS = ["#6870f5", "#14b09b", "#e8992c", "#e5578c", "#38a5e8", "#a468e0", "#84ad32", "#8b93a7"];
const CHARACTER_PX = 6.5;
const DAY = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric", timeZone: "UTC" });

const colour = (index: number): string => COLOURS[index] ?? "";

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

function options(plot: () => Plot, bars: boolean): Omit<uPlot.Options, "width" | "height"> {
  const { axis, series } = plot();
  const style = { stroke: "#7f889d", font: "11px system-ui, sans-serif", ticks: { show: false } };
  const extent = (): uPlot.Range.MinMax => {
    const { xs } = plot();
    const margin = bars || xs.length === 1 ? spacing(plot()) / 2 : 0;
    return [(xs[0] ?? 0) - margin, (xs.at(-1) ?? 0) + margin];
  };
  return {
    ms: 1,
    tzDate: (ms) => uPlot.tzDate(new Date(ms), "Etc/UTC"),
    padding: [8, 18, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, ...(bars && { points: { show: false } }) },
    scales: {
      x: { time: axis === "time", range: extent },
      y: { range: (_chart, min, max) => [Math.min(0, min * 1.08), Math.max(0, max * 1.08) || 1] },
    },
    axes: [
      {
        ...style,
        size: 24,
        space: 70,
        grid: { show: false },
        ...(axis === "category" && { incrs: [1, 2, 5, 10, 20, 50, 100, 500, 1000, 5000, 20_000] }),
        values: (_chart, ticks, _axis, space, step) => ticks.map((x) => tick(plot(), x, step, space)),
      },
      { ...style, size: 46, grid: { stroke: "#7f889d26", width: 1 }, values: (_chart, ticks) => ticks.map(compact) },
    ],
    series: [
      {},
      ...series.map((_, index): uPlot.Series =>
        bars
          ? { fill: colour(index), width: 0, paths: barPaths(plot, index), points: { show: false } }
          : {
              stroke: colour(index),
              width: 2,
              spanGaps: true,
              fill: index ? undefined : `${colour(0)}22`,
              points: { size: 5, space: 30, fill: colour(index) },
            },
      ),
    ],
  };
}

function Canvas({ plot, bars }: { plot: Plot; bars: boolean }): VNode {
  const element = useRef<HTMLDivElement>(null);
  const chart = useRef<uPlot>();
  const latest = useRef(plot);
  latest.current = plot;
  const [hovered, setHovered] = useState<number | null>();
  const [isolated, setIsolated] = useState<string>();
  const isShown = (name: string): boolean => name === isolated || !plot.series.some((each) => each.name === isolated);
  const data = (): uPlot.AlignedData => [
    plot.xs,
    ...plot.series.map(({ name, values }) => values.map((value) => (isShown(name) ? approximate(value) : null))),
  ];
  useLayoutEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const size = (): { width: number; height: number } => ({ width: parent.clientWidth, height: parent.clientHeight });
    const hooks = { setCursor: [({ cursor }: uPlot) => setHovered(cursor.idx)] };
    const created = new uPlot({ ...options(() => latest.current, bars), ...size(), hooks }, data(), parent);
    chart.current = created;
    const observer = new ResizeObserver(() => created.setSize(size()));
    observer.observe(parent);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [bars, plot.axis, plot.series.length]);
  useLayoutEffect(() => chart.current?.setData(data()), [plot, isolated]);
  const point = hovered ?? plot.xs.length - 1;
  return (
    <>
      <div
        class="chart"
        ref={element}
        role="img"
        aria-label={`Chart of ${plot.series.map(({ name }) => name).join(", ")}`}
      />
      <div class="legend">
        <span>{plot.labels[point]}</span>
        {plot.series.map(({ name, values }, index) => (
          <button
            title="Show only this series, or all again"
            aria-pressed={isShown(name)}
            onClick={() => setIsolated(name === isolated ? undefined : name)}
          >
            <i style={{ background: colour(index) }} />
            {name} <b>{number(values[point])}</b>
          </button>
        ))}
      </div>
    </>
  );
}

export function Chart({ result, bars = false }: { result: Result; bars?: boolean }): VNode {
  const plot = useMemo(() => (result.rows.length ? toPlot(result) : "No data to draw."), [result.rows]);
  return typeof plot === "string" ? <Empty>{plot}</Empty> : <Canvas plot={plot} bars={bars} />;
}
