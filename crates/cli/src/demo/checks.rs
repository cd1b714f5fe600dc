//! The demo's correctness checks, which compare the cluster's results with independently computed ones.

use std::{collections::HashMap, time::Instant};

use anyhow::Context;
use galoo_proto::value::{Value, value::Kind};
use galoo_workload::{StateTally, Tally};

use super::{
    CATCH_UP_MAX, POLL_INTERVAL, ROLLUP, ROLLUP_SELECT,
    cluster::Cluster,
    loader::Loaded,
    queries::{BY_TYPE, DAILY_ACTIVE, MOST_ACTIVE, Sql},
    reporter::{Reporter, grouped, seconds},
};
use crate::{Failure, output};

/// Checks that the rollup equals the same aggregate over the raw events (P4, rollup = raw).
pub(super) async fn rollup_is_raw(sql: &mut Sql, reporter: &mut Reporter) -> Result<(), Failure> {
    let started = Instant::now();
    let rollup = sql.rows(&format!("SELECT bucket, event_type, events, players FROM {ROLLUP} ORDER BY 1, 2")).await?;
    let rollup_in = started.elapsed();
    sql.rows("SET galoo.rewrite = off").await?;
    let started = Instant::now();
    let raw = sql.rows(&format!("{ROLLUP_SELECT} ORDER BY 1, 2")).await?;
    let raw_in = started.elapsed();
    sql.rows("SET galoo.rewrite = on").await?;
    let differing =
        rollup.iter().zip(&raw).filter(|(row, other)| row != other).count() + rollup.len().abs_diff(raw.len());
    let found = if differing == 0 {
        format!(
            "{} rows of {ROLLUP} ({}) match the same query on the raw events ({})",
            grouped(rollup.len() as u64),
            seconds(rollup_in),
            seconds(raw_in)
        )
    } else {
        format!("{differing} rows differ (rollup: {} rows, raw events: {} rows)", rollup.len(), raw.len())
    };
    reporter.proof("rollup = raw", differing == 0 && !rollup.is_empty(), &found)
}

/// Checks that every acknowledged write is stored exactly once and that nothing else is stored (P3, exactly once).
pub(super) async fn acknowledged_is_stored(
    sql: &mut Sql,
    loaded: &Loaded,
    reporter: &mut Reporter,
) -> Result<(), Failure> {
    let mut differences = Vec::new();
    let mut compare = |subject: &str, expected: String, stored: String| {
        if expected != stored {
            differences.push(format!("{subject}: acknowledged {expected}, stored {stored}"));
        }
    };
    // Disable the rollup rewrite so that the queries read the raw events.
    sql.rows("SET galoo.rewrite = off").await?;
    let stored = sql.number("SELECT count(*) FROM events").await?;
    compare("events", loaded.events.to_string(), stored.to_string());
    let mut found = format!("{} events", grouped(loaded.events));
    if let Some((tally, state)) = &loaded.tally {
        let mut by_type: Vec<_> =
            tally.by_type().iter().map(|(name, count)| vec![name.clone(), count.to_string()]).collect();
        by_type.sort_by_key(|row| std::cmp::Reverse(row[1].parse::<u64>().unwrap_or(0)));
        compare("by type", format!("{by_type:?}"), format!("{:?}", sql.rows(BY_TYPE).await?));
        compare("most active", most_active(tally), format!("{:?}", sql.rows(MOST_ACTIVE).await?));
        let days = sql.rows(DAILY_ACTIVE).await?;
        let days: Vec<_> = days.iter().map(|row| row[1].clone()).collect();
        let expected: Vec<_> = tally.daily_active().iter().map(|(_, players)| players.to_string()).collect();
        compare("daily active", expected.join(" "), days.join(" "));
        let stored = sql.rows("SELECT player_id, family, qualifier, value FROM state").await?;
        let wrong = differing_cells(state, &stored);
        compare("mismatched state cells", "0".to_owned(), wrong.to_string());
        found = format!(
            "{found} by type, player and day, {} state cells of {} players",
            grouped(state.cells()),
            grouped(state.players())
        );
    }
    sql.rows("SET galoo.rewrite = on").await?;
    let holds = differences.is_empty();
    reporter.proof("acknowledged = stored", holds, if holds { &found } else { &differences[0] })
}

fn most_active(tally: &Tally) -> String {
    let rows: Vec<_> =
        tally.most_active(5).iter().map(|(player, count)| vec![(*player).to_owned(), count.to_string()]).collect();
    format!("{rows:?}")
}

/// Formats a cell value as SQL returns it.
fn text(value: &Value) -> String {
    match &value.kind {
        Some(Kind::String(text) | Kind::Json(text)) => text.clone(),
        _ => output::value_json(value).to_string(),
    }
}

/// Counts the cells that are missing, unexpected or have a different value.
fn differing_cells(state: &StateTally, stored: &[Vec<String>]) -> u64 {
    let by_name = |row: &'_ Vec<String>| ((row[0].clone(), row[1].clone(), row[2].clone()), row[3].clone());
    let mut stored: HashMap<_, _> = stored.iter().map(by_name).collect();
    let mut wrong = 0;
    for (player, cells) in state.iter() {
        for ((family, qualifier), value) in cells {
            let found = stored.remove(&(player.to_owned(), family.clone(), qualifier.clone()));
            wrong += u64::from(found.as_deref() != Some(text(value).as_str()));
        }
    }
    wrong + stored.len() as u64
}

/// Checks that the replicas of each shard reach the same applied index and checksum (P5, replicas agree).
pub(super) async fn same_everywhere(
    cluster: &Cluster,
    loaded: &Loaded,
    reporter: &mut Reporter,
) -> Result<(), Failure> {
    let since = Instant::now();
    loop {
        let nodes = cluster.checksums().await?;
        let (first, others) = nodes.split_first().context("the cluster has no nodes")?;
        let same = others.iter().all(|other| other == first);
        let counted =
            nodes.iter().all(|node| node.values().map(|replica| replica.events).sum::<u64>() == loaded.events);
        if same && counted {
            let found = format!("{} shards have equal checksums on {} nodes", first.len(), nodes.len());
            return reporter.proof("same everywhere", true, &found);
        }
        // Replicas that differ at the same applied index have diverged, so waiting would not help.
        let differ = others.iter().flatten().find(|(shard, replica)| {
            first.get(shard).is_some_and(|reference| reference.applied == replica.applied && reference != *replica)
        });
        if differ.is_some() || since.elapsed() > CATCH_UP_MAX {
            let found = match differ {
                Some((shard, replica)) => format!("the replicas of s{shard} differ at index {}", replica.applied),
                None => format!("the replicas did not converge within {}: {nodes:?}", seconds(since.elapsed())),
            };
            return reporter.proof("same everywhere", false, &found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use async_trait::async_trait;
    use datafusion::prelude::SessionContext;
    use galoo_proto::{
        GameId, Keyspace, RollupId, ShardId, TokenRange,
        command::{AppendEvents, Command, Seal, command::Body},
        rollup::Rollup,
        value::Event,
    };
    use galoo_query::rollup::{define, statement::NewRollup};
    use galoo_sql::{PgLimits, SqlBackend, SqlError};
    use galoo_storage::{
        engine::{Direction, Engine, Family, WriteBatch, memory::MemoryEngine},
        key,
        rollup::{
            Definition,
            maintain::{
                materialize,
                materialize::{Priority, StepLimits},
            },
        },
        segment::SegmentFiles,
        shard::Shard,
        view::View,
    };
    use prost::Message;

    use super::*;
    use crate::demo::GAME;

    const KEYSPACE: Keyspace = Keyspace(1);
    const PER_HOUR: RollupId = RollupId(1);

    /// The demo's game as a single in-memory shard.
    #[derive(Clone)]
    struct OneShard {
        engine: Arc<dyn Engine>,
        files: Arc<SegmentFiles>,
        queries: Arc<galoo_query::Engine>,
    }

    impl OneShard {
        fn new(dir: &Path) -> Self {
            let files = Arc::new(SegmentFiles::new(dir).expect("a directory"));
            Self { engine: Arc::new(MemoryEngine::default()), files, queries: queries() }
        }

        fn view(&self) -> View {
            View::open(self.engine.snapshot(), KEYSPACE, self.files.clone()).expect("opens").expect("there")
        }

        fn game(&self) -> SessionContext {
            self.queries.context(GAME, galoo_query::ReadSnapshot::of(&[self.view()])).expect("a context")
        }
    }

    fn queries() -> Arc<galoo_query::Engine> {
        Arc::new(
            galoo_query::Engine::new(galoo_query::Options::default(), Arc::default(), Vec::new()).expect("an engine"),
        )
    }

    #[async_trait]
    impl SqlBackend for OneShard {
        fn games(&self) -> Vec<String> {
            vec![GAME.to_owned()]
        }

        async fn context(&self, _: &str, _: galoo_sql::SessionRequest) -> Result<SessionContext, SqlError> {
            Ok(self.game())
        }
    }

    fn apply(shard: &mut Shard, body: Body) {
        let index = shard.applied() + 1;
        let command = Command { version: 1, hlc: index << 16, body: Some(body) };
        shard.apply(index, &[&command.encode_to_vec()]).expect("applies");
    }

    /// Stores ten hours of events, and defines and materializes the rollup.
    async fn load(game: &OneShard) {
        let open =
            Shard::open(game.engine.clone(), game.files.clone(), KEYSPACE, ShardId(2), GameId(1), TokenRange::FULL);
        let mut shard = open.expect("opens");
        let event = |i: i64| Event {
            player_id: format!("p{}", i % 7),
            event_time_ms: i * 360_000,
            event_type: ["login", "kill"][usize::from(i % 3 == 0)].to_owned(),
            properties: String::new(),
            ..Default::default()
        };
        let events = (0..100).map(event).collect();
        let range = Some(TokenRange::FULL.into());
        apply(&mut shard, Body::Append(AppendEvents { range, events, ..AppendEvents::default() }));
        let new = NewRollup { name: ROLLUP.to_owned(), select: ROLLUP_SELECT.to_owned(), ..NewRollup::default() };
        let planned = define::plan(&game.game(), &new).await.expect("a rollup");
        let rollup = Rollup { id: PER_HOUR.0, ..planned };
        let definition = Definition::parse(&rollup).expect("valid");
        apply(&mut shard, Body::DefineRollup(rollup));
        let chunk = shard.state().open.unwrap_or_default().id;
        apply(&mut shard, Body::Seal(Seal { chunk }));
        let covered =
            materialize::prepare_one(&game.view(), &definition, Priority::Materialize, &StepLimits::default());
        let covered = covered.expect("prepares").expect("events to materialize");
        assert!(materialize::commit(&game.engine, KEYSPACE, covered).expect("commits"));
    }

    /// Flips one bit in the event count of one stored rollup cell.
    fn corrupt(game: &OneShard) {
        let cells = key::rollup_cells(KEYSPACE, PER_HOUR);
        let snapshot = game.engine.snapshot();
        let mut rows = snapshot.rows(Family::Rollups, &cells.start..&cells.end, Direction::Forward).expect("reads");
        let (key, value) = rows.next().expect("reads").expect("a cell");
        let (key, mut value) = (key.to_vec(), value.to_vec());
        value[1] ^= 1;
        let mut batch = WriteBatch::default();
        batch.put(Family::Rollups, key, value);
        game.engine.write(batch).expect("writes");
    }

    /// Serves the game over the Postgres protocol, runs the rollup check, and returns the names of the failed checks.
    async fn failed(game: &OneShard) -> Vec<&'static str> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let (game, never) = (Arc::new(game.clone()), std::future::pending());
        let front = galoo_postgres::serve(listener, game, Arc::default(), never, PgLimits::default(), None);
        let front = tokio::spawn(front);
        let mut reporter = Reporter::new(true);
        let mut sql = Sql::connect(address).await.expect("connects");
        rollup_is_raw(&mut sql, &mut reporter).await.expect("answers");
        front.abort();
        reporter.failed()
    }

    #[tokio::test]
    async fn one_wrong_bit_in_a_rollup_fails_the_check() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut game = OneShard::new(dir.path());
        load(&game).await;
        assert_eq!(failed(&game).await, [""; 0]);
        corrupt(&game);
        // The direct write bypassed the rollup cache. A new query engine simulates a restart.
        game.queries = queries();
        assert_eq!(failed(&game).await, ["rollup = raw"]);
    }
}
