//! Records which lines an import has sent, so that a repeated import can tell stored lines from edited ones.
//!
//! Shards deduplicate by batch number, but discard a batch's content hash once it is acknowledged and cannot compare it
//! after a split. The importer therefore stores a [`RunRecord`] in the cluster *before* it sends a run, and sends a run
//! only if it still has every event of each of its records, on the same line. Every recorded version of a run is thus
//! contained in the next one, and the additional events are safe to store:
//!
//! - Events after the last line of the previous version were appended. They extend the run's *main* batch.
//! - Other events are *repairs* of invalid or blank lines. The main batch may be final, so they extend the run's batch
//!   of a separate producer.
//!
//! Both batches depend only on the records and the run, so an interrupted import can be repeated on any machine.
//!
//! Records and batch numbers are permanent, so an input that was undone starts again under another producer, whose id
//! then takes the place of the source key.
//!
//! Records are stored as the ids of named sources, which every cluster version keeps permanently and lists by group.
//! No base name contains a slash, so these groups cannot belong to a file.
//!
//! ```text
//! file:/imports/{hash of the source's group}:1:{source}.{hash of the first event}     marks a source as recorded
//! file:/imports/{hash of the source's group}:2:{source}                               marks the rules of 0.2.0
//! file:/imports/{hash of the source's group}:3:{source}                               marks the rules of 0.3.0
//! file:/imports/{hash of the source's group}:4:{source}                               marks it as undone
//! file:/imports/{hash of the source's group}:5:{source}                               marks the rules of 0.4.0
//! file:/content/{hash of the first event}:1:{base name, with `/` for `:`}            finds a renamed file
//! file:/manifest/{source}/{run / 64}:1:{record};{record}...
//! source:/repairs/{source}/{run / 4096}                                               the producer of repairs
//! source:/again/{number of undos}/{source key}                                        the producer after an undo
//!
//! source   xxh3-128 of the source key
//! record   {run}.{o if the run may grow, else c}.{lines}.{hash}.{skipped}
//! skipped  offsets of the lines without an event: comma-separated, or `x` and one hex digit per four lines
//! ```

use std::fmt;

use galoo_proto::{
    ids::producer_group,
    limits::{PRODUCER_ID_BYTES_MAX, PRODUCER_WINDOW, UNDOABLE_BATCHES_MAX},
    value::Event,
};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::runs::RUN_LINES_MAX;

/// The number of runs whose records are listed together.
const PAGE_RUNS: u64 = 64;
/// The format version in each id.
const VERSION: &str = "1";
/// The maximum number of skipped lines that are written as a list. A bitmap of a full run is no longer than that.
const LISTED_MAX: usize = 62;

/// An id in a manifest cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the import record {0:?}: use the galoo version that last imported this input")]
pub struct UnknownRecord(String);

/// One version of a run: which of its lines were events, and a hash of those events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunRecord {
    run: u64,
    may_grow: bool,
    /// The number of lines. If the run may grow, this excludes the lines after the last event, which may be torn.
    lines: usize,
    hash: u64,
    /// The offsets below `lines` that have no event, in ascending order.
    skipped: Vec<usize>,
}

impl RunRecord {
    fn events(&self) -> usize {
        self.lines - self.skipped.len()
    }

    fn has_event_at(&self, offset: usize) -> bool {
        offset < self.lines && self.skipped.binary_search(&offset).is_err()
    }

    fn parse(text: &str) -> Option<Self> {
        let fields: Vec<&str> = text.split('.').collect();
        let [run, kind @ ("o" | "c"), lines, hash, skipped] = fields[..] else { return None };
        let skipped: Vec<usize> = match skipped.strip_prefix('x') {
            Some(bitmap) => {
                let digits: Vec<u32> = bitmap.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
                (0..digits.len() * 4).filter(|offset| digits[offset / 4] & (1 << (offset % 4)) != 0).collect()
            }
            None => skipped.split_terminator(',').map(|offset| offset.parse().ok()).collect::<Option<_>>()?,
        };
        let (run, hash) = (run.parse().ok()?, u64::from_str_radix(hash, 16).ok()?);
        let lines: usize = lines.parse().ok()?;
        let is_valid = lines <= RUN_LINES_MAX
            && skipped.is_sorted_by(|previous, next| previous < next)
            && skipped.last().is_none_or(|last| *last < lines);
        is_valid.then_some(Self { run, may_grow: kind == "o", lines, hash, skipped })
    }
}

impl fmt::Display for RunRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.may_grow { 'o' } else { 'c' };
        write!(f, "{}.{kind}.{}.{:016x}.", self.run, self.lines, self.hash)?;
        if self.skipped.len() <= LISTED_MAX {
            return f.write_str(&self.skipped.iter().map(usize::to_string).collect::<Vec<_>>().join(","));
        }
        let mut digits = vec![0_u8; self.lines.div_ceil(4)];
        for offset in &self.skipped {
            digits[offset / 4] |= 1 << (offset % 4);
        }
        f.write_str("x")?;
        digits.iter().try_for_each(|digit| write!(f, "{digit:x}"))
    }
}

/// The events of a run in the current input, as hashes.
#[derive(Clone, Debug)]
pub struct RunContent {
    run: u64,
    may_grow: bool,
    lines: usize,
    /// The line offset and the hash of each event, in line order.
    events: Vec<(usize, u64)>,
}

/// How to send a run. Events are given by their index among the run's events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunPlan {
    /// The events of the main batch.
    pub main: Vec<usize>,
    /// The events of the repair batch, which is sent as a batch that may grow.
    pub repairs: Vec<usize>,
    /// The record to store before either batch is sent, unless it is already stored.
    pub record: Option<RunRecord>,
}

impl RunContent {
    /// Creates the content of run number `run`, with no lines yet.
    pub fn new(run: u64, may_grow: bool) -> Self {
        Self { run, may_grow, lines: 0, events: Vec::new() }
    }

    /// Adds the next line, with its event if it has one.
    pub fn push(&mut self, event: Option<&Event>) {
        if let Some(event) = event {
            let texts = [&event.player_id, &event.event_type, &event.properties, &event.event_id];
            let seed = event.event_time_ms.cast_unsigned();
            let hash = texts.iter().fold(seed, |hash, text| xxh3_64_with_seed(text.as_bytes(), hash));
            self.events.push((self.lines, hash));
        }
        self.lines += 1;
    }

    /// Returns the group that lists the names of the files that start with the same event as this run.
    pub fn content_group(&self) -> Option<String> {
        self.events.first().map(|(_, hash)| format!("file:/content/{hash:016x}"))
    }

    /// Returns the zero-based line offset of each event within the run.
    pub fn offsets(&self) -> impl Iterator<Item = usize> {
        self.events.iter().map(|(offset, _)| *offset)
    }

    /// Compares the run with its records among `records`. Returns `None` if a recorded event was changed, moved or
    /// removed, in which case no part of the run is safe to send.
    pub fn plan(&self, records: &[RunRecord]) -> Option<RunPlan> {
        let current = self.record();
        let mut versions: Vec<&RunRecord> = records.iter().filter(|record| record.run == self.run).collect();
        versions.sort_by_key(|record| record.events());
        let is_recorded = versions.contains(&&current);
        versions.push(&current);
        let (mut main, mut repairs) = (Vec::new(), Vec::new());
        let (mut is_placed, mut lines_before) = (vec![false; self.events.len()], 0);
        for version in versions {
            let is_same = self.hash(|offset| version.has_event_at(offset)) == version.hash;
            if !is_same || (!version.may_grow && version.lines != self.lines) {
                return None;
            }
            for (index, offset) in self.offsets().enumerate() {
                match (std::mem::replace(&mut is_placed[index], version.has_event_at(offset)), is_placed[index]) {
                    // Concurrent imports recorded versions of which neither contains the other.
                    (true, false) => return None,
                    (false, true) if offset >= lines_before => main.push(index),
                    (false, true) => repairs.push(index),
                    (true, true) | (false, false) => {}
                }
            }
            lines_before = version.lines.max(lines_before);
        }
        Some(RunPlan { main, repairs, record: (!is_recorded).then_some(current) })
    }

    /// Returns whether `records` has an earlier version of this run, with at least one event, that this run contains.
    pub fn continues(&self, records: &[RunRecord]) -> bool {
        records.iter().any(|record| record.run == self.run && record.events() > 0) && self.plan(records).is_some()
    }

    fn record(&self) -> RunRecord {
        let lines = if self.may_grow { self.events.last().map_or(0, |(offset, _)| offset + 1) } else { self.lines };
        let mut offsets = self.offsets().peekable();
        let skipped = (0..lines).filter(|offset| offsets.next_if_eq(offset).is_none()).collect();
        RunRecord { run: self.run, may_grow: self.may_grow, lines, hash: self.hash(|_| true), skipped }
    }

    /// Hashes the events at the selected offsets, together with those offsets.
    fn hash(&self, is_selected: impl Fn(usize) -> bool) -> u64 {
        let selected = self.events.iter().filter(|(offset, _)| is_selected(*offset));
        selected.fold(0, |hash, (offset, event)| {
            xxh3_64_with_seed(&((*offset as u128) << 64 | u128::from(*event)).to_le_bytes(), hash)
        })
    }
}

/// The names under which the records of one source are stored.
#[derive(Clone, Debug)]
pub struct Manifest {
    /// The id of the main producer: the source key, unless the source has been undone.
    producer: String,
    /// The hash of `producer`, in hexadecimal.
    source: String,
    marker_group: String,
}

impl Manifest {
    /// Returns the manifest of the source with the key `source_key`.
    pub fn of(source_key: &str) -> Self {
        let hash = |text: &str| format!("{:032x}", xxh3_128(text.as_bytes()));
        let marker_group = format!("file:/imports/{}", hash(producer_group(source_key)));
        Self { producer: source_key.to_owned(), source: hash(source_key), marker_group }
    }

    /// Returns the manifest of the source's first import that `markers` does not mark as undone. It may not have begun.
    pub fn latest(source_key: &str, markers: &[String]) -> Self {
        let mut manifest = Self::of(source_key);
        let mut undos = 0_u64;
        while markers.contains(&manifest.undo_marker()) {
            undos += 1;
            let next = Self::of(&format!("source:/again/{undos}/{source_key}"));
            manifest = Self { marker_group: manifest.marker_group, ..next };
        }
        manifest
    }

    /// Returns the id of the main producer.
    pub fn producer(&self) -> &str {
        &self.producer
    }

    /// Returns the ids of all producers that an undoable import may have used, with the main one first.
    pub fn producers(&self) -> Vec<String> {
        let repairs = (0..UNDOABLE_BATCHES_MAX / PRODUCER_WINDOW).map(|n| self.repair_batch(n * PRODUCER_WINDOW).0);
        std::iter::once(self.producer.clone()).chain(repairs).collect()
    }

    /// Returns the id that marks the import as undone. It must be registered only after all its events are deleted.
    pub fn undo_marker(&self) -> String {
        format!("{}:4:{}", self.marker_group, self.source)
    }

    /// Returns the group that lists the markers of this source and of all other files with the same name.
    pub fn marker_group(&self) -> &str {
        &self.marker_group
    }

    /// Returns the id that marks the source as recorded. It must be registered before the source itself, because a
    /// source without a marker is one that release 0.1.0 imported without records.
    pub fn marker(&self, first: Option<&RunContent>) -> String {
        let first_event = first.and_then(|run| run.events.first()).map_or(0, |(_, hash)| *hash);
        format!("{}{first_event:016x}", self.marker_prefix())
    }

    /// Returns whether `markers` has a marker of this source.
    pub fn is_marked(&self, markers: &[String]) -> bool {
        let prefix = self.marker_prefix();
        markers.iter().any(|marker| marker.starts_with(&prefix))
    }

    /// Returns the ids that mark the source as imported under today's rules. They must be registered before the source
    /// itself. Release 0.4.0 needs all of them to continue it under the same rules.
    pub fn rules_markers(&self) -> [String; 3] {
        [2, 3, 5].map(|number| format!("{}:{number}:{}", self.marker_group, self.source))
    }

    /// Returns whether `markers` show that the source was first imported under today's rules.
    pub fn has_current_rules(&self, markers: &[String]) -> bool {
        self.rules_markers().iter().all(|id| markers.contains(id))
    }

    /// Returns whether the source's first event is in the run `first`. Only then can that run continue the source.
    pub fn starts_in(&self, markers: &[String], first: &RunContent) -> bool {
        let prefix = self.marker_prefix();
        let mut hashes = markers.iter().filter_map(|id| u64::from_str_radix(id.strip_prefix(&prefix)?, 16).ok());
        hashes.any(|hash| first.events.iter().any(|(_, event)| *event == hash))
    }

    fn marker_prefix(&self) -> String {
        format!("{}:{VERSION}:{}.", self.marker_group, self.source)
    }

    /// Returns the group that lists the records of run number `run`, along with those of its neighbours.
    pub fn page(&self, run: u64) -> String {
        format!("file:/manifest/{}/{}", self.source, run / PAGE_RUNS)
    }

    /// Packs records into as few ids as their order allows.
    pub fn ids(&self, records: &[RunRecord]) -> Vec<String> {
        let mut ids: Vec<String> = Vec::new();
        for record in records {
            let (prefix, text) = (format!("{}:{VERSION}:", self.page(record.run)), record.to_string());
            match ids.last_mut() {
                Some(id) if id.starts_with(&prefix) && id.len() + text.len() < PRODUCER_ID_BYTES_MAX => {
                    id.push(';');
                    id.push_str(&text);
                }
                _ => ids.push(prefix + &text),
            }
        }
        ids
    }

    /// Returns the producer id and the batch number for the repairs of run number `run`.
    ///
    /// These batches must never be acknowledged, so that any of them can still grow.
    pub fn repair_batch(&self, run: u64) -> (String, u64) {
        (format!("source:/repairs/{}/{}", self.source, run / PRODUCER_WINDOW), run % PRODUCER_WINDOW)
    }
}

/// Returns the id that lists the file `name` in a [content group](RunContent::content_group).
pub fn content_marker(group: &str, name: &str) -> String {
    format!("{group}:{VERSION}:{}", name.replace(':', "/"))
}

/// Returns the name of the file in a [`content_marker`].
pub fn name_in_marker(marker: &str) -> String {
    marker.rsplit(':').next().unwrap_or_default().replace('/', ":")
}

/// Unpacks the records in the ids of a [page](Manifest::page).
///
/// # Errors
/// An id is malformed or has an unknown version. Ignoring it could report lines as stored that are not.
pub fn records(ids: &[String]) -> Result<Vec<RunRecord>, UnknownRecord> {
    let mut records = Vec::new();
    for id in ids {
        let unknown = || UnknownRecord(id.clone());
        let (group, texts) = id.rsplit_once(':').ok_or_else(unknown)?;
        if group.rsplit(':').next() != Some(VERSION) {
            return Err(unknown());
        }
        for text in texts.split(';') {
            records.push(RunRecord::parse(text).ok_or_else(unknown)?);
        }
    }
    Ok(records)
}

#[cfg(test)]
#[path = "manifest_tests.rs"]
mod tests;
