//! The sequence numbers of moved events, and the form of them that a view hides.
//!
//! A shard stores one row for each block of 65,536 sequence numbers that has an original or a copy. Both halves of a
//! split keep the rows, as they keep the sequence numbers. A read of a few players uses their own rows instead.

use std::{collections::HashMap, ops::RangeInclusive, sync::Arc};

use galoo_proto::{
    Hlc, Seq, Token,
    record::{Move, MovedBlock},
};
use prost::Message;
use roaring::RoaringTreemap;

use super::Attribution;
use crate::{
    Error, Result,
    deletion::decode_seqs,
    engine::{Direction, Family},
    key,
    scan::EventFilter,
    shard::decoded,
    view::{Source, View},
};

/// The number of low bits of a sequence number that locate it within its block.
pub(crate) const BLOCK_BITS: u32 = 16;
const BLOCK_WORDS: usize = (1 << BLOCK_BITS) / 64;
/// The maximum number of players in a filter whose rows are read to find out that none has moved events.
const CHECKED_PLAYERS_MAX: usize = 8;

/// One of the two forms of a moved event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Original,
    Copy,
}

impl Form {
    /// Returns a block's bitmap of this form, which has no bytes if it is empty.
    pub(crate) fn bitmap(self, block: &mut MovedBlock) -> &mut Vec<u8> {
        match self {
            Self::Original => &mut block.originals,
            Self::Copy => &mut block.copies,
        }
    }
}

/// A set of sequence numbers with one bit for each, because a scan tests every row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SeqSet {
    first_block: u64,
    /// The bits of each block. A block without members has no words.
    blocks: Vec<Vec<u64>>,
}

impl SeqSet {
    pub(crate) fn contains(&self, seq: Seq) -> bool {
        let block = (seq.0 >> BLOCK_BITS).wrapping_sub(self.first_block);
        let words = usize::try_from(block).ok().and_then(|block| self.blocks.get(block));
        words.and_then(|words| words.get(word_of(seq.0))).is_some_and(|word| word >> (seq.0 % 64) & 1 == 1)
    }
}

fn word_of(seq: u64) -> usize {
    usize::from(seq as u16) / 64
}

/// The moves that a read of the past ignores.
#[derive(Debug, Default)]
pub(crate) struct LaterMoves {
    originals: RoaringTreemap,
    /// The lowest of those originals for each alias, by its token.
    first_seqs: HashMap<u64, u64>,
}

impl View {
    /// Returns a view that also shows the originals of the moves after `time_ms`. A reader of that time omits their
    /// copies by the ingest time. Reads all those moves.
    pub fn before_moves_after(&self, time_ms: u64) -> Result<Self> {
        if self.state().moves == 0 {
            return Ok(self.clone());
        }
        let mut later = LaterMoves::default();
        let [start, end] = [0, u64::MAX].map(|number| key::move_entry(self.keyspace(), number));
        let mut rows = self.reader().rows(Family::Producers, &start..&end, Direction::Backward)?;
        while let Some((_, value)) = rows.next()? {
            let entry = Move::decode(value).map_err(|error| Error::row("move", error))?;
            if Hlc(entry.applied_hlc).millis() <= time_ms {
                break;
            }
            if Hlc(entry.committed_hlc).millis() > time_ms {
                later.originals |= decode_seqs(&entry.seqs)?;
                later.first_seqs.insert(entry.token, entry.first_seq);
            }
        }
        Ok(self.ignoring(Arc::new(later)))
    }

    /// Returns a view that also shows the originals of `moves`, which must be the shard's latest ones, oldest first.
    pub(crate) fn before_moves<'a>(&self, moves: impl Iterator<Item = &'a Move>) -> Result<Self> {
        let mut later = LaterMoves::default();
        for entry in moves {
            later.originals |= decode_seqs(&entry.seqs)?;
            later.first_seqs.entry(entry.token).or_insert(entry.first_seq);
        }
        Ok(self.ignoring(Arc::new(later)))
    }

    /// Returns the HLC of the last command that hid events: an erasure, a deletion, or a move that has not expired.
    pub fn last_removal(&self) -> Result<Hlc> {
        let mut last = self.last_hidden();
        if self.state().moves > 0 {
            let [start, end] = [0, u64::MAX].map(|number| key::move_entry(self.keyspace(), number));
            let mut rows = self.reader().rows(Family::Producers, &start..&end, Direction::Backward)?;
            if let Some((_, value)) = rows.next()? {
                let entry = Move::decode(value).map_err(|error| Error::row("move", error))?;
                last = last.max(Hlc(entry.applied_hlc));
            }
        }
        Ok(last)
    }

    /// Returns a lower bound on the event times of the moves that were applied after `hlc`. Reads all those moves.
    pub fn oldest_moved_after(&self, hlc: Hlc) -> Result<Option<i64>> {
        if self.state().moves == 0 {
            return Ok(None);
        }
        let mut oldest_ms = None;
        let [start, end] = [0, u64::MAX].map(|number| key::move_entry(self.keyspace(), number));
        let mut rows = self.reader().rows(Family::Producers, &start..&end, Direction::Backward)?;
        while let Some((_, value)) = rows.next()? {
            let entry = Move::decode(value).map_err(|error| Error::row("move", error))?;
            if entry.applied_hlc <= hlc.0 {
                break;
            }
            oldest_ms = entry.slots.iter().map(|slot| slot.saturating_mul(entry.slot_ms)).chain(oldest_ms).min();
        }
        Ok(oldest_ms)
    }

    fn hidden_form(&self) -> Option<Form> {
        match self.attribution() {
            Attribution::Merged => (self.state().moves > 0).then_some(Form::Original),
            Attribution::AsSent | Attribution::Resolved => self.state().has_aliases.then_some(Form::Copy),
            Attribution::Stored => None,
        }
    }

    /// Returns the events of a form in the blocks that `seqs` overlaps, or `None` if there are none.
    pub(crate) fn moved_set(&self, form: Form, seqs: RangeInclusive<u64>) -> Result<Option<SeqSet>> {
        if !self.state().has_aliases || seqs.is_empty() {
            return Ok(None);
        }
        let first_block = seqs.start() >> BLOCK_BITS;
        let last_block = self.state().last_seq.min(*seqs.end()) >> BLOCK_BITS;
        let keys: Vec<_> = (first_block..=last_block).map(|block| key::moved_block(self.keyspace(), block)).collect();

        let mut blocks = Vec::with_capacity(keys.len());
        for row in self.reader().get_many(Family::Producers, &keys)? {
            let mut block: MovedBlock = decoded("moved events", row)?.unwrap_or_default();
            let bitmap = form.bitmap(&mut block);
            let mut words = Vec::new();
            if !bitmap.is_empty() {
                words.resize(BLOCK_WORDS, 0);
                let is_ignored = |seq: &u64| self.later_moves().is_some_and(|later| later.originals.contains(*seq));
                for seq in decode_seqs(bitmap)?.iter().filter(|seq| !is_ignored(seq)) {
                    words[word_of(seq)] |= 1 << (seq % 64);
                }
            }
            blocks.push(words);
        }
        Ok(blocks.iter().any(|words| !words.is_empty()).then_some(SeqSet { first_block, blocks }))
    }

    /// Like [`Self::moved_set`], for the events of a source that may pass `filter`.
    pub(crate) fn moved_in(&self, form: Form, source: &Source, filter: &EventFilter) -> Result<Option<SeqSet>> {
        let first = source.first_seq().0.max(*filter.seqs.start());
        self.moved_set(form, first..=source.last_seq().0.min(*filter.seqs.end()))
    }

    /// Returns the moved events that the view hides among those of a source that may pass `filter`.
    pub(crate) fn hidden_by_moves(&self, source: &Source, filter: &EventFilter) -> Result<Option<SeqSet>> {
        let Some(form) = self.hidden_form() else { return Ok(None) };
        if let Some(players) = &filter.players
            && players.len() <= CHECKED_PLAYERS_MAX
            && !self.may_show_erased()
        {
            let ranges = players.iter().map(|player| self.hidden_ranges(player)).collect::<Result<Vec<_>>>()?;
            if ranges.iter().all(Vec::is_empty) {
                return Ok(None);
            }
        }
        self.moved_in(form, source, filter)
    }

    /// Returns the copies among `seqs` that [`Self::hidden_ranges`] may miss. An erasure deletes a player's links, but
    /// the view of a rollup shows the player's events until the rollup has removed them.
    pub(crate) fn unlinked_copies(&self, seqs: RangeInclusive<u64>) -> Result<Option<SeqSet>> {
        if self.hidden_form() == Some(Form::Copy) && self.may_show_erased() {
            self.moved_set(Form::Copy, seqs)
        } else {
            Ok(None)
        }
    }

    /// Returns the sequence numbers at which the view hides the events of `player`, in order.
    pub(crate) fn hidden_ranges(&self, player: &str) -> Result<Vec<RangeInclusive<u64>>> {
        let Some(form) = self.hidden_form() else { return Ok(Vec::new()) };
        let identity = self.identity(player)?;
        Ok(match form {
            Form::Original if identity.moved_seq > 0 => {
                let first_ignored = self.later_moves().and_then(|later| later.first_seqs.get(&Token::of(player).0));
                let moved = 1..=first_ignored.map_or(identity.moved_seq, |first| first - 1);
                vec![moved]
            }
            Form::Copy if !identity.aliases.is_empty() || identity.has_former_aliases => {
                self.links(player)?.iter().map(super::twins::Copies::seqs).collect()
            }
            _ => Vec::new(),
        })
    }
}

/// Returns whether one of the ranges from [`View::hidden_ranges`] contains `seq`.
pub(crate) fn is_within(ranges: &[RangeInclusive<u64>], seq: Seq) -> bool {
    ranges.get(ranges.partition_point(|range| *range.end() < seq.0)).is_some_and(|range| range.contains(&seq.0))
}
