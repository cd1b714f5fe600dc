// The game's definitions that generated statements depend on.
import { text } from "./json";
import { isExpression, type Result } from "./sql";

export const DIMENSIONS = ["country", "platform", "build", "campaign"] as const;
export type Dimension = (typeof DIMENSIONS)[number];

const PSEUDO_PLAYERS = "^anonymous-(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])$";

/** The options of the game metrics. */
export interface Settings {
  zone: string;
  currency?: string;
  /** The dimensions that are defined, each with its text as an expression over `events`. */
  dimensions: { name: Dimension; sql: string }[];
  /** The condition that an event is activity, and not from an excluded account. */
  activitySql?: string;
  /** The view `funnel` counts each player's best attempt instead of the first. */
  countsBestAttempt?: boolean;
}

/** The settings of a game without the view `game_metrics`. */
export const DEFAULT_SETTINGS: Settings = { zone: "UTC", dimensions: [] };

/** Reads the row of the view `game_metrics`. */
export function toSettings({ columns, rows: [row] }: Result): Settings {
  const option = (name: string): string | undefined =>
    text(row?.[columns.findIndex((column) => column.name === name)] ?? "") || undefined;
  // An analyst can replace the view, and the expression then runs with the role of the console's user.
  const expression = (name: string): string | undefined => {
    const sql = option(name);
    if (sql && !isExpression(sql)) throw new Error(`game_metrics.${name} is not an expression that only reads.`);
    return sql && `(${sql})`;
  };
  return {
    zone: option("time_zone") ?? "UTC",
    currency: option("currency"),
    dimensions: DIMENSIONS.flatMap((name) => {
      const sql = expression(`${name}_sql`);
      return sql ? { name, sql } : [];
    }),
    activitySql: expression("activity_sql"),
    countsBestAttempt: option("funnel_attempt") === "best",
  };
}

/**
 * Excludes entities, and the pseudo-players that hold events without a player, as the game metrics do. A prefix has no
 * character with a meaning in a SQL string or in a regular expression.
 */
export const isPlayer = (prefixes: string[]): string =>
  `player_id !~ '${[...prefixes.map((prefix) => `^${prefix}`), PSEUDO_PLAYERS].join("|")}'`;
