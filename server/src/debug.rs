//! `galoo debug`: read-only inspection of a stopped node's data directory, and the [`bundle`] and the
//! [verification](verify) of running nodes.
//!
//! Inspection sees the storage engine as of its last flush. Entries applied after that exist only in the Raft log, and
//! the node replays them when it starts.

mod bundle;
mod secrets;
pub(crate) mod service;
mod verify;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use clap::{Args, Subcommand};
use galoo_cli::{Failure, output};
use galoo_cluster::machine::MetaMachine;
use galoo_consensus::log_store::{LogStore, shared::SharedLog};
use galoo_node::lifecycle::data_dir::DataDir;
use galoo_proto::{Keyspace, SegmentId, Seq, TokenRange, record::ShardState, value::StoredEvent};
use galoo_storage::alias::Attribution;
use galoo_storage::{
    compaction::keyspaces,
    engine::{Engine, Family, rocks::RocksEngine},
    inspect,
    inspect::Inspector,
    scan::EventFilter,
    segment::SegmentFiles,
    shard::Checksum,
    view::{Source, View},
};
use serde_json::json;

/// The default of `--limit`.
const LIMIT: usize = 100;

#[derive(Subcommand)]
pub(super) enum DebugCommand {
    /// Collect the recent logs, configuration, status and metrics of all reachable nodes, without secrets or player
    /// data
    #[command(after_help = "Example: galoo debug bundle --out incident.tar.gz")]
    Bundle(bundle::BundleArgs),
    /// Compare a running node's rollups, game metrics, indexes and leaderboards with their sources; the exit code is 1
    /// if any differs
    #[command(after_help = "Example: galoo debug verify --addr 127.0.0.1:7400")]
    Verify(verify::VerifyArgs),
    /// List the shards
    #[command(after_help = "Example: galoo debug shards /var/lib/galoo")]
    Shards(DataDirArgs),
    /// List a shard's chunks and segments in sequence order
    #[command(after_help = "Example: galoo debug sources /var/lib/galoo --shard 3")]
    Sources(ShardArgs),
    /// Print a shard's decoded rows from one column family of the storage engine
    #[command(after_help = "Example: galoo debug rows /var/lib/galoo --shard 3 --family cells --limit 10")]
    Rows {
        #[command(flatten)]
        shard: ShardArgs,
        /// Column family: meta, cells, history, chunks, producers or rollups
        #[arg(long, value_parser = family)]
        family: Family,
        /// Maximum number of rows
        #[arg(long, default_value_t = LIMIT)]
        limit: usize,
    },
    /// Print a shard's events, one JSON object per line
    #[command(after_help = "Example: galoo debug events /var/lib/galoo --shard 3 --after 1000 --limit 10")]
    Events {
        #[command(flatten)]
        shard: ShardArgs,
        /// Start after this sequence number
        #[arg(long, default_value_t = 0)]
        after: u64,
        /// Print the contents of this segment file in file order, including expired and erased events
        #[arg(long, value_name = "ID", conflicts_with = "after")]
        segment: Option<u64>,
        /// Maximum number of events
        #[arg(long, default_value_t = LIMIT)]
        limit: usize,
    },
    /// Show the checksum of each shard, as `galoo checksum` does
    #[command(after_help = "Example: galoo debug checksum /var/lib/galoo")]
    Checksum(DataDirArgs),
    /// List the Raft groups in the log; works on a copy in the system's temporary directory
    #[command(after_help = "Example: galoo debug log /var/lib/galoo")]
    Log(DataDirArgs),
    /// Read all data and report corruption; the exit code is 1 if any is found
    #[command(after_help = "Example: galoo debug check /var/lib/galoo")]
    Check(DataDirArgs),
}

#[derive(Args)]
pub(super) struct DataDirArgs {
    /// The node's data directory
    #[arg(value_name = "DATA_DIR")]
    path: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(super) struct ShardArgs {
    #[command(flatten)]
    data_dir: DataDirArgs,
    /// Shard id, such as 3
    #[arg(long, value_parser = |text: &str| galoo_cli::id(text, 's'))]
    shard: u64,
}

fn family(name: &str) -> Result<Family, String> {
    let names = || Family::ALL.map(Family::name).join(", ");
    Family::ALL.into_iter().find(|family| family.name() == name).ok_or_else(|| format!("expected one of {}", names()))
}

pub(super) fn run(command: DebugCommand) -> Result<(), Failure> {
    match command {
        DebugCommand::Bundle(args) => bundle::run(&args),
        DebugCommand::Verify(args) => verify::run(&args),
        DebugCommand::Shards(args) => shards(&args),
        DebugCommand::Sources(args) => sources(&args),
        DebugCommand::Rows { shard, family, limit } => rows(&shard, family, limit),
        DebugCommand::Events { shard, after, segment, limit } => match segment {
            Some(segment) => segment_events(&shard, SegmentId(segment), limit),
            None => events(&shard, after, limit),
        },
        DebugCommand::Checksum(args) => checksum(&args),
        DebugCommand::Log(args) => log(&args),
        DebugCommand::Check(args) => check(&args),
    }
}

/// A data directory opened read-only and locked, so that no node can start on it.
struct OfflineStore {
    /// Holds the directory lock.
    _dir: DataDir,
    engine: Arc<dyn Engine>,
    files: Arc<SegmentFiles>,
    inspector: Inspector,
    /// Holds the cache of cold segments.
    _cache: tempfile::TempDir,
}

impl OfflineStore {
    fn open(path: &Path) -> Result<Self, Failure> {
        let data_dir = locked(path)?;
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine::open_read_only(&data_dir.join("data")).map_err(failed)?);
        let cache = tempfile::tempdir().context("cannot create a temporary directory")?;
        let files = Arc::new(galoo_node::cold::open_offline(&data_dir.join("segments"), cache.path())?);
        let mut shards = Vec::new();
        for keyspace in keyspaces(engine.as_ref()).map_err(failed)? {
            if !MetaMachine::occupies(engine.as_ref(), keyspace).map_err(failed)? {
                shards.push(keyspace);
            }
        }
        let inspector = Inspector::open(engine.clone(), shards).map_err(failed)?;
        Ok(Self { _dir: data_dir, engine, files, inspector, _cache: cache })
    }

    fn view(&self, keyspace: Keyspace) -> Result<View, Failure> {
        let view = View::open(self.engine.snapshot(), keyspace, self.files.clone()).map_err(failed)?;
        view.ok_or_else(|| Failure::Refused(format!("keyspace {keyspace} contains no shard")))
    }

    fn keyspace(&self, shard: u64) -> Result<Keyspace, Failure> {
        let found = self.inspector.shards().iter().find(|(_, state)| state.shard == shard);
        found
            .map(|(keyspace, _)| *keyspace)
            .ok_or_else(|| Failure::Refused(format!("this data directory has no replica of s{shard}")))
    }
}

fn failed(error: impl Into<anyhow::Error>) -> Failure {
    Failure::Failed(error.into())
}

fn locked(path: &Path) -> Result<DataDir, Failure> {
    if !path.join("node.json").is_file() {
        return Err(Failure::Refused(format!(
            "{} is not a Galoo data directory: node.json is missing",
            path.display()
        )));
    }
    let data_dir = DataDir::open(path).map_err(|error| Failure::Refused(error.to_string()))?;
    data_dir.identity().map_err(|error| Failure::Refused(error.to_string()))?;
    Ok(data_dir)
}

fn range_text(state: &ShardState) -> String {
    TokenRange::from(state.range.unwrap_or_default()).to_string()
}

fn shards(args: &DataDirArgs) -> Result<(), Failure> {
    let store = OfflineStore::open(&args.path)?;
    let shards = store.inspector.shards();
    if args.json {
        return shards.iter().try_for_each(|(keyspace, state)| {
            output::line(json!({
                "shard": state.shard, "keyspace": keyspace.0, "game": state.game, "range": range_text(state),
                "format": state.version, "applied": state.applied, "last_seq": state.last_seq,
            }))
        });
    }
    let rows = shards.iter().map(|(keyspace, state)| {
        let numbers =
            [state.game, state.version.into(), state.applied, state.last_seq].map(|number| number.to_string());
        [vec![format!("s{}", state.shard), keyspace.to_string(), range_text(state)], numbers.to_vec()].concat()
    });
    output::table(&["shard", "keyspace", "tokens", "game", "format", "applied", "last seq"], rows)
}

fn sources(args: &ShardArgs) -> Result<(), Failure> {
    let store = OfflineStore::open(&args.data_dir.path)?;
    let keyspace = store.keyspace(args.shard)?;
    let view = store.view(keyspace)?;
    let mut rows = Vec::new();
    for source in view.sources().map_err(failed)? {
        let (kind, id, bytes, times) = match source {
            Source::Chunk(chunk) => ("chunk", chunk.id, chunk.bytes, (chunk.time_min_ms, chunk.time_max_ms)),
            Source::Segment(segment) => {
                ("segment", segment.id, segment.file_bytes, (segment.time_min_ms, segment.time_max_ms))
            }
        };
        rows.push((kind, id, source.first_seq().0, source.last_seq().0, source.rows(), bytes, times));
    }
    if args.data_dir.json {
        return rows.into_iter().try_for_each(|(kind, id, first, last, events, bytes, (from_ms, to_ms))| {
            output::line(json!({
                "kind": kind, "id": id, "first_seq": first, "last_seq": last, "events": events, "bytes": bytes,
                "time_min_ms": from_ms, "time_max_ms": to_ms,
            }))
        });
    }
    let rows = rows.into_iter().map(|(kind, id, first, last, events, bytes, (from_ms, to_ms))| {
        let numbers = [id, first, last, events, bytes].map(|number| number.to_string());
        [vec![kind.to_owned()], numbers.to_vec(), vec![output::time_text(from_ms), output::time_text(to_ms)]].concat()
    });
    output::table(&["kind", "id", "first seq", "last seq", "events", "bytes", "from", "to"], rows)
}

fn rows(args: &ShardArgs, family: Family, limit: usize) -> Result<(), Failure> {
    let store = OfflineStore::open(&args.data_dir.path)?;
    let keyspace = store.keyspace(args.shard)?;
    let (mut shown, mut outcome) = (0, Ok(()));
    let read = store.inspector.rows(keyspace, family, &mut |key, row| {
        if shown == limit {
            return false;
        }
        shown += 1;
        let (kind, named, value) = match row {
            Ok(row) => (row.kind.to_owned(), row.key, row.value),
            Err(error) => {
                let key = hex::encode(key);
                ("unreadable".to_owned(), vec![("bytes", key)], error.to_string())
            }
        };
        outcome = if args.data_dir.json {
            let named: serde_json::Map<_, _> =
                named.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
            output::line(json!({"kind": kind, "key": named, "value": value}))
        } else {
            let named: Vec<_> = named.into_iter().map(|(name, value)| format!("{name} {value}")).collect();
            output::line(format_args!("{kind}  {}  {value}", named.join("  ")))
        };
        outcome.is_ok()
    });
    outcome?;
    read.map_err(failed)
}

fn events(args: &ShardArgs, after: u64, limit: usize) -> Result<(), Failure> {
    let store = OfflineStore::open(&args.data_dir.path)?;
    let view = store.view(store.keyspace(args.shard)?)?;
    print_events(view.attributed(Attribution::Stored).events_after(Seq(after), EventFilter::default()).take(limit))
}

fn segment_events(args: &ShardArgs, segment: SegmentId, limit: usize) -> Result<(), Failure> {
    let store = OfflineStore::open(&args.data_dir.path)?;
    let view = store.view(store.keyspace(args.shard)?)?;
    let events = inspect::segment_events(&view, segment).map_err(failed)?;
    let unknown = || Failure::Refused(format!("s{} has no segment {}: see galoo debug sources", args.shard, segment.0));
    print_events(events.ok_or_else(unknown)?.take(limit))
}

fn print_events(events: impl Iterator<Item = galoo_storage::Result<StoredEvent>>) -> Result<(), Failure> {
    for event in events {
        output::line(output::event_json(&event.map_err(failed)?))?;
    }
    Ok(())
}

fn checksum(args: &DataDirArgs) -> Result<(), Failure> {
    let store = OfflineStore::open(&args.path)?;
    let mut rows = Vec::new();
    for (keyspace, state) in store.inspector.shards() {
        rows.push((state.shard, Checksum::of(&store.view(*keyspace)?).map_err(failed)?));
    }
    if args.json {
        return rows.into_iter().try_for_each(|(shard, sum)| {
            output::line(json!({
                "shard": shard, "applied": sum.applied, "events": sum.events, "checksum": format!("{:016x}", sum.sum),
            }))
        });
    }
    let rows = rows.into_iter().map(|(shard, sum)| {
        vec![format!("s{shard}"), sum.applied.to_string(), sum.events.to_string(), format!("{:016x}", sum.sum)]
    });
    output::table(&["shard", "applied", "events", "checksum"], rows)
}

fn log(args: &DataDirArgs) -> Result<(), Failure> {
    let data_dir = locked(&args.path)?;
    // Opening the log modifies it, so open a copy.
    let copy = tempfile::tempdir().context("cannot create a temporary directory for a copy of the log")?;
    let log = data_dir.join("log");
    for entry in std::fs::read_dir(&log).with_context(|| format!("cannot list {}", log.display()))? {
        let path = entry.context("cannot list the log")?.path();
        if path.is_file() && path.file_name().is_some_and(|name| name != "LOCK") {
            let to = copy.path().join(path.file_name().unwrap_or_default());
            std::fs::copy(&path, &to).with_context(|| format!("cannot copy {} to {}", path.display(), to.display()))?;
        }
    }
    let log = SharedLog::open(copy.path(), u64::MAX / 2).map_err(failed)?;
    let mut rows = Vec::new();
    for (group, record) in log.groups().map_err(failed)? {
        let hard = log.hard_state(group).map_err(failed)?.unwrap_or_default();
        let last = log.bounds(group).map_err(failed)?.map_or(record.truncated_index, |(_, last)| last);
        rows.push((group, record, hard, last));
    }
    rows.sort_by_key(|(group, ..)| group.0);
    if args.json {
        return rows.into_iter().try_for_each(|(group, record, hard, last)| {
            output::line(json!({
                "group": group.0, "keyspace": record.keyspace, "cut_index": record.truncated_index, "last_index": last,
                "term": hard.term, "vote": hard.vote, "commit": hard.commit, "voters": record.members.voters,
                "destroyed": record.destroyed,
            }))
        });
    }
    let rows = rows.into_iter().map(|(group, record, hard, last)| {
        let voters = record.members.voters.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ");
        let numbers = [record.keyspace, record.truncated_index, last, hard.term, hard.vote, hard.commit];
        [vec![group.0.to_string()], numbers.map(|number| number.to_string()).to_vec(), vec![voters]].concat()
    });
    output::table(&["group", "keyspace", "truncated", "last", "term", "vote", "commit", "voters"], rows)
}

fn check(args: &DataDirArgs) -> Result<(), Failure> {
    let store = OfflineStore::open(&args.path)?;
    let mut outcome = Ok(());
    let mut finding = |description: String| {
        if outcome.is_ok() {
            outcome = if args.json { output::line(json!({"finding": description})) } else { output::line(description) };
        }
    };
    let checked = store.inspector.check(&store.files, &mut finding).map_err(failed)?;
    outcome?;
    if args.json {
        output::line(json!({"rows": checked.rows, "files": checked.files, "findings": checked.findings}))?;
    } else {
        output::line(format_args!("{} rows and {} segment files read", checked.rows, checked.files))?;
    }
    match checked.findings {
        0 => Ok(()),
        some => Err(Failure::Failed(anyhow::anyhow!("check failed with {some} findings"))),
    }
}
