//! Tie keys, which order a player's events of equal time as they were sent.
//!
//! An event that is updated or [moved](crate::alias) gets a new sequence number, which would put it behind its ties.
//!
//! | Event | Tie key |
//! |---|---|
//! | a replacement | that of its original |
//! | the copy of a moved event | its sequence number minus 2^62, because an anonymous id precedes the login |
//! | any other | its sequence number |
//!
//! Few events need a stored key, so it is not part of the event. It is in the `MovedBlock` of its sequence number,
//! which both halves of a split keep, and which expires with its events.

use std::{collections::HashMap, ops::RangeInclusive};

use galoo_proto::{Seq, record::MovedBlock};
use prost::Message;

use crate::{
    Result,
    alias::moved::{BLOCK_BITS, Form, SeqSet},
    engine::Family,
    key,
    shard::{apply_batch::ApplyBatch, decoded},
    view::View,
};

/// The first format that stores tie keys.
const SINCE_FORMAT: u32 = 13;

/// Returns the tie key of the copy with a sequence number, unless its move has ranks.
pub(crate) fn of_copy(seq: u64) -> i64 {
    seq.cast_signed() - (1 << 62)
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
        if self.state().has_tie_keys {
            for block in seqs.start() >> BLOCK_BITS..=self.state().last_seq.min(*seqs.end()) >> BLOCK_BITS {
                let row = self.reader().get(Family::Producers, &key::moved_block(self.keyspace(), block))?;
                let MovedBlock { keyed, tie_keys, .. } = decoded("moved events", row)?.unwrap_or_default();
                let keyed = keyed.into_iter().map(|offset| (block << BLOCK_BITS) + u64::from(offset));
                stored.extend(keyed.zip(tie_keys).filter(|(seq, _)| seqs.contains(seq)));
            }
        }
        Ok(TieKeys { stored, copies: self.moved_set(Form::Copy, seqs)? })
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
