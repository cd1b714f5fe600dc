//! Records the disk writes of a real node, then simulates a kill or power loss at every step of its threads.
//!
//! The workload exercises every tier: the log and its truncation, the engine, chunks, segments, merges,
//! materialization, erasure, retention and a dropped game. For each crash point, the test reconstructs a possible data
//! directory, starts a node on it, and checks that:
//!
//! - no acknowledged write is lost or duplicated (P1, durable; P3, exactly once);
//! - the rollup equals the raw events (P4, rollup = raw);
//! - erased players and dropped data do not reappear, and no corruption is reported;
//! - the contents are the same after another restart (P5, replicas agree).
//!
//! Each step (see [`crash_points`]) gets one kill and `GALOO_DISK_CUTS` power losses (default 1). The value `all`
//! simulates power loss at every sync. No new crash point is started after `GALOO_DISK_SECONDS` (default 600).
//! `GALOO_DISK_SEED` selects the crash points. The node's own scheduling is not seeded, so a failure keeps the disk
//! contents and prints their path.
//!
//! The gate tries only a sample of these crash points, unless `GALOO_DISK_CUTS` is set.

mod crash_points;
mod exports;
mod hang;
mod retention;
mod slow;
mod workload;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, stream};
use galoo_client::{Client, Producer};
use galoo_harness::{Cluster, Galoo, tier};
use galoo_jepsen::{
    calls,
    disk::{self, DIR_VARIABLE, JOURNAL_VARIABLE, Journal, Loss},
    history::Appends,
    process::{self, library},
};
use galoo_proto::data::AppendRequest;
use galoo_workload::Rng;
use retention::RetentionWorkload;
use workload::Workload;

const GAME: &str = "power";
const SHARDS: u32 = 2;
/// Small size limits, so that a short run creates many files of each kind.
const CONFIG: &str = "[storage]\nseal_bytes = 16384\nsegment_bytes_min = 16384\nsegment_bytes_max = 131072\n\
     log_bytes = 1048576\n";
/// The recording includes time-driven commands. After a crash, `AFTER_CRASH_CONFIG` disables them, since they would
/// change checksums and look like a failure.
const RECORDED: &str = "history_ms = 1000\nseal_age_ms = 500\n";
const AFTER_CRASH_CONFIG: &str = "history_ms = 3600000\nseal_age_ms = 3600000\n";
const ROLLUP: &str = "CREATE ROLLUP per_minute AS SELECT time_bucket('1 minute', event_time) AS bucket, event_type, \
     count(*) AS events, sum(gold) AS gold FROM events GROUP BY 1, 2 WITH (erasure = 'subtract')";
const TABLE: &str = "per_minute";
/// Number of batches appended sequentially. Each has `EVENTS` events.
const BATCHES: u64 = 140;
const EVENTS: u64 = 200;
/// Batches between manual compactions. `FORGET_EVERY` is the same for player erasures.
const COMPACT_EVERY: u64 = 20;
const FORGET_EVERY: u64 = 35;
const PLAYERS: u64 = 24;
const COUNTER: &str = "counter";
/// Suffix of the event ids of players that get erased.
const FORGOTTEN_SUFFIX: &str = "-gone";
/// Timeout for compacting about a megabyte on an otherwise idle node.
const COMPACT_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);
/// Timeout for all other conditions.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Number of crash points that are checked concurrently.
const AT_ONCE: usize = 2;

async fn wait_until(description: &str, done: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let since = Instant::now();
    while !done().await? {
        ensure!(since.elapsed() < WAIT_MAX, "timed out after {WAIT_MAX:?} waiting until {description}");
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

async fn compact(client: &Client, game: &str) -> Result<()> {
    let since = Instant::now();
    let mut left = client.compact(game, true).await?;
    while left.shards_left > 0 {
        ensure!(left.shards_failed == 0 && since.elapsed() < COMPACT_MAX, "{left:?}");
        tokio::time::sleep(PAUSE).await;
        left = client.compact(game, false).await?;
    }
    Ok(())
}

/// Starts a node on the state after `count` records and `loss`, and checks it against the operations that were
/// acknowledged by journal position `position`.
async fn check_crash_point(
    dir: &Path,
    recorded: &Recording,
    journal: &Journal,
    count: usize,
    loss: Loss,
    position: u64,
) -> Result<()> {
    fs::create_dir(dir)?;
    let mut cluster = nodes(dir, AFTER_CRASH_CONFIG, 1)?;
    let data = cluster.nodes()[0].data.clone();
    fs::create_dir(&data)?;
    journal.leave(count, loss.clone(), &data)?;
    let tried = async {
        let mut before = None;
        let mut left: Option<BTreeSet<String>> = None;
        // Start twice, to check that replaying the log reproduces the same state.
        for start in 0..2 {
            cluster.launch(0)?;
            cluster.ready(0).await?;
            let client = Client::connect(&cluster.grpc(0)).await?;
            recorded.workload.check(&client, position).await?;
            let stored = recorded.retention.check(&cluster, &client, position).await?;
            // More of the season game's events may expire between the starts.
            ensure!(left.is_none_or(|left| stored.is_subset(&left)), "expired events reappeared");
            left = Some(stored);
            if start == 1 {
                recorded.retention.begin_again(&client, position).await?;
            }
            let replicas: Vec<_> =
                cluster.replicas(0, GAME).await?.into_values().map(|shard| (shard.events, shard.checksum)).collect();
            ensure!(before.as_ref().is_none_or(|before| *before == replicas), "{before:?} became {replicas:?}");
            before = Some(replicas);
            cluster.kill(&[0]).await?;
        }
        anyhow::Ok(())
    };
    let tried = tried.await;
    if tried.is_err() {
        let left = dir.join("left");
        fs::create_dir(&left)?;
        journal.leave(count, loss, &left)?;
    } else {
        fs::remove_dir_all(dir)?;
    }
    tried
}

/// Configures `count` nodes in `dir` without starting them.
fn nodes(dir: &Path, then: &str, count: usize) -> Result<Cluster> {
    let file = dir.join("galoo.toml");
    fs::write(&file, format!("{CONFIG}{then}"))?;
    let file = file.to_str().context("directory name is not valid UTF-8")?;
    Ok(Cluster::new(Galoo::new(process::binary()?), dir, count)?.with_arguments(&["--config", file]))
}

/// Configures `count` nodes, and records the last node's writes from its first start.
fn recorded(dir: &Path, then: &str, journal: &Path, count: usize) -> Result<Cluster> {
    let cluster = nodes(dir, then, count)?;
    let data = cluster.nodes()[count - 1].data.clone();
    fs::create_dir(&data)?;
    let cluster = cluster.with_variable("LD_PRELOAD", library("libgaloo_disk_recorder.so")?);
    let cluster = cluster.with_variable(DIR_VARIABLE, data);
    Ok(cluster.with_variable(JOURNAL_VARIABLE, journal))
}

/// Creates a game with its rollup.
async fn make_game(cluster: &Cluster, client: &Client, name: &str, shards: u32) -> Result<()> {
    client.create_game(name, shards, 1).await?;
    let at = ["--game", name, "--addr", &cluster.grpc(0)];
    for command in [&["property", "declare", "gold", "int"][..], &["sql", "-c", ROLLUP]] {
        cluster.galoo().run(&[command, &at].concat()).await?;
    }
    Ok(())
}

/// The recording of a node that was started, shut down cleanly, restarted and killed.
struct Recording {
    workload: Workload,
    retention: RetentionWorkload,
    journal: Journal,
    /// The journal position at which both games existed.
    begin: u64,
    /// The number of records at the clean shutdown.
    stopped: usize,
}

async fn record(root: &Path, rng: &mut Rng) -> Result<Recording> {
    let mut workload = Workload::of(root.join("journal"));
    let mut cluster = recorded(root, RECORDED, &workload.journal, 1)?;
    let data = cluster.nodes()[0].data.clone();
    cluster.form().await?;
    let client = Client::connect(&cluster.grpc(0)).await?;
    make_game(&cluster, &client, GAME, SHARDS).await?;
    let mut retention = RetentionWorkload::begin(&cluster, &client).await?;
    let begin = fs::metadata(&workload.journal)?.len();
    retention.expire(&client, &workload.journal).await?;
    workload.proceed(&client, rng, 0..BATCHES / 2).await?;
    retention.end(&client, &workload.journal, &data).await?;
    workload.proceed(&client, rng, BATCHES / 2..BATCHES).await?;
    ensure!(cluster.stop(0).await?.success(), "the node did not shut down cleanly");

    // Replaying the full journal must reproduce the real directory.
    let (journal, complete) = (Journal::read(&workload.journal)?, root.join("whole"));
    let stopped = journal.records().len();
    journal.leave(stopped, Loss::Nothing, &complete)?;
    let (left, real) = (disk::files(&complete)?, disk::files(&data)?);
    let differs: Vec<_> = real.iter().filter(|(path, content)| left.get(*path) != Some(content)).collect();
    let names: Vec<_> = differs.iter().map(|(path, _)| path).collect();
    ensure!(left.len() == real.len() && names.is_empty(), "replay differs from disk in {names:?} of {:?}", left.keys());

    cluster.start_again(&[0]).await?;
    let mut client = Client::connect(&cluster.grpc(0)).await?;
    let mut next = BATCHES;
    // A start finds no replaced segment if the merger has removed them just before the stop, so try again then.
    loop {
        workload.proceed(&client, rng, next..next + COMPACT_EVERY).await?;
        next += COMPACT_EVERY;
        // A journal that is being written may end within a record.
        let has_removed = Journal::read(&workload.journal).is_ok_and(|read| crash_points::has_removed_segment(&read));
        if has_removed || next > 2 * BATCHES {
            break;
        }
        ensure!(cluster.stop(0).await?.success(), "the node did not shut down cleanly");
        cluster.start_again(&[0]).await?;
        client = Client::connect(&cluster.grpc(0)).await?;
    }
    workload.check(&client, u64::MAX).await.context("check before any crash")?;
    cluster.kill(&[0]).await?;
    Ok(Recording { journal: Journal::read(&workload.journal)?, workload, retention, begin, stopped })
}

/// How many crash points are tried.
#[derive(Debug)]
enum CrashCoverage {
    /// This many kills and as many power cuts, at randomly chosen steps.
    Sample(usize),
    /// One kill and this many power cuts at each step.
    AtEachStep(usize),
    /// One kill at each step, and two power cuts at every sync.
    AtEverySync,
}

impl CrashCoverage {
    fn wanted() -> Self {
        match std::env::var("GALOO_DISK_CUTS").as_deref() {
            Ok("all") => Self::AtEverySync,
            Ok(count) => Self::AtEachStep(count.parse().expect("a number, or all")),
            Err(_) => tier::pick(Self::Sample(4), Self::AtEachStep(1)),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_at_any_crash_point() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = &fs::canonicalize(dir.path()).expect("a canonical path");
    let (seed, wanted) = (tier::number("GALOO_DISK_SEED").unwrap_or_else(|| tier::seed(1)), CrashCoverage::wanted());
    let tried_max = Duration::from_secs(tier::number("GALOO_DISK_SECONDS").unwrap_or(600));
    let mut rng = Rng::new(seed);
    let recorded = &record(root, &mut rng).await.expect("a recording");
    let Recording { journal, stopped, .. } = recorded;
    let steps = crash_points::of(journal, recorded.begin, &recorded.retention.stretches());
    let points = match wanted {
        CrashCoverage::Sample(count) => crash_points::sample(&steps, count, &mut rng),
        CrashCoverage::AtEachStep(power_cuts) => crash_points::at_each(&steps, power_cuts, &mut rng),
        CrashCoverage::AtEverySync => {
            [crash_points::at_each(&steps, 0, &mut rng), crash_points::at_every_sync(journal, recorded.begin, &mut rng)]
                .concat()
        }
    };
    println!("GALOO_DISK_SEED={seed}, {wanted:?}: {} records, {} steps", journal.records().len(), steps.len());

    // Test the checker: it must detect writes that were acknowledged after the crash point, and a disk that ignores
    // syncs of the log.
    let (half, position_of) = (stopped / 2, |count| journal.position(count));
    let early =
        check_crash_point(&root.join("early"), recorded, journal, half, Loss::Nothing, position_of(*stopped)).await;
    let early = format!("{:#}", early.expect_err("later writes are missing"));
    assert!(early.contains("events are wrong"), "{early}");
    let lying = journal.with_ignored_syncs("log/0");
    let lies = check_crash_point(&root.join("lies"), recorded, &lying, half, Loss::Unsynced, position_of(half)).await;
    println!("a disk that ignores syncs: {:#}", lies.expect_err("acknowledged writes are lost"));

    let since = Instant::now();
    let in_time = points.iter().enumerate().take_while(|_| since.elapsed() < tried_max);
    let tries = in_time.map(|(index, point)| async move {
        let dir = root.join(format!("{index}-{}", point.end()));
        let tried =
            check_crash_point(&dir, recorded, journal, point.before, point.loss.clone(), position_of(point.before))
                .await;
        let description =
            || format!("before record {}, {}, {}: {}", point.before, point.step, point.end(), dir.display());
        (point, tried.with_context(description))
    });
    let tried: Vec<_> = stream::iter(tries).buffer_unordered(AT_ONCE).collect().await;
    for (step, crash_points::Step { records, .. }) in &steps {
        let of =
            |end: &str| tried.iter().filter(|(point, _)| point.step == *step && point.end().starts_with(end)).count();
        let failed = tried.iter().filter(|(point, tried)| point.step == *step && tried.is_err()).count();
        let times = records.len();
        let kills = of("killed");
        let power_cuts = of("with");
        println!("{times:>6} times {step}: {kills} kills, {power_cuts} power cuts, {failed} failed");
    }
    println!("{} of {} crash points tried in {:.0?}", tried.len(), points.len(), since.elapsed());
    let failed: Vec<_> =
        tried.into_iter().filter_map(|(_, tried)| tried.err()).map(|error| format!("{error:#}")).collect();
    if !failed.is_empty() {
        let retained = dir.keep();
        panic!(
            "{} crash points failed; the disk contents are kept in {}: {failed:#?}",
            failed.len(),
            retained.display()
        );
    }
}
