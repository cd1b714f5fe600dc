//! One sink delivers the game's events to a topic, from which a source loads them into a second game. Another sink
//! writes them to files. At the end, that game and the files must each have every event once.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result};
use async_trait::async_trait;
use galoo_checkers::{Anomaly, history::Operation, series::Row};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload,
    series::{self, Players},
    session::{Session, column},
    writer::AMOUNT,
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "pipes",
    summary: "Sinks to a topic and to files, and a source from that topic, deliver each event exactly once",
    requires: Requirement::OwnCluster,
    stores_events: true,
    clients: 6,
    essential: &["write", "read-events", "read-loaded", "read-files"],
    create: || Box::<Pipes>::default(),
};

/// The directory of the files, below the nodes' `query.copy_folder`.
const DIRECTORY: &str = "delivered";
/// The time without progress after which a pipe's output counts as final.
const STALL_MAX: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after each write. Writers without one would outrun the pipes on a small machine.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
struct Pipes {
    players: Players,
}

/// Returns the name of the game that the source loads.
fn loaded_game(target: &Target) -> String {
    format!("{}_loaded", target.game)
}

fn count(rows: &[Row]) -> u64 {
    rows.iter().map(|(_, count, _)| count).sum()
}

/// Reads the events that the source has loaded. Their original properties are nested.
async fn read_loaded(session: &mut Session) -> Result<Vec<Row>, Failure> {
    let sql = format!(
        "SELECT substr(player_id, 2), count(*), sum((properties -> 'properties' ->> '{AMOUNT}')::bigint) \
         FROM events GROUP BY 1"
    );
    let rows = session.query(&sql).await?;
    rows.iter().map(|row| Ok((column(row, 0)?, column(row, 1)?, column(row, 2)?))).collect()
}

/// Reads the events in the complete files below `dir`, which has one directory for each day.
fn read_files(dir: &Path) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for day in fs::read_dir(dir).into_iter().flatten() {
        for file in fs::read_dir(day?.path())? {
            let file = file?;
            if file.file_name().to_string_lossy().starts_with('.') {
                continue;
            }
            for line in fs::read_to_string(file.path())?.lines() {
                let event: Value = serde_json::from_str(line)?;
                let key = event["player_id"].as_str().and_then(|player| player.strip_prefix('p')?.parse().ok());
                rows.push((key.unwrap_or(u64::MAX), 1, event["properties"][AMOUNT].as_u64().unwrap_or(u64::MAX)));
            }
        }
    }
    Ok(series::merge(rows))
}

/// Repeats `read` until it has `expected` events or has stopped growing. The checker judges the last result.
async fn converged(
    expected: u64,
    mut read: impl AsyncFnMut() -> Result<Vec<Row>, Failure>,
) -> Result<Vec<Row>, Failure> {
    let (mut seen, mut grown_at) = (0, Instant::now());
    loop {
        let rows = read().await?;
        if count(&rows) > seen {
            (seen, grown_at) = (count(&rows), Instant::now());
        }
        if seen >= expected || grown_at.elapsed() > STALL_MAX {
            return Ok(rows);
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Pipes {
    async fn read_all(&self, target: &Target, process: &mut Process) -> Result<(), Failure> {
        let keys = self.players.keys();
        let read = async { series::events(&target.client(0).await?, &target.game).await };
        let expected = count(&process.call_within(READ_TIMEOUT, "read-events", &keys, read).await?);

        // The runner limits the time of the final reads.
        let loaded = Target { game: loaded_game(target), ..target.clone() };
        let mut session = Session::at_random_node(&loaded, process);
        let read = converged(expected, async move || read_loaded(&mut session).await);
        process.call_within(Duration::MAX, "read-loaded", &keys, read).await?;
        let dir = target.copy_dir().join(DIRECTORY);
        let read = converged(expected, async move || Ok(read_files(&dir)?));
        process.call_within(Duration::MAX, "read-files", &keys, read).await.map(drop)
    }
}

#[async_trait]
impl Workload for Pipes {
    async fn setup(&self, target: &Target) -> Result<()> {
        let (topic, loaded) = (&target.game, loaded_game(target));
        target.client(0).await?.create_game(&loaded, 2, 0).await.context("cannot create the second game")?;
        let sinks = format!(
            "CREATE SINK to_topic TO TOPIC {topic}; \
             CREATE SINK to_files TO FILES '{DIRECTORY}' WITH (format = 'ndjson', flush_interval = '1 second')"
        );
        target.sql(0, &target.game).await?.batch_execute(&sinks).await.context("cannot create the sinks")?;
        let source = format!("CREATE SOURCE from_topic FROM TOPIC {topic}");
        target.sql(0, &loaded).await?.batch_execute(&source).await.context("cannot create the source")
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        self.players.write_with_pause(target, process, WRITE_PAUSE).await;
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        self.read_all(target, process).await.map_err(Failure::into_error)
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        galoo_checkers::series::check(history)
    }
}
