//! An append stream with several batches in flight, ordered by a [`Pipeline`].
//!
//! The workload acts as both the streaming client and the node that serves its stream. The parts of its batches are
//! retried independently, so they reach their shards in any order. Each player's events must nevertheless be stored
//! once, in the order in which they were sent (P6, ordered).

use std::collections::BTreeMap;

use galoo_cluster::{
    pipeline::{Finished, Pipeline, Plan, Readiness, Ticket},
    router::Game,
};
use galoo_consensus::GroupId;
use galoo_proto::{
    TokenRange,
    command::{AppendEvents, BatchId, command::Body, rejection::Reason},
    value::Event,
};
use galoo_storage::view::View;

use super::{
    Bug, Report, Violation, World,
    rpc::Call,
    stream::identity,
    workload::{GAME, Workload, batch_id, events, random_event, rejection},
};

/// The maximum number of unacknowledged batches.
const WINDOW: usize = 8;
/// The maximum number of events in a batch.
const BATCH_EVENTS_MAX: u64 = 4;
/// Mean number of steps until the client fills a free slot of its window.
const SEND_ONE_IN: u64 = 4;
/// The time after which an attempt fails with an unknown outcome.
const ATTEMPT_TIMEOUT_MS: u64 = 2_000;

#[derive(Default)]
struct OrderedAppends {
    pipeline: Pipeline,
    /// The unacknowledged batches by number.
    window: BTreeMap<u64, Batch>,
    /// The number of the last batch.
    batches: u64,
    /// All events in the order in which they were sent. The id of an event is its index.
    sent: Vec<Event>,
}

struct Batch {
    events: Vec<Event>,
    /// `None` if the batch is new or has failed, and waits to be sent.
    attempt: Option<Attempt>,
}

/// One pass of a batch through the pipeline.
struct Attempt {
    ticket: Ticket,
    id: BatchId,
    deadline: u64,
    /// Whether the batch waits for its turn before its first proposal. No further batch may begin until then.
    blocks_stream: bool,
    /// The events of each part in flight, by call number.
    proposed: BTreeMap<u64, Vec<Event>>,
    /// The events of the parts that wait for the batch's turn.
    waiting: Vec<Vec<Event>>,
}

/// One shard's events of a batch.
struct Part {
    shard: GroupId,
    range: TokenRange,
    events: Vec<Event>,
}

pub(super) fn new() -> Box<dyn Workload> {
    Box::<OrderedAppends>::default()
}

/// Partitions events by shard. The parts are in token order.
fn partition(game: &Game, events: &[Event]) -> Vec<Part> {
    let batch = game.partition(events.iter().map(|event| event.player_id.as_str()));
    let mut parts = Vec::new();
    for part in batch.parts() {
        let events = part.indexes().map(|index| events[index].clone()).collect();
        parts.push(Part { shard: GroupId(part.shard.0), range: part.range, events });
    }
    parts
}

impl Attempt {
    fn begin(world: &mut World, game: &Game, pipeline: &mut Pipeline, id: BatchId, events: &[Event]) -> Self {
        let (ticket, deadline) = (pipeline.begin(GAME, Some(&id)), world.now + ATTEMPT_TIMEOUT_MS);
        let mut attempt =
            Self { ticket, id, deadline, blocks_stream: false, proposed: BTreeMap::new(), waiting: Vec::new() };
        let parts = partition(game, events);
        let ranges: Vec<TokenRange> = parts.iter().map(|part| part.range).collect();
        match pipeline.plan(ticket, &ranges) {
            Plan::Now(after) => {
                parts.into_iter().zip(after).for_each(|(part, after)| attempt.propose(world, part, after));
            }
            Plan::Deferred => {
                attempt.blocks_stream = true;
                attempt.waiting.push(events.to_vec());
            }
        }
        attempt
    }

    fn propose(&mut self, world: &mut World, Part { shard, range, events }: Part, after: Option<u64>) {
        let append = AppendEvents {
            range: Some(range.into()),
            batch: Some(self.id.clone()),
            events: events.clone(),
            after: after.filter(|_| world.bug != Bug::PredecessorIsNotNamed),
            ..AppendEvents::default()
        };
        let call = world.calls.start(Call::Propose { shard, body: Box::new(Body::Append(append)) });
        self.proposed.insert(call, events);
    }

    /// Handles the outcomes that have arrived, and proposes the waiting parts in the batch's turn. Returns the result
    /// once the attempt has ended.
    fn advance(
        &mut self,
        world: &mut World,
        game: &Game,
        pipeline: &mut Pipeline,
    ) -> Result<Option<Finished>, Violation> {
        for call in self.proposed.keys().copied().collect::<Vec<_>>() {
            let Some(outcome) = world.calls.take_outcome(call) else { continue };
            let events = self.proposed.remove(&call).unwrap_or_default();
            match rejection(&outcome) {
                None => {}
                Some(reason @ (Reason::OutOfOrder | Reason::Reroute)) => {
                    world.trace.report.out_of_order += u64::from(reason == Reason::OutOfOrder);
                    pipeline.retry(self.ticket);
                    self.waiting.push(events);
                }
                Some(_) => return Err(Violation(format!("{:?} returned unexpected outcome {outcome:?}", self.id))),
            }
        }
        let readiness = pipeline.readiness(self.ticket);
        if readiness == Readiness::Go {
            self.blocks_stream = false;
            for events in std::mem::take(&mut self.waiting) {
                partition(game, &events).into_iter().for_each(|part| self.propose(world, part, None));
            }
        }
        if self.proposed.is_empty() && self.waiting.is_empty() {
            return Ok(Some(Finished::Decided));
        }
        let has_failed = (readiness == Readiness::Blocked && self.proposed.is_empty()) || world.now >= self.deadline;
        if has_failed {
            self.proposed.keys().for_each(|call| world.calls.cancel(*call));
        }
        Ok(has_failed.then_some(Finished::Failed))
    }
}

impl OrderedAppends {
    fn add_batch(&mut self, world: &mut World) {
        let first = self.sent.len() as u64;
        let ids = first..=first + world.rng.next_below(BATCH_EVENTS_MAX);
        let events: Vec<Event> = ids.map(|id| random_event(&mut world.rng, id, 0)).collect();
        self.sent.extend_from_slice(&events);
        self.batches += 1;
        self.window.insert(self.batches, Batch { events, attempt: None });
    }

    /// Sends the first batch that is new or has failed, if the stream accepts one.
    fn send_next(&mut self, world: &mut World, game: &Game) {
        let attempts = || self.window.values().filter_map(|batch| batch.attempt.as_ref());
        let (is_drained, is_blocked) = (attempts().next().is_none(), attempts().any(|attempt| attempt.blocks_stream));
        if self.pipeline.is_closed() && is_drained {
            self.pipeline = Pipeline::default();
        }
        if is_blocked || self.pipeline.is_closed() {
            return;
        }
        let acked_below = self.window.keys().next().copied().unwrap_or_default();
        if let Some((number, batch)) = self.window.iter_mut().find(|(_, batch)| batch.attempt.is_none()) {
            let id = batch_id("stream", *number, acked_below);
            batch.attempt = Some(Attempt::begin(world, game, &mut self.pipeline, id, &batch.events));
        }
    }
}

impl Workload for OrderedAppends {
    fn step(&mut self, world: &mut World, game: &Game) -> Result<(), Violation> {
        let mut acknowledged = Vec::new();
        for (number, batch) in &mut self.window {
            let Some(attempt) = &mut batch.attempt else { continue };
            let Some(finished) = attempt.advance(world, game, &mut self.pipeline)? else { continue };
            world.trace.note(world.now, ("batch", *number, finished == Finished::Decided));
            self.pipeline.finish(attempt.ticket, finished);
            batch.attempt = None;
            acknowledged.extend((finished == Finished::Decided).then_some(*number));
        }
        world.trace.report.workload_writes += acknowledged.len() as u64;
        self.window.retain(|number, _| !acknowledged.contains(number));
        if world.faults && self.window.len() < WINDOW && world.rng.one_in(SEND_ONE_IN) {
            self.add_batch(world);
        }
        self.send_next(world, game);
        Ok(())
    }

    fn is_done(&self, _: &World) -> bool {
        self.window.is_empty()
    }

    fn check(&self, views: &[View], _: &mut Report) -> Result<(), Violation> {
        let by_player = |events: &[Event]| {
            let mut ids: BTreeMap<String, Vec<u64>> = BTreeMap::new();
            for event in events {
                ids.entry(event.player_id.clone()).or_default().push(identity(event));
            }
            ids
        };
        let mut stored = by_player(&events(views));
        for (player, sent) in by_player(&self.sent) {
            let found = stored.remove(&player).unwrap_or_default();
            if found != sent {
                return Err(Violation(format!("P6: the events of {player} are {found:?}, but were sent as {sent:?}")));
            }
        }
        Ok(())
    }
}
