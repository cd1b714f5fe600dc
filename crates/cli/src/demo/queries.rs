//! The demo's example SQL queries.

use std::net::SocketAddr;

use anyhow::{Context, anyhow};
use serde_json::json;
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::{
    GAME, ROLLUP,
    reporter::{Reporter, grouped},
};
use crate::Failure;

/// Rows of each query result in the human-readable output, which must fit one screen.
const ROWS_SHOWN: usize = 2;
/// Length in characters of the longest bar in the chart of events per hour.
const BAR_MAX: u64 = 40;
/// Event properties are truncated to this many characters.
const SHOWN_CHARACTERS_MAX: usize = 96;

/// Length of a timestamp's text up to the day, the minute and the millisecond.
const DAY: usize = 10;
const MINUTE: usize = 16;
const MILLISECOND: usize = 23;

/// A connection to a node over the Postgres protocol.
pub(super) struct Sql(tokio_postgres::Client);

impl Sql {
    pub(super) async fn connect(address: SocketAddr) -> Result<Self, Failure> {
        let mut config = tokio_postgres::Config::new();
        config.host(address.ip().to_string()).port(address.port()).dbname(GAME).user("galoo");
        let (client, connection) =
            config.connect(NoTls).await.map_err(|error| Failure::Unreachable(format!("{address}: {error}")))?;
        tokio::spawn(connection);
        Ok(Self(client))
    }

    /// Runs a statement and returns its rows as text. Null becomes an empty string.
    pub(super) async fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>, Failure> {
        let messages = self.0.simple_query(sql).await.map_err(|error| match error.as_db_error() {
            Some(db) => anyhow!("{sql}: {} ({})", db.message(), db.code().code()),
            None => anyhow!("{sql}: {error}"),
        })?;
        let row = |message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((0..row.len()).map(|column| row.get(column).unwrap_or_default().to_owned()).collect())
            }
            _ => None,
        };
        Ok(messages.into_iter().filter_map(row).collect())
    }

    /// Runs a query that returns one number.
    pub(super) async fn number(&mut self, sql: &str) -> Result<u64, Failure> {
        let rows = self.rows(sql).await?;
        let number = rows.first().and_then(|row| row.first()).and_then(|text| text.parse().ok());
        Ok(number.with_context(|| format!("{sql}: expected a number, got {rows:?}"))?)
    }
}

/// Counts the distinct players of each day.
pub(super) const DAILY_ACTIVE: &str = "SELECT date_trunc('day', event_time) AS day, count(DISTINCT player_id) \
                                       FROM events GROUP BY 1 ORDER BY 1";
/// Counts the events of each type, most frequent first.
pub(super) const BY_TYPE: &str = "SELECT event_type, count(*) FROM events GROUP BY 1 ORDER BY 2 DESC, 1";
/// Finds the five players with the most events.
pub(super) const MOST_ACTIVE: &str = "SELECT player_id, count(*) FROM events GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 5";

/// Returns the first `characters` characters of `text`.
fn cut(text: &str, characters: usize) -> String {
    text.chars().take(characters).collect()
}

/// Runs the example queries on `node` and reports their results.
pub(super) async fn all(sql: &mut Sql, node: &str, reporter: &mut Reporter) -> Result<(), Failure> {
    let events = sql.number("SELECT count(*) FROM events").await?;
    let heading = format!("\nSQL queries on {node} ({} events)", grouped(events));
    reporter.fact("events", json!(events), &heading)?;
    let by_type = sql.rows(&format!("{BY_TYPE} LIMIT 20")).await?;
    reporter.line("Most frequent event types:")?;
    reporter.table("events_by_type", &["type", "events"], by_type, ROWS_SHOWN)?;
    let hours = events_per_hour(sql).await?;
    reporter.line(&format!("Latest hours, from the rollup {ROLLUP}:"))?;
    reporter.table("events_per_hour", &["hour", "events", ""], hours, ROWS_SHOWN)?;
    if reporter.is_human_output() { Ok(()) } else { players(sql, reporter).await }
}

/// Returns a row for each of the rollup's latest 24 hours: the hour, its event count and a bar of proportional length.
async fn events_per_hour(sql: &mut Sql) -> Result<Vec<Vec<String>>, Failure> {
    let hours = format!("SELECT bucket, sum(events) FROM {ROLLUP} GROUP BY 1 ORDER BY 1 DESC LIMIT 24");
    let hours = sql.rows(&hours).await?;
    let number = |row: &[String]| row.get(1).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    let most = hours.iter().map(|row| number(row)).max().unwrap_or(0).max(1);
    let drawn = hours.iter().map(|row| {
        let events = number(row);
        let bar = usize::try_from((events * BAR_MAX).div_ceil(most)).unwrap_or(0);
        vec![row.first().map(|hour| cut(hour, MINUTE)).unwrap_or_default(), events.to_string(), "█".repeat(bar)]
    });
    Ok(drawn.collect())
}

/// Runs the queries about players, whose results appear only in the JSON output.
async fn players(sql: &mut Sql, reporter: &mut Reporter) -> Result<(), Failure> {
    let most = sql.rows(MOST_ACTIVE).await?;
    let player = most.first().and_then(|row| row.first()).context("the game has no events")?.clone();
    reporter.record("most_active_players", &["player", "events"], most);
    let mut days = sql.rows(&format!("{DAILY_ACTIVE} DESC LIMIT 7")).await?;
    days.iter_mut().filter_map(|row| row.first_mut()).for_each(|day| *day = cut(day, DAY));
    reporter.record("daily_active_players", &["day", "players"], days);
    let quoted = player.replace('\'', "''");
    let last = format!(
        "SELECT event_time, event_type, properties FROM events WHERE player_id = '{quoted}' \
         ORDER BY event_time DESC, seq DESC LIMIT 10"
    );
    let mut last = sql.rows(&last).await?;
    for row in &mut last {
        for (cell, shown_max) in row.iter_mut().zip([MILLISECOND, usize::MAX, SHOWN_CHARACTERS_MAX]) {
            *cell = cut(cell, shown_max);
        }
    }
    reporter.record("last_events", &["time", "type", "properties"], last);
    let state = format!("SELECT family, qualifier, value FROM state WHERE player_id = '{quoted}' ORDER BY 1, 2");
    let state = sql.rows(&state).await?;
    reporter.record("state", &["family", "qualifier", "value"], state);
    Ok(())
}
