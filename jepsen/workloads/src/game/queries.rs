//! The queries of derived data, each beside the result that the model gives for it.
//!
//! A result is a list of rows in any order, and a row is the text of its columns, separated by spaces.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    definitions::{BOARDS, FAMILY, ROLLUPS, STATE_INDEX},
    draw::VALUE_MAX,
    model::{Event, Model, ROLLBACK_TYPE},
    observe::event_number,
};
use crate::{Failure, session::Session};

const HOUR_S: i64 = 3_600;
const DAY_S: i64 = 86_400;
/// The default of the game metrics.
const SESSION_GAP_MS: i64 = 30 * 60_000;
/// Completes a condition on a time that excludes the events of rollbacks, whose times the model lacks.
const IS_DATED: &str = "< '2025-01-01'";
/// The number of rows of each side that a difference shows.
const SHOWN_ROWS_MAX: usize = 6;

#[derive(Clone, Copy, Debug)]
pub(super) enum Query {
    Count,
    TypeTotals,
    PlayerTotals,
    ScannedTotals,
    Timeline,
    HourlyRollup,
    DailyRollup,
    PlayerRollup,
    ExtremesRollup,
    PurchasesRollup,
    WatchedRollup,
    Verify,
    DailyPlayers,
    DailyRevenue,
    Sessions,
    DailySessions,
    PropertyIndex,
    Cells,
    StateIndex,
    Ranks,
    Copied,
    Undeclared,
}

#[derive(Debug)]
pub(super) enum Request {
    /// SQL that the planner may rewrite to read rollups.
    Sql(String),
    /// SQL that scans the events.
    Scan(String),
    /// The numbers of a player's events, in order.
    Timeline(String),
    /// The players whose gold is at least this.
    GoldFrom(i64),
}

impl Query {
    pub(super) const ALL: [Self; 22] = [
        Self::Count,
        Self::TypeTotals,
        Self::PlayerTotals,
        Self::ScannedTotals,
        Self::Timeline,
        Self::HourlyRollup,
        Self::DailyRollup,
        Self::PlayerRollup,
        Self::ExtremesRollup,
        Self::PurchasesRollup,
        Self::WatchedRollup,
        Self::Verify,
        Self::DailyPlayers,
        Self::DailyRevenue,
        Self::Sessions,
        Self::DailySessions,
        Self::PropertyIndex,
        Self::Cells,
        Self::StateIndex,
        Self::Ranks,
        Self::Copied,
        Self::Undeclared,
    ];

    /// Returns the request and its expected rows. A query about one id is about `id`.
    pub(super) fn prepare(self, model: &Model, id: &str) -> (Request, Vec<String>) {
        let dated: Vec<&Event> = model.data.events.values().filter(|event| event.event_type != ROLLBACK_TYPE).collect();
        let purchases = select(&dated, |event| event.event_type == "purchase");
        match self {
            Self::Count => {
                (Request::Sql("SELECT count(*) FROM events".to_owned()), vec![model.data.events.len().to_string()])
            }
            Self::TypeTotals => {
                (Request::Sql(totals_by("event_type")), group(&dated, |event| event.event_type.clone(), totals))
            }
            Self::PlayerTotals => (Request::Sql(totals_by("player_id")), group(&dated, owner, totals)),
            Self::ScannedTotals => (Request::Scan(totals_by("player_id")), group(&dated, owner, totals)),
            Self::Timeline => {
                let owned = model.data.events.iter().filter(|(_, event)| event.owner == id);
                let ordered: BTreeSet<(i64, u64)> = owned.map(|(number, event)| (event.time_ms, *number)).collect();
                (Request::Timeline(id.to_owned()), with_positions(ordered.into_iter().map(|(_, number)| number)))
            }
            Self::HourlyRollup => (
                rollup("by_type", "event_type, events, total"),
                group(&dated, |event| format!("{} {}", bucket(event, HOUR_S), event.event_type), totals),
            ),
            Self::DailyRollup => (
                rollup("by_type_1d", "event_type, events, total"),
                group(&dated, |event| format!("{} {}", day(event), event.event_type), totals),
            ),
            Self::PlayerRollup => (
                rollup("by_player", "player_id, events, total"),
                group(&dated, |event| format!("{} {}", day(event), event.owner), totals),
            ),
            Self::ExtremesRollup => (rollup("extremes", "lowest, highest, players"), group(&dated, day, extremes)),
            Self::PurchasesRollup => (rollup("purchases", "events, total"), group(&purchases, day, totals)),
            Self::WatchedRollup => {
                let watched = select(&dated, |event| event.owner == model.watched);
                (rollup("watched", "events, total"), group(&watched, day, totals))
            }
            Self::Verify => {
                let mut sql = Vec::new();
                let mut rows = Vec::new();
                for table in ROLLUPS.map(|(name, _)| name).into_iter().chain(["watched", "player_facts"]) {
                    sql.push(format!("SELECT '{table}', different FROM verify_rollup('{table}')"));
                    rows.push(format!("{table} 0"));
                }
                (Request::Sql(sql.join("; ")), rows)
            }
            Self::DailyPlayers => (metric("players FROM daily_players"), group(&dated, day, players)),
            Self::DailyRevenue => (
                metric("cast(revenue AS bigint), payers FROM daily_revenue WHERE revenue > 0"),
                group(&purchases, day, |events| format!("{} {}", sum(events), players(events))),
            ),
            Self::Sessions => (
                Request::Sql("SELECT player_id, count(*) FROM sessions GROUP BY 1".to_owned()),
                group(&session_starts(&dated), owner, count),
            ),
            Self::DailySessions => (metric("sessions FROM daily_sessions"), group(&session_starts(&dated), day, count)),
            Self::PropertyIndex => {
                let sql =
                    format!("SELECT player_id, count(*), sum(amount) FROM events WHERE sender = '{id}' GROUP BY 1");
                (Request::Scan(sql), group(&select(&dated, |event| event.sender == id), owner, totals))
            }
            Self::Cells => {
                let mut rows = Vec::new();
                for (player, row) in &model.data.rows {
                    rows.extend(row.cells.iter().map(|(cell, value)| format!("{player} {cell} {value}")));
                }
                (Request::Sql(format!("SELECT player_id, qualifier, value FROM state WHERE family = '{FAMILY}'")), rows)
            }
            Self::StateIndex => {
                let lowest = VALUE_MAX / 4;
                let mut rows = Vec::new();
                for (player, row) in &model.data.rows {
                    if row.cells.get("gold").is_some_and(|gold| *gold >= lowest) {
                        rows.push(player.clone());
                    }
                }
                (Request::GoldFrom(lowest), rows)
            }
            Self::Copied => {
                let forgotten = model.absent_player().unwrap_or_default();
                (Request::Sql(format!("SELECT player_id FROM copied WHERE player_id = '{forgotten}'")), Vec::new())
            }
            // Without any event, the property may have no column.
            Self::Undeclared if dated.is_empty() => Self::Count.prepare(model, id),
            Self::Undeclared => {
                let sql = "SELECT pg_typeof(undeclared)::text, count(undeclared) FROM events GROUP BY 1";
                (Request::Scan(sql.to_owned()), vec![format!("bigint {}", dated.len())])
            }
            // The rows have no players, because the order of equal scores depends on commit times.
            Self::Ranks => {
                let mut rows = Vec::new();
                for (board, _) in BOARDS {
                    let entries = model.data.rows.values().filter_map(|row| row.entries.get(board).copied());
                    let mut scores: Vec<i64> = entries.collect();
                    scores.sort_unstable();
                    for (index, score) in scores.iter().rev().enumerate() {
                        rows.push(format!("{board} {} {score}", index + 1));
                    }
                }
                (Request::Sql("SELECT leaderboard, rank, score_int FROM leaderboards".to_owned()), rows)
            }
        }
    }
}

impl Request {
    /// Runs the request, and describes how its rows differ from `expected`, if they do.
    pub(super) async fn compare(
        &self,
        session: &mut Session,
        game: &str,
        expected: &[String],
    ) -> Result<Option<String>, Failure> {
        let mut unexpected = self.run(session, game).await?;
        let mut missing = Vec::new();
        unexpected.sort();
        for row in expected {
            match unexpected.binary_search(row) {
                Ok(index) => {
                    unexpected.remove(index);
                }
                Err(_) => missing.push(row),
            }
        }
        if missing.is_empty() && unexpected.is_empty() {
            return Ok(None);
        }
        missing.truncate(SHOWN_ROWS_MAX);
        unexpected.truncate(SHOWN_ROWS_MAX);
        Ok(Some(format!("returns the rows {unexpected:?} instead of {missing:?}")))
    }

    async fn run(&self, session: &mut Session, game: &str) -> Result<Vec<String>, Failure> {
        let sql = match self {
            Self::Sql(sql) => format!("SET galoo.rewrite = on; {sql}"),
            Self::Scan(sql) => format!("SET galoo.rewrite = off; {sql}"),
            Self::Timeline(player) => {
                let scan = session.client().await?.game(game).scan().player(player);
                let events = scan.all().await?;
                // A scan orders the events of one millisecond by their sequence numbers, which an update changes.
                let mut numbers = Vec::new();
                for of_ms in events.chunk_by(|event, next| event.time_ms == next.time_ms) {
                    let first = numbers.len();
                    for event in of_ms {
                        numbers.push(event_number(&event.properties.parse::<Value>()?));
                    }
                    numbers[first..].sort_unstable();
                }
                return Ok(with_positions(numbers.into_iter()));
            }
            Self::GoldFrom(lowest) => {
                let query = session.client().await?.game(game).index(STATE_INDEX).at_least(*lowest);
                let page = query.page().await?;
                return Ok(page.entries.into_iter().map(|entry| entry.player_id).collect());
            }
        };
        let rows = session.query(&sql).await?;
        Ok(rows.iter().map(|row| row_text(row)).collect())
    }
}

fn row_text(row: &[Option<String>]) -> String {
    row.iter().map(|column| column.as_deref().unwrap_or("NULL")).collect::<Vec<_>>().join(" ")
}

fn with_positions(numbers: impl Iterator<Item = u64>) -> Vec<String> {
    numbers.enumerate().map(|(position, number)| format!("{position}: event {number}")).collect()
}

fn totals_by(column: &str) -> String {
    format!("SELECT {column}, count(*), sum(amount) FROM events WHERE event_time {IS_DATED} GROUP BY 1")
}

/// Reads a rollup's bucket, in Unix seconds, and `columns`.
fn rollup(table: &str, columns: &str) -> Request {
    Request::Sql(format!(
        "SELECT cast(extract(epoch FROM bucket) AS bigint), {columns} FROM {table} WHERE bucket {IS_DATED}"
    ))
}

/// Reads a view's day, in Unix seconds, followed by the `rest` of the query. The metrics ignore rollbacks.
fn metric(rest: &str) -> Request {
    Request::Sql(format!("SELECT cast(extract(epoch FROM day) AS bigint), {rest}"))
}

fn select<'a>(events: &[&'a Event], condition: impl Fn(&Event) -> bool) -> Vec<&'a Event> {
    events.iter().copied().filter(|event| condition(event)).collect()
}

/// The model's `GROUP BY`.
fn group(events: &[&Event], key: impl Fn(&Event) -> String, aggregate: impl Fn(&[&Event]) -> String) -> Vec<String> {
    let mut groups: BTreeMap<String, Vec<&Event>> = BTreeMap::new();
    for &event in events {
        groups.entry(key(event)).or_default().push(event);
    }
    groups.iter().map(|(key, events)| format!("{key} {}", aggregate(events))).collect()
}

/// Returns the first event of each session: a login, or an event after a gap.
fn session_starts<'a>(events: &[&'a Event]) -> Vec<&'a Event> {
    let mut ordered = events.to_vec();
    // The sort is stable, so the events of one millisecond stay in order.
    ordered.sort_by_key(|event| event.time_ms);
    let mut last_times_ms: BTreeMap<&str, i64> = BTreeMap::new();
    let mut starts = Vec::new();
    for event in ordered {
        let last_ms = last_times_ms.insert(&event.owner, event.time_ms);
        if event.event_type == "login" || last_ms.is_none_or(|last_ms| event.time_ms - last_ms > SESSION_GAP_MS) {
            starts.push(event);
        }
    }
    starts
}

fn bucket(event: &Event, width_s: i64) -> i64 {
    event.time_ms / 1_000 / width_s * width_s
}

fn day(event: &Event) -> String {
    bucket(event, DAY_S).to_string()
}

fn owner(event: &Event) -> String {
    event.owner.clone()
}

fn count(events: &[&Event]) -> String {
    events.len().to_string()
}

fn sum(events: &[&Event]) -> i64 {
    events.iter().map(|event| event.amount).sum()
}

fn totals(events: &[&Event]) -> String {
    format!("{} {}", events.len(), sum(events))
}

fn players(events: &[&Event]) -> String {
    events.iter().map(|event| &event.owner).collect::<BTreeSet<_>>().len().to_string()
}

fn extremes(events: &[&Event]) -> String {
    let lowest = events.iter().map(|event| event.amount).min().unwrap_or(0);
    let highest = events.iter().map(|event| event.amount).max().unwrap_or(0);
    format!("{lowest} {highest} {}", players(events))
}
