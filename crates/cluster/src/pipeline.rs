//! Keeps the batches of one append stream in order, although each is proposed and retried on its own (P6, ordered).
//!
//! A later batch can reach a shard first, because an earlier one was rejected by admission control, sent to a former
//! leader or rerouted after a split. A part is therefore proposed only in one of two ways:
//!
//! - **With a predecessor.** The part names the latest unfinished batch for the same tokens in `AppendEvents.after`.
//!   The shard stores the part only if it has stored that batch, and otherwise rejects it with `OUT_OF_ORDER`. Any
//!   number of such parts can be in flight, and they can be retried in any order.
//! - **Deferred** until every earlier batch for the same tokens has finished. This needs no help from the shard. It
//!   is used after `OUT_OF_ORDER` or `REROUTE`, and for batches that cannot name a predecessor.
//!
//! Either way, a shard that has stored a batch has also stored all earlier batches of the stream for its tokens, except
//! for those that were permanently rejected. A batch that fails transiently blocks its successors until the client
//! resends it.
//!
//! ```text
//! begin -> plan -+- Now:      propose with `after` -+- OUT_OF_ORDER, REROUTE: retry -> wait -> propose -+-> finish
//!                +- Deferred: wait -> propose ------+- any other outcome -------------------------------+
//! ```

use std::collections::BTreeMap;

use galoo_proto::{Token, TokenRange, command::BatchId};

/// The number of transiently failed batches after which a stream is closed. This bounds a pipeline's memory, and makes
/// a client that retries outside the stream start a new one.
pub const FAILURES_MAX: usize = 256;

/// A batch's position in its stream. A failed batch that is resent keeps its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// How a batch is first proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Propose the batch at once. Holds the `after` field of each part, in the order of the ranges.
    Now(Vec<Option<u64>>),
    /// Propose the batch without `after` once [`Pipeline::readiness`] allows it. Begin no further batch until then.
    Deferred,
}

/// Whether a batch may be proposed without a predecessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// All earlier batches for the same tokens have finished.
    Go,
    /// An earlier batch is still in flight. Check again after the next call of [`Pipeline::finish`].
    Wait,
    /// An earlier batch failed. Fail the unstored parts of this one with a retryable error.
    Blocked,
}

/// The result of a batch, as far as it concerns the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finished {
    /// Every part was stored or permanently rejected.
    Decided,
    /// A part failed transiently or has an unknown outcome, so the client may resend the batch.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    InFlight,
    /// A part was rejected and is proposed again once the earlier batches have finished.
    Retrying,
    Failed,
}

#[derive(Debug)]
struct Batch {
    game: String,
    id: Option<BatchId>,
    /// The ranges of the batch's parts in token order, or the whole ring until the batch is partitioned.
    ranges: Vec<TokenRange>,
    state: State,
}

impl Batch {
    fn overlaps(&self, range: &TokenRange) -> bool {
        let position = self.ranges.partition_point(|own| own.end != 0 && own.end <= range.start);
        self.ranges.get(position).is_some_and(|own| own.start <= range.start || range.contains(Token(own.start)))
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        self.game == other.game && other.ranges.iter().any(|range| self.overlaps(range))
    }

    /// Returns the batch's id if it has the same game and producer as `other`.
    fn id_shared_with(&self, other: &Self) -> Option<&BatchId> {
        let producer = &other.id.as_ref()?.producer_id;
        self.id.as_ref().filter(|id| self.game == other.game && id.producer_id == *producer)
    }
}

/// The unfinished and the failed batches of one append stream.
#[derive(Debug, Default)]
pub struct Pipeline {
    batches: BTreeMap<Ticket, Batch>,
    tickets: u64,
    failures: usize,
    has_unnumbered_failure: bool,
}

impl Pipeline {
    /// Adds the stream's next batch. Each ticket must be passed to [`Pipeline::finish`] once.
    pub fn begin(&mut self, game: &str, id: Option<&BatchId>) -> Ticket {
        let batch =
            Batch { game: game.to_owned(), id: id.cloned(), ranges: vec![TokenRange::FULL], state: State::InFlight };
        let mut resent = None;
        if let Some(id) = id {
            let failed = |earlier: &Batch| {
                earlier.id_shared_with(&batch).filter(|_| earlier.state == State::Failed).map(|id| id.number)
            };
            // The client has stored these batches through another call.
            self.batches.retain(|_, earlier| failed(earlier).is_none_or(|number| number >= id.acked_below));
            resent =
                self.batches.iter().find(|(_, earlier)| failed(earlier) == Some(id.number)).map(|(ticket, _)| *ticket);
        }

        self.tickets += 1;
        let ticket = resent.unwrap_or(Ticket(self.tickets));
        self.batches.insert(ticket, batch);
        ticket
    }

    /// Records the ranges of a batch's parts, which must be in token order, and decides how to propose it.
    pub fn plan(&mut self, ticket: Ticket, ranges: &[TokenRange]) -> Plan {
        if let Some(batch) = self.batches.get_mut(&ticket) {
            batch.ranges = ranges.to_vec();
        }
        let Some(batch) = self.batches.get(&ticket) else { return Plan::Deferred };
        let earlier = || self.batches.range(..ticket).rev().map(|(_, earlier)| earlier);

        // The successor of a delayed batch would be rejected too, and so on. Draining the pipeline ends that chain.
        if earlier().any(|earlier| earlier.state != State::InFlight && earlier.conflicts_with(batch)) {
            return Plan::Deferred;
        }

        let mut after = Vec::with_capacity(ranges.len());
        for range in ranges {
            let Some(predecessor) = earlier().find(|earlier| earlier.game == batch.game && earlier.overlaps(range))
            else {
                after.push(None);
                continue;
            };
            match predecessor.id_shared_with(batch) {
                // A shard cannot tell whether it has the latest version of a batch that may grow.
                Some(id) if !id.may_grow => after.push(Some(id.number)),
                _ => return Plan::Deferred,
            }
        }
        Plan::Now(after)
    }

    /// Records that a shard rejected a part with `OUT_OF_ORDER` or `REROUTE`. The caller proposes the part again,
    /// without `after`, once [`Pipeline::readiness`] allows it.
    pub fn retry(&mut self, ticket: Ticket) {
        if let Some(batch) = self.batches.get_mut(&ticket) {
            batch.state = State::Retrying;
        }
    }

    /// Returns whether a batch may be proposed without a predecessor.
    pub fn readiness(&self, ticket: Ticket) -> Readiness {
        let Some(batch) = self.batches.get(&ticket) else { return Readiness::Blocked };
        let mut readiness = Readiness::Go;
        for (_, earlier) in self.batches.range(..ticket).filter(|(_, earlier)| earlier.conflicts_with(batch)) {
            if earlier.state == State::Failed {
                return Readiness::Blocked;
            }
            readiness = Readiness::Wait;
        }
        readiness
    }

    /// Records the result of a batch.
    pub fn finish(&mut self, ticket: Ticket, finished: Finished) {
        if finished == Finished::Decided {
            self.batches.remove(&ticket);
        } else if let Some(batch) = self.batches.get_mut(&ticket) {
            batch.state = State::Failed;
            self.failures += 1;
            self.has_unnumbered_failure |= batch.id.is_none();
        }
    }

    /// Returns whether the stream must accept no further batch: a batch without a number failed, so its retry cannot be
    /// recognized, or [`FAILURES_MAX`] batches failed.
    pub fn is_closed(&self) -> bool {
        self.has_unnumbered_failure || self.failures >= FAILURES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOW: TokenRange = TokenRange { start: 0, end: 100 };
    const HIGH: TokenRange = TokenRange { start: 100, end: 0 };

    fn id(number: u64) -> BatchId {
        BatchId { producer_id: "p".to_owned(), number, ..BatchId::default() }
    }

    fn send(pipeline: &mut Pipeline, id: Option<BatchId>, ranges: &[TokenRange]) -> (Ticket, Plan) {
        let ticket = pipeline.begin("g", id.as_ref());
        (ticket, pipeline.plan(ticket, ranges))
    }

    #[test]
    fn a_part_names_the_latest_unfinished_batch_for_its_tokens() {
        let mut pipeline = Pipeline::default();
        let (first, plan) = send(&mut pipeline, Some(id(0)), &[TokenRange::FULL]);
        assert_eq!(plan, Plan::Now(vec![None]));
        assert_eq!(send(&mut pipeline, Some(id(1)), &[LOW]).1, Plan::Now(vec![Some(0)]));
        let (third, plan) = send(&mut pipeline, Some(id(2)), &[LOW, HIGH]);
        assert_eq!(plan, Plan::Now(vec![Some(1), Some(0)]));
        pipeline.finish(first, Finished::Decided);
        pipeline.finish(third, Finished::Decided);
        assert_eq!(send(&mut pipeline, Some(id(3)), &[LOW, HIGH]).1, Plan::Now(vec![Some(1), None]));
        let other_game = pipeline.begin("other", Some(&id(4)));
        assert_eq!(pipeline.plan(other_game, &[LOW]), Plan::Now(vec![None]));
    }

    #[test]
    fn a_batch_that_cannot_name_its_predecessor_waits_for_it() {
        let cases = [
            (None, None),
            (Some(id(0)), None),
            (Some(BatchId { may_grow: true, ..id(0) }), Some(id(1))),
            (Some(BatchId { producer_id: "q".to_owned(), ..id(0) }), Some(id(1))),
        ];
        for (earlier, later) in cases {
            let mut pipeline = Pipeline::default();
            let (first, _) = send(&mut pipeline, earlier, &[LOW]);
            assert_eq!(send(&mut pipeline, None, &[HIGH]).1, Plan::Now(vec![None]));
            let second = pipeline.begin("g", later.as_ref());
            assert_eq!(pipeline.plan(second, &[LOW]), Plan::Deferred);
            assert_eq!(pipeline.readiness(second), Readiness::Wait);
            pipeline.finish(first, Finished::Decided);
            assert_eq!(pipeline.readiness(second), Readiness::Go);
        }
    }

    #[test]
    fn the_pipeline_drains_after_a_retry_and_then_fills_again() {
        let mut pipeline = Pipeline::default();
        let (first, _) = send(&mut pipeline, Some(id(0)), &[LOW]);
        pipeline.retry(first);
        let (second, plan) = send(&mut pipeline, Some(id(1)), &[LOW]);
        assert_eq!(
            (plan, pipeline.readiness(first), pipeline.readiness(second)),
            (Plan::Deferred, Readiness::Go, Readiness::Wait)
        );
        pipeline.finish(first, Finished::Decided);
        assert_eq!(send(&mut pipeline, Some(id(2)), &[LOW]).1, Plan::Now(vec![Some(1)]));
    }

    #[test]
    fn a_failed_batch_blocks_later_ones_until_it_is_resent_or_acknowledged() {
        let mut pipeline = Pipeline::default();
        let [first, second] = [0, 1].map(|number| send(&mut pipeline, Some(id(number)), &[LOW]).0);
        pipeline.finish(first, Finished::Failed);
        assert_eq!(pipeline.readiness(second), Readiness::Blocked);
        pipeline.finish(second, Finished::Failed);
        assert_eq!(send(&mut pipeline, Some(id(0)), &[LOW]), (first, Plan::Now(vec![None])));
        pipeline.finish(first, Finished::Decided);
        assert_eq!(send(&mut pipeline, Some(BatchId { acked_below: 2, ..id(2) }), &[LOW]).1, Plan::Now(vec![None]));
        assert!(!pipeline.is_closed());
    }

    #[test]
    fn a_stream_closes_after_too_many_failures_or_one_without_a_number() {
        for (is_numbered, failures) in [(false, 1), (true, FAILURES_MAX as u64)] {
            let mut pipeline = Pipeline::default();
            for number in 0..failures {
                assert!(!pipeline.is_closed());
                let (ticket, _) = send(&mut pipeline, is_numbered.then(|| id(number)), &[LOW]);
                pipeline.finish(ticket, Finished::Failed);
            }
            assert!(pipeline.is_closed());
        }
    }
}
