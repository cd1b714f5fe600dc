//! Applies a clock correction and an ingest policy to a batch, and decides what happens to each event.
//!
//! No event leaves the batch. [`galoo_proto::command::Screening`] tells the shards which ones to store.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use galoo_proto::{
    access::is_reserved,
    command::{Screening, Verdict},
    limits::{BATCH_BYTES_MAX, EVENT_TIME_UNSET},
    meta::ViolationAction,
    validate::{self, Invalid},
    value::Event,
};
use galoo_storage::shard::prefix_hashes;

use super::{
    geoip::Location,
    policy::{Finding, Policy},
};
use crate::writes::append::check_event;

/// A smaller difference between a client's clock and the node's may be the delay of the request, and is not corrected.
const CLOCK_TOLERANCE_MS: i64 = 60_000;
/// Maximum size of a batch after renames and locations.
const GROWN_BYTES_MAX: usize = BATCH_BYTES_MAX + (1 << 20);

/// The part of a batch that fails together with a rejected event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectionScope {
    Event,
    /// An import sends its stored batches again, whose events must not fail the new ones.
    Part,
    Batch,
}

/// The circumstances of a batch.
pub(crate) struct Arrival {
    /// The cluster time in Unix milliseconds.
    pub(crate) received_ms: i64,
    pub(crate) sent_at_ms: Option<i64>,
    /// The time of the events without one.
    pub(crate) default_time_ms: Option<i64>,
    pub(crate) location: Location,
    pub(crate) scope: RejectionScope,
    /// Whether the shards deduplicate the batch by its content hash.
    pub(crate) has_producer: bool,
    /// Whether the client has guessed the types of the values from their text.
    pub(crate) is_untyped: bool,
}

/// Returns whether a client's clock is wrong enough to be corrected.
pub(crate) fn is_clock_wrong(sent_at_ms: i64, received_ms: i64) -> bool {
    received_ms.abs_diff(sent_at_ms) > CLOCK_TOLERANCE_MS.unsigned_abs()
}

impl Arrival {
    /// Returns the time at which to store an event.
    fn time_of(&self, time_ms: i64) -> i64 {
        if time_ms == EVENT_TIME_UNSET {
            return self.default_time_ms.unwrap_or(time_ms);
        }
        // An event from after the sending time was timed by another clock, and so was one that would become invalid.
        let sent_at_ms = self.sent_at_ms.filter(|sent_at_ms| time_ms <= sent_at_ms.saturating_add(CLOCK_TOLERANCE_MS));
        let corrected =
            sent_at_ms.and_then(|sent_at_ms| time_ms.checked_sub(sent_at_ms)?.checked_add(self.received_ms));
        corrected.filter(|corrected| validate::event_time(*corrected).is_ok()).unwrap_or(time_ms)
    }
}

/// The decisions about a batch. All positions are indexes into the batch.
pub(crate) struct Screened {
    pub(crate) policy: Option<Arc<Policy>>,
    /// The violations of each event, with the message for the client.
    pub(crate) findings: BTreeMap<usize, (Finding, String)>,
    /// Empty if all events are stored.
    verdicts: Vec<Verdict>,
    /// The changed events of a producer's batch, as the client sent them.
    originals: HashMap<usize, Event>,
}

impl Screened {
    /// Changes `events` in place.
    ///
    /// # Errors
    /// The batch is too large, or an event that had to be changed is invalid. The caller validates the results.
    pub(crate) fn new(policy: Option<Arc<Policy>>, events: &mut [Event], arrival: &Arrival) -> Result<Self, Invalid> {
        validate::batch(events)?;
        let count = events.len();
        let mut findings = BTreeMap::new();
        let mut verdicts = Vec::new();
        let mut originals = HashMap::new();
        let mut bytes = 0;
        for (index, event) in events.iter_mut().enumerate() {
            let applied = policy.as_deref().filter(|_| !is_reserved(event));
            let is_blocked = applied.is_some_and(|policy| policy.blocks(event));
            let changed = match applied {
                // The content of a blocked player's event does not reach the log.
                Some(_) if is_blocked => {
                    check_event(event)?;
                    Some(Event { properties: String::new(), ..event.clone() })
                }
                Some(policy) => {
                    let rewritten = policy.rewrite(event, &arrival.location)?;
                    let typed =
                        arrival.is_untyped.then(|| policy.with_declared_kinds(rewritten.as_ref().unwrap_or(event)));
                    typed.flatten().or(rewritten)
                }
                None => None,
            };

            let time_ms = arrival.time_of(event.event_time_ms);
            let needs_original = arrival.has_producer && time_ms != event.event_time_ms;
            if let Some(changed) = changed.or_else(|| needs_original.then(|| event.clone())) {
                let original = std::mem::replace(event, changed);
                if arrival.has_producer {
                    originals.insert(index, original);
                }
            }
            event.event_time_ms = time_ms;
            bytes += validate::event_bytes(event);
            if bytes > GROWN_BYTES_MAX {
                return Err(Invalid::TooLong {
                    field: "events after the ingest rules",
                    bytes,
                    bytes_max: GROWN_BYTES_MAX,
                });
            }

            let mut verdict = if is_blocked { Verdict::Drop } else { Verdict::Store };
            let checked = applied.filter(|_| !is_blocked);
            if let Some(finding) = checked.and_then(|policy| policy.check(event, Some(arrival.received_ms))) {
                verdict = match (finding.action, arrival.scope) {
                    (ViolationAction::Quarantine, _) => Verdict::Quarantine,
                    (ViolationAction::Reject, RejectionScope::Event) => Verdict::Reject,
                    (ViolationAction::Reject, _) => Verdict::RejectPart,
                    _ => Verdict::Store,
                };
                let message = finding.message(event);
                findings.insert(index, (finding, message));
            }
            if verdict != Verdict::Store {
                verdicts.resize(count, Verdict::Store);
                verdicts[index] = verdict;
            }
        }

        if arrival.scope == RejectionScope::Batch && verdicts.contains(&Verdict::RejectPart) {
            verdicts.fill(Verdict::RejectPart);
        }
        Ok(Self { policy, findings, verdicts, originals })
    }

    pub(crate) fn verdict(&self, index: usize) -> Verdict {
        self.verdicts.get(index).copied().unwrap_or(Verdict::Store)
    }

    /// Returns whether all events are stored without a warning.
    pub(crate) fn is_clean(&self) -> bool {
        self.verdicts.is_empty() && self.findings.is_empty()
    }

    /// Returns the rejected events in batch order, with their positions.
    fn rejected(&self) -> impl Iterator<Item = (usize, &(Finding, String))> {
        let all = self.findings.iter().map(|(index, found)| (*index, found));
        all.filter(|(_, (finding, _))| finding.action == ViolationAction::Reject)
    }

    /// Returns the error message of a part whose event at `index` has the verdict [`Verdict::RejectPart`].
    pub(crate) fn refusal(&self, index: usize) -> Option<String> {
        let (index, (_, message)) =
            self.rejected().find(|(rejected, _)| *rejected == index).or_else(|| self.rejected().next())?;
        Some(format!("events[{index}] is rejected: {message}; it violates the game's ingest policy"))
    }

    /// Returns the shard's instructions for the `events` of a part, which are at `positions`.
    pub(crate) fn screening(&self, positions: &[u32], events: &[Event]) -> Screening {
        let indexes = || positions.iter().map(|position| *position as usize);
        let mut screening = Screening::default();
        if indexes().any(|index| self.verdict(index) != Verdict::Store) {
            screening.verdicts = indexes().map(|index| i32::from(self.verdict(index))).collect();
        }
        if !self.originals.is_empty() {
            let originals = indexes().zip(events).map(|(index, event)| self.originals.get(&index).unwrap_or(event));
            screening.content_hashes = prefix_hashes(originals);
        }
        screening
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrected_batch_has_the_hashes_of_the_original() {
        let times = [3_000_000, 4_000_000, 9_000_000, 10, EVENT_TIME_UNSET];
        let sent = times.map(|event_time_ms| Event { event_time_ms, ..Event::default() });
        let arrival = Arrival {
            received_ms: 2_000_000,
            sent_at_ms: Some(4_000_000),
            default_time_ms: Some(7),
            location: Location::new(),
            scope: RejectionScope::Batch,
            is_untyped: false,
            has_producer: true,
        };
        let mut events = sent.clone();
        let screened = Screened::new(None, &mut events, &arrival).unwrap();
        assert!(events.iter().map(|event| event.event_time_ms).eq([1_000_000, 2_000_000, 9_000_000, 10, 7]));
        assert_eq!(screened.screening(&[1, 2], &events[1..3]).content_hashes, prefix_hashes(sent[1..3].iter()));
    }
}
