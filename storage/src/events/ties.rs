//! Tie keys, which order a player's events of equal time as they were sent.
//!
//! An event that is updated or [moved](crate::alias) gets a new sequence number, which would put it behind its ties.
//!
//! | Event | Tie key |
//! |---|---|
//! | a replacement | that of its original |
//! | the copy of a moved event | its sequence number minus 2^62, because an anonymous id precedes the login |
//! | the copy of a moved event's replacement | that of the earlier copy |
//! | any other | its sequence number |
//!
//! Few events need a stored key, so it is not part of the event. It is in the `MovedBlock` of its sequence number,
//! which both halves of a split keep, and which expires with its events.

use std::{collections::HashMap, ops::RangeInclusive};

use galoo_proto::{Seq, Token, record::MovedBlock};
use prost::Message;

use crate::{
    Error, Result,
    alias::moved::{BLOCK_BITS, Form, SeqSet},
    engine::{Direction, Family},
    key,
    shard::{apply_batch::ApplyBatch, decoded},
    view::View,
};

/// The first format that stores tie keys.
const SINCE_FORMAT: u32 = 13;

/// Returns the tie key of the copy with a sequence number, unless its move has ranks.
fn of_copy(seq: u64) -> i64 {
    seq.cast_signed() - (1 << 62)
}

/// Returns the keys to store for the copies from `first_seq` on, given the `ranks` and `retained_keys` of their move.
pub(crate) fn of_copies(first_seq: u64, ranks: &[u32], retained_keys: &[i64]) -> Vec<i64> {
    let key = |index: usize| match retained_keys.get(index) {
        Some(retained) if *retained != 0 => *retained,
        _ => of_copy(first_seq + ranks.get(index).map_or(index as u64, |rank| u64::from(*rank))),
    };
    (0..ranks.len().max(retained_keys.len())).map(key).collect()
}

/// The tie keys of a range of events.
pub struct TieKeys {
    stored: HashMap<u64, i64, foldhash::fast::RandomState>,
    copies: Option<SeqSet>,
}

impl TieKeys {
    /// Returns the key of an event in the range.
    pub fn of(&self, seq: Seq) -> i64 {
        match self.stored.get(&seq.0) {
            Some(stored) => *stored,
            None if self.copies.as_ref().is_some_and(|copies| copies.contains(seq)) => of_copy(seq.0),
            None => seq.0.cast_signed(),
        }
    }

    /// Returns whether each key is the sequence number.
    pub fn are_seqs(&self) -> bool {
        self.stored.is_empty() && self.copies.is_none()
    }
}

impl View {
    /// Reads the tie keys of `seqs`.
    pub fn tie_keys(&self, seqs: RangeInclusive<u64>) -> Result<TieKeys> {
        let mut stored = HashMap::default();
        self.visit_tie_keys(seqs.clone(), &mut |seq, key| _ = stored.insert(seq, key))?;
        Ok(TieKeys { stored, copies: self.moved_set(Form::Copy, seqs)? })
    }

    /// Calls `visit` with each of `seqs` that has a stored key, and that key, in order.
    pub(crate) fn visit_tie_keys(&self, seqs: RangeInclusive<u64>, visit: &mut dyn FnMut(u64, i64)) -> Result<()> {
        if !self.state().has_tie_keys || seqs.is_empty() {
            return Ok(());
        }
        let start = key::moved_block(self.keyspace(), seqs.start() >> BLOCK_BITS);
        let end = key::moved_block(self.keyspace(), (seqs.end() >> BLOCK_BITS) + 1);
        let mut rows = self.reader().rows(Family::Producers, &start..&end, Direction::Forward)?;
        while let Some((row_key, row)) = rows.next()? {
            let first_seq = key::last_number(row_key)? << BLOCK_BITS;
            let block = MovedBlock::decode(row).map_err(|error| Error::row("moved events", error))?;
            let keyed = block.keyed.into_iter().map(|offset| first_seq + u64::from(offset));
            keyed.zip(block.tie_keys).filter(|(seq, _)| seqs.contains(seq)).for_each(|(seq, key)| visit(seq, key));
        }
        Ok(())
    }

    /// Returns the keys of the copies that `player` has received from an alias, by the keys of their originals. `self`
    /// is the shard of the alias, and `target` that of the player.
    pub(crate) fn keys_of_copies(&self, alias: &str, target: &View, player: &str) -> Result<HashMap<i64, i64>> {
        let (originals, copies): (Vec<_>, Vec<_>) = target.copies(player, Token::of(alias))?.into_iter().unzip();
        Ok(self.tie_keys_of(&originals)?.into_iter().zip(target.tie_keys_of(&copies)?).collect())
    }

    /// Returns the tie key of each of `seqs`, which should be sorted.
    pub fn tie_keys_of(&self, seqs: &[Seq]) -> Result<Vec<i64>> {
        let mut found = Vec::with_capacity(seqs.len());
        for of_block in seqs.chunk_by(|seq, next| seq.0 >> BLOCK_BITS == next.0 >> BLOCK_BITS) {
            let first = of_block[0].0 >> BLOCK_BITS << BLOCK_BITS;
            let keys = self.tie_keys(first..=first + (1 << BLOCK_BITS) - 1)?;
            found.extend(of_block.iter().map(|seq| keys.of(*seq)));
        }
        Ok(found)
    }
}

impl ApplyBatch {
    /// Stores the tie keys of the consecutive events from `first_seq` on.
    pub(crate) fn store_tie_keys(&mut self, first_seq: u64, keys: impl IntoIterator<Item = i64>) -> Result<()> {
        if self.format < SINCE_FORMAT {
            return Ok(());
        }
        let keyed: Vec<(u64, i64)> = (first_seq..=self.state.last_seq).zip(keys).collect();
        for of_block in keyed.chunk_by(|(seq, _), (next, _)| seq >> BLOCK_BITS == next >> BLOCK_BITS) {
            let row_key = key::moved_block(self.keyspace, of_block[0].0 >> BLOCK_BITS);
            let mut row: MovedBlock =
                decoded("moved events", self.get(Family::Producers, &row_key)?)?.unwrap_or_default();
            row.keyed.extend(of_block.iter().map(|(seq, _)| (seq % (1 << BLOCK_BITS)) as u32));
            row.tie_keys.extend(of_block.iter().map(|(_, tie_key)| tie_key));
            self.set(Family::Producers, row_key, row.encode_to_vec());
            self.state.has_tie_keys = true;
        }
        Ok(())
    }
}
