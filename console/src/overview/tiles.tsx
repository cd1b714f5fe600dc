// The overview's headline numbers. The columns are those of the statements in queries.ts.
import type { VNode } from "preact";
import type { Period } from "../state/range";
import type { Loaded } from "../state/requests";
import { Tile } from "../ui/panel";
import { wholePeriods } from "../values/calendar";
import { money, number, percent } from "../values/format";
import { text } from "../values/json";
import type { Result } from "../values/sql";
import { duration, HOUR_MS } from "../values/time";
import { change, dailyAverage, finishedDays, latest, ratio, total, type Figure } from "./figures";

/** The rows of the range's days, and those of the previous period. */
interface Days {
  period: Period;
  of: Loaded<Result>;
  previous: Loaded<Result>;
}

interface Props extends Days {
  title: string;
  figure: Figure;
  note: string;
  format?: (value: number) => string;
  /** An unfinished day would lower an average, so it counts only if the range has no other day with activity. */
  isAverage?: boolean;
}

function Trend({ period, of, previous, figure }: Days & { figure: Figure }): VNode {
  if (!of.data || !previous.data) return <p class="trend">{previous.error ?? "…"}</p>;
  const by = change(figure, of.data.rows, previous.data.rows, period.range, period.nowMs);
  if (by === undefined) return <p class="trend">Nothing to compare with</p>;
  const { fromMs, toMs } = wholePeriods(period.range, "day");
  const [tone, arrow] = Math.abs(by) < 0.05 ? ["", ""] : by > 0 ? ["good", "▲ "] : ["bad", "▼ "];
  return (
    <p class={`trend ${tone}`} title="Compares the days that are over with the same days of the previous period.">
      <b>{arrow + percent(Math.abs(by))}</b> <span>vs. previous {duration(toMs - fromMs)}</span>
    </p>
  );
}

function Headline({ title, note, format = number, isAverage, ...trend }: Props): VNode {
  const { period, of, previous, figure } = trend;
  if (of.error || !of.data) return <Tile title={title} value="–" note={of.error ?? "Loading…"} />;
  const { rows } = of.data;
  if (!rows.length) return <Tile title={title} value="–" note="No activity in the range" />;
  const all = [...(previous.data?.rows ?? []), ...rows];
  const finished = isAverage ? figure(all, finishedDays(period.range, period.nowMs)) : NaN;
  const isToday = isAverage && Number.isNaN(finished);
  const value = Number.isNaN(finished) ? figure(rows, wholePeriods(period.range, "day")) : finished;
  return (
    <section class="panel tile" aria-label={title}>
      <h2>{title}</h2>
      <strong>{Number.isNaN(value) ? "–" : format(value)}</strong>
      <p class="note">{isToday ? "Today, in progress" : note}</p>
      <Trend {...trend} />
    </section>
  );
}

const totalNote = ({ range, nowMs }: Period): string =>
  wholePeriods(range, "day").toMs > nowMs ? "Including today" : "Total of the range";

/** Shows one column of the statement `online`. */
export function RecentTile({
  title,
  of,
  column,
  note,
}: {
  title: string;
  of: Loaded<Result>;
  column: number;
  note: string;
}): VNode {
  if (of.error || !of.data) return <Tile title={title} value="–" note={of.error ?? "Loading…"} />;
  return <Tile title={title} value={number(of.data.rows[0]?.[column])} note={note} />;
}

export function PlayerTiles(days: Days): VNode {
  const lastDay = text(days.of.data?.rows.at(-1)?.[0]).slice(0, 10);
  const rounded = (value: number): string => number(Number(value.toFixed(value < 100 ? 1 : 0)));
  return (
    <>
      <Headline
        {...days}
        isAverage
        title="Daily actives"
        figure={dailyAverage(1)}
        format={rounded}
        note="Per finished day"
      />
      <Headline {...days} title="Monthly actives" figure={latest(2)} note={`On ${lastDay}`} />
      <Headline {...days} title="New players" figure={total(3)} note={totalNote(days.period)} />
    </>
  );
}

export function RevenueTiles({ currency, ...days }: Days & { currency?: string }): VNode {
  const format = (value: number): string => money(value, currency);
  return (
    <>
      <Headline {...days} title="Total revenue" figure={total(1)} format={format} note={totalNote(days.period)} />
      <Headline {...days} isAverage title="ARPDAU" figure={ratio(1, 2)} format={format} note="Per finished day" />
    </>
  );
}

export function SessionTiles({ isFiltered, ...days }: Days & { isFiltered: boolean }): VNode {
  const hours = (value: number): string =>
    value < 1 ? duration(value * HOUR_MS) : `${number(value < 100 ? value : Math.round(value))} h`;
  const average = ratio(2, 1)(days.of.data?.rows ?? [], wholePeriods(days.period.range, "day"));
  const ignored = isFiltered ? "; ignores the filters" : "";
  return (
    <>
      <Headline {...days} title="Sessions" figure={total(1)} note={totalNote(days.period) + ignored} />
      <Headline
        {...days}
        title="Play time"
        figure={total(2)}
        format={hours}
        note={`${hours(average)} per session${ignored}`}
      />
    </>
  );
}
