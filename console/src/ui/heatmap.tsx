// A grid of coloured cells, drawn with one canvas pixel per cell.
import type { VNode } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { number } from "../values/format";

export interface HeatCell {
  column: number;
  row: number;
  value: number;
}

/** The square root keeps quiet cells visible beside a hot spot. */
function heat(share: number): string {
  return `oklch(0.65 0.17 ${265 + 135 * share ** 2} / ${0.15 + 0.85 * Math.sqrt(share)})`;
}

export const peakOf = (cells: HeatCell[]): number => cells.reduce((peak, { value }) => Math.max(peak, value), 0);

interface Props {
  label: string;
  columns: number;
  rows: number;
  cells: HeatCell[];
  hover: (cell?: HeatCell) => void;
}

export function HeatMap({ label, columns, rows, cells, hover }: Props): VNode {
  const canvas = useRef<HTMLCanvasElement>(null);
  useLayoutEffect(() => {
    const context = canvas.current?.getContext("2d");
    if (!context) return;
    context.clearRect(0, 0, columns, rows);
    const peak = peakOf(cells);
    for (const { column, row, value } of cells.filter((cell) => cell.value > 0)) {
      context.fillStyle = heat(value / peak);
      context.fillRect(column, row, 1, 1);
    }
  }, [cells, columns, rows]);
  return (
    <div class="heatmap" style={{ "--rows": rows }}>
      <canvas
        ref={canvas}
        role="img"
        aria-label={label}
        width={columns}
        height={rows}
        onMouseLeave={() => hover()}
        onMouseMove={({ offsetX, offsetY, currentTarget }) => {
          const column = Math.floor((offsetX / currentTarget.clientWidth) * columns);
          const row = Math.floor((offsetY / currentTarget.clientHeight) * rows);
          hover(cells.find((cell) => cell.column === column && cell.row === row));
        }}
      />
    </div>
  );
}

export function HeatScale({ peak, unit }: { peak: number; unit: string }): VNode {
  const stops = Array.from({ length: 11 }, (_, step) => heat(step / 10)).join();
  return (
    <span class="row note">
      0<span class="scale" style={{ background: `linear-gradient(90deg,${stops})` }} />
      {number(peak)} {unit}
    </span>
  );
}
