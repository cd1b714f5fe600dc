// The game overview. Each panel loads on its own, and those that scan many rows start after the headline numbers.
import type { VNode } from "preact";
import { loadEntityPrefixes, loadMetrics, type Metrics } from "../api/definitions";
import { sql } from "../api/game";
import { overviewStalenessMs } from "../api/staleness";
import type { Schedule } from "../state/poll";
import { DEFAULT_RANGE, usePeriod, type Period } from "../state/range";
import { usePoll, type Loaded } from "../state/requests";
import type { PageProps, Params } from "../state/route";
import { Chart } from "../ui/chart";
import { PageHeader, Show, Warnings } from "../ui/panel";
import { QueryPanel } from "../ui/query-panel";
import { RangePicker, ShiftNotice } from "../ui/range";
import { TotalsTable } from "../ui/totals";
import { wholePeriods } from "../values/calendar";
import { money, number } from "../values/format";
import type { Json } from "../values/json";
import { DIMENSIONS } from "../values/metrics";
import type { Gaps } from "../values/plot";
import type { Result } from "../values/sql";
import { bucketWidthMs, DAY_MS, duration, floorTo, MINUTE_MS } from "../values/time";
import { previousDays, total } from "./figures";
import { Leaderboards, Ranking } from "./leaderboards";
import * as queries from "./queries";
import { toSegment } from "./segment";
import { SegmentBar } from "./segment-bar";
import { CreateMetrics, FirstEvent } from "./setup";
import { PlayerTiles, RecentTile, RevenueTiles, SessionTiles } from "./tiles";
import { Funnel, Levels, RetentionGrid } from "./views";

const LIVE: Schedule = { everyMs: 3000 };
const SLOW: Schedule = { everyMs: 15_000 };
const EXPENSIVE: Schedule = { ...SLOW, expensive: true };

const OPTIONS = { daily_revenue: "price", funnel: "funnel", levels: "level" };
/** A group has no row on a day without players. */
const ZERO_GAPS: Gaps = { times: [], isZeroWhenEmpty: () => true };

interface Props {
  game: string;
  params: Params;
  period: Period;
  metrics: Metrics;
}

function Panels({ game, params, period, metrics: { tables, settings } }: Props): VNode {
  const prefixes = usePoll(game, (signal) => loadEntityPrefixes(game, signal), SLOW);
  // Player counts wait for the prefixes, because they would otherwise include entities.
  const countsPlayers = Boolean(prefixes.data);
  const afterPrefixes = (loaded: Loaded<Result>): Loaded<Result> =>
    countsPlayers ? loaded : { ...loaded, error: prefixes.error };
  const has = (table: string): boolean => tables.includes("player_days") && tables.includes(table);
  const segment = toSegment(params, settings);
  const views = { hasSegments: has("daily_segments"), hasMinutes: has("daily_players") && has("metric_minutes") };
  const scope = { settings, segment, entityPrefixes: prefixes.data ?? [], ...views };
  const by = segment.breakdown?.name;
  const { range } = period;

  // A statement is not its own key, because the end of a preset range moves every minute.
  const key = JSON.stringify([period.key, segment]);
  const results: (Result | undefined)[] = [];
  const useQuery = (statement: string | false | undefined, schedule = LIVE, own = key): Loaded<Result> => {
    const load = (signal: AbortSignal): Promise<Result> => sql(game, statement || "", signal, overviewStalenessMs());
    const loaded = usePoll(statement ? own : null, load, schedule);
    results.push(loaded.data);
    return loaded;
  };
  const hasMetrics = has("daily_players");
  const hasRevenue = has("daily_revenue");
  const hasSessions = has("daily_sessions");
  const active = useQuery(hasMetrics && queries.active(range, scope));
  const online = afterPrefixes(useQuery(countsPlayers && queries.online(scope), LIVE, queries.online(scope)));
  const concurrent = afterPrefixes(useQuery(countsPlayers && queries.concurrent(period, scope)));
  const retention = useQuery(has("retention") && queries.retention(range, scope), SLOW);
  const revenue = useQuery(hasRevenue && queries.revenue(range, scope));
  const sessions = useQuery(hasSessions && queries.sessions(range), SLOW, period.key);
  const levels = useQuery(has("levels") && queries.LEVELS, SLOW, game);
  const items = useQuery(has("item_revenue") && queries.items(range), SLOW, period.key);
  const dailyByGroup = useQuery(by && queries.byDimension("players", by, range, scope), SLOW);
  const monthlyByGroup = useQuery(by && queries.byDimension("players_of_30_days", by, range, scope), SLOW);
  const revenueByGroup = useQuery(hasRevenue && by && queries.byDimension("revenue", by, range, scope), SLOW);
  const isDrawn = !hasMetrics || Boolean(active.data ?? active.error);
  // The previous period moves at midnight, and must then be read again to match the range.
  const previous = previousDays(range);
  const previousKey = `${key} ${previous.fromMs}`;
  const activeBefore = useQuery(isDrawn && hasMetrics && queries.active(previous, scope), SLOW, previousKey);
  const revenueBefore = useQuery(isDrawn && hasRevenue && queries.revenue(previous, scope), SLOW, previousKey);
  const sessionsBefore = useQuery(isDrawn && hasSessions && queries.sessions(previous), SLOW, previousKey);
  const events = useQuery(isDrawn && queries.events(period, scope), EXPENSIVE);
  const players = afterPrefixes(useQuery(countsPlayers && !hasMetrics && queries.players(period, scope), EXPENSIVE));
  const funnel = useQuery(isDrawn && has("funnel") && queries.FUNNEL, EXPENSIVE, game);
  const scores = useQuery(isDrawn && has("leaderboard") && queries.BEST_SCORES, EXPENSIVE, game);

  const bucketMs = bucketWidthMs(range);
  const utcNowMs = period.nowMs - period.offsetMs;
  const todayMs = floorTo(period.nowMs, DAY_MS);
  const isFiltered = segment.filters.length > 0;
  const perDay = `Per day in ${period.zone}.`;
  const groups = by ? ` By ${by}.` : "";
  const ofEvents = isFiltered ? " Only events that have the filters' values." : "";
  const ungrouped = by ? " Events without the value are in (none)." : "";
  const allTime = `All time; ignores the time range${isFiltered ? " and the filters" : ""}.`;
  const attempt = settings.countsBestAttempt ? "best attempt" : "first attempt, whereas Explore counts the best";
  const unconverted = total(4)(revenue.data?.rows ?? [], wholePeriods(range, "day"));
  const missing = Object.entries(OPTIONS).flatMap(([table, option]) => (has(table) ? [] : option));
  const amount = (value?: Json): string => money(value, settings.currency);
  const byGroup = (result: Result): VNode => <Chart result={result} gaps={ZERO_GAPS} unfinishedFromMs={todayMs} />;
  return (
    <>
      <div class="tiles">
        <RecentTile title="Online now" of={online} column={0} note="Active in the last 5 min" />
        {hasMetrics ? (
          <PlayerTiles period={period} of={active} previous={activeBefore} />
        ) : (
          <RecentTile title="Recent events" of={online} column={1} note="In the last 5 min" />
        )}
        {hasRevenue && (
          <RevenueTiles period={period} of={revenue} previous={revenueBefore} currency={settings.currency} />
        )}
        {hasSessions && (
          <SessionTiles period={period} of={sessions} previous={sessionsBefore} isFiltered={isFiltered} />
        )}
      </div>
      <Warnings of={results} />
      {unconverted > 0 && (
        <p class="notice warn">
          Purchases and refunds that are not in the revenue, because they have no price or exchange rate:{" "}
          {number(unconverted)}.
        </p>
      )}
      <div class="grid">
        <QueryPanel
          game={game}
          of={concurrent}
          title="Concurrent players"
          note={`Players with an event in each minute of the range's last hour, in UTC.${ofEvents}`}
        >
          {(result) => <Chart result={result} unfinishedFromMs={floorTo(utcNowMs, MINUTE_MS)} />}
        </QueryPanel>
        {by ? (
          <>
            <QueryPanel game={game} of={dailyByGroup} title="Daily active players" note={perDay + groups}>
              {byGroup}
            </QueryPanel>
            <QueryPanel
              game={game}
              of={monthlyByGroup}
              title="Monthly active players"
              note={`In the 30 days up to each day.${groups}`}
            >
              {byGroup}
            </QueryPanel>
          </>
        ) : (
          <QueryPanel
            game={game}
            of={hasMetrics ? active : players}
            title="Active players"
            note={hasMetrics ? `${perDay} Monthly covers the 30 days up to each day.` : `Per ${duration(bucketMs)}.`}
          >
            {(result) => (
              <Chart
                result={result}
                rightAxis="monthly"
                unfinishedFromMs={hasMetrics ? todayMs : floorTo(utcNowMs, bucketMs)}
              />
            )}
          </QueryPanel>
        )}
        {has("retention") && (
          <QueryPanel
            game={game}
            of={retention}
            title="Retention"
            note={`New players who were active exactly N days later. Blank until that day is over.${groups}`}
          >
            {(result) => <RetentionGrid result={result} breakdown={by} />}
          </QueryPanel>
        )}
        {hasRevenue && (
          <QueryPanel
            game={game}
            of={by ? revenueByGroup : revenue}
            title="Revenue"
            note={`${perDay} In ${settings.currency ?? "the unit of the price property"}.${groups}`}
          >
            {(result) => (
              <Chart
                bars={!by}
                result={by ? result : { ...result, columns: result.columns.slice(0, 2) }}
                gaps={ZERO_GAPS}
                unfinishedFromMs={todayMs}
                format={amount}
              />
            )}
          </QueryPanel>
        )}
        {hasSessions && (
          <QueryPanel
            game={game}
            of={sessions}
            title="Sessions and play time"
            note={`${perDay} A session counts on the day of its start${isFiltered ? "; ignores the filters" : ""}.`}
          >
            {(result) => <Chart result={result} rightAxis="hours" unfinishedFromMs={todayMs} />}
          </QueryPanel>
        )}
        <QueryPanel
          game={game}
          of={events}
          title="Events"
          note={`Per ${duration(bucketMs)}, in UTC.${ofEvents}${groups}${ungrouped}`}
        >
          {(result) => <Chart bars={!by} result={result} unfinishedFromMs={floorTo(utcNowMs, bucketMs)} />}
        </QueryPanel>
        {has("funnel") && (
          <QueryPanel game={game} of={funnel} title="Funnel" note={`Each player's ${attempt}. ${allTime}`}>
            {(result) => <Funnel {...result} />}
          </QueryPanel>
        )}
        {has("levels") && (
          <QueryPanel game={game} of={levels} title="Levels" note={`Up to 1,000 levels. ${allTime}`}>
            {(result) => <Levels {...result} />}
          </QueryPanel>
        )}
        {has("item_revenue") && (
          <QueryPanel
            game={game}
            of={items}
            title="Top items"
            note={`By revenue on the range's days${isFiltered ? "; ignores the filters" : ""}.`}
          >
            {(result) => <TotalsTable rows={result.rows} titles={["Item", "Revenue"]} format={amount} />}
          </QueryPanel>
        )}
        <Leaderboards game={game} />
        {has("leaderboard") && (
          <QueryPanel game={game} of={scores} title="Best scores" note={allTime}>
            {({ rows }) => <Ranking game={game} rows={rows} />}
          </QueryPanel>
        )}
      </div>
      {hasMetrics && missing.length > 0 && (
        <p class="note">
          These options of <code>ALTER GAME METRICS</code> add more panels: {missing.join(", ")}.
        </p>
      )}
      {hasMetrics && !settings.dimensions.length && (
        <p class="note">
          These options of <code>ALTER GAME METRICS</code> add filters and breakdowns: {DIMENSIONS.join(", ")}.
        </p>
      )}
    </>
  );
}

export function OverviewPage({ game, params, canAnalyze }: PageProps): VNode {
  const { range = DEFAULT_RANGE } = params;
  const metrics = usePoll(game, (signal) => loadMetrics(game, signal), SLOW);
  const period = usePeriod(game, range, { zone: metrics.data?.settings.zone, stalenessMs: overviewStalenessMs });
  return (
    <>
      <PageHeader title="Overview">
        <RangePicker choice={range} period={period.data} />
      </PageHeader>
      <Show of={period}>
        {(shown) => (
          <Show of={metrics}>
            {(defined) => {
              const hasMetrics = defined.tables.includes("daily_players");
              return (
                <>
                  <SegmentBar game={game} params={params} period={shown} settings={defined.settings} />
                  <ShiftNotice period={shown} />
                  {shown.latestMs === undefined ? (
                    <FirstEvent game={game} />
                  ) : (
                    <CreateMetrics game={game} isOffered={canAnalyze && !hasMetrics} done={metrics.refresh} />
                  )}
                  {/* Rollups outlive expired events. */}
                  {(shown.latestMs !== undefined || hasMetrics) && (
                    <Panels game={game} params={params} period={shown} metrics={defined} />
                  )}
                </>
              );
            }}
          </Show>
        )}
      </Show>
    </>
  );
}
