// The form in which the user builds an exploration.
import type { VNode } from "preact";
import { Choice, plainOptions } from "../ui/choice";
import { Checkbox, Field } from "../ui/controls";
import { Panel } from "../ui/panel";
import { UNITS } from "../values/calendar";
import { GROUPS_MAX } from "../values/groups";
import {
  ANY_EVENT,
  COHORT_UNITS,
  hasOperand,
  METRIC_AGGREGATES,
  NEW_METRIC,
  NEW_SERIES,
  NEW_VARIANT,
  SERIES_MAX,
  STEPS_MAX,
  TOTALS_MAX,
  TREND_AGGREGATES,
  VARIANTS_MAX,
  WINDOWS,
  type Analysis,
  type Experiment,
  type Exploration,
  type Funnel,
  type Metric,
  type Retention,
  type Series,
  type Trend,
} from "./exploration";
import { FieldInput, FiltersInput, ListInput, StepInput, TypeSuggestions, ValueInput, type Input } from "./inputs";

const WINDOW_OPTIONS = plainOptions(WINDOWS, "No limit");
const FILTERED_EVENTS = {
  Trend: "every event",
  Totals: "every event",
  Funnel: "the first step",
  Retention: "the start event",
  Experiment: "the exposure",
};

/** Returns a function that connects an input to one member of `value`. */
function binder<T>({ value, set }: Input<T>) {
  return <K extends keyof T>(key: K) => ({
    value: value[key],
    set: (member: T[K]) => set({ ...value, [key]: member }),
  });
}

function MeasureInput<T extends Series | Metric>(props: Input<T> & { aggregates: readonly T["aggregate"][] }): VNode {
  const { source, value, set, aggregates } = props;
  return (
    <StepInput source={source} label="Event" value={value} set={set}>
      <div class="pairs">
        <Choice
          label="Measure"
          options={plainOptions(aggregates)}
          value={value.aggregate}
          set={(aggregate) => set({ ...value, aggregate })}
        />
        {hasOperand(value.aggregate) && (
          <FieldInput
            source={source}
            label="Of"
            offered="numbers"
            value={value.field}
            set={(field) => set({ ...value, field })}
          />
        )}
      </div>
    </StepInput>
  );
}

function SeriesInput({ source, ...list }: Input<Series[]>): VNode {
  return (
    <ListInput {...list} noun="series" added={NEW_SERIES} lengths={[1, SERIES_MAX]}>
      {(value, set) => <MeasureInput source={source} aggregates={TREND_AGGREGATES} value={value} set={set} />}
    </ListInput>
  );
}

function TrendForm(props: Input<Trend>): VNode {
  const bind = binder(props);
  return (
    <>
      <SeriesInput {...bind("series")} source={props.source} />
      <Choice {...bind("unit")} label="Interval" options={plainOptions(UNITS)} />
      <Checkbox {...bind("bars")} label="Draw bars" />
    </>
  );
}

function FunnelForm(props: Input<Funnel>): VNode {
  const bind = binder(props);
  return (
    <>
      <ListInput {...bind("steps")} noun="step" added={ANY_EVENT} lengths={[2, STEPS_MAX]}>
        {(value, set, index) => <StepInput source={props.source} label={`Step ${index + 1}`} value={value} set={set} />}
      </ListInput>
      <Choice {...bind("within")} label="Conversion window" options={WINDOW_OPTIONS} />
    </>
  );
}

function RetentionForm(props: Input<Retention>): VNode {
  const bind = binder(props);
  return (
    <>
      <StepInput {...bind("start")} source={props.source} label="Start event" />
      <StepInput {...bind("returning")} source={props.source} label="Return event" />
      <div class="pairs">
        <Choice {...bind("unit")} label="Period" options={plainOptions(COHORT_UNITS)} />
        <Field {...bind("periods")} label="Number of periods" type="number" />
      </div>
      <Checkbox {...bind("unbounded")} label="Also count a later return" />
      <Checkbox {...bind("newOnly")} label="Only new players (reads all earlier events)" />
    </>
  );
}

function ExperimentForm(props: Input<Experiment>): VNode {
  const { source } = props;
  const bind = binder(props);
  return (
    <>
      <StepInput {...bind("exposure")} source={source} label="Exposure event" />
      <FieldInput {...bind("field")} source={source} label="Variant property" offered="events" />
      <ListInput {...bind("variants")} noun="variant" added={NEW_VARIANT} lengths={[2, VARIANTS_MAX]}>
        {(variant, set, index) => (
          <div class="pairs">
            <ValueInput
              source={source}
              label={index ? `Variant ${index}` : "Control"}
              field={props.value.field}
              value={variant.value}
              set={(value) => set({ ...variant, value })}
            />
            <Field label="Planned share" value={variant.weight} set={(weight) => set({ ...variant, weight })} />
          </div>
        )}
      </ListInput>
      <ListInput {...bind("metrics")} noun="metric" added={NEW_METRIC} lengths={[1, VARIANTS_MAX]}>
        {(value, set) => <MeasureInput source={source} aggregates={METRIC_AGGREGATES} value={value} set={set} />}
      </ListInput>
      <Choice {...bind("within")} label="Window after the exposure" options={WINDOW_OPTIONS} />
    </>
  );
}

function AnalysisForm({ value, ...input }: Input<Analysis>): VNode {
  switch (value.kind) {
    case "Trend":
      return <TrendForm {...input} value={value} />;
    case "Totals":
      return <SeriesInput {...input} value={value.series} set={(series) => input.set({ ...value, series })} />;
    case "Funnel":
      return <FunnelForm {...input} value={value} />;
    case "Retention":
      return <RetentionForm {...input} value={value} />;
    case "Experiment":
      return <ExperimentForm {...input} value={value} />;
  }
}

export function ExplorationForm(props: Input<Exploration>): VNode {
  const { source, value } = props;
  const { kind } = value.analysis;
  const groupsMax = kind === "Totals" ? TOTALS_MAX : GROUPS_MAX;
  const bind = binder(props);
  return (
    <div class="stack question">
      <Panel title="Question">
        <AnalysisForm {...bind("analysis")} source={source} />
      </Panel>
      <Panel
        title="Segment"
        note={`Properties are read from ${FILTERED_EVENTS[kind]}. A breakdown names the ${groupsMax} largest groups.`}
      >
        <FiltersInput {...bind("filters")} source={source} noun="filter" offered="events and cells" />
        <FieldInput {...bind("breakdown")} source={source} label="Breakdown" offered="events and cells" empty="None" />
        {source.catalog.settings.activitySql && (
          <Checkbox {...bind("activityOnly")} label="Only activity, without test accounts" />
        )}
      </Panel>
      <TypeSuggestions source={source} />
    </div>
  );
}
