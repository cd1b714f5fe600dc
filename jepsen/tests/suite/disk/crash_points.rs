//! What a node's workers do on its disk, step by step, and at which of these steps it ends.
//!
//! A step is what threads of one name do to files of one kind. Only what is written can tell one instant from another: a
//! kill before each step is a kill at every step of every worker. What a power cut leaves changes with syncs: one before the
//! end of each is one at every instant.

use std::{collections::BTreeMap, ops::Range};

use galoo_jepsen::disk::{Journal, Kind, Loss, Record};
use galoo_workload::Rng;

/// Steps that must be there, or the test did not see what it is for: who does what to which files, and what for.
const NAMED: &[(&str, Kind, &str, &str)] = &[
    ("raft", Kind::Create, "log/#.raftlog", "the log creates a file"),
    ("raft", Kind::Write, "log/#.raftlog", "the log appends entries"),
    ("raft", Kind::Sync, "log/#.raftlog", "the log is synced"),
    ("background", Kind::Write, "log/#.rewrite", "the log rewrites old entries"),
    ("background", Kind::Sync, "log/#.rewrite", "the log syncs rewritten entries"),
    ("background", Kind::Remove, "log/#.raftlog", "the log deletes a file"),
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
    ("background", Kind::Sync, "segments/k#", "a segment directory is synced"),
    ("galoo", Kind::Remove, "segments/k#/#.parquet", "unreferenced segments are removed"),
    ("galoo", Kind::Remove, "segments/k#", "a dropped game's directory is removed"),
];

/// What the engine tells people, and never reads.
const INFO_LOG: &str = "data/LOG";
/// A merged segment's number is longer than this, one of a segment that was built of chunks is not.
const BUILT_DIGITS_MAX: usize = 10;
/// Kills that are spread over a stretch of the journal.
const STRETCH_KILLS: usize = 5;

/// The places of a step's records, and how often the node is killed there.
pub struct Step {
    pub records: Vec<usize>,
    kills: usize,
}

/// Steps by name.
pub type Steps = BTreeMap<String, Step>;

/// An end of the node: before a record, so that this is the first thing that did not happen.
#[derive(Clone)]
pub struct CrashPoint {
    pub before: usize,
    pub loss: Loss,
    pub step: String,
}

impl CrashPoint {
    /// How the node ends, in a word.
    pub fn end(&self) -> &'static str {
        match self.loss {
            Loss::Nothing => "killed",
            Loss::Unsynced => "without-unsynced",
            Loss::Some(_) => "with-some-unsynced",
        }
    }
}

/// A name in which only the place of numbers is left.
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

/// All steps from a position of the journal on; what happens in a stretch of it is a step of its own too.
pub fn of(journal: &Journal, begin: u64, stretches: &[(&str, Range<u64>)]) -> Steps {
    let mut steps = Steps::new();
    for (place, record) in journal.records().iter().enumerate() {
        let position = journal.position(place);
        if position < begin || record.path == INFO_LOG {
            continue;
        }
        let around = stretches.iter().filter(|(_, stretch)| stretch.contains(&position));
        let around = around.map(|(stretch, _)| ((*stretch).to_owned(), STRETCH_KILLS));
        for (step, kills) in around.chain([(name(record), 1)]) {
            steps.entry(step).or_insert_with(|| Step { records: Vec::new(), kills }).records.push(place);
        }
    }
    let is_missing = |what_for: &&str| !steps.keys().any(|step| step.starts_with(&format!("{what_for} (")));
    let missing: Vec<_> = NAMED.iter().map(|named| named.3).filter(is_missing).collect();
    assert!(missing.is_empty(), "required steps are missing from the journal: {missing:?}");
    steps
}

/// At each step a kill before it is first taken, and then so many power cuts at other times that it is.
pub fn at_each(steps: &Steps, power_cuts: usize, rng: &mut Rng) -> Vec<CrashPoint> {
    let (mut kills, mut cuts) = (Vec::new(), Vec::new());
    for (step, Step { records, kills: count }) in steps {
        let killed = (0..*count).map(|kill| records[kill * records.len() / count]);
        kills.extend(killed.map(|before| CrashPoint { before, loss: Loss::Nothing, step: step.clone() }));
        for _ in 0..power_cuts.min(records.len() - 1) {
            let loss = if rng.percent(30) { Loss::Unsynced } else { Loss::Some(Rng::new(rng.next_u64())) };
            cuts.push(CrashPoint { before: *rng.pick(&records[1..]), loss, step: step.clone() });
        }
    }
    kills.extend(in_any_order(cuts, rng));
    kills
}

/// Returns `count` kills and `count` power cuts, chosen at random from those of [`at_each`].
pub fn sample(steps: &Steps, count: usize, rng: &mut Rng) -> Vec<CrashPoint> {
    let all = in_any_order(at_each(steps, 1, rng), rng);
    let (kills, power_cuts): (Vec<_>, Vec<_>) = all.into_iter().partition(|cut| matches!(cut.loss, Loss::Nothing));
    kills.into_iter().take(count).chain(power_cuts.into_iter().take(count)).collect()
}

/// At every sync from a position of the journal on two power cuts: nothing that it would have brought to the disk is there,
/// or some of it.
pub fn at_every_sync(journal: &Journal, begin: u64, rng: &mut Rng) -> Vec<CrashPoint> {
    let mut cuts = Vec::new();
    for (before, record) in journal.records().iter().enumerate() {
        if record.kind == Kind::Sync && journal.position(before) >= begin {
            let losses = [Loss::Unsynced, Loss::Some(Rng::new(rng.next_u64()))];
            cuts.extend(losses.map(|loss| CrashPoint { before, loss, step: name(record) }));
        }
    }
    in_any_order(cuts, rng)
}

/// As many of them as there is time for are from everywhere.
fn in_any_order(mut cuts: Vec<CrashPoint>, rng: &mut Rng) -> Vec<CrashPoint> {
    cuts.sort_by_cached_key(|_| rng.next_u64());
    cuts
}
