// The overview's filters and breakdown, which use the dimensions of the game metrics.
import type { Params } from "../state/route";
import type { Dimension, Settings } from "../values/metrics";
import { literal } from "../values/sql";

export interface Segment {
  /** `sql` is the dimension's expression over `events`. A null value selects the players without one. */
  filters: { name: Dimension; sql: string; value: string | null }[];
  breakdown?: Settings["dimensions"][number];
}

/** A filter's parameter is `none` or `is:VALUE`, because an empty parameter is no filter. */
export const toParam = (value: string | null): string => (value === null ? "none" : `is:${value}`);

/** Reads a segment from the address. Only the dimensions that the game defines count. */
export function toSegment(params: Params, { dimensions }: Settings): Segment {
  return {
    filters: dimensions.flatMap((dimension) => {
      const param = params[dimension.name];
      return param ? { ...dimension, value: param === "none" ? null : param.replace(/^is:/, "") } : [];
    }),
    breakdown: dimensions.find(({ name }) => name === params.by),
  };
}

/** Returns the filters as further conditions, each preceded by AND, over the views of segments or over `events`. */
export const andFilters = ({ filters }: Segment, over: "segments" | "events"): string =>
  filters
    .map(
      ({ name, sql, value }) =>
        ` AND ${over === "events" ? sql : name} ${value === null ? "IS NULL" : `= ${literal(value)}`}`,
    )
    .join("");
