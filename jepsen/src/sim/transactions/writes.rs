//! The write operations: transactions, which run the production [`Coordinator`], and single-player writes.

use galoo_cluster::transaction::{Coordinator, Plan, Request, Response, Step, Verdict};
use galoo_proto::{
    Token,
    command::{Idempotency, MutatePlayer, command::Body, outcome, rejection::Reason},
    data::TransactRequest,
    value::{PlayerWrite, Value},
};

use super::{
    Context, DEADLINE_MS, Task,
    commands::{Batch, Waiter},
    faults,
    history::Outcome,
    lists,
};
use crate::sim::{
    Bug, Violation,
    node::int,
    workload::{PLAYERS, batch_id},
};

/// One in this many transactions has no idempotency key, and is never retried.
const UNKEYED_ONE_IN: u64 = 4;
/// A client repeats one in this many requests that have a result, as if the response had been lost.
const REPEAT_ONE_IN: u64 = 8;

/// Returns the length of a player's sequence from the result of a write's first mutation: a count or a list.
fn length(values: &[Value]) -> usize {
    int(values.first()).map_or_else(|| lists::elements(values.first()).len(), |count| count as usize)
}

/// Records an operation's result, and counts it if it is the first.
fn record(cx: &mut Context<'_>, operation: usize, outcome: Outcome) -> Result<(), Violation> {
    cx.world.trace.note(cx.world.now, ("transaction", operation, &outcome));
    let is_committed = outcome != Outcome::Aborted;
    let is_first = cx.history.ended(operation, outcome)?;
    cx.world.trace.report.workload_writes += u64::from(is_committed && is_first);
    Ok(())
}

/// One request of a transaction, on the node that coordinates it.
struct Coordination {
    coordinator: Coordinator,
    home: Token,
    deadline: u64,
    batch: Batch,
    waiter: Waiter,
    /// The verdict that the client has received, which may precede the end of the coordinator.
    verdict: Option<Verdict>,
}

impl Coordination {
    fn new(cx: &mut Context<'_>, writes: &[PlayerWrite], key: Option<Idempotency>) -> Self {
        let plan = Plan::new(TransactRequest { writes: writes.to_vec(), ..Default::default() }, Vec::new(), key);
        let home = *cx.world.rng.of(plan.tokens());
        Self {
            coordinator: Coordinator::new(plan, home, cx.world.rng.next()),
            home,
            deadline: cx.world.now + DEADLINE_MS,
            batch: Batch::default(),
            waiter: Waiter::default(),
            verdict: None,
        }
    }

    /// Advances the coordinator, and returns whether it has finished or crashed.
    fn poll(&mut self, cx: &mut Context<'_>, operation: usize, has_key: bool) -> Result<bool, Violation> {
        let (now, host) = (cx.world.now, &cx.world.nodes[cx.host]);
        if !host.runs(now) {
            return Ok(!host.is_up());
        }
        if !self.waiter.poll(cx) {
            return Ok(false);
        }
        let Some(responses) = self.batch.poll(cx) else { return Ok(false) };
        let step = self.coordinator.step(&responses, &cx.game.shards, cx.clock(), now >= self.deadline);
        let verdict = if let Step::Done(verdict) = &step { Some(verdict) } else { self.coordinator.early_verdict() };
        if let Some(verdict) = verdict.filter(|_| self.verdict.is_none()).cloned() {
            self.respond(cx, operation, has_key, &verdict)?;
            self.verdict = Some(verdict);
        }
        match step {
            Step::Send(requests) => {
                if let Some(Body::CommitTransaction(commit)) = requests.first().map(|request| &request.body) {
                    cx.history.attempts.extend(commit.id);
                }
                if faults::crashes_coordinator(cx, self.home, &requests) {
                    return Ok(true);
                }
                self.batch = Batch::send(cx, requests);
            }
            Step::Blocked(lock) => self.waiter.blocked(now, lock),
            Step::Backoff => self.waiter.back_off(now),
            Step::Done(_) => return Ok(true),
        }
        Ok(false)
    }

    fn respond(
        &self,
        cx: &mut Context<'_>,
        operation: usize,
        has_key: bool,
        verdict: &Verdict,
    ) -> Result<(), Violation> {
        match verdict {
            Verdict::Committed(committed) => {
                let report = &mut cx.world.trace.report;
                report.transactions += u64::from(!committed.duplicate);
                report.duplicates += u64::from(committed.duplicate);
                let results = self.coordinator.plan().transacted(committed).results;
                let lengths = results.iter().map(|result| length(&result.values)).collect();
                record(cx, operation, Outcome::Committed { version: committed.version, lengths })
            }
            Verdict::Rejected(rejection) if rejection.reason() != cx.model.rejection() => {
                Err(Violation(format!("operation {operation} returned unexpected rejection {rejection:?}")))
            }
            Verdict::Rejected(_) => record(cx, operation, Outcome::Aborted),
            Verdict::Failed if !has_key => record(cx, operation, Outcome::Aborted),
            // Another request with the same key may commit.
            Verdict::Failed | Verdict::Unknown => Ok(()),
        }
    }
}

/// A client's transaction. With a key, it is retried on random nodes until it is committed or rejected.
pub(super) struct Transaction {
    operation: usize,
    writes: Vec<PlayerWrite>,
    key: Option<Idempotency>,
    coordination: Coordination,
}

impl Transaction {
    /// Starts a transaction of two to four writes, of which the last may repeat the first player.
    pub(super) fn begin(cx: &mut Context<'_>) -> Self {
        let rng = &mut cx.world.rng;
        let count = 2 + u64::from(rng.one_in(3));
        let mut players: Vec<u64> = (0..count).map(|_| rng.next_below(PLAYERS)).collect();
        if rng.one_in(5) {
            players.push(players[0]);
        }
        let (operation, writes) = cx.model.begin(cx.history, &players, rng);
        let key = Idempotency { key_high: 1, key_low: operation as u64, content_hash: 1, sequence: 0 };
        let key = (!rng.one_in(UNKEYED_ONE_IN)).then_some(key);
        cx.world.trace.note(cx.world.now, ("transact", operation, players, key.is_some()));
        let coordination = Coordination::new(cx, &writes, key);
        Self { operation, writes, key, coordination }
    }
}

impl Task for Transaction {
    fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, Violation> {
        if !self.coordination.poll(cx, self.operation, self.key.is_some())? {
            return Ok(false);
        }
        let has_result = matches!(self.coordination.verdict, Some(Verdict::Committed(_) | Verdict::Rejected(_)));
        let retries = self.key.is_some() && (!has_result || (cx.world.faults && cx.world.rng.one_in(REPEAT_ONE_IN)));
        if retries {
            cx.move_to_random_host();
            let key = self.key.filter(|_| cx.world.bug != Bug::RetryDropsKey);
            self.coordination = Coordination::new(cx, &self.writes, key);
        }
        Ok(!retries)
    }
}

/// A producer's write to one player. It waits for locks, and is retried until it is acknowledged.
pub(super) struct Mutate {
    operation: usize,
    command: MutatePlayer,
    batch: Batch,
    waiter: Waiter,
}

impl Mutate {
    pub(super) fn begin(cx: &mut Context<'_>, of: u64, producer: u64, number: u64) -> Self {
        let (operation, mut writes) = cx.model.begin(cx.history, &[of], &mut cx.world.rng);
        cx.world.trace.note(cx.world.now, ("mutate", operation, of));
        let PlayerWrite { player_id, preconditions, mutations, events } = writes.remove(0);
        let batch = Some(batch_id(&format!("client{producer}"), number, number));
        let command = MutatePlayer { batch, player_id, preconditions, mutations, events, ..MutatePlayer::default() };
        Self { operation, command, batch: Batch::default(), waiter: Waiter::default() }
    }
}

impl Task for Mutate {
    fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, Violation> {
        if !self.waiter.poll(cx) {
            return Ok(false);
        }
        let Some(mut responses) = self.batch.poll(cx) else { return Ok(false) };
        let result = match responses.pop() {
            Some(Response::Applied(applied)) => applied.result,
            Some(Response::Failed | Response::Unknown) => {
                cx.move_to_random_host();
                None
            }
            None => {
                let (shard, range) = cx.game.shards.find(Token::of(&self.command.player_id));
                let body = Body::Mutate(MutatePlayer { range: Some(range.into()), ..self.command.clone() });
                self.batch = Batch::send(cx, vec![Request { shard, body }]);
                return Ok(false);
            }
        };
        let now = cx.world.now;
        match result {
            Some(outcome::Result::Mutated(mutated)) => {
                let lengths = vec![length(&mutated.values)];
                record(cx, self.operation, Outcome::Committed { version: mutated.version, lengths })?;
                return Ok(true);
            }
            Some(outcome::Result::Locked(lock)) => self.waiter.blocked(now, lock),
            Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::Reroute => {
                self.waiter.back_off(now);
            }
            None => self.waiter.back_off(now),
            Some(other) => return Err(Violation(format!("{:?} returned unexpected outcome {other:?}", self.command))),
        }
        Ok(false)
    }
}
