//! Remote folding: the events of a remote shard are aggregated into rollup cells on the node that holds them, so only
//! cells cross the network.
//!
//! Both nodes read the same snapshot, so they count the same events. The reader falls back to fetching the events if
//! the cells are too large, the response is late, or the shard has not applied the rollup's definition.

use std::ops::RangeInclusive;

use galoo_proto::{
    Keyspace, RollupId, Seq,
    peer::{FoldedCells, Row},
    record::RollupMark,
};
use prost::Message;

use crate::{
    Result,
    erasure::ALWAYS,
    rollup::{
        Definition,
        aggregate::{cell::Cell, group_limit::add, partial::Partial},
        maintain::scope::ScopedView,
    },
    scan::{EventFilter, ReadKind},
    view::{Source, View},
};

/// The maximum number of events folded per request, which keeps responses prompt.
const EVENTS_MAX: u64 = 1 << 20;
/// The maximum in-memory size of the cells in one response.
const BYTES_MAX: usize = 2 << 20;

/// A client for the node that serves a read snapshot.
pub trait RemoteFolds: Send + Sync {
    /// Calls [`fold_for_peer`] on the remote node. Also returns `None` if the response does not arrive in time.
    fn fold(&self, keyspace: Keyspace, rollup: RollupId, seqs: RangeInclusive<u64>) -> Option<FoldedCells>;
}

/// Folds the events in `seqs` into cells of a rollup's narrowest tier. Returns `None` if the requesting node must fold
/// them itself.
pub fn fold_for_peer(view: &View, rollup: RollupId, seqs: RangeInclusive<u64>) -> Result<Option<FoldedCells>> {
    let Some(stored) = view.rollup(rollup)? else { return Ok(None) };
    let definition = Definition::of_row(&stored)?;
    // The reader has applied all erasures to its cells.
    let all_erased = RollupMark { erased_hlc: view.erased().0, ..RollupMark::default() };
    let counts = ScopedView::stored(view, &definition)?.counts.with_erased(&all_erased);
    let events = ScopedView::events(view, &definition, &counts)?;
    let mut partial = Partial::default();
    let sources = view.sources_after(Seq(seqs.start().saturating_sub(1)))?;
    for source in sources.into_iter().take_while(|source| source.first_seq().0 <= *seqs.end()) {
        if !partial.fold(&definition, &events, &source, with_seqs(seqs.clone()), BYTES_MAX)? {
            return Ok(None);
        }
    }
    let cells = partial.cells.into_iter().map(|(key, cell)| Row { key, value: cell.encode().into() });
    Ok(Some(FoldedCells { cells: cells.collect() }))
}

impl Partial {
    /// Adds the events of a source from sequence number `from` on, whether the shard is local or remote.
    pub(in crate::features::rollup) fn fold_from(
        &mut self,
        definition: &Definition,
        shard: &ScopedView,
        source: &Source,
        mut from: u64,
    ) -> Result<()> {
        let view = &shard.view;
        let last = source.last_seq().0;
        // A node of the previous release counts forgotten players until its own cells have lost them.
        let counts_alike = view.erased().0 == 0 || view.remote_location().is_none_or(|there| there.is_same_build);
        while let Some(there) = view.remote_folds().filter(|_| counts_alike && from <= last) {
            view.check_cancelled()?;
            let through = last.min(from + EVENTS_MAX - 1);
            let Some(folded) = there.fold(view.keyspace(), definition.id, from..=through) else { break };
            view.count(ReadKind::Byte, folded.encoded_len());
            for Row { key: cell_key, value } in folded.cells {
                let cell = Cell::decode(definition.parts_at(&cell_key), &value)?;
                add(&mut self.cells, cell_key, cell);
            }
            self.bound(definition);
            from = through + 1;
        }
        if from <= last {
            self.fold(definition, &shard.events, source, with_seqs(from..=last), usize::MAX)?;
        }
        Ok(())
    }
}

fn with_seqs(seqs: RangeInclusive<u64>) -> EventFilter {
    EventFilter { seqs, time_ms: ALWAYS, ..EventFilter::default() }
}
