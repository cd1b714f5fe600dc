// The map of event positions.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { sql } from "../api/game";
import { usePeriod, type Period } from "../state/range";
import { usePoll } from "../state/requests";
import { setParams, type PageProps, type Params } from "../state/route";
import { Checkbox, Select } from "../ui/controls";
import { HeatMap, HeatScale, peakOf, type HeatCell } from "../ui/heatmap";
import { Empty, PageHeader, Panel, Show } from "../ui/panel";
import { RangePicker, ShiftNotice } from "../ui/range";
import { Table } from "../ui/table";
import { counted, number } from "../values/format";
import { isNumeric } from "../values/sql";
import { loadDensity, type Axis, type Density } from "./density";

const edge = ({ first, width }: Axis, cell: number): number => Number(((first + cell) * width).toPrecision(14));
const extent = (axis: Axis, cell: number): string => `${edge(axis, cell)} to ${edge(axis, cell + 1)}`;
const ticks = (axis: Axis): VNode[] => [0, 0.5, 1].map((share) => <span>{edge(axis, share * axis.cells)}</span>);

function Grid({ x, y, cells }: NonNullable<Density["grid"]>): VNode {
  const [hovered, setHovered] = useState<HeatCell>();
  const describe = ({ row, column, value }: HeatCell): string =>
    `${counted(value, "event")} at ${extent(x, column)}, ${extent(y, y.cells - 1 - row)}`;
  return (
    <>
      <div class="axes map">
        <div class="y-axis">{ticks(y).reverse()}</div>
        <HeatMap label="Event density" columns={x.cells} rows={y.cells} cells={cells} hover={setHovered} />
        <div class="x-axis">{ticks(x)}</div>
      </div>
      <div class="row">
        <span class="grow">
          {hovered
            ? describe(hovered)
            : counted(
                cells.reduce((sum, { value }) => sum + value, 0),
                "event",
              )}
        </span>
        <HeatScale peak={peakOf(cells)} unit="per cell" />
      </div>
    </>
  );
}

function Explorer({
  game,
  params,
  period,
  names,
}: {
  game: string;
  params: Params;
  period: Period;
  names: string[];
}): VNode {
  const guess = (pattern: RegExp, fallback?: string): string =>
    names.find((name) => pattern.test(name)) ?? fallback ?? "";
  const { x = guess(/(^|[_.])x$/i, names[0]), y = guess(/(^|[_.])[yz]$/i, names[1]), type = "" } = params;
  const includesOutliers = params.outliers === "yes";
  const density = usePoll(JSON.stringify([x, y, type, includesOutliers, period.key]), (signal) =>
    loadDensity(game, { x, y, type, range: period.range, includesOutliers }, signal),
  );
  const { types = [], outliers = 0 } = density.data ?? {};
  return (
    <div class="grid">
      <Panel span={8} title="Positions" note={outliers ? `The map omits ${counted(outliers, "distant event")}.` : ""}>
        <Show of={density}>
          {({ grid }) =>
            grid ? (
              <Grid {...grid} />
            ) : (
              !outliers && (
                <Empty>
                  No matching event in the range has both {x} and {y}.
                </Empty>
              )
            )
          }
        </Show>
      </Panel>
      <Panel span={4} title="Selection" note="Any two numeric properties can be the axes.">
        <Select label="Horizontal axis" options={names} value={x} set={(name) => setParams({ x: name })} />
        <Select label="Vertical axis" options={names} value={y} set={(name) => setParams({ y: name })} />
        <Select
          label="Event type"
          options={["", ...types.map(({ name }) => name)]}
          value={type}
          set={(name) => setParams({ type: name })}
        />
        <Checkbox
          label="Include distant events"
          value={includesOutliers}
          set={(isOn) => setParams({ outliers: isOn ? "yes" : "" })}
        />
        {types.length > 0 && (
          <Table
            rows={types}
            columns={[
              ["Type", ({ name }) => name],
              ["Events with both", ({ events }) => number(events), "numeric"],
            ]}
          />
        )}
      </Panel>
    </div>
  );
}

export function MapPage({ game, params }: PageProps): VNode {
  const { range = "24h" } = params;
  const period = usePeriod(game, range);
  const schema = usePoll(game, (signal) => sql(game, "SELECT * FROM events LIMIT 0", signal), { everyMs: 15_000 });
  return (
    <>
      <PageHeader title="Event map">
        <RangePicker choice={range} period={period.data} />
      </PageHeader>
      <Show of={schema}>
        {({ columns }) => {
          const names = columns.filter((column) => isNumeric(column) && column.name !== "seq").map(({ name }) => name);
          if (names.length < 2)
            return (
              <div class="panel">
                <Empty>
                  A map needs events with two numeric properties, such as <code>{'{"x": 12.5, "y": 40}'}</code>.
                </Empty>
              </div>
            );
          return (
            <Show of={period}>
              {(shown) => (
                <>
                  <ShiftNotice period={shown} />
                  <Explorer game={game} params={params} period={shown} names={names} />
                </>
              )}
            </Show>
          );
        }}
      </Show>
    </>
  );
}
