//! Groups a node's recorded disk operations into steps, and selects crash points from them.
//!
//! A step is one kind of operation, by threads of one name, on files of one kind. Only disk operations distinguish one
//! instant from another, so a kill before each step covers every step of every thread. The state after a power loss
//! changes with each sync, so a power loss just before each sync completes covers every instant.

use std::{collections::BTreeMap, ops::Range};

use galoo_jepsen::disk::{Journal, Kind, Loss, Record};
use galoo_workload::Rng;

/// Steps that the recording must contain for the test to be meaningful, as `(thread, operation, files, description)`.
const NAMED: &[(&str, Kind, &str, &str)] = &[
    ("raft", Kind::Create, "log/#.raftlog", "the log creates a file"),
    ("raft", Kind::Write, "log/#.raftlog", "the log appends entries"),
    ("raft", Kind::Sync, "log/#.raftlog", "the log is synced"),
    ("galoo", Kind::Write, "log/#.rewrite", "the log rewrites old entries"),
    ("galoo", Kind::Sync, "log/#.rewrite", "the log syncs rewritten entries"),
    ("galoo", Kind::Remove, "log/#.raftlog", "the log deletes a file"),
    ("rocksdb:high", Kind::Write, "data/#.sst", "a flush writes a file"),
    ("rocksdb:high", Kind::Sync, "data/#.sst", "a flush syncs it"),
    ("rocksdb:high", Kind::Write, "data/MANIFEST-#", "a flush writes the manifest"),
    ("rocksdb:high", Kind::Sync, "data/MANIFEST-#", "a flush syncs the manifest"),
    ("rocksdb:low", Kind::Write, "data/#.sst", "the engine's compaction writes a file"),
    ("rocksdb:low", Kind::Sync, "data/#.sst", "the engine's compaction syncs it"),
    ("rocksdb:low", Kind::Write, "data/MANIFEST-#", "the engine's compaction writes the manifest"),
    ("rocksdb:low", Kind::Remove, "data/#.sst", "the engine's compaction removes old files"),
    ("galoo", Kind::Rename, "data/#.dbtmp", "the engine switches the manifest"),
    ("background", Kind::Create, "segments/k#/#.parquet", "the compactor creates a segment"),
    ("background", Kind::Write, "segments/k#/#.parquet", "the compactor writes a segment"),
    ("background", Kind::Sync, "segments/k#/#.parquet", "the compactor syncs a segment"),
    ("background", Kind::Create, "segments/k#/merged.parquet", "the merger creates a segment"),
    ("background", Kind::Write, "segments/k#/merged.parquet", "the merger writes a segment"),
    ("background", Kind::Sync, "segments/k#/merged.parquet", "the merger syncs a segment"),
    ("background", Kind::Write, "segments/k#/#.rows", "a row file is written"),
    ("background", Kind::Remove, "segments/k#/#.rows", "merged row files are removed"),
    ("background", Kind::Sync, "segments/k#", "a segment directory is synced"),
    ("galoo", Kind::Remove, "segments/k#/#.parquet", "unreferenced segments are removed"),
    ("galoo", Kind::Remove, "segments/k#", "a dropped game's directory is removed"),
];

/// RocksDB's informational log, which recovery never reads.
const INFO_LOG: &str = "data/LOG";
/// Maximum digits in the file number of a segment built from chunks. Merged segments have longer numbers.
const BUILT_DIGITS_MAX: usize = 10;
/// Number of kills spread evenly over a named range of the journal.
const STRETCH_KILLS: usize = 5;

/// The indexes of a step's records, and the number of kills to try among them.
pub struct Step {
    pub records: Vec<usize>,
    kills: usize,
}

/// Steps by name.
pub type Steps = BTreeMap<String, Step>;

/// A crash just before the record at index `before`, which is the first operation that does not happen.
#[derive(Clone)]
pub struct CrashPoint {
    pub before: usize,
    pub loss: Loss,
    pub step: String,
}

impl CrashPoint {
    /// Returns a label for the type of crash.
    pub fn end(&self) -> &'static str {
        match self.loss {
            Loss::Nothing => "killed",
            Loss::Unsynced => "without-unsynced",
            Loss::Some(_) => "with-some-unsynced",
        }
    }
}

/// Replaces each run of digits in `name` with `#`.
fn kind_of(name: &str) -> String {
    let mut kind = String::new();
    for c in name.chars() {
        match c.is_ascii_digit() {
            true if kind.ends_with('#') => {}
            true => kind.push('#'),
            false => kind.push(c),
        }
    }
    kind
}

fn name(record: &Record) -> String {
    let (worker, mut files) = (kind_of(&record.worker), kind_of(&record.path));
    let number = record.path.strip_suffix(".parquet").and_then(|path| path.rsplit('/').next());
    if number.is_some_and(|number| number.len() > BUILT_DIGITS_MAX) {
        files = files.replace("/#.", "/merged.");
    }
    let does = match record.kind {
        Kind::Create | Kind::MakeDir => "creates",
        Kind::Write => "writes",
        Kind::Resize => "resizes",
        Kind::Sync => "syncs",
        Kind::Rename => "renames",
        Kind::Link => "links",
        Kind::Remove => "removes",
    };
    let named = NAMED
        .iter()
        .find(|(who, kind, which, _)| (*who, *kind, *which) == (worker.as_str(), record.kind, files.as_str()));
    match named {
        Some((.., what_for)) => format!("{what_for} ({worker} {does} {files})"),
        None => format!("{worker} {does} {files}"),
    }
}

/// Returns whether a starting node has removed the file of a segment that a merge had replaced.
pub fn has_removed_segment(journal: &Journal) -> bool {
    journal.records().iter().any(|record| name(record).starts_with("unreferenced segments are removed"))
}

/// Returns the steps from journal position `begin` on. Each named range in `stretches` forms an additional step.
pub fn of(journal: &Journal, begin: u64, stretches: &[(&str, Range<u64>)]) -> Steps {
    let mut steps = Steps::new();
    for (index, record) in journal.records().iter().enumerate() {
        let position = journal.position(index);
        if position < begin || record.path == INFO_LOG {
            continue;
        }
        let around = stretches.iter().filter(|(_, stretch)| stretch.contains(&position));
        let around = around.map(|(stretch, _)| ((*stretch).to_owned(), STRETCH_KILLS));
        for (step, kills) in around.chain([(name(record), 1)]) {
            steps.entry(step).or_insert_with(|| Step { records: Vec::new(), kills }).records.push(index);
        }
    }
    let is_missing = |what_for: &&str| !steps.keys().any(|step| step.starts_with(&format!("{what_for} (")));
    let missing: Vec<_> = NAMED.iter().map(|named| named.3).filter(is_missing).collect();
    assert!(missing.is_empty(), "required steps are missing from the journal: {missing:?}");
    steps
}

/// Returns a kill before the first occurrence of each step, and up to `power_cuts` power cuts at its later occurrences.
pub fn at_each(steps: &Steps, power_cuts: usize, rng: &mut Rng) -> Vec<CrashPoint> {
    let (mut kills, mut points) = (Vec::new(), Vec::new());
    for (step, Step { records, kills: count }) in steps {
        let killed = (0..*count).map(|kill| records[kill * records.len() / count]);
        kills.extend(killed.map(|before| CrashPoint { before, loss: Loss::Nothing, step: step.clone() }));
        for _ in 0..power_cuts.min(records.len() - 1) {
            let loss = if rng.percent(30) { Loss::Unsynced } else { Loss::Some(Rng::new(rng.next_u64())) };
            points.push(CrashPoint { before: *rng.pick(&records[1..]), loss, step: step.clone() });
        }
    }
    kills.extend(in_any_order(points, rng));
    kills
}

/// Returns `count` kills and `count` power cuts, chosen at random from those of [`at_each`].
pub fn sample(steps: &Steps, count: usize, rng: &mut Rng) -> Vec<CrashPoint> {
    let all = in_any_order(at_each(steps, 1, rng), rng);
    let (kills, power_cuts): (Vec<_>, Vec<_>) = all.into_iter().partition(|point| matches!(point.loss, Loss::Nothing));
    kills.into_iter().take(count).chain(power_cuts.into_iter().take(count)).collect()
}

/// Returns two power cuts for every sync from journal position `begin` on: one loses all unsynced data, and the other a
/// random part.
pub fn at_every_sync(journal: &Journal, begin: u64, rng: &mut Rng) -> Vec<CrashPoint> {
    let mut points = Vec::new();
    for (before, record) in journal.records().iter().enumerate() {
        if record.kind == Kind::Sync && journal.position(before) >= begin {
            let losses = [Loss::Unsynced, Loss::Some(Rng::new(rng.next_u64()))];
            points.extend(losses.map(|loss| CrashPoint { before, loss, step: name(record) }));
        }
    }
    in_any_order(points, rng)
}

/// Shuffles the crash points, so that a run that reaches its time limit still samples the whole journal.
fn in_any_order(mut points: Vec<CrashPoint>, rng: &mut Rng) -> Vec<CrashPoint> {
    points.sort_by_cached_key(|_| rng.next_u64());
    points
}
