//! Event deletion: hides events by sequence number, until compaction removes them from all files.
//!
//! A query chooses the events, and a replicated command names them in a bitmap. Both halves of a split keep the
//! sequence numbers from before it, so the bitmap is valid for whichever shard owns its players.
//!
//! A shard keeps its pending deletions in one row, so that a read of one player needs a single lookup. Each replica
//! rewrites its files on its own and then drops the entries ([`crate::compaction`]), so no outcome may depend on the row.
//!
//! Rollups do not subtract deleted events. A version that was defined before a deletion is replaced by a new one
//! ([`crate::rollup::maintain::rebuild`]).

pub(crate) mod apply;

use std::{ops::RangeInclusive, sync::Arc};

use arrow::{array::AsArray, datatypes::Int64Type};
use galoo_proto::{
    Hlc, Keyspace, Seq,
    record::{self, deletions::Entry},
};
use prost::Message;
use roaring::RoaringTreemap;

use crate::{
    Error, Result,
    engine::{Family, Reader},
    key,
    scan::{Column, EventFilter},
    view::View,
};

/// The maximum number of entries in a shard's row. Beyond it the oldest two are combined, which may cost a rewrite of a
/// file that already lacks their events.
const ENTRIES_MAX: usize = 32;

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

/// Adds the latest deletion to a shard's row.
pub(crate) fn push_entry(row: &mut record::Deletions, entry: Entry) -> Result<()> {
    row.entries.push(entry);
    if row.entries.len() > ENTRIES_MAX {
        let oldest = row.entries.remove(0);
        let next = &mut row.entries[0];
        next.seqs = encode(decode_seqs(&oldest.seqs)? | decode_seqs(&next.seqs)?);
    }
    Ok(())
}

/// The deleted events that a shard may still store.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Deletions {
    /// The time and the events of each command, oldest first.
    entries: Vec<(Hlc, RoaringTreemap)>,
    /// The union of all entries.
    all: RoaringTreemap,
}

impl Deletions {
    /// Reads a keyspace's pending deletions. Returns `None` if there are none.
    pub(crate) fn read(reader: &dyn Reader, keyspace: Keyspace) -> Result<Option<Self>> {
        let mut deletions = Self::default();
        for Entry { hlc, seqs } in decode_row(reader.get(Family::Meta, &key::deletions(keyspace))?)?.entries {
            let seqs = decode_seqs(&seqs)?;
            deletions.all |= &seqs;
            deletions.entries.push((Hlc(hlc), seqs));
        }
        Ok(Some(deletions).filter(|deletions| !deletions.entries.is_empty()))
    }

    /// Returns whether an event is deleted.
    pub(crate) fn contains(&self, seq: Seq) -> bool {
        self.all.contains(seq.0)
    }

    /// Returns the time of the first deletion after `clean` that names one of `seqs`.
    pub(crate) fn first_in(&self, seqs: RangeInclusive<u64>, clean: Hlc) -> Option<Hlc> {
        let reaches = |(hlc, deleted): &&(Hlc, RoaringTreemap)| {
            *hlc > clean && !seqs.is_empty() && deleted.range_cardinality(seqs.clone()) > 0
        };
        self.entries.iter().find(reaches).map(|(hlc, _)| *hlc)
    }

    /// Returns the time of the latest deletion before `end`.
    pub(crate) fn last_before(&self, end: Hlc) -> Option<Hlc> {
        self.entries.iter().map(|(hlc, _)| *hlc).rfind(|hlc| *hlc < end)
    }
}

impl View {
    /// Returns for each of `seqs` whether the view has that event.
    pub fn has_events(&self, seqs: &[Seq]) -> Result<Vec<bool>> {
        let mut found = RoaringTreemap::new();
        self.visit_events(&seqs.iter().map(|seq| seq.0).collect(), &mut |seq, _| _ = found.insert(seq.0))?;
        Ok(seqs.iter().map(|seq| found.contains(seq.0)).collect())
    }

    /// Calls `visit` with the sequence number and the player of each of `seqs` that the view has.
    pub(crate) fn visit_events(&self, seqs: &RoaringTreemap, visit: &mut dyn FnMut(Seq, &str)) -> Result<()> {
        let Some((first, last)) = seqs.min().zip(seqs.max()) else { return Ok(()) };
        let columns = Arc::from([Column::Seq, Column::PlayerId]);
        let filter = Arc::new(EventFilter { seqs: first..=last, ..EventFilter::default() });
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
            push_entry(&mut row, Entry { hlc: number, seqs: encode_seqs([Seq(number)]) }).expect("decodes");
        }
        assert_eq!((row.entries.len(), row.entries[0].hlc), (ENTRIES_MAX, 9));
        assert!(decode_seqs(&row.entries[0].seqs).expect("decodes").iter().eq(1..=9));
    }
}
