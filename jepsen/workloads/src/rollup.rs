//! Clients append late events, and compare both tiers of a rollup with the raw events and their appends (P4).
//!
//! Each client has its own event type, and one [series](galoo_checkers::series) for each of the last days, spread over
//! all shards. It reads only its own type, between its writes, so the expected result is exact even on a release
//! without snapshot reads.

use std::{ops::Range, time::Duration};

use anyhow::{Context, Result};
use async_trait::async_trait;
use galoo_checkers::{Anomaly, history::Operation, series::Row};
use galoo_proto::value::{Event, PropertyDefinition, ValueKind};
use serde_json::json;

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload, series,
    session::Session,
    writer::{AMOUNT, Writer, event, now_ms},
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "rollup",
    summary: "A rollup equals the raw events and the acknowledged appends, however late the events are",
    requires: Requirement::None,
    stores_events: true,
    clients: 6,
    essential: &["write", "read-hourly", "read-daily", "read-raw"],
    create: || Box::new(Rollup { today: now_ms().cast_unsigned() / DAY_MS }),
};

const PLAYERS: u64 = 64;
const DAYS: u64 = 8;
const DAY_MS: u64 = 86_400_000;
const ALL_KEYS: Range<u64> = 0..u32::MAX as u64;
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
const AGGREGATE: &str = "SELECT time_bucket('1 hour', event_time) AS bucket, event_type, count(*) AS writes, \
                         sum(amount) AS total FROM events GROUP BY 1, 2";
/// Each read operation and its rollup table, if it has one.
const READS: [(&str, Option<&str>); 3] =
    [("read-hourly", Some("totals")), ("read-raw", None), ("read-daily", Some("totals_1d"))];

struct Rollup {
    /// The day on which the run began, counted from 1970.
    today: u64,
}

impl Rollup {
    async fn read(&self, session: &mut Session, table: Option<&str>, filter: &str) -> Result<Vec<Row>, Failure> {
        let source = table.map_or_else(|| format!("({AGGREGATE}) AS scanned"), str::to_owned);
        // The planner would otherwise answer the raw query from the rollup.
        let sql = format!(
            "SET galoo.rewrite = off; \
             SELECT event_type, cast(extract(epoch FROM bucket) AS bigint), writes, total FROM {source} {filter}"
        );
        let rows = session.query(&sql).await?;
        // The checker reports the row that replaces a malformed one.
        Ok(series::merge(rows.iter().map(|row| self.parse(row).unwrap_or((u64::MAX, 1, 0))).collect()))
    }

    fn parse(&self, row: &[Option<String>]) -> Option<Row> {
        let column = |at: usize| row.get(at)?.as_deref()?.parse::<u64>().ok();
        let age = self.today.checked_sub(column(1)? / (DAY_MS / 1_000)).filter(|age| *age < DAYS)?;
        Some((column(0)? * DAYS + age, column(2)?, column(3)?))
    }

    async fn run(&self, target: &Target, process: &mut Process) -> Option<()> {
        let mut writer = Writer::register(target, process).await?;
        let (mut session, mut counts) = (Session::new(target, process.id), [0; DAYS as usize]);
        let (first, filter) = (process.id as u64 * DAYS, format!("WHERE event_type = '{}'", process.id));
        loop {
            for (f, table) in READS {
                for _ in 0..process.rng.next_below(60) {
                    let age = process.rng.next_below(DAYS);
                    counts[age as usize] += 1;
                    let (number, times) = (counts[age as usize], [0, DAY_MS - 1, process.rng.next_below(DAY_MS)]);
                    let event = Event {
                        event_type: process.id.to_string(),
                        event_time_ms: ((self.today - age) * DAY_MS + process.rng.pick(&times)).cast_signed(),
                        ..event(process.rng.next_below(PLAYERS), number)
                    };
                    writer.append(process, "write", json!([first + age, number]), vec![event]).await?;
                }
                let _ = process.call(f, first..first + DAYS, self.read(&mut session, table, &filter)).await;
            }
        }
    }
}

#[async_trait]
impl Workload for Rollup {
    async fn setup(&self, target: &Target) -> Result<()> {
        let property = PropertyDefinition { name: AMOUNT.to_owned(), kind: ValueKind::Int.into() };
        target.client(0).await?.declare_property(&target.game, property).await?;
        let create = format!("CREATE ROLLUP totals AS {AGGREGATE} WITH (tiers = '1 hour, 1 day')");
        target.sql(0, &target.game).await?.batch_execute(&create).await.context("cannot create the rollup")
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        self.run(target, process).await;
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut session = Session::new(target, process.rng.next_below(target.nodes.len() as u64) as usize);
        // Each read bounds the next one from below, so two rounds compare the sources in both directions.
        for (f, table) in READS.repeat(2) {
            let read = self.read(&mut session, table, "");
            process.call_within(SCAN_TIMEOUT, f, ALL_KEYS, read).await.map_err(Failure::into_error)?;
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        galoo_checkers::series::check(history)
    }
}
