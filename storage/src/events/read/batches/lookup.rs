//! Reads the events of a chunk or a segment through an index on a property, with the same result as a scan.
//!
//! An index only narrows down the candidates. They then pass the same filters as the events of a chunk.

use std::sync::Arc;

use arrow::record_batch::RecordBatch;
use galoo_proto::{Token, record};

use super::Page;
use crate::{
    Result,
    chunk::index::EventLocation,
    scan::{Column, EventFilter, ReadKind, columns::RowColumns, lookup::keys_of},
    segment::IndexTarget,
    view::{Source, View},
};

/// A read of fewer events than this at the end of a chunk, such as a subscriber's, uses no index.
const TAIL_EVENTS_MAX: u64 = 1_024;

impl View {
    /// Returns whether one of the filter's conditions is an equality on a property that the shard indexes.
    pub fn has_index_for(&self, filter: &EventFilter) -> Result<bool> {
        if filter.equalities().next().is_none() {
            return Ok(false);
        }
        let indexed = self.declared()?.indexed;
        Ok(filter.equalities().any(|(property, _)| indexed.iter().any(|name| name == property)))
    }

    /// Like [`Self::source_batches`], if the source is a segment whose index can serve the filter.
    pub(crate) fn indexed_batches(
        &self,
        source: &Source,
        columns: &[Column],
        filter: &Arc<EventFilter>,
    ) -> Result<Option<Vec<RecordBatch>>> {
        let Source::Segment(segment) = source else { return Ok(None) };
        if filter.equalities().next().is_none() {
            return Ok(None);
        }
        let filter = self.narrowed(source, filter);
        if !source.may_match(&filter) {
            return Ok(None);
        }
        let found = filter.equalities().find_map(|(property, values)| {
            let target = IndexTarget { keyspace: self.keyspace, segment, property };
            self.files.property_indexes().find(target, values, self.reads.as_deref())
        });
        let Some(candidates) = found else { return Ok(None) };
        self.count(ReadKind::IndexLookup, 1);
        self.check_cancelled()?;

        // Most segments have no candidates, and need not look up their hidden events.
        let mut events = candidates.events();
        let hidden = if events.is_empty() { None } else { self.hidden_in(source, &filter)? };
        events.sort_by_cached_key(|event| (Token::of(event.player), event.player, event.time_ms, event.seq));
        let mut events = events.iter().peekable();
        let mut batches = Vec::new();
        while events.peek().is_some() {
            let columns = RowColumns::new(columns);
            // A filter that an index serves names no players.
            let mut page = Page { filter: &filter, players: None, hidden: hidden.as_deref(), columns, bytes: 0 };
            while let Some(event) = events.next_if(|_| !page.is_full()) {
                page.take(event)?;
            }
            if page.columns.rows() > 0 {
                batches.push(page.columns.finish()?);
            }
        }
        Ok(Some(batches))
    }

    /// Returns the locations of a chunk's events that may pass the filter, or `None` if no index can serve it.
    pub(super) fn indexed_locations(
        &self,
        chunk: &record::Chunk,
        filter: &EventFilter,
    ) -> Result<Option<Vec<EventLocation>>> {
        let first_seq = *filter.seqs.start();
        let is_tail = first_seq > chunk.first_seq && chunk.last_seq.saturating_sub(first_seq) < TAIL_EVENTS_MAX;
        // For a remote shard, each location would cost an RPC.
        if is_tail || self.remote_location.is_some() || filter.equalities().next().is_none() {
            return Ok(None);
        }

        let indexed = self.declared()?.indexed;
        let mut fewest: Option<Vec<EventLocation>> = None;
        for (property, values) in filter.equalities() {
            if indexed.iter().any(|name| name == property) {
                let keys = keys_of(values);
                let found = self.indexes.find_values(&self.indexed(chunk), property, &keys, &filter.time_ms)?;
                if fewest.as_ref().is_none_or(|fewest| found.len() < fewest.len()) {
                    fewest = Some(found);
                }
            }
        }
        self.count(ReadKind::IndexLookup, usize::from(fewest.is_some()));
        Ok(fewest)
    }
}
