//! Events in sequence order. They stay in the batches that a scan returned, and only their positions are sorted.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{AsArray, Int64Array, StringViewArray, TimestampMillisecondArray, UInt32Array, UInt64Array},
    compute::take_record_batch,
    record_batch::RecordBatch,
};
use galoo_proto::{Hlc, Seq};

use super::{Column, EventFilter, with_own_texts};
use crate::{Result, chunk::EventRow};

/// A batch with the columns of [`Column::event`].
#[derive(Clone, Copy)]
pub(crate) struct EventColumns<'b> {
    players: &'b StringViewArray,
    times: &'b TimestampMillisecondArray,
    types: &'b StringViewArray,
    seqs: &'b Int64Array,
    hlcs: &'b UInt64Array,
    properties: &'b StringViewArray,
}

impl<'b> EventColumns<'b> {
    pub(crate) fn of(batch: &'b RecordBatch) -> Self {
        let [players, types, properties] = [0, 2, 5].map(|column| batch.column(column).as_string_view());
        let times = batch.column(1).as_primitive();
        let seqs = batch.column(3).as_primitive();
        let hlcs = batch.column(4).as_primitive();
        Self { players, times, types, seqs, hlcs, properties }
    }

    pub(crate) fn get(self, row: usize) -> EventRow<'b> {
        EventRow {
            player: self.players.value(row),
            time_ms: self.times.value(row),
            seq: Seq(self.seqs.value(row).cast_unsigned()),
            ingest: Hlc(self.hlcs.value(row)),
            event_type: self.types.value(row),
            properties: self.properties.value(row),
        }
    }

    /// Returns the approximate size of the events, without the rest of any buffer that their texts share.
    pub(crate) fn bytes(self) -> usize {
        let texts = [self.players, self.types, self.properties].map(StringViewArray::total_buffer_bytes_used);
        self.seqs.len() * 3 * (size_of::<u128>() + size_of::<u64>()) + texts.iter().sum::<usize>()
    }
}

/// Copies a batch into one of minimal size. Decoded columns have capacity for a full batch, and their texts keep the
/// source pages alive.
pub(crate) fn compacted(events: &RecordBatch) -> Result<RecordBatch> {
    let all = UInt32Array::from_iter_values((0..).take(events.num_rows()));
    with_own_texts(&take_record_batch(events, &all)?)
}

/// An event's sequence number, batch and row.
type Position = (u64, u32, u32);

/// All events of a source that pass a filter.
pub(crate) struct SortedEvents {
    pub(crate) columns: Arc<[Column]>,
    pub(crate) filter: Arc<EventFilter>,
    batches: Vec<RecordBatch>,
    order: Vec<Position>,
}

impl SortedEvents {
    pub(crate) fn new(columns: Arc<[Column]>, filter: Arc<EventFilter>, batches: Vec<RecordBatch>) -> Self {
        let mut order = Vec::with_capacity(batches.iter().map(RecordBatch::num_rows).sum());
        for (number, batch) in (0..).zip(&batches) {
            let seqs = EventColumns::of(batch).seqs.values();
            order.extend((0..).zip(seqs).map(|(row, seq)| (seq.cast_unsigned(), number, row)));
        }
        order.sort_unstable_by_key(|(seq, ..)| *seq);
        Self { columns, filter, batches, order }
    }

    /// Returns the indexes of the events with `seqs`.
    pub(crate) fn indexes_of(&self, seqs: &Range<u64>) -> Range<usize> {
        let before = |bound: u64| self.order.partition_point(|(seq, ..)| *seq < bound);
        before(seqs.start)..before(seqs.end)
    }

    pub(crate) fn get(&self, index: usize) -> EventRow<'_> {
        let (_, batch, row) = self.order[index];
        EventColumns::of(&self.batches[batch as usize]).get(row as usize)
    }

    /// Returns the approximate memory after [`Self::compacted`].
    pub(crate) fn bytes(&self) -> usize {
        let batches = self.batches.iter().map(|batch| EventColumns::of(batch).bytes());
        size_of_val(self.order.as_slice()) + batches.sum::<usize>()
    }

    /// Returns the events in [`compacted`] batches.
    pub(crate) fn compacted(self) -> Result<Self> {
        Ok(Self { batches: self.batches.iter().map(compacted).collect::<Result<_>>()?, ..self })
    }
}
