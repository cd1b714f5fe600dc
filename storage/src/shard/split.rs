//! Shard splits: the players from a given token on move to a new child shard, with all their data.
//!
//! The child is filled in its own keyspace while the parent keeps serving ([`Shard::advance_copy`]). Rows are copied
//! incrementally between commands, and from the start of the copy every command's changes are written to both
//! keyspaces. The split command therefore has little left to do. Without a prior copy it does all the work itself, with
//! the same result.
//!
//! A split takes effect in one write, so a player is always in exactly one of the two shards. The child's HLC
//! timestamps, sequence numbers and log indexes continue from the parent's.
//!
//! ```text
//! state, history                      move with their players
//! rows of the producers family        follow the rule of their `RowKind`
//! cells of rollups grouped by player  move with their players
//! cells of other rollups              stay; the parent keeps counting earlier events (rollup::maintain::scope)
//! declarations, catalogs              are in both
//! chunks, segments                    are in both: each reads its own players' events and drops the rest on rewrite
//! ```
//!
//! Cells that stay are separated from their events, so a later erasure may need a
//! [rebuild](crate::rollup::maintain::rebuild).

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use galoo_proto::{
    ChunkId, Keyspace, RollupId, SegmentId, Seq, ShardId, Token, TokenRange,
    command::{Outcome, Split, SplitDone, outcome, rejection::Reason},
    record::{self, RollupMark},
    rollup,
};
use prost::Message;

use super::{STAGED_BYTES_MAX, Shard, apply_batch::ApplyBatch, merge, rejected, row_ranges::StoredRows};
use crate::{
    Error, Result,
    engine::{Change, Direction, Engine, Family, Reader, WriteBatch},
    key::{self, RowKind, keyspace_range, moved},
    large_table::apply::divide_bucket,
    rollup::{Definition, maintain::watermark},
    segment::SegmentFiles,
    state::locks::LockTable,
    view::{read_chunks, read_segments},
};

/// A child shard created by a split, in its own keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// The child's id.
    pub shard: ShardId,
    /// The keyspace that holds the child.
    pub keyspace: Keyspace,
    /// The index of the split entry. The child's log starts after it.
    pub index: u64,
    /// The nodes that hold the child's initial replicas.
    pub nodes: Vec<u64>,
}

/// Returns the keyspace that holds a child shard from the start of the copy until the child is moved. The id never
/// collides with another keyspace.
pub fn keyspace_of_child(shard: ShardId) -> Keyspace {
    Keyspace(1 << 63 | shard.0)
}

/// The order in which column families are copied. Chunks are last, because more of them have become segments by then.
const COPIED: [Family; 6] =
    [Family::Cells, Family::History, Family::Producers, Family::Rollups, Family::Meta, Family::Chunks];

/// The state of an incremental copy into a child shard.
pub(crate) struct SplitCopy {
    shard: ShardId,
    start: Token,
    to: Keyspace,
    /// The next row to copy, or `None` if the copy is complete.
    next: Option<(Family, Vec<u8>)>,
    /// The key of the first run appended after the copy began. Later runs are written to both keyspaces, so the copy
    /// ends here however fast events arrive.
    runs_end: Vec<u8>,
    /// The watermarks of rollups grouped by player when the copy began. Materialization writes only to the parent.
    watermarks: HashMap<RollupId, RollupMark>,
}

/// Estimates how many of `events` belong to the tokens from `start` on, assuming a uniform distribution over `range`.
fn estimate_child_events(events: u64, range: TokenRange, start: Token) -> u64 {
    let length = |from: u64| u128::from(range.end.wrapping_sub(from)) + if range.end == from { 1 << 64 } else { 0 };
    u64::try_from(u128::from(events) * length(start.0) / length(range.start)).unwrap_or(events)
}

impl SplitCopy {
    /// Returns whether the child needs a row, because it either moves or is kept in both shards.
    fn takes(&self, family: Family, key: &[u8]) -> bool {
        let token = |at: usize| {
            let token = key.get(at..at + 8).and_then(|token| token.try_into().ok()).map(u64::from_be_bytes);
            token.is_some_and(|token| token >= self.start.0)
        };
        match (family, key.get(8)) {
            (Family::Cells | Family::History, _) => token(8),
            (Family::Producers, _) => RowKind::of(key).is_none_or(|kind| match kind.rules().split {
                key::Split::Both => true,
                key::Split::Parent => false,
                key::Split::Move | key::Split::Copy => kind.last_token(key).is_some_and(|last| last >= self.start),
            }),
            (Family::Chunks, _) => true,
            // Cells that are not keyed by a player have token 0, and no child's range starts at 0.
            (Family::Rollups, Some(&key::ROLLUP_CELL)) => token(18),
            (Family::Rollups, _) => false,
            (Family::Meta, tag) => !matches!(
                tag,
                Some(&(key::STATE | key::CHUNK | key::SEGMENT | key::ROLLUP | key::CHILD | key::COLOCATED))
            ),
        }
    }

    /// Mirrors the parent's changes in `batch` to the child's keyspace.
    pub(super) fn mirror(&self, from: Keyspace, batch: &mut WriteBatch) {
        let moved = |key: &[u8]| moved(key, from, self.to);
        let mut mirrored = WriteBatch::default();
        for change in batch.changes() {
            match change {
                Change::Put(family, key, value) if self.takes(*family, key) => {
                    mirrored.put(*family, moved(key), value.clone());
                }
                Change::Delete(family, key) if self.takes(*family, key) => mirrored.delete(*family, moved(key)),
                Change::DeleteRange(family, range) => {
                    mirrored.delete_range(*family, moved(&range.start)..moved(&range.end));
                }
                Change::Put(..) | Change::Delete(..) => {}
            }
        }
        batch.append(mirrored);
    }
}

impl Shard {
    /// Copies the next rows to the future shard `child`, starting the copy if necessary. Returns false when the copy is
    /// complete.
    ///
    /// Reads approximately `bytes_max` bytes.
    pub fn advance_copy(&mut self, child: ShardId, start: Token, bytes_max: usize) -> Result<bool> {
        if self.copying.as_ref().is_none_or(|copying| (copying.shard, copying.start) != (child, start)) {
            self.stop_copying()?;
            let to = keyspace_of_child(child);
            // The caller may not know yet that the split has happened.
            if !self.range().contains(start) || super::read_state(self.engine.as_ref(), to)?.is_some() {
                return Ok(false);
            }
            // Remove the leftovers of an earlier attempt.
            self.clear(to)?;
            let watermarks = self.watermarks()?.into_iter().collect();
            let next = Some((COPIED[0], key::players_from(self.keyspace, start).start));
            let open = ChunkId(self.state.open.unwrap_or_default().id);
            let runs_end = key::run(self.keyspace, open, Seq(self.state.last_seq + 1));
            self.copying = Some(SplitCopy { shard: child, start, to, next, runs_end, watermarks });
        }

        let keyspace = self.keyspace;
        let engine = self.engine.clone();
        let Some(copying) = &mut self.copying else { return Ok(false) };
        let Some((family, from)) = copying.next.take() else { return Ok(false) };

        let mut batch = WriteBatch::default();
        let mut read = 0;
        let end = if family == Family::Chunks { copying.runs_end.clone() } else { keyspace_range(keyspace).end };
        let mut rows = engine.rows(family, &from..&end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            if read >= bytes_max {
                copying.next = Some((family, key.to_vec()));
                break;
            }
            read += key.len() + value.len();
            if copying.takes(family, key) {
                batch.put(family, moved(key, keyspace, copying.to), value.to_vec());
            }
        }
        drop(rows);

        // This column family is complete, so continue with the next one.
        if copying.next.is_none()
            && let Some(next) = COPIED.iter().skip_while(|copied| **copied != family).nth(1)
        {
            let of_players = matches!(next, Family::Cells | Family::History);
            let from = if of_players { key::players_from(keyspace, copying.start) } else { keyspace_range(keyspace) };
            copying.next = Some((*next, from.start));
        }

        engine.write(batch)?;
        Ok(copying.next.is_some())
    }

    /// Returns whether a copy is in progress, or is complete and waiting for the split command.
    pub fn is_copying(&self) -> bool {
        self.copying.is_some()
    }

    /// Abandons the copy, if any, and deletes the copied data.
    pub fn stop_copying(&mut self) -> Result<()> {
        match self.copying.take() {
            Some(copying) => self.clear(copying.to),
            None => Ok(()),
        }
    }

    fn clear(&self, keyspace: Keyspace) -> Result<()> {
        let mut batch = WriteBatch::default();
        Family::ALL.into_iter().for_each(|family| batch.delete_range(family, keyspace_range(keyspace)));
        self.engine.write(batch)?;
        self.files.remove_keyspace(keyspace)
    }

    /// Returns the watermarks of all rollups that are grouped by player.
    fn watermarks(&self) -> Result<Vec<(RollupId, RollupMark)>> {
        let named = self.rollups()?.into_iter().filter(|(definition, _)| definition.groups_by_player());
        named
            .map(|(definition, _)| {
                Ok((definition.id, watermark::read(self.engine.as_ref(), self.keyspace, definition.id)?))
            })
            .collect()
    }

    fn rollups(&self) -> Result<Vec<(Definition, rollup::Rollup)>> {
        let range = key::rollups(self.keyspace);
        let mut rows = self.engine.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
        let mut rollups = Vec::new();
        while let Some((_, value)) = rows.next()? {
            let rollup = rollup::Rollup::decode(value).map_err(|error| Error::row("rollup", error))?;
            rollups.push((Definition::of_row(&rollup)?, rollup));
        }
        Ok(rollups)
    }

    /// Completes the split commanded by the entry at `index`. `state` is the parent's state after the split. `batch`
    /// holds the entry's changes and receives those that must be written atomically with them.
    pub(crate) fn split_off(
        &mut self,
        split: &Split,
        index: u64,
        state: &record::ShardState,
        batch: &mut WriteBatch,
    ) -> Result<()> {
        let child = ShardId(split.shard);
        let start = Token(split.start);
        let from = self.keyspace;
        // Shrink the range first, so that concurrent readers do not mistake moved players for absent ones.
        self.shared_range.end.store(start.0, Ordering::Release);

        let to = keyspace_of_child(child);
        // If an older snapshot replaced the parent's state, the split is replayed. The child may have advanced since
        // then and must not be overwritten.
        if super::read_state(self.engine.as_ref(), to)?.is_none() {
            self.create_child(split, index, state, batch)?;
        } else {
            // Any copy in progress is for a different child, and contains players that leave with this split.
            self.stop_copying()?;
        }

        // Remove the departing players from the parent, in the same write that creates the child.
        let time_max_ms = self.time_max_ms(state)?;
        for (definition, rollup) in self.rollups()? {
            self.split_rollup(&definition, rollup, start, (state.hlc, time_max_ms), batch);
        }
        for family in [Family::Cells, Family::History] {
            batch.delete_range(family, key::players_from(from, start));
        }
        let stored = StoredRows { reader: self.engine.as_ref(), keyspace: from, state };
        for kind in stored.kinds()?.into_iter().filter(|kind| kind.rules().split == key::Split::Move) {
            // A row that may also have tokens below the split point stays.
            let Some(first) = ((start.0 - 1) | kind.rules().token.shared_bits()).checked_add(1) else { continue };
            for range in stored.ranges(kind, &(first..=u64::MAX))? {
                batch.delete_range(Family::Producers, range);
            }
        }
        divide_bucket(self.engine.as_ref(), (from, from), start, |token| token < start, batch)?;

        // The child record makes a repeated split command a no-op.
        let row = record::Child { nodes: split.nodes.clone(), index };
        batch.put(Family::Meta, key::child(from, child), row.encode_to_vec());
        Ok(())
    }

    /// Returns the latest event time of all stored events, in Unix milliseconds.
    fn time_max_ms(&self, state: &record::ShardState) -> Result<i64> {
        let chunks = read_chunks(self.engine.as_ref(), self.keyspace)?;
        let segments = read_segments(self.engine.as_ref(), self.keyspace)?;
        let times = chunks.iter().chain(&state.open).map(|chunk| chunk.time_max_ms);
        Ok(times.chain(segments.iter().map(|segment| segment.time_max_ms)).max().unwrap_or(0))
    }

    /// Finishes the copy and stages the child's metadata and initial state.
    fn create_child(
        &mut self,
        split: &Split,
        index: u64,
        state: &record::ShardState,
        batch: &mut WriteBatch,
    ) -> Result<()> {
        let child = ShardId(split.shard);
        let start = Token(split.start);
        let from = self.keyspace;
        while self.advance_copy(child, start, STAGED_BYTES_MAX)? {}
        let Some(copying) = self.copying.take() else { return Ok(()) };
        let to = copying.to;
        let chunks = read_chunks(self.engine.as_ref(), from)?;
        let segments = read_segments(self.engine.as_ref(), from)?;
        for chunk in &chunks {
            batch.put(Family::Meta, key::chunk(to, ChunkId(chunk.id)), chunk.encode_to_vec());
        }

        // Delete copied chunks that have since become segments or been dropped.
        let mut deleted_from = 0;
        for chunk in chunks.iter().chain(&state.open) {
            if deleted_from < chunk.id {
                let [start, end] = [deleted_from, chunk.id].map(|id| key::chunk_rows(to, ChunkId(id)).start);
                batch.delete_range(Family::Chunks, start..end);
            }
            deleted_from = chunk.id + 1;
        }

        divide_bucket(self.engine.as_ref(), (from, to), start, |token| token >= start, batch)?;
        self.files.share(from, to, &segments)?;
        for segment in &segments {
            batch.put(Family::Meta, key::segment(to, SegmentId(segment.id)), segment.encode_to_vec());
        }
        for (definition, rollup) in self.rollups()? {
            self.create_child_rollup(&copying, &definition, &rollup, batch)?;
        }

        let parent = state.shard;
        let parent_seq = state.last_seq;
        let mut child_state = record::ShardState {
            shard: child.0,
            range: Some(TokenRange { start: start.0, end: self.range().end }.into()),
            applied: index,
            applied_commands: 0,
            events: self.state.events - state.events,
            pending_aliases: self.state.pending_aliases - state.pending_aliases,
            split: Some(record::Split { seq: parent_seq, hlc: state.hlc, parent, parent_seq }),
            merge: None,
            ..*state
        };

        // The lock table is a single row, so the copy skipped it. The child takes the locks of its own players.
        let mut locks = LockTable::read(self.engine.as_ref(), from, &self.state)?;
        locks.retain(TokenRange { start: start.0, end: self.range().end });
        locks.stage(to, &mut child_state, batch);
        batch.put(Family::Meta, key::state(to), child_state.encode_to_vec());
        self.children.push(Child { shard: child, keyspace: to, index, nodes: split.nodes.clone() });
        Ok(())
    }

    /// Stages the child's part of a rollup: the cells of its players if the rollup is grouped by player, and otherwise
    /// an empty rollup that counts only events after the split.
    fn create_child_rollup(
        &self,
        copying: &SplitCopy,
        definition: &Definition,
        rollup: &rollup::Rollup,
        batch: &mut WriteBatch,
    ) -> Result<()> {
        let from = self.keyspace;
        let to = copying.to;
        let id = definition.id;
        let start = copying.start;
        let mut rollup = rollup.clone();
        let mut rollup_watermark = watermark::read(self.engine.as_ref(), from, id)?;
        if !definition.groups_by_player() {
            let range = self.range();
            let seq = self.state.last_seq;
            let counts = rollup::Split { start: start.0, end: range.end, from_seq: seq + 1, ..Default::default() };
            rollup.split = Some(counts);
            // The parent applies the pending erasures and deletions from before the split, so they need no debits.
            let record::ShardState { erased_hlc, deleted_hlc, .. } = self.state;
            rollup_watermark = RollupMark { seq, erased_hlc, deleted_hlc, ..RollupMark::default() };
        } else if copying.watermarks.get(&id) != Some(&rollup_watermark) {
            // The parent has changed these cells since they were copied, so copy them again.
            for tier in 0..definition.tiers.len() {
                self.copy_rows(Family::Rollups, &definition.cells_from(from, tier, start), to)?;
            }
        }
        batch.put(Family::Meta, key::rollup(to, id), rollup.encode_to_vec());
        batch.put(Family::Rollups, key::rollup_watermark(to, id), rollup_watermark.encode_to_vec());
        Ok(())
    }

    /// Updates a rollup in the parent. If it is grouped by player, deletes the cells of the departing players.
    /// Otherwise the parent keeps counting their events stored so far.
    fn split_rollup(
        &self,
        definition: &Definition,
        mut rollup: rollup::Rollup,
        start: Token,
        (hlc, time_max_ms): (u64, i64),
        batch: &mut WriteBatch,
    ) {
        let keyspace = self.keyspace;
        let range = self.range();
        if definition.groups_by_player() {
            for tier in 0..definition.tiers.len() {
                batch.delete_range(Family::Rollups, definition.cells_from(keyspace, tier, start));
            }
            return;
        }
        let all = rollup::Split { start: range.start, end: range.end, ..Default::default() };
        let counts = rollup.split.get_or_insert(all);
        (counts.whole_from_ms, counts.hlc) = (time_max_ms.saturating_add(1), hlc);
        batch.put(Family::Meta, key::rollup(keyspace, definition.id), rollup.encode_to_vec());
    }

    /// Copies a range of rows to keyspace `to`, replacing the rows that are there.
    fn copy_rows(&self, family: Family, range: &Range<Vec<u8>>, to: Keyspace) -> Result<()> {
        let moved = |key: &[u8]| moved(key, self.keyspace, to);
        let mut copied = WriteBatch::default();
        copied.delete_range(family, moved(&range.start)..moved(&range.end));
        let mut rows = self.engine.rows(family, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            copied.put(family, moved(key), value.to_vec());
            if copied.bytes() >= STAGED_BYTES_MAX {
                self.engine.write(std::mem::take(&mut copied))?;
            }
        }
        self.engine.write(copied)
    }

    /// Opens a child shard. Blocks to flush the engine first, because the child's state must be durable before its Raft
    /// log acknowledges anything.
    ///
    /// Returns `None` if the child has moved, left this node or joined another group since the parent's state was
    /// replaced.
    pub fn open_child(engine: Arc<dyn Engine>, files: Arc<SegmentFiles>, child: &Child) -> Result<Option<Self>> {
        let state = super::read_state(engine.as_ref(), child.keyspace)?;
        let Some(state) = state.filter(|state| !merge::has_joined(state)) else { return Ok(None) };
        engine.flush()?;
        let game = galoo_proto::GameId(state.game);
        let range = TokenRange::FULL;
        Self::open(engine, files, child.keyspace, child.shard, game, range).map(Some)
    }

    /// Takes the child shards created since the last call. The first call after opening also returns earlier children
    /// that are still in their original keyspace.
    ///
    /// The caller creates their Raft groups, unless those already exist.
    pub fn take_children(&mut self) -> Vec<Child> {
        std::mem::take(&mut self.children)
    }
}

/// Reads the children of the shard in `keyspace` that are still in their original keyspace.
pub fn read_children(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<Child>> {
    Ok(read_states(reader, keyspace)?.into_iter().map(|(child, _)| child).collect())
}

/// Like [`read_children`], but also returns each child's applied index.
fn read_states(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<(Child, u64)>> {
    let range = key::children(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut children = Vec::new();
    while let Some((key, value)) = rows.next()? {
        let record::Child { nodes, index } =
            record::Child::decode(value).map_err(|error| Error::row("child", error))?;
        let shard = key::named_shard(key)?;
        children.push(Child { shard, keyspace: keyspace_of_child(shard), index, nodes });
    }
    drop(rows);
    let mut present = Vec::new();
    for child in children {
        // A child that has joined another group is managed by that group.
        let state = super::read_state(reader, child.keyspace)?.filter(|state| !merge::has_joined(state));
        present.extend(state.map(|state| (child, state.applied)));
    }
    Ok(present)
}

/// Returns the log index before the earliest split whose child is not known to exist on a quorum of its nodes, because
/// it has not applied an entry of its own.
///
/// The log must be retained after this index. A replica that applies the split entry creates the child, whereas one
/// that skips it with a snapshot loses its copy of the child's players.
pub(super) fn log_retained_after(reader: &dyn Reader, keyspace: Keyspace) -> Result<Option<u64>> {
    let states = read_states(reader, keyspace)?;
    Ok(states.iter().filter(|(child, applied)| *applied == child.index).map(|(child, _)| child.index - 1).min())
}

impl ApplyBatch {
    /// Shrinks the shard's range. The rest of the split happens when the apply batch is finished.
    pub(crate) fn split(&mut self, split: Split) -> Result<Outcome> {
        let done = |changed| Outcome { result: Some(outcome::Result::SplitDone(SplitDone { changed })) };
        let keyspace = self.keyspace;
        let range = self.range();
        let start = Token(split.start);
        if self.get(Family::Meta, &key::child(keyspace, ShardId(split.shard)))?.is_some() {
            return Ok(done(false));
        }

        let child_range = TokenRange { start: start.0, end: split.end };
        if !range.contains(start) || start.0 == range.start || split.end != range.end {
            return Ok(rejected(
                Reason::Reroute,
                0,
                format!("cannot split off {child_range}: it is not a proper suffix of the shard's token range {range}"),
            ));
        }

        self.state.range = Some(TokenRange { end: start.0, ..range }.into());
        self.locks.retain(self.range());
        self.state.events -= estimate_child_events(self.state.events, range, start);
        self.state.pending_aliases -= self.pending_aliases_from(start)?;
        let previous = self.state.split.unwrap_or_default();
        self.state.split = Some(record::Split { seq: self.state.last_seq, hlc: self.hlc.0, ..previous });
        self.split = Some((split, self.index));
        self.write_now();
        Ok(done(true))
    }
}
