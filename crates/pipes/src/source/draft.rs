//! Converts pages of records into the events and dead letters of one batch. It has no I/O and no clock.

use galoo_import::message::{Message, MessageMapper};
use galoo_node::service::{PartitionPage, check_event};
use galoo_proto::{Hlc, limits::EVENT_BYTES_MAX, validate, value::Event};
use galoo_records::Record;
use serde_json::json;

use crate::{
    error::PipeError,
    journal::{DEAD_LETTERS_MAX, PAYLOAD_BYTES_MAX, Rejected},
    sink::rfc3339,
};
use galoo_proto::access::check_not_reserved;

/// Maximum number of records in a batch. The dead letters of two batches and their gaps fit one commit.
const RECORDS_MAX: usize = DEAD_LETTERS_MAX / 3;
/// The size of its events and dead letters at which a batch ends. With one further event, the property names of a batch
/// stay below the 2 MiB that an append allows.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// An upper bound on the memory of a batch, with the copy that is being sent.
pub(super) const MEMORY_BYTES_MAX: usize = 2 * (BYTES_MAX + EVENT_BYTES_MAX + RECORDS_MAX * size_of::<Loaded>());

/// The offsets `[start, end)` of a partition.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Range {
    #[prost(uint32, tag = "1")]
    pub(super) partition: u32,
    #[prost(uint64, tag = "2")]
    pub(super) start: u64,
    #[prost(uint64, tag = "3")]
    pub(super) end: u64,
}

/// An event and the record that it came from.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Loaded {
    pub(super) event: Event,
    partition: u32,
    offset: u64,
}

impl Loaded {
    /// Returns a dead letter whose payload is the event as JSON.
    pub(super) fn rejected(self, reason: &str) -> Rejected {
        let Event { player_id, event_time_ms, event_type, properties, .. } = self.event;
        let player = json!(player_id);
        let kind = json!(event_type);
        let time = rfc3339(event_time_ms);
        let payload =
            format!(r#"{{"player_id":{player},"event_time":"{time}","event_type":{kind},"properties":{properties}}}"#);
        Rejected::new(reason, payload).at(self.partition, self.offset)
    }
}

/// A batch under construction.
#[derive(Debug)]
pub(super) struct Draft {
    mapper: MessageMapper,
    /// Whether the batch has an intent, which fixes its ranges and has stored the dead letters of its records.
    is_repeat: bool,
    pub(super) ranges: Vec<Range>,
    pub(super) events: Vec<Loaded>,
    pub(super) rejected: Vec<Rejected>,
    /// When the oldest record was stored, in Unix milliseconds.
    pub(super) oldest_ms: Option<u64>,
    bytes: usize,
}

impl Draft {
    pub(super) fn new(mapper: MessageMapper, is_repeat: bool) -> Self {
        let ranges = Vec::new();
        let events = Vec::new();
        let rejected = Vec::new();
        Self { mapper, is_repeat, ranges, events, rejected, oldest_ms: None, bytes: 0 }
    }

    pub(super) fn is_full(&self) -> bool {
        !self.is_repeat && (self.bytes >= BYTES_MAX || self.events.len() + self.rejected.len() >= RECORDS_MAX)
    }

    /// Adds records of `wanted` from a page that was read at its start. Returns the next offset to read.
    pub(super) fn add(&mut self, wanted: Range, page: &PartitionPage) -> Result<u64, PipeError> {
        let Range { partition, start, end } = wanted;
        if start > page.end_offset {
            let end = page.end_offset;
            return Err(PipeError::Failed(format!(
                "partition {partition} ends at offset {end}, before offset {start}"
            )));
        }
        if start < page.start_offset && !self.is_full() {
            let next = page.start_offset.min(end);
            let timing = if self.is_repeat { "before their load was confirmed" } else { "before they were loaded" };
            let reason = format!("offsets {start} to {} were deleted from the topic {timing}", next - 1);
            self.rejected.push(Rejected::new(reason, "").at(partition, start));
            self.ranges.push(Range { partition, start: next, end: next });
            return Ok(next);
        }
        let mut next = start;
        'page: for batch in &page.batches {
            if self.is_full() {
                break;
            }
            let unreadable =
                |error| PipeError::Failed(format!("partition {partition}, offset {}: {error}", batch.base_offset));
            let stored_ms = Hlc(batch.hlc).millis();
            for record in galoo_records::records(&batch.data, batch.base_offset).map_err(unreadable)? {
                let record = record.map_err(unreadable)?;
                if record.offset < next {
                    continue;
                }
                if record.offset >= end {
                    // Compaction may have removed the last records of the range.
                    next = end;
                    break 'page;
                }
                if !self.push(partition, &record, stored_ms) {
                    break 'page;
                }
                next = record.offset + 1;
            }
        }
        if next > start {
            self.ranges.push(Range { partition, start, end: next });
        }
        Ok(next)
    }

    /// Adds a record as an event or a dead letter. Returns false if it belongs to the next batch.
    fn push(&mut self, partition: u32, record: &Record, stored_ms: u64) -> bool {
        if self.is_full() {
            return false;
        }
        // A producer that sets no timestamp sends -1.
        let time_ms = if record.timestamp == -1 { stored_ms.cast_signed() } else { record.timestamp };
        // A dead letter has the decompressed text, in which an erasure can find the player.
        let text = record.value.as_deref().and_then(|value| self.mapper.decompress(value));
        let message =
            Message { key: record.key.as_deref(), value: text.as_deref().or(record.value.as_deref()), time_ms };
        let checked = |event: Event| {
            let valid = validate::event_time(event.event_time_ms).and_then(|()| check_event(&event));
            // A client that may only produce to the topic could otherwise forge a rollback.
            let valid = valid.and_then(|()| check_not_reserved(&event));
            valid.map(|()| event).map_err(|error| error.to_string())
        };
        match self.mapper.map(message).map_err(|error| error.to_string()).and_then(checked) {
            Ok(event) => {
                self.bytes += validate::event_bytes(&event);
                self.events.push(Loaded { event, partition, offset: record.offset });
            }
            Err(_) if self.is_repeat => {}
            Err(reason) => {
                let rejected = Rejected::new(reason, message.value.unwrap_or_default()).at(partition, record.offset);
                self.bytes += rejected.properties(PAYLOAD_BYTES_MAX).len();
                self.rejected.push(rejected);
            }
        }
        self.oldest_ms = Some(self.oldest_ms.map_or(stored_ms, |oldest_ms| oldest_ms.min(stored_ms)));
        true
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::record::StoredBatch;
    use galoo_records::BatchBuilder;

    use super::*;

    const ALL: Range = Range { partition: 1, start: 10, end: u64::MAX };

    fn draft(is_repeat: bool) -> Draft {
        Draft::new(MessageMapper::new([], "t", true).unwrap(), is_repeat)
    }

    /// Returns one batch at offset 10 that was stored at 99 ms.
    fn page(records: &[(i64, Option<&str>)]) -> PartitionPage {
        let mut builder = BatchBuilder::default();
        for (timestamp, value) in records {
            builder.push(*timestamp, Some(b"p"), value.map(str::as_bytes), &[]);
        }
        let data = builder.finish().unwrap().0;
        let hlc = Hlc::from_millis(99).0;
        let batches = vec![StoredBatch { base_offset: 10, data, hlc, ..StoredBatch::default() }];
        PartitionPage { start_offset: 10, end_offset: 10 + records.len() as u64, batches }
    }

    #[test]
    fn every_record_becomes_an_event_or_a_dead_letter() {
        let page =
            page(&[(5, Some("{}")), (5, Some("{}")), (5, None), (5, Some("x")), (-1, Some("{}")), (-2, Some("{}"))]);
        let mut first = draft(false);
        assert_eq!(first.add(ALL, &page).unwrap(), 16);
        let loaded: Vec<_> = first.events.iter().map(|loaded| (loaded.offset, loaded.event.event_time_ms)).collect();
        assert_eq!((loaded, first.rejected.len()), (vec![(10, 5), (11, 5), (14, 99)], 3));
        assert_eq!(first.ranges, [Range { end: 16, ..ALL }]);

        let mut repeat = draft(true);
        assert_eq!(repeat.add(Range { start: 11, end: 14, ..ALL }, &page).unwrap(), 14);
        assert_eq!((&repeat.events[..], repeat.rejected.len()), (&first.events[1..2], 0));
    }

    #[test]
    fn a_gap_of_a_compacted_topic_is_no_loss() {
        let page = PartitionPage { start_offset: 0, ..page(&[(5, Some("{}"))]) };
        let mut first = draft(false);
        assert_eq!(first.add(Range { start: 3, ..ALL }, &page).unwrap(), 11);
        assert_eq!((first.events.len(), first.rejected.len()), (1, 0));

        let mut repeat = draft(true);
        assert_eq!(repeat.add(Range { start: 3, end: 7, ..ALL }, &page).unwrap(), 7);
        assert_eq!((repeat.events.len(), repeat.rejected.len()), (0, 0));
    }

    #[test]
    fn a_full_batch_ends_within_a_record_batch() {
        let page = page(&vec![(5, Some("{}")); RECORDS_MAX + 5]);
        let mut draft = draft(false);
        assert_eq!(draft.add(ALL, &page).unwrap(), 10 + RECORDS_MAX as u64);
        assert_eq!(draft.add(Range { partition: 2, ..ALL }, &page).unwrap(), 10);
        assert_eq!((draft.events.len(), draft.ranges.len()), (RECORDS_MAX, 1));
    }

    #[test]
    fn deleted_records_become_one_dead_letter() {
        let page = PartitionPage { start_offset: 50, end_offset: 60, batches: Vec::new() };
        let mut draft = draft(false);
        assert_eq!(draft.add(ALL, &page).unwrap(), 50);
        let reason = "offsets 10 to 49 were deleted from the topic before they were loaded";
        assert_eq!(draft.rejected, [Rejected::new(reason, "").at(1, 10)]);
        assert_eq!(draft.ranges, [Range { start: 50, end: 50, ..ALL }]);
        assert!(draft.add(Range { start: 61, ..ALL }, &page).is_err());
    }
}
