//! The append command, which stores events in the open chunk.

use galoo_proto::{
    ChunkId, Seq, Token,
    command::{
        AppendEvents, AppendParts, Appended, BatchId, Idempotency, Outcome, PropertyKinds, Screening, TokenRange,
        append_parts::Part,
    },
    record,
    validate::event_bytes,
    value::Event,
};
use xxhash_rust::xxh3::Xxh3Default;

use super::screening::append_outcome;
use crate::{
    Result, chunk,
    shard::{
        apply_batch::{ApplyBatch, Run},
        rejected,
    },
    state::producers::DedupStatus,
};

/// The first command format in which a shard enforces `after`.
const ORDERED_SINCE_FORMAT: u32 = 11;

/// One shard's part of a batch, borrowed from a decoded [`AppendEvents`] or [`AppendParts`] command.
#[derive(Clone, Copy)]
pub(crate) struct Append<'a> {
    range: Option<TokenRange>,
    batch: Option<&'a BatchId>,
    pub(crate) events: &'a [Event],
    properties: &'a [PropertyKinds],
    pub(crate) positions: &'a [u32],
    batch_events: u32,
    after: Option<u64>,
    idempotency: Option<Idempotency>,
    pub(crate) screening: Option<&'a Screening>,
}

impl<'a> Append<'a> {
    pub(crate) fn alone(append: &'a AppendEvents) -> Self {
        let AppendEvents {
            range, batch, events, properties, places: positions, batch_events, after, idempotency, ..
        } = append;
        Self {
            range: *range,
            batch: batch.as_ref(),
            events,
            properties,
            positions,
            batch_events: *batch_events,
            after: *after,
            idempotency: *idempotency,
            screening: append.screening.as_ref(),
        }
    }

    pub(crate) fn part(all: &'a AppendParts, part: &'a Part) -> Self {
        let Part { range, events, places: positions, after, .. } = part;
        let AppendParts { batch, properties, batch_events, idempotency, .. } = all;
        Self {
            range: *range,
            batch: batch.as_ref(),
            events,
            properties,
            positions,
            batch_events: *batch_events,
            after: *after,
            idempotency: *idempotency,
            screening: part.screening.as_ref(),
        }
    }

    /// Returns the content hash of the first `count` events, as the client sent them.
    pub(crate) fn content_hash(&self, count: usize) -> u64 {
        let given = self.screening.and_then(|screening| screening.content_hashes.get(count.checked_sub(1)?));
        given.copied().unwrap_or_else(|| content_hash(&self.events[..count]))
    }
}

impl ApplyBatch {
    /// Stores the new events of an append, and returns the first outcome if the append is a retry.
    pub(crate) fn append(&mut self, append: Append<'_>) -> Result<Outcome> {
        if let Some(rejected) = self.reroute(append.range) {
            return Ok(rejected);
        }
        if let Some(event) = append.events.iter().find(|event| !self.owns(Token::of(&event.player_id))) {
            let detail = format!("player {:?} is not in the shard's range", event.player_id);
            return Ok(rejected(galoo_proto::command::rejection::Reason::Reroute, 0, detail));
        }
        if let Some(event) = append.events.first() {
            self.recent.note(append.events.len(), || Token::of(&event.player_id));
        }

        // Deduplicate the request by idempotency key, then by producer batch number.
        if let Some(first) = self.first_outcome_of(append.idempotency)? {
            return Ok(first);
        }
        let (stored_before, mut withheld) = match append.batch {
            None => (0, Vec::new()),
            Some(batch) => match self.repeat_of_events(batch, append)? {
                DedupStatus::New => (0, Vec::new()),
                DedupStatus::Extended { count, withheld } => (count, withheld),
                DedupStatus::Duplicate(outcome) => return Ok(outcome),
            },
        };
        if let Some(rejected) = append.rejection(stored_before) {
            return Ok(rejected);
        }
        if self.format >= ORDERED_SINCE_FORMAT
            && let (Some(batch), Some(after)) = (append.batch, append.after)
            && let Some(rejected) = self.check_predecessor(batch, after)?
        {
            return Ok(rejected);
        }

        // Store the events that an earlier attempt did not store, except those whose event id is a duplicate.
        self.learn_properties(append.properties)?;
        let next_seq = self.state.last_seq + 1;
        let late = self.late_events(&append.events[stored_before..])?;
        let repeated = match append.screening {
            None if late.is_empty() => self.store_unless_repeated(&append.events[stored_before..])?,
            _ => self.store_screened(append, stored_before, &late, &mut withheld)?,
        };

        let count = u32::try_from(self.state.last_seq + 1 - next_seq).unwrap_or(u32::MAX);
        let appended = Appended {
            first_seq: if count == 0 { 0 } else { next_seq },
            count,
            hlc: self.hlc.0,
            duplicate: false,
            repeated: u32::try_from(repeated).unwrap_or(u32::MAX),
        };
        let has_withheld = !withheld.is_empty();
        let outcome = append_outcome(appended, withheld);

        // Record the outcome for retries.
        self.remember_outcome(append.idempotency, &outcome);
        if let Some(batch) = append.batch {
            let remembered = record::BatchOutcome {
                content_hash: append.content_hash(append.events.len()),
                count: u32::try_from(append.events.len()).unwrap_or(u32::MAX),
                may_grow: batch.may_grow,
                outcome: Some(outcome.clone()),
                batch_events: append.batch_events,
            };
            self.remember(batch, remembered)?;
            self.record_append(
                batch,
                next_seq..next_seq + u64::from(count),
                &append.events[stored_before..],
                has_withheld,
            )?;
        }
        Ok(outcome)
    }

    /// Stores the events whose id is new or empty, and returns the number of the others.
    fn store_unless_repeated(&mut self, events: &[Event]) -> Result<usize> {
        let repeated = self.repeated(events)?;
        for (position, event) in events.iter().enumerate() {
            if !repeated.get(position).is_some_and(|repeated| *repeated) {
                self.store(event);
            }
        }
        Ok(repeated.iter().filter(|repeated| **repeated).count())
    }

    /// Appends an event to the open chunk under the next sequence number.
    pub(crate) fn store(&mut self, event: &Event) {
        self.state.last_seq += 1;
        self.state.events += 1;
        let seq = Seq(self.state.last_seq);
        self.note_stored(&event.player_id);

        let open = self.state.open.get_or_insert_default();
        if open.last_seq < open.first_seq {
            open.opened_hlc = self.hlc.0;
            open.time_min_ms = event.event_time_ms;
            open.time_max_ms = event.event_time_ms;
        }
        assert!(seq.0 == open.last_seq + 1, "INV-S3: {seq} stored after #{} in chunk {}", open.last_seq, open.id);
        open.last_seq = seq.0;
        let bytes = (event_bytes(event) - event.event_id.len()) as u64;
        open.bytes += bytes;
        self.recent.note_event(bytes);
        open.time_min_ms = open.time_min_ms.min(event.event_time_ms);
        open.time_max_ms = open.time_max_ms.max(event.event_time_ms);

        let chunk = ChunkId(open.id);
        let capacity = self.run_capacity;
        let run = self.run.get_or_insert_with(|| Run { chunk, first: seq, bytes: Vec::with_capacity(capacity) });
        chunk::push(&mut run.bytes, self.hlc, event);
    }
}

/// Returns the content hash of a list of events, used to recognize a retried batch.
fn content_hash(events: &[Event]) -> u64 {
    let mut hash = Xxh3Default::new();
    events.iter().for_each(|event| hash_event(&mut hash, event));
    hash.digest()
}

/// Returns, for each event, the content hash of the events up to and including it.
pub fn prefix_hashes<'e>(events: impl Iterator<Item = &'e Event>) -> Vec<u64> {
    let mut hash = Xxh3Default::new();
    let hashes = events.map(|event| {
        hash_event(&mut hash, event);
        hash.digest()
    });
    hashes.collect()
}

fn hash_event(hash: &mut Xxh3Default, event: &Event) {
    for text in [&event.player_id, &event.event_type, &event.properties] {
        hash.update(&(text.len() as u64).to_le_bytes());
        hash.update(text.as_bytes());
    }
    hash.update(&event.event_time_ms.to_le_bytes());
    if !event.event_id.is_empty() {
        // No string has this length, so an id cannot be confused with the start of the next event.
        hash.update(&u64::MAX.to_le_bytes());
        hash.update(&(event.event_id.len() as u64).to_le_bytes());
        hash.update(event.event_id.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_hash_is_the_content_hash_of_that_prefix() {
        let event =
            |length| Event { properties: " ".repeat(length), event_id: "i".repeat(length % 2), ..Event::default() };
        let events: Vec<_> = (0..70).map(event).collect();
        let expected: Vec<_> = (1..=events.len()).map(|count| content_hash(&events[..count])).collect();
        assert_eq!(prefix_hashes(events.iter()), expected);
    }
}
