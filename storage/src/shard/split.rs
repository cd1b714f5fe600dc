//! Splits: the players from a token on go to a shard of their own, with all that is stored of them.
//!
//! The new shard is filled in a keyspace of its own while this one works on ([`Shard::copy_on`]): rows are copied between two commands,
//! a piece at a time, and what a command changes is changed in both from the beginning on. So the command that splits finds little left
//! to do; without any of that it does it all, to the same end. It takes effect in one write, so that a player is in one of the two
//! shards at any moment. The new one goes on where this one is: its stamps, sequence numbers and log indexes come behind those here.
//!
//! ```text
//! state, its history, ids of events     go with their players
//! cells of rollups that name players    go with them
//! other cells of rollups                stay, and with them the count of what was stored before (`crate::rollup::maintain::scope`)
//! producers, declarations, catalogs     are in both: either may be sent again what was stored before
//! chunks, segments                      are in both: each reads its own players' events, and writes them anew without the others
//! ```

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

use super::{STAGED_BYTES_MAX, Shard, apply_batch::ApplyBatch, merge, rejected};
use crate::{
    Error, Result,
    engine::{Change, Direction, Engine, Family, Reader, WriteBatch},
    key,
    key::{keyspace_range, moved},
    rollup::{Definition, maintain::watermark},
    segment::SegmentFiles,
    view::{read_chunks, read_segments},
};

/// A shard that was split off, in a keyspace of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// The shard.
    pub shard: ShardId,
    /// Where it is.
    pub keyspace: Keyspace,
    /// The log index behind which it begins.
    pub index: u64,
    /// The nodes that hold it at first.
    pub nodes: Vec<u64>,
}

/// The keyspace of a shard while it is split off and until it is moved: a number that no other keyspace has.
pub fn keyspace_of_child(shard: ShardId) -> Keyspace {
    Keyspace(1 << 63 | shard.0)
}

/// The order in which families are copied: chunks last, for more of them have become segments by then.
const COPIED: [Family; 6] =
    [Family::Cells, Family::History, Family::Producers, Family::Rollups, Family::Meta, Family::Chunks];

/// A new shard that is being filled.
pub(super) struct SplitCopy {
    shard: ShardId,
    start: Token,
    to: Keyspace,
    /// The row that is next; none when all are there.
    next: Option<(Family, Vec<u8>)>,
    /// The first run of events that came after it began: from there on they are in both, however fast they come.
    runs_end: Vec<u8>,
    /// How far rollups that name players were covered when it began: covering writes here alone.
    marks: HashMap<RollupId, RollupMark>,
}

/// The part of some events that falls to the second of two ranges, if they are spread evenly.
fn share(events: u64, whole: TokenRange, start: Token) -> u64 {
    let length = |from: u64| u128::from(whole.end.wrapping_sub(from)) + if whole.end == from { 1 << 64 } else { 0 };
    u64::try_from(u128::from(events) * length(start.0) / length(whole.start)).unwrap_or(events)
}

impl SplitCopy {
    /// Whether a row goes along, or is in both shards.
    fn takes(&self, family: Family, key: &[u8]) -> bool {
        let token = |at: usize| {
            let token = key.get(at..at + 8).and_then(|token| token.try_into().ok()).map(u64::from_be_bytes);
            token.is_some_and(|token| token >= self.start.0)
        };
        match (family, key.get(8)) {
            (Family::Cells | Family::History, _) => token(8),
            (Family::Producers, Some(&key::EVENT_ID)) => token(17),
            (Family::Producers | Family::Chunks, _) => true,
            // All that does not name players has token 0, and no shard that is split off begins there.
            (Family::Rollups, Some(&key::ROLLUP_CELL)) => token(18),
            (Family::Rollups, _) => false,
            (Family::Meta, tag) => !matches!(
                tag,
                Some(&(key::STATE | key::CHUNK | key::SEGMENT | key::ROLLUP | key::CHILD | key::COLOCATED))
            ),
        }
    }

    /// Changes the new shard's rows with those here.
    pub(super) fn follow(&self, from: Keyspace, batch: &mut WriteBatch) {
        let moved = |key: &[u8]| moved(key, from, self.to);
        let mut also = WriteBatch::default();
        for change in batch.changes() {
            match change {
                Change::Put(family, key, value) if self.takes(*family, key) => {
                    also.put(*family, moved(key), value.clone());
                }
                Change::Delete(family, key) if self.takes(*family, key) => also.delete(*family, moved(key)),
                Change::DeleteRange(family, range) => {
                    also.delete_range(*family, moved(&range.start)..moved(&range.end));
                }
                Change::Put(..) | Change::Delete(..) => {}
            }
        }
        batch.append(also);
    }
}

impl Shard {
    /// Copies some of what goes to a shard that is to be split off, and begins with that if need be; returns false when all is there.
    ///
    /// Reads so many bytes, about.
    pub fn copy_on(&mut self, child: ShardId, start: Token, bytes_max: usize) -> Result<bool> {
        if self.copying.as_ref().is_none_or(|copying| (copying.shard, copying.start) != (child, start)) {
            self.stop_copying()?;
            let to = keyspace_of_child(child);
            // Whoever asks may not know yet that it is done.
            if !self.range().contains(start) || super::read_state(self.engine.as_ref(), to)?.is_some() {
                return Ok(false);
            }
            // What an earlier attempt left.
            self.clear(to)?;
            let marks = self.marks()?.into_iter().collect();
            let next = Some((COPIED[0], key::players_from(self.keyspace, start).start));
            let open = ChunkId(self.state.open.unwrap_or_default().id);
            let runs_end = key::run(self.keyspace, open, Seq(self.state.last_seq + 1));
            self.copying = Some(SplitCopy { shard: child, start, to, next, runs_end, marks });
        }
        let (keyspace, engine) = (self.keyspace, self.engine.clone());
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

    /// Whether a new shard is being filled, or waits to be split off.
    pub fn is_copying(&self) -> bool {
        self.copying.is_some()
    }

    /// Gives up filling a new shard, and removes what was copied.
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

    /// The marks of all rollups that name players.
    fn marks(&self) -> Result<Vec<(RollupId, RollupMark)>> {
        let named = self.rollups()?.into_iter().filter(|(definition, _)| definition.groups_by_player());
        named.map(|(one, _)| Ok((one.id, watermark::read(self.engine.as_ref(), self.keyspace, one.id)?))).collect()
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

    /// Completes a shard that is split off by the entry at `index`. The state is what the split leaves here; `batch` has what changes,
    /// and gets what must be written with it.
    pub(super) fn split_off(
        &mut self,
        split: &Split,
        index: u64,
        state: &record::ShardState,
        batch: &mut WriteBatch,
    ) -> Result<()> {
        let (child, start, from) = (ShardId(split.shard), Token(split.start), self.keyspace);
        // Whoever reads beside this thread must not take what goes for what never was.
        self.shared_range.end.store(start.0, Ordering::Release);
        let to = keyspace_of_child(child);
        // A state that took the place of a newer one comes here again: the new shard may be further by now.
        if super::read_state(self.engine.as_ref(), to)?.is_none() {
            self.make(split, index, state, batch)?;
        } else {
            // What is being copied is for another one, and has players that go now.
            self.stop_copying()?;
        }
        let time_max_ms = self.time_max_ms(state)?;
        for (definition, rollup) in self.rollups()? {
            self.split_rollup(&definition, rollup, start, (state.hlc, time_max_ms), batch);
        }
        for family in [Family::Cells, Family::History] {
            batch.delete_range(family, key::players_from(from, start));
        }
        let row = record::Child { nodes: split.nodes.clone(), index };
        batch.put(Family::Meta, key::child(from, child), row.encode_to_vec());
        Ok(())
    }

    /// The latest time of an event that is stored.
    fn time_max_ms(&self, state: &record::ShardState) -> Result<i64> {
        let (chunks, segments) =
            (read_chunks(self.engine.as_ref(), self.keyspace)?, read_segments(self.engine.as_ref(), self.keyspace)?);
        let times = chunks.iter().chain(&state.open).map(|chunk| chunk.time_max_ms);
        Ok(times.chain(segments.iter().map(|segment| segment.time_max_ms)).max().unwrap_or(0))
    }

    /// Completes the new shard.
    fn make(&mut self, split: &Split, index: u64, state: &record::ShardState, batch: &mut WriteBatch) -> Result<()> {
        let (child, start, from) = (ShardId(split.shard), Token(split.start), self.keyspace);
        while self.copy_on(child, start, STAGED_BYTES_MAX)? {}
        let Some(copying) = self.copying.take() else { return Ok(()) };
        let to = copying.to;
        let (chunks, segments) = (read_chunks(self.engine.as_ref(), from)?, read_segments(self.engine.as_ref(), from)?);
        for chunk in &chunks {
            batch.put(Family::Meta, key::chunk(to, ChunkId(chunk.id)), chunk.encode_to_vec());
        }
        // Some that were copied have become segments since, or were dropped.
        let mut gone_from = 0;
        for chunk in chunks.iter().chain(&state.open) {
            if gone_from < chunk.id {
                let [start, end] = [gone_from, chunk.id].map(|id| key::chunk_rows(to, ChunkId(id)).start);
                batch.delete_range(Family::Chunks, start..end);
            }
            gone_from = chunk.id + 1;
        }
        self.files.share(from, to, &segments)?;
        for segment in &segments {
            batch.put(Family::Meta, key::segment(to, SegmentId(segment.id)), segment.encode_to_vec());
        }
        for (definition, rollup) in self.rollups()? {
            self.make_rollup(&copying, &definition, &rollup, batch)?;
        }
        let (parent, parent_seq) = (state.shard, state.last_seq);
        let theirs = record::ShardState {
            shard: child.0,
            range: Some(TokenRange { start: start.0, end: self.range().end }.into()),
            applied: index,
            applied_commands: 0,
            events: self.state.events - state.events,
            split: Some(record::Split { seq: parent_seq, hlc: state.hlc, parent, parent_seq }),
            merge: None,
            ..*state
        };
        batch.put(Family::Meta, key::state(to), theirs.encode_to_vec());
        self.children.push(Child { shard: child, keyspace: to, index, nodes: split.nodes.clone() });
        Ok(())
    }

    /// Gives the new shard its part of a rollup: what it has of players who go, or what comes from here on.
    fn make_rollup(
        &self,
        copying: &SplitCopy,
        definition: &Definition,
        rollup: &rollup::Rollup,
        batch: &mut WriteBatch,
    ) -> Result<()> {
        let (from, to, id, start) = (self.keyspace, copying.to, definition.id, copying.start);
        let (mut rollup, mut mark) = (rollup.clone(), watermark::read(self.engine.as_ref(), from, id)?);
        if !definition.groups_by_player() {
            let (range, seq) = (self.range(), self.state.last_seq);
            let counts = rollup::Split { start: start.0, end: range.end, from_seq: seq + 1, ..Default::default() };
            rollup.split = Some(counts);
            // What is owed for players who were forgotten before is settled here.
            mark = RollupMark { seq, erased_hlc: self.state.erased_hlc, ..RollupMark::default() };
        } else if copying.marks.get(&id) != Some(&mark) {
            // Its cells changed here alone since they were copied.
            for tier in 0..definition.tiers.len() {
                self.copy_rows(Family::Rollups, &definition.cells_from(from, tier, start), to)?;
            }
        }
        batch.put(Family::Meta, key::rollup(to, id), rollup.encode_to_vec());
        batch.put(Family::Rollups, key::rollup_watermark(to, id), mark.encode_to_vec());
        Ok(())
    }

    /// Takes the players who go out of a rollup that names them; any other goes on to count what is stored of them so far.
    fn split_rollup(
        &self,
        definition: &Definition,
        mut rollup: rollup::Rollup,
        start: Token,
        (hlc, time_max_ms): (u64, i64),
        batch: &mut WriteBatch,
    ) {
        let (keyspace, range) = (self.keyspace, self.range());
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

    /// Copies rows as they are, in the place of what is there.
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

    /// Opens a shard that was split off, once it is durable: its log may promise something from then on. Waits for the disk.
    ///
    /// `None` where it has moved or left, or has joined another group, since the state here was replaced.
    pub fn open_child(engine: Arc<dyn Engine>, files: Arc<SegmentFiles>, child: &Child) -> Result<Option<Self>> {
        let state = super::read_state(engine.as_ref(), child.keyspace)?;
        let Some(state) = state.filter(|state| !merge::has_joined(state)) else { return Ok(None) };
        engine.flush()?;
        let (game, range) = (galoo_proto::GameId(state.game), TokenRange::FULL);
        Self::open(engine, files, child.keyspace, child.shard, game, range).map(Some)
    }

    /// Takes the shards that were split off since the last call, or since the shard was opened any that still are where they were made.
    /// Whoever asks makes their groups, unless they were made before.
    pub fn take_children(&mut self) -> Vec<Child> {
        std::mem::take(&mut self.children)
    }
}

/// Reads which shards were split off from that of a keyspace, as far as they are where they were made.
pub fn read_children(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<Child>> {
    Ok(read_states(reader, keyspace)?.into_iter().map(|(child, _)| child).collect())
}

/// The same, with what each has applied.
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
    let mut there = Vec::new();
    for child in children {
        // One that has joined another group is that one's.
        let state = super::read_state(reader, child.keyspace)?.filter(|state| !merge::has_joined(state));
        there.extend(state.map(|state| (child, state.applied)));
    }
    Ok(there)
}

/// The log index before the first split whose new shard is not known to be on a majority of its nodes: it has applied nothing of its own.
/// Whoever comes to that place of the log makes the shard; whoever jumps over it has lost what it had of its players.
pub(super) fn kept_before(reader: &dyn Reader, keyspace: Keyspace) -> Result<Option<u64>> {
    let states = read_states(reader, keyspace)?;
    Ok(states.iter().filter(|(child, applied)| *applied == child.index).map(|(child, _)| child.index - 1).min())
}

impl ApplyBatch {
    /// Makes the shard smaller. The rest is done when the turn is written.
    pub(super) fn split(&mut self, split: Split) -> Result<Outcome> {
        let done = |changed| Outcome { result: Some(outcome::Result::SplitDone(SplitDone { changed })) };
        let (keyspace, range, start) = (self.keyspace, self.range(), Token(split.start));
        if self.get(Family::Meta, &key::child(keyspace, ShardId(split.shard)))?.is_some() {
            return Ok(done(false));
        }
        let theirs = TokenRange { start: start.0, end: split.end };
        if !range.contains(start) || start.0 == range.start || split.end != range.end {
            return Ok(rejected(
                Reason::Reroute,
                0,
                format!("cannot split off {theirs}: it is not a proper suffix of the shard's token range {range}"),
            ));
        }
        self.state.range = Some(TokenRange { end: start.0, ..range }.into());
        self.state.events -= share(self.state.events, range, start);
        let known = self.state.split.unwrap_or_default();
        self.state.split = Some(record::Split { seq: self.state.last_seq, hlc: self.hlc.0, ..known });
        self.split = Some((split, self.index));
        self.write_now();
        Ok(done(true))
    }
}
