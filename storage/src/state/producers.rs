//! The producer table and batch outcomes, which deduplicate retries (P3, exactly once).
//!
//! A retry must repeat the content of its batch number, except that a batch marked `may_grow` can be extended with more
//! events. The shard retains the first outcome (the result returned to the client) of up to [`PRODUCER_WINDOW`] numbers
//! from the producer's *floor* on, and returns it for a retry. A batch below the floor is a duplicate, and a batch
//! beyond the window is rejected. The floor advances only when the client acknowledges all lower numbers.
//!
//! The table has a size limit. The least recently used producer, by log position, is evicted with its outcomes.
//! Eviction raises a watermark to the latest registration time that any of its batches carried, because the shard no
//! longer knows what was stored for registrations up to that time. A batch from an unknown producer registered at or
//! below the watermark is rejected, never treated as new. A producer that registers again records the watermark of that
//! moment, so batches from before its eviction are rejected permanently.
//!
//! Outcomes also have byte limits. A producer over its own limit is rejected until it acknowledges some outcomes. A
//! shard over its total limit evicts producers. [`outcomes`] and [`table`] describe the row layouts, and [`undo`] the
//! records that let an import be undone.

mod outcomes;
mod table;
mod undo;

use galoo_proto::{
    Hlc,
    command::{Appended, BatchId, Mutated, Outcome, WithheldEvent, outcome, rejection::Reason},
    ids::producer_group,
    limits::{
        EVICTIONS_MAX, OUTCOME_BYTES_MAX, PRODUCER_OUTCOME_BYTES_MAX, PRODUCER_WINDOW, PRODUCERS_MAX, SOURCES_MAX,
    },
    record,
};

use self::table::ProducerSlot;
pub(crate) use self::table::Table;
pub(crate) use self::{outcomes::unfold, table::unpack};
use crate::{
    Error, Result,
    engine::{Direction, Family},
    events::{
        append::Append,
        screening::{append_outcome, append_result},
    },
    key,
    shard::{apply_batch::ApplyBatch, registered, rejected},
};

/// A producer's position in the eviction order is updated only if its recorded use is more than this many entries old.
const USED_INDEX_SLACK: u64 = 1_024;

/// The result of looking up a batch number in the producer table.
pub(crate) enum DedupStatus {
    /// The batch is new. Store all its events.
    New,
    /// A shorter version of the batch was stored before. Store the events after the first `count`.
    Extended {
        /// The number of events already stored.
        count: usize,
        /// Those of them that were quarantined or rejected instead.
        withheld: Vec<WithheldEvent>,
    },
    /// The batch is a duplicate or is rejected. Store nothing and return this outcome.
    Duplicate(Outcome),
}

impl ApplyBatch {
    pub(crate) fn repeat_of_events(&mut self, batch: &BatchId, append: Append<'_>) -> Result<DedupStatus> {
        let events = append.events;
        let first = match self.admit(batch)? {
            Admission::Rejected(outcome) => return Ok(DedupStatus::Duplicate(outcome)),
            Admission::BelowFloor => {
                return Ok(DedupStatus::Duplicate(duplicate(Outcome {
                    result: Some(outcome::Result::Appended(Appended::default())),
                })));
            }
            Admission::New => return Ok(DedupStatus::New),
            Admission::Repeated(first) => first,
        };

        let grows = first.may_grow;
        let outcome = first.outcome.unwrap_or_default();
        let count = first.count as usize;
        let same = count <= events.len() && append.content_hash(count) == first.content_hash;
        if same && count == events.len() {
            return Ok(DedupStatus::Duplicate(duplicate(outcome)));
        }

        let withheld = append_result(&outcome).map_or_else(Vec::new, |(_, withheld)| withheld.to_vec());

        // After a split, a retry holds only this shard's subset of the events, so the hashes differ.
        if self.is_from_before_split(&outcome) {
            return Ok(match stored_of_batch(append, first.batch_events) {
                _ if !grows => DedupStatus::Duplicate(duplicate(stored_before_split(&outcome))),
                Some(count) if count == events.len() => {
                    DedupStatus::Duplicate(duplicate(stored_before_split(&outcome)))
                }
                Some(count) => DedupStatus::Extended { count, withheld },
                None => DedupStatus::Duplicate(conflict(batch)),
            });
        }

        if same && grows {
            return Ok(DedupStatus::Extended { count, withheld });
        }
        Ok(DedupStatus::Duplicate(conflict(batch)))
    }

    /// Returns a rejection unless the shard has stored the producer's batch `after` completely (P6, ordered). The
    /// rejection is not recorded, so `batch` can be retried.
    pub(crate) fn check_predecessor(&mut self, batch: &BatchId, after: u64) -> Result<Option<Outcome>> {
        let id = batch.producer_id.as_str();
        let slot = self.producer(id)?;
        let is_stored = match self.producers.get(slot) {
            None => false,
            Some(producer) if after < producer.floor => true,
            // The outcome of a batch that may grow can belong to a shorter version than the one in flight.
            Some(producer) => self.first_outcome(id, producer, after)?.is_some_and(|first| !first.may_grow),
        };
        Ok((!is_stored).then(|| {
            let detail = format!("batch {} of producer {id:?} arrived before batch {after}", batch.number);
            rejected(Reason::OutOfOrder, after, detail)
        }))
    }

    /// Returns whether an append outcome predates the shard's last split. A retry may then contain a different subset
    /// of the batch, so its content hash cannot be compared.
    pub(super) fn is_from_before_split(&self, outcome: &Outcome) -> bool {
        let hlc = append_result(outcome).map_or(u64::MAX, |(appended, _)| appended.hlc);
        self.state.split.is_some_and(|split| hlc <= split.hlc)
    }

    pub(super) fn repeat_of_mutation(&mut self, batch: &BatchId, content_hash: u64) -> Result<Option<Outcome>> {
        Ok(match self.admit(batch)? {
            Admission::Rejected(outcome) => Some(outcome),
            Admission::BelowFloor => {
                Some(duplicate(Outcome { result: Some(outcome::Result::Mutated(Mutated::default())) }))
            }
            Admission::New => None,
            Admission::Repeated(first) if first.content_hash == content_hash => {
                Some(duplicate(first.outcome.unwrap_or_default()))
            }
            Admission::Repeated(_) => Some(conflict(batch)),
        })
    }

    /// Classifies a batch by its producer's registration, epoch, window and stored outcomes.
    fn admit(&mut self, batch: &BatchId) -> Result<Admission> {
        let slot = self.producer(&batch.producer_id)?;
        let existing = self.producers.get(slot);
        let forgotten = existing.map_or(self.state.producers_watermark, |producer| producer.registered_above);
        if batch.registered_at <= forgotten {
            let detail = format!("the registration of producer {:?} has expired; register it again", batch.producer_id);
            return Ok(Admission::Rejected(rejected(Reason::ProducerExpired, 0, detail)));
        }

        if existing.is_some_and(|existing| batch.registered_at > existing.registered_at || batch.epoch > existing.epoch)
            && let Some(heard) = self.producers.change(slot)
        {
            // Record this even for a duplicate or rejected batch, which may be retried after the producer is evicted.
            heard.registered_at = heard.registered_at.max(batch.registered_at);
            heard.epoch = heard.epoch.max(batch.epoch);
        }

        let Some(producer) = self.producers.get(slot) else {
            if batch.number >= batch.acked_below.saturating_add(PRODUCER_WINDOW) {
                return Ok(Admission::Rejected(too_far(batch, batch.acked_below)));
            }
            return Ok(Admission::New);
        };
        if batch.epoch < producer.epoch {
            let detail = format!(
                "producer {:?} is fenced: its current epoch is {}, but the batch has epoch {}",
                batch.producer_id, producer.epoch, batch.epoch
            );
            return Ok(Admission::Rejected(rejected(Reason::ProducerFenced, producer.epoch, detail)));
        }
        if batch.number < producer.floor {
            return Ok(Admission::BelowFloor);
        }
        let floor = producer.floor.max(batch.acked_below.min(batch.number));
        if batch.number >= floor.saturating_add(PRODUCER_WINDOW) {
            return Ok(Admission::Rejected(too_far(batch, floor)));
        }
        if let Some(first) = self.first_outcome(&batch.producer_id, producer, batch.number)? {
            return Ok(Admission::Repeated(first));
        }

        // Always admit the number at the floor. Otherwise the producer could never acknowledge the later outcomes.
        if producer.outcome_bytes < PRODUCER_OUTCOME_BYTES_MAX || batch.number == floor {
            return Ok(Admission::New);
        }

        // Apply the batch's acknowledgement even if the batch itself is then rejected.
        let mut producer = producer.clone();
        self.forget_outcomes(&batch.producer_id, &mut producer, floor)?;
        let bytes = producer.outcome_bytes;
        let limit = PRODUCER_OUTCOME_BYTES_MAX;
        *self.producers.change(slot) = Some(producer);
        if bytes < limit {
            return Ok(Admission::New);
        }
        let detail = format!(
            "the unacknowledged outcomes of producer {:?} from batch {floor} on use {bytes} bytes; \
             the limit is {limit}: acknowledge earlier batches first",
            batch.producer_id
        );
        Ok(Admission::Rejected(rejected(Reason::OutcomesFull, limit, detail)))
    }

    /// Finds a producer, including the changes of earlier commands in this apply batch.
    fn producer(&mut self, id: &str) -> Result<ProducerSlot> {
        self.producers.find(self.engine.as_ref(), self.keyspace, id)
    }

    /// Records the outcome of an admitted batch, advances the producer's floor and updates its position in the eviction
    /// order.
    pub(crate) fn remember(&mut self, batch: &BatchId, outcome: record::BatchOutcome) -> Result<()> {
        let keyspace = self.keyspace;
        let id = batch.producer_id.as_str();
        let slot = self.producer(id)?;
        let existing = self.producers.change(slot).take();
        let is_new = existing.is_none();
        let new = || record::Producer {
            epoch: batch.epoch,
            registered_at: batch.registered_at,
            registered_above: self.state.producers_watermark,
            appends: (batch.is_undoable && self.format >= undo::SINCE_FORMAT).then_some(0),
            ..Default::default()
        };
        let mut producer = existing.unwrap_or_else(new);

        // Evict other producers while the table is at its limit of producers or outcome bytes.
        for _ in 0..EVICTIONS_MAX {
            let is_full = is_new && self.state.producers >= PRODUCERS_MAX;
            let evicts = is_full || self.state.outcome_bytes >= OUTCOME_BYTES_MAX;
            let own_key = || (!is_new).then(|| key::eviction(keyspace, producer.used_index, id));
            if !evicts || !self.evict_producer(own_key())? {
                break;
            }
        }
        if is_new {
            self.state.producers += 1;
        }

        let entries = self.entries();
        if is_new || entries - producer.used_index > USED_INDEX_SLACK {
            if !is_new {
                self.unset(Family::Producers, key::eviction(keyspace, producer.used_index, id));
            }
            producer.used_index = entries;
            self.set(Family::Producers, key::eviction(keyspace, entries, id), Vec::new());
        }

        let floor = producer.floor.max(batch.acked_below.min(batch.number));
        self.forget_outcomes(id, &mut producer, floor)?;
        self.keep_outcome(id, &mut producer, batch.number, outcome)?;
        *self.producers.change(slot) = Some(producer);
        Ok(())
    }

    /// Evicts the least recently used producer, except the current one, whose eviction key is `own_key`. Returns
    /// false if there is none.
    fn evict_producer(&mut self, own_key: Option<Vec<u8>>) -> Result<bool> {
        let range = key::evictions(self.keyspace);
        let mut queue = self.engine.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let mut first = None;
        while first.is_none()
            && let Some((eviction_key, _)) = queue.next()?
        {
            // Skip producers that earlier commands in this apply batch have repositioned or evicted.
            let is_skipped = self.is_unset(Family::Producers, eviction_key) || own_key.as_deref() == Some(eviction_key);
            first = (!is_skipped).then(|| eviction_key.to_vec());
        }
        drop(queue);

        // Keys that this apply batch has written are not in the engine yet.
        let set = self.set_rows(Family::Producers, &range).map(|(eviction_key, _)| eviction_key);
        let set = set.filter(|eviction_key| own_key.as_ref() != Some(*eviction_key)).cloned();
        let Some(eviction_key) = first.into_iter().chain(set).min() else { return Ok(false) };

        let id = key::evicted_producer(&eviction_key)?;
        self.unset(Family::Producers, eviction_key);
        let evicted = self.producer(&id)?;
        if let Some(producer) = self.producers.change(evicted).take() {
            self.state.producers_watermark = self.state.producers_watermark.max(producer.registered_at);
            self.drop_outcomes(&id, &producer);
            if producer.appends.is_some() {
                self.delete_range(Family::Producers, key::source_appends(self.keyspace, &id));
            }
            // A returning producer with the same id must not see the rows deleted in this apply batch.
            self.write_now();
        }
        self.state.producers -= 1;
        Ok(true)
    }

    /// Assigns a registration timestamp to a producer. For a named source (`file:`, `source:`), the timestamp is stored
    /// and returned again by later registrations.
    pub(crate) fn register(&mut self, producer_id: &str) -> Result<Outcome> {
        if !producer_id.starts_with("file:") && !producer_id.starts_with("source:") {
            return Ok(registered(self.hlc));
        }
        let key = key::source(self.keyspace, producer_group(producer_id), producer_id);
        if let Some(bytes) = self.get(Family::Producers, &key)? {
            let bytes: [u8; 8] = bytes.try_into().map_err(|_| Error::row("source registration", "expected 8 bytes"))?;
            return Ok(registered(Hlc(u64::from_be_bytes(bytes))));
        }
        if self.state.sources >= SOURCES_MAX {
            let detail = format!("cannot register another source: the limit is {SOURCES_MAX}");
            return Ok(rejected(Reason::TooManySources, SOURCES_MAX, detail));
        }
        self.state.sources += 1;
        self.set(Family::Producers, key, self.hlc.0.to_be_bytes().to_vec());
        Ok(registered(self.hlc))
    }
}

enum Admission {
    Rejected(Outcome),
    BelowFloor,
    New,
    Repeated(record::BatchOutcome),
}

fn too_far(batch: &BatchId, floor: u64) -> Outcome {
    let end = floor.saturating_add(PRODUCER_WINDOW);
    rejected(
        Reason::BatchTooFar,
        end,
        format!(
            "batch number {} is too far ahead: it must be below {end}; acknowledge earlier batches first",
            batch.number
        ),
    )
}

fn conflict(batch: &BatchId) -> Outcome {
    let detail =
        format!("batch {} of producer {:?} was already used for different content", batch.number, batch.producer_id);
    rejected(Reason::BatchConflict, 0, detail)
}

/// Returns how many of a part's events are among the first `batch_events` events of the entire batch, or `None` if the
/// command lacks that information.
fn stored_of_batch(append: Append<'_>, batch_events: u32) -> Option<usize> {
    let has_positions = batch_events > 0 && append.positions.len() == append.events.len();
    has_positions.then(|| append.positions.partition_point(|position| *position < batch_events))
}

/// Returns the outcome for events stored before a split. It omits their sequence numbers, which are not contiguous for
/// this shard's players.
pub(super) fn stored_before_split(outcome: &Outcome) -> Outcome {
    let (first, withheld) = append_result(outcome).unwrap_or_default();
    append_outcome(Appended { hlc: first.hlc, ..Appended::default() }, withheld.to_vec())
}

/// Marks an outcome as the repeat of an earlier one.
pub(crate) fn duplicate(mut outcome: Outcome) -> Outcome {
    match &mut outcome.result {
        Some(outcome::Result::Appended(appended)) => appended.duplicate = true,
        Some(outcome::Result::AppendedExcept(except)) => except.appended.get_or_insert_default().duplicate = true,
        Some(outcome::Result::Mutated(mutated)) => mutated.duplicate = true,
        Some(outcome::Result::Committed(committed)) => committed.duplicate = true,
        _ => {}
    }
    outcome
}
