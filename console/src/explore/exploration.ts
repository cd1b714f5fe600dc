// An exploration: a question that the Explore page turns into SQL. Links and saved queries hold it as JSON.
import { UNITS, type Unit } from "../values/calendar";
import { asBoolean, asList, asObject, asOption, asString } from "../values/shape";

export const KINDS = ["Trend", "Totals", "Funnel", "Retention", "Experiment"] as const;
export const OPERATORS = ["is", "is not", "contains", ">", ">=", "<", "<=", "is set", "is not set"] as const;
export const TREND_AGGREGATES = ["Events", "Players", "Events per player", "Sum", "Average", "Maximum"] as const;
export const METRIC_AGGREGATES = ["Conversion", "Events", "Sum"] as const;
export const COHORT_UNITS = ["day", "week", "month"] as const;
/** The empty window has no limit. */
export const WINDOWS = ["", "10 minutes", "1 hour", "1 day", "3 days", "7 days", "14 days", "30 days"] as const;

export const FILTERS_MAX = 16;
export const SERIES_MAX = 8;
/** The number of groups that totals name. */
export const TOTALS_MAX = 50;
export const STEPS_MAX = 32;
/** The limit on the variants of an experiment, and on its metrics. */
export const VARIANTS_MAX = 16;
export const PERIODS_MAX = 90;

/** `event:NAME` is a column of `events`, `cell:NAME` one of `players`, and `dimension:NAME` one of the game metrics. */
export type FieldId = string;

export interface Filter {
  field: FieldId;
  operator: (typeof OPERATORS)[number];
  value: string;
}

/** Selects events. The empty type matches all. */
export interface Step {
  type: string;
  filters: Filter[];
}

export interface Measure<Aggregate> extends Step {
  aggregate: Aggregate;
  /** The operand of an aggregate that has one. */
  field: FieldId;
}
export type Series = Measure<(typeof TREND_AGGREGATES)[number]>;
export type Metric = Measure<(typeof METRIC_AGGREGATES)[number]>;
type Within = (typeof WINDOWS)[number];

export interface Trend {
  kind: "Trend";
  series: Series[];
  unit: Unit;
  bars: boolean;
}

export interface Totals {
  kind: "Totals";
  series: Series[];
}

export interface Funnel {
  kind: "Funnel";
  steps: Step[];
  within: Within;
}

export interface Retention {
  kind: "Retention";
  start: Step;
  returning: Step;
  unit: (typeof COHORT_UNITS)[number];
  /** The last period, as the user typed it. */
  periods: string;
  /** A return also counts for the periods before it. */
  unbounded: boolean;
  /** Omits the players who had a start event before the range. */
  newOnly: boolean;
}

export interface Variant {
  value: string;
  weight: string;
}

export interface Experiment {
  kind: "Experiment";
  exposure: Step;
  field: FieldId;
  /** The first is the control. */
  variants: Variant[];
  metrics: Metric[];
  within: Within;
}

export type Analysis = Trend | Totals | Funnel | Retention | Experiment;

export interface Exploration {
  analysis: Analysis;
  filters: Filter[];
  /** Empty without a breakdown. */
  breakdown: FieldId;
  /** Reads only the events that the game metrics count as activity. */
  activityOnly: boolean;
}

export const ANY_EVENT: Step = { type: "", filters: [] };
export const NEW_FILTER: Filter = { field: "", operator: "is", value: "" };
export const NEW_SERIES: Series = { ...ANY_EVENT, aggregate: "Events", field: "" };
export const NEW_METRIC: Metric = { ...ANY_EVENT, aggregate: "Conversion", field: "" };
export const NEW_VARIANT: Variant = { value: "", weight: "1" };

export const NEW_ANALYSES: Record<Analysis["kind"], Analysis> = {
  Trend: { kind: "Trend", series: [NEW_SERIES], unit: "day", bars: false },
  Totals: { kind: "Totals", series: [NEW_SERIES] },
  Funnel: { kind: "Funnel", steps: [ANY_EVENT, ANY_EVENT], within: "7 days" },
  Retention: {
    kind: "Retention",
    start: ANY_EVENT,
    returning: ANY_EVENT,
    unit: "day",
    periods: "7",
    unbounded: false,
    newOnly: true,
  },
  Experiment: {
    kind: "Experiment",
    exposure: ANY_EVENT,
    field: "",
    variants: [NEW_VARIANT, NEW_VARIANT],
    metrics: [NEW_METRIC],
    within: "",
  },
};

export const NEW_EXPLORATION: Exploration = {
  analysis: NEW_ANALYSES.Trend,
  filters: [],
  breakdown: "",
  activityOnly: false,
};

export const hasOperand = (aggregate: Series["aggregate"] | Metric["aggregate"]): boolean =>
  aggregate === "Sum" || aggregate === "Average" || aggregate === "Maximum";

export const hasValue = ({ operator }: Filter): boolean => !operator.endsWith("set");

function toFilter(source: unknown): Filter {
  const { field, operator, value } = asObject(source, "filter");
  return {
    field: asString(field, "field"),
    operator: asOption(operator, "operator", OPERATORS),
    value: asString(value, "value"),
  };
}

function toStep(source: unknown): Step {
  const { type, filters } = asObject(source, "event");
  return { type: asString(type, "type"), filters: asList(filters, "filters", FILTERS_MAX, toFilter) };
}

function toMeasure<T extends string>(source: unknown, aggregates: readonly T[]): Measure<T> {
  const { aggregate, field } = asObject(source, "measure");
  return {
    ...toStep(source),
    aggregate: asOption(aggregate, "aggregate", aggregates),
    field: asString(field, "field"),
  };
}

function toVariant(source: unknown): Variant {
  const { value, weight } = asObject(source, "variant");
  return { value: asString(value, "value"), weight: asString(weight, "weight") };
}

function toAnalysis(source: unknown): Analysis {
  const given = asObject(source, "analysis");
  const kind = asOption(given.kind, "kind", KINDS);
  const series = (): Series[] =>
    asList(given.series, "series", SERIES_MAX, (item) => toMeasure(item, TREND_AGGREGATES));
  switch (kind) {
    case "Trend":
      return {
        kind,
        series: series(),
        unit: asOption(given.unit, "unit", UNITS),
        bars: asBoolean(given.bars, "bars"),
      };
    case "Totals":
      return { kind, series: series() };
    case "Funnel":
      return {
        kind,
        steps: asList(given.steps, "steps", STEPS_MAX, toStep),
        within: asOption(given.within, "within", WINDOWS),
      };
    case "Retention":
      return {
        kind,
        start: toStep(given.start),
        returning: toStep(given.returning),
        unit: asOption(given.unit, "unit", COHORT_UNITS),
        periods: asString(given.periods, "periods"),
        unbounded: asBoolean(given.unbounded, "unbounded"),
        newOnly: asBoolean(given.newOnly, "newOnly"),
      };
    case "Experiment":
      return {
        kind,
        exposure: toStep(given.exposure),
        field: asString(given.field, "field"),
        variants: asList(given.variants, "variants", VARIANTS_MAX, toVariant),
        metrics: asList(given.metrics, "metrics", VARIANTS_MAX, (item) => toMeasure(item, METRIC_AGGREGATES)),
        within: asOption(given.within, "within", WINDOWS),
      };
  }
}

/** Validates parsed JSON. Afterwards, only the free texts can have arbitrary values. */
export function toExploration(source: unknown): Exploration {
  const { analysis, filters, breakdown, activityOnly } = asObject(source, "exploration");
  return {
    analysis: toAnalysis(analysis),
    filters: asList(filters, "filters", FILTERS_MAX, toFilter),
    breakdown: asString(breakdown, "breakdown"),
    activityOnly: asBoolean(activityOnly, "activityOnly"),
  };
}
