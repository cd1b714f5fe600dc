// The lists from which the user chooses the overview's filters and breakdown.
import type { VNode } from "preact";
import { sql } from "../api/game";
import { overviewStalenessMs } from "../api/staleness";
import type { Period } from "../state/range";
import { usePoll } from "../state/requests";
import { setParams, type Params } from "../state/route";
import { Choice, plainOptions } from "../ui/choice";
import { groupName } from "../values/groups";
import { text } from "../values/json";
import type { Dimension, Settings } from "../values/metrics";
import { dimensionValues } from "./queries";
import { toParam } from "./segment";

interface Props {
  game: string;
  period: Period;
  params: Params;
}

function DimensionFilter({ game, period, params, name }: Props & { name: Dimension }): VNode {
  const load = (signal: AbortSignal) => sql(game, dimensionValues(period, name), signal, overviewStalenessMs());
  const values = usePoll(period.key, load, { everyMs: 60_000, expensive: true });
  const options = (values.data?.rows ?? []).map(([value]) => ({
    value: toParam(value === null ? null : text(value)),
    label: groupName(value),
  }));
  return (
    <Choice
      label={name.replace(/^./, (first) => first.toUpperCase())}
      options={[{ value: "", label: "All" }, ...options]}
      value={params[name] ?? ""}
      set={(value) => setParams({ [name]: value })}
    />
  );
}

export function SegmentBar({ settings, ...props }: Props & { settings: Settings }): VNode | null {
  const names = settings.dimensions.map(({ name }) => name);
  if (!names.length) return null;
  return (
    <div class="fields segment-bar">
      {names.map((name) => (
        <DimensionFilter key={name} {...props} name={name} />
      ))}
      <Choice
        label="Breakdown"
        options={plainOptions(["", ...names], "None")}
        value={props.params.by ?? ""}
        set={(by) => setParams({ by })}
      />
    </div>
  );
}
