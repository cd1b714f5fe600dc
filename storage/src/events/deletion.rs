//! Event deletion: hides events by sequence number, until compaction removes them from all files.
//!
//! A query chooses the events, and a replicated command names them in a bitmap ([`plan`]). Both halves of a split keep the
//! sequence numbers from before it, so the bitmap is valid for whichever shard owns its players.
//!
//! A shard keeps its pending deletions in one row, so that a read of one player needs a single lookup. Each replica
//! rewrites its files on its own and then drops the entries ([`crate::compaction`]), so no outcome may depend on the row.
//!
//! Deleted events stay in the files until every rollup has [subtracted](crate::rollup::maintain::corrections) them.
//! After a deletion in a format before 13, rollups are [rebuilt](crate::rollup::maintain::rebuild) instead.

pub(crate) mod apply;
pub mod plan;

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc};

use arrow::{array::AsArray, datatypes::Int64Type};
use galoo_proto::{
    Hlc, Keyspace, Seq, TokenRange,
    record::{self, deletions::Entry},
};
use prost::Message;
use roaring::{MultiOps, RoaringTreemap};

use crate::{
    Error, Result,
    engine::{Family, Reader},
    key,
    scan::{Column, EventFilter},
    view::View,
};

/// The number of entries in a shard's row beyond which the oldest two are combined, as soon as no rollup needs them
/// apart. That may cost a rewrite of a file that already lacks their events.
const ENTRIES_MAX: usize = 32;
/// The maximum number of players whose deleted events are searched by token. Those of more are found by a scan.
const TOKENS_MAX: usize = 16;

/// Encodes sequence numbers as a 64-bit Roaring bitmap in the portable format.
pub fn encode_seqs(seqs: impl IntoIterator<Item = Seq>) -> Vec<u8> {
    encode(seqs.into_iter().map(|seq| seq.0).collect())
}

fn encode(mut seqs: RoaringTreemap) -> Vec<u8> {
    seqs.optimize();
    let mut bytes = Vec::with_capacity(seqs.serialized_size());
    seqs.serialize_into(&mut bytes).expect("writing to a vector cannot fail");
    bytes
}

/// Decodes the result of [`encode_seqs`].
pub(crate) fn decode_seqs(bytes: &[u8]) -> Result<RoaringTreemap> {
    RoaringTreemap::deserialize_from(bytes).map_err(|error| Error::row("deletion", error))
}

/// Decodes a shard's row, which is absent while nothing is pending.
pub(crate) fn decode_row(row: Option<Vec<u8>>) -> Result<record::Deletions> {
    record::Deletions::decode(row.unwrap_or_default().as_slice()).map_err(|error| Error::row("deletions", error))
}

/// Adds the latest deletion to a shard's row. All rollups have applied those up to `applied`.
pub(crate) fn push_entry(row: &mut record::Deletions, entry: Entry, applied: Hlc) -> Result<()> {
    match row.entries.last_mut() {
        // A watermark cannot separate the writes of one transaction.
        Some(last) if last.hlc == entry.hlc => {
            last.seqs = encode(decode_seqs(&last.seqs)? | decode_seqs(&entry.seqs)?);
            last.tokens.extend(entry.tokens);
        }
        _ => row.entries.push(entry),
    }
    while row.entries.len() > ENTRIES_MAX && (!row.entries[1].is_followed || row.entries[1].hlc <= applied.0) {
        let oldest = row.entries.remove(0);
        let next = &mut row.entries[0];
        next.seqs = encode(decode_seqs(&oldest.seqs)? | decode_seqs(&next.seqs)?);
        next.tokens.clear();
    }
    Ok(())
}

/// The events of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Deletion {
    hlc: Hlc,
    seqs: RoaringTreemap,
    is_followed: bool,
    /// The tokens of their players, or none if they are unknown.
    tokens: Vec<u64>,
}

/// The deleted events that a shard may still store.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Deletions {
    /// Oldest first.
    entries: Vec<Deletion>,
    /// The union of all entries.
    all: RoaringTreemap,
}

impl Deletions {
    /// Reads a keyspace's pending deletions. Returns `None` if there are none.
    pub(crate) fn read(reader: &dyn Reader, keyspace: Keyspace) -> Result<Option<Self>> {
        let row = decode_row(reader.get(Family::Meta, &key::deletions(keyspace))?)?;
        let mut entries = Vec::new();
        for Entry { hlc, seqs, is_followed, tokens } in row.entries {
            entries.push(Deletion { hlc: Hlc(hlc), seqs: decode_seqs(&seqs)?, is_followed, tokens });
        }
        Ok(Some(Self::of(entries)).filter(|deletions| !deletions.entries.is_empty()))
    }

    fn of(entries: Vec<Deletion>) -> Self {
        Self { all: entries.iter().map(|entry| &entry.seqs).union(), entries }
    }

    /// Returns whether an event is deleted.
    pub(crate) fn contains(&self, seq: Seq) -> bool {
        self.all.contains(seq.0)
    }

    /// Returns the time of the first deletion after `clean` that names one of `seqs`.
    pub(crate) fn first_in(&self, seqs: RangeInclusive<u64>, clean: Hlc) -> Option<Hlc> {
        let reaches =
            |entry: &&Deletion| entry.hlc > clean && !seqs.is_empty() && entry.seqs.range_cardinality(seqs.clone()) > 0;
        self.entries.iter().find(reaches).map(|entry| entry.hlc)
    }

    /// Returns the time of the latest deletion before `end`.
    pub(crate) fn last_before(&self, end: Hlc) -> Option<Hlc> {
        self.entries.iter().map(|entry| entry.hlc).rfind(|hlc| *hlc < end)
    }

    /// Returns the deletions up to and including the time `last`.
    pub(crate) fn until(&self, last: Hlc) -> Self {
        Self::of(self.entries.iter().take_while(|entry| entry.hlc <= last).cloned().collect())
    }

    fn followed_after(&self, applied: Hlc) -> impl Iterator<Item = &Deletion> {
        self.entries.iter().filter(move |entry| entry.is_followed && entry.hlc > applied)
    }

    /// Returns whether the entries after `applied` hold exactly the later commands, and all of those are followed.
    pub(crate) fn are_followed_after(&self, applied: Hlc) -> bool {
        let is_apart = |(position, entry): (usize, &Deletion)| {
            entry.is_followed && (position > 0 || self.entries.len() < ENTRIES_MAX)
        };
        self.entries.iter().enumerate().filter(|(_, entry)| entry.hlc > applied).all(is_apart)
    }

    /// Returns the number of events in the deletions after `applied` that rollups subtract.
    pub(crate) fn count_after(&self, applied: Hlc) -> u64 {
        self.followed_after(applied).map(|entry| entry.seqs.len()).sum()
    }

    /// Combines the deletions after `applied` that rollups subtract, until they have at least `events` events.
    pub(crate) fn next_after(&self, applied: Hlc, events: u64) -> Option<Pending> {
        let first = self.followed_after(applied).next()?.hlc;
        let mut pending = Pending { hlc: first, seqs: RoaringTreemap::new(), tokens: Some(BTreeSet::new()) };
        for entry in self.followed_after(applied) {
            pending.hlc = entry.hlc;
            pending.seqs |= &entry.seqs;
            pending.tokens = pending.tokens.filter(|_| !entry.tokens.is_empty());
            pending.tokens.iter_mut().for_each(|tokens| tokens.extend(&entry.tokens));
            if pending.seqs.len() >= events {
                break;
            }
        }

        // A repeated command names its events again.
        self.entries.iter().take_while(|entry| entry.hlc < first).for_each(|entry| pending.seqs -= &entry.seqs);
        Some(pending)
    }
}

/// The events of consecutive deletions or erasures.
pub(crate) struct Pending {
    /// The time of the last one.
    pub(crate) hlc: Hlc,
    seqs: RoaringTreemap,
    tokens: Option<BTreeSet<u64>>,
}

impl Pending {
    /// `tokens` must be those of the events' players.
    pub(crate) fn new(hlc: Hlc, seqs: RoaringTreemap, tokens: BTreeSet<u64>) -> Self {
        Self { hlc, seqs, tokens: Some(tokens) }
    }

    pub(crate) fn seqs(&self) -> &RoaringTreemap {
        &self.seqs
    }

    /// Returns the first and the last of the events in `seqs`.
    pub(crate) fn bounds_within(&self, seqs: RangeInclusive<u64>) -> Option<RangeInclusive<u64>> {
        let before = seqs.start().checked_sub(1).map_or(0, |previous| self.seqs.rank(previous));
        let last = self.seqs.rank(*seqs.end()).checked_sub(1).filter(|last| *last >= before)?;
        Some(self.seqs.select(before)?..=self.seqs.select(last)?)
    }

    /// Returns disjoint ranges that hold the tokens of the events' players.
    pub(crate) fn token_ranges(&self) -> Vec<TokenRange> {
        match self.tokens.as_ref().filter(|tokens| tokens.len() <= TOKENS_MAX) {
            Some(tokens) => tokens.iter().map(|&start| TokenRange { start, end: start.wrapping_add(1) }).collect(),
            None => vec![TokenRange::FULL],
        }
    }

    /// Returns deletions that hide all other events between the first and the last one.
    pub(crate) fn all_others(&self) -> Deletions {
        let mut seqs = RoaringTreemap::new();
        seqs.insert_range(self.seqs.min().unwrap_or(0)..=self.seqs.max().unwrap_or(0));
        seqs -= &self.seqs;
        Deletions::of(vec![Deletion { hlc: Hlc(u64::MAX), seqs, ..Deletion::default() }])
    }
}

impl View {
    /// Returns for each of `seqs` whether the view has that event.
    pub fn has_events(&self, seqs: &[Seq]) -> Result<Vec<bool>> {
        let mut found = RoaringTreemap::new();
        self.visit_events(&seqs.iter().map(|seq| seq.0).collect(), EventFilter::default(), &mut |seq, _| {
            _ = found.insert(seq.0)
        })?;
        Ok(seqs.iter().map(|seq| found.contains(seq.0)).collect())
    }

    /// Calls `visit` with the sequence number and the player of each of `seqs` that the view has in `filter`.
    pub(crate) fn visit_events(
        &self,
        seqs: &RoaringTreemap,
        filter: EventFilter,
        visit: &mut dyn FnMut(Seq, &str),
    ) -> Result<()> {
        let Some((first, last)) = seqs.min().zip(seqs.max()) else { return Ok(()) };
        let columns = Arc::from([Column::Seq, Column::PlayerId]);
        let filter = Arc::new(EventFilter { seqs: first..=last, ..filter });
        for source in self.sources()?.iter().filter(|source| source.rows() > 0) {
            if seqs.range_cardinality(source.first_seq().0..=source.last_seq().0) == 0 {
                continue;
            }
            for batch in self.source_batches(source, &columns, &filter)? {
                let batch = batch?;
                let players = batch.column(1).as_string_view();
                for (row, seq) in batch.column(0).as_primitive::<Int64Type>().values().iter().enumerate() {
                    if seqs.contains(seq.cast_unsigned()) {
                        visit(Seq(seq.cast_unsigned()), players.value(row));
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bitmap_has_the_portable_format() {
        let golden =
            concat!("0100000000000000", "00000000", "3a300000", "01000000", "00000100", "10000000", "02000500");
        assert_eq!(hex::encode(encode_seqs([Seq(5), Seq(2)])), golden);
        assert!(decode_seqs(&[1, 2, 3]).is_err());
    }

    #[test]
    fn the_oldest_entries_are_combined_under_the_later_time() {
        let mut row = record::Deletions::default();
        for number in 1..=40 {
            let entry =
                Entry { hlc: number, seqs: encode_seqs([Seq(number)]), is_followed: true, tokens: vec![number] };
            push_entry(&mut row, entry, Hlc(if number < 40 { 3 } else { 39 })).expect("decodes");
            assert!(number != 39 || row.entries[0].hlc == 3, "a rollup would subtract events twice");
        }
        assert_eq!((row.entries.len(), row.entries[0].hlc), (ENTRIES_MAX, 9));
        assert!(decode_seqs(&row.entries[0].seqs).expect("decodes").iter().eq(1..=9));
    }
}
