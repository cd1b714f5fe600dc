//! Finds the oldest event after a sequence number, which limits how far retention may advance.

use std::sync::Arc;

use arrow::{array::AsArray, datatypes::TimestampMillisecondType};
use galoo_proto::Seq;

use crate::{
    Result,
    alias::Attribution,
    scan::{Column, EventFilter},
    view::View,
};

impl View {
    /// Returns the lowest event time below `before_ms` among the events with a sequence number above `seq`, including
    /// both forms of moved events.
    ///
    /// Reads the event times of each source that may hold such an event, so do not call it on an async thread.
    pub fn oldest_time_after(&self, seq: Seq, before_ms: i64) -> Result<Option<i64>> {
        let columns: Arc<[Column]> = Arc::new([Column::EventTime]);
        let mut oldest_ms = before_ms;
        for source in self.sources_after(seq)? {
            let time_ms = self.state().events_from_ms..oldest_ms;
            let seqs = seq.0 + 1..=u64::MAX;
            if time_ms.is_empty() {
                break;
            }
            let filter = Arc::new(EventFilter { time_ms, seqs, ..EventFilter::default() });
            for batch in self.attributed(Attribution::Stored).source_batches(&source, &columns, &filter)? {
                let batch = batch?;
                let times = batch.column(0).as_primitive::<TimestampMillisecondType>();
                oldest_ms = times.values().iter().copied().fold(oldest_ms, i64::min);
            }
        }
        Ok((oldest_ms < before_ms).then_some(oldest_ms))
    }
}
