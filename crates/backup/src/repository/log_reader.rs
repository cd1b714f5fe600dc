//! Reads the log entries that lead from a backup's snapshots to a restore point.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use galoo_proto::Hlc;

use super::{Repository, RestorePoint, decode};
use crate::{
    Error, Result,
    format::{self, Gap, LogRun, Manifest, Piece},
};

/// Maximum batches that are read ahead.
const READ_AHEAD_MAX: usize = 4;

/// Where entries come from, which determines whether they are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The entries precede the backup's cut. All of them must be applied, whatever their HLC.
    Backup,
    /// The entries follow the cut. Those after the restore point's time must not be applied.
    Archive,
}

/// Returns each entry after the snapshots once, in log order for each group. It fails if an entry is missing.
///
/// All entries of [`Origin::Backup`] come first. The entries of a group that was created after the cut follow the split
/// that created it, or start at index 1.
pub struct LogReader {
    manifest: Manifest,
    batches: BoxStream<'static, Result<(Origin, String, Piece)>>,
    /// The games that have met a gap, each with the HLC up to which it is complete.
    ended: BTreeMap<u64, u64>,
    /// The groups of those games. Their later entries are skipped.
    skipped: BTreeSet<u64>,
    /// The lagging games of the latest piece.
    lagging: BTreeMap<u64, u64>,
    /// The last index that was queued, by group.
    positions: BTreeMap<u64, u64>,
    origin: Origin,
    queued: VecDeque<LogRun>,
}

impl Repository {
    /// Starts reading the entries of all groups, including the meta group, up to `point`.
    pub fn log(&self, point: &RestorePoint) -> LogReader {
        let manifest = point.manifest.clone();
        let chain = point.manifest.chain;
        let repository = self.clone();
        let own = stream::iter(manifest.log.clone()).map(move |object| {
            let repository = repository.clone();
            let name = object.name();
            async move {
                let log = decode(&name, &repository.object(&object).await?)?;
                Ok((Origin::Backup, name, Piece { log, ..Piece::default() }))
            }
        });
        let repository = self.clone();
        let archived = stream::iter(point.pieces.clone()).map(move |number| {
            let repository = repository.clone();
            let name = format::piece_name(chain, number);
            async move { Ok((Origin::Archive, name, repository.piece(chain, number).await?)) }
        });
        LogReader {
            batches: own.buffered(READ_AHEAD_MAX).chain(archived.buffered(READ_AHEAD_MAX)).boxed(),
            positions: manifest.groups.iter().map(|group| (group.id, group.applied)).collect(),
            manifest,
            origin: Origin::Backup,
            queued: VecDeque::new(),
            ended: BTreeMap::new(),
            skipped: BTreeSet::new(),
            lagging: BTreeMap::new(),
        }
    }
}

impl LogReader {
    /// Returns the next entries, or `None` at the end. A run is never empty.
    pub async fn next(&mut self) -> Result<Option<(Origin, LogRun)>> {
        loop {
            if let Some(run) = self.queued.pop_front() {
                return Ok(Some((self.origin, run)));
            }
            let next = self.batches.try_next().await?;
            if self.origin == Origin::Backup && !matches!(next, Some((Origin::Backup, ..))) {
                self.expect_cut()?;
                self.origin = Origin::Archive;
            }
            let Some((_, name, piece)) = next else { return Ok(None) };
            for run in piece.log.runs {
                self.queue(run).map_err(|reason| Error::corrupt(&name, reason))?;
            }
            piece.gaps.into_iter().for_each(|gap| self.note_gap(gap));
            self.lagging = piece.lagging;
        }
    }

    /// Returns the games for which the entries so far are incomplete, each with the last time that can be restored.
    pub fn incomplete_games(&self) -> BTreeMap<u64, Hlc> {
        let ends = self.lagging.iter().chain(&self.ended);
        ends.map(|(game, hlc)| (*game, Hlc(self.manifest.closed_hlc.max(*hlc)))).collect()
    }

    fn note_gap(&mut self, gap: Gap) {
        // A backup that was running during the gap may have the missing entries itself.
        let has_entries =
            |(group, index): (&u64, &u64)| self.positions.get(group).is_some_and(|position| position >= index);
        // Equal indexes prove nothing about a log that has ended or gone back since the backup.
        let is_comparable = gap.abandoned.is_empty() || self.manifest.closed_hlc > gap.found_hlc;
        if gap.positions.is_empty() || !is_comparable || !gap.positions.iter().all(has_entries) {
            self.ended.entry(gap.game).or_insert(gap.until_hlc);
            self.skipped.extend(gap.positions.into_keys().chain(gap.abandoned));
        }
    }

    fn expect_cut(&self) -> Result<()> {
        match self.manifest.groups.iter().find(|group| self.positions.get(&group.id) != Some(&group.cut)) {
            None => Ok(()),
            Some(group) => {
                let reason = format!("the log of group {} does not end at index {}", group.id, group.cut);
                Err(Error::corrupt(&format::manifest_name(self.manifest.id), reason))
            }
        }
    }

    /// Queues the entries of `run` that follow the group's position.
    fn queue(&mut self, mut run: LogRun) -> Result<(), String> {
        let before = run.first_index.saturating_sub(1);
        let is_new = run.group >= self.manifest.next_shard || self.manifest.planned_shards.contains(&run.group);
        let position = match self.positions.get(&run.group) {
            _ if self.skipped.contains(&run.group) => return Ok(()),
            Some(position) => *position,
            None if is_new && self.origin == Origin::Archive => before,
            // The group was dropped or merged before the cut.
            None => return Ok(()),
        };
        let already_read = position.checked_sub(before).ok_or_else(|| {
            format!("the log of group {} continues at index {} after index {position}", run.group, run.first_index)
        })?;
        run.entries.drain(..usize::try_from(already_read).unwrap_or(usize::MAX).min(run.entries.len()));
        if !run.entries.is_empty() {
            run.first_index = position.saturating_add(1);
            self.positions.insert(run.group, position.saturating_add(run.entries.len() as u64));
            self.queued.push_back(run);
        }
        Ok(())
    }
}
