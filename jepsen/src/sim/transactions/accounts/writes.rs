//! The operations of clients. Each is retried on random nodes until it has a result.
//!
//! Every write stores its number in each of its rows, so the change stream shows whether it took effect, and how often.

use std::collections::BTreeMap;

use galoo_cluster::transaction::{Plan, Request, Response, Verdict};
use galoo_proto::{
    Token,
    command::{ForgetPlayer, Idempotency, MutatePlayer, Rejection, command::Body, outcome, rejection::Reason},
    data::TransactRequest,
    value::{Mutation, Null, PlayerWrite, Value, mutation::Change, value::Kind},
};

use super::{ACCOUNT, CellName, Cells, ITEM, NAME, PRICE, RECEIPTS, STAMP, VALUES};
use crate::sim::{
    Violation,
    rng::SimRng,
    transactions::{
        Context,
        commands::{Batch, Waiter},
        coordination::Coordination,
    },
    workload::{PLAYERS, batch_id, player},
};

/// One in this many random puts has a time to live.
const EXPIRES_ONE_IN: u64 = 3;
/// The longest time to live. Shorter ones end while their player is locked.
const TTL_MS_MAX: u64 = 3_000;

/// The commit version of each write by its number, or `None` if it was refused.
#[derive(Default)]
pub(super) struct Outcomes(BTreeMap<i64, Option<u64>>);

impl Outcomes {
    /// Records a write's outcome as a response or a change shows it, and fails if it has had another.
    pub(super) fn record(&mut self, number: i64, version: Option<u64>) -> Result<(), Violation> {
        let first = *self.0.entry(number).or_insert(version);
        if first != version {
            return Err(Violation(format!("P3: write {number} has two commit versions: {first:?} and {version:?}")));
        }
        Ok(())
    }
}

fn mutation(family: &str, qualifier: &str, change: Change) -> Mutation {
    Mutation { family: family.to_owned(), qualifier: qualifier.to_owned(), change: Some(change), ..Mutation::default() }
}

fn put(family: &str, qualifier: &str, value: i64) -> Mutation {
    mutation(family, qualifier, Change::Put(Value { kind: Some(Kind::Int(value)) }))
}

fn delete(family: &str, qualifier: &str) -> Mutation {
    mutation(family, qualifier, Change::Delete(Null::Null.into()))
}

fn random_put(rng: &mut SimRng, family: &str, qualifier: &str) -> Mutation {
    let ttl_ms = rng.one_in(EXPIRES_ONE_IN).then(|| 1 + rng.next_below(TTL_MS_MAX));
    Mutation { ttl_ms, ..put(family, qualifier, rng.next_below(VALUES).cast_signed()) }
}

fn player_write(player_id: String, mutations: Vec<Mutation>) -> PlayerWrite {
    PlayerWrite { player_id, mutations, ..PlayerWrite::default() }
}

fn random_write(rng: &mut SimRng) -> PlayerWrite {
    let receipt = *rng.of(&["x", "y"]);
    let mutations = match rng.next_below(16) {
        0..=3 => vec![random_put(rng, ACCOUNT, NAME)],
        4..=6 => vec![random_put(rng, RECEIPTS, receipt)],
        7..=9 => vec![random_put(rng, ACCOUNT, ITEM), random_put(rng, ACCOUNT, PRICE)],
        10 => vec![random_put(rng, ACCOUNT, ITEM)],
        11 | 12 => vec![mutation(ACCOUNT, PRICE, Change::Increment(1))],
        13 => vec![delete(ACCOUNT, NAME)],
        14 => vec![delete(RECEIPTS, receipt)],
        _ => vec![mutation("", "", Change::DeleteRow(Null::Null.into()))],
    };
    player_write(player(rng.next_below(PLAYERS)), mutations)
}

/// A client's request.
pub(super) enum Operation {
    /// A producer's write to one player. It becomes a transaction if its shard asks for claims.
    Mutate(PlayerWrite),
    /// A transaction with an idempotency key.
    Transact(Vec<PlayerWrite>),
    Forget(String),
}

impl Operation {
    pub(super) fn deletion((player_id, family, qualifier): CellName) -> Self {
        Self::Mutate(player_write(player_id, vec![delete(&family, &qualifier)]))
    }

    /// Draws an operation. Moves and swaps use the names in `cells`, which may be outdated.
    pub(super) fn random(rng: &mut SimRng, cells: &Cells) -> Self {
        let named = cells.iter().filter(|(name, _)| name.2 == NAME);
        let holders: Vec<(String, i64)> = named.map(|(name, cell)| (name.0.clone(), cell.value)).collect();
        let rename = |player_id: String, name: i64| player_write(player_id, vec![put(ACCOUNT, NAME, name)]);
        match rng.next_below(20) {
            0 => Self::Forget(player(rng.next_below(PLAYERS))),
            1..=3 if !holders.is_empty() => {
                let (from, name) = rng.of(&holders).clone();
                let to = player(rng.next_below(PLAYERS));
                Self::Transact(vec![player_write(from, vec![delete(ACCOUNT, NAME)]), rename(to, name)])
            }
            4 if !holders.is_empty() => {
                let (first, first_name) = rng.of(&holders).clone();
                let (second, second_name) = rng.of(&holders).clone();
                Self::Transact(vec![rename(first, second_name), rename(second, first_name)])
            }
            5..=8 => Self::Transact(vec![random_write(rng), random_write(rng)]),
            _ => Self::Mutate(random_write(rng)),
        }
    }
}

/// An operation in progress.
pub(super) struct Write {
    client: usize,
    /// Unique in the run. It is also the batch number or the idempotency key.
    number: i64,
    operation: Operation,
    /// The index of the node that the client has sent the operation to.
    host: usize,
    batch: Batch,
    waiter: Waiter,
    coordination: Option<Coordination>,
}

impl Write {
    pub(super) fn begin(cx: &mut Context<'_>, client: usize, number: i64, mut operation: Operation) -> Self {
        let writes = match &mut operation {
            Operation::Mutate(write) => std::slice::from_mut(write),
            Operation::Transact(writes) => writes.as_mut_slice(),
            Operation::Forget(_) => Default::default(),
        };
        for write in writes {
            write.mutations.push(put(ACCOUNT, STAMP, number));
        }
        cx.move_to_random_host();
        let batch = Batch::default();
        let waiter = Waiter::default();
        Self { client, number, operation, host: cx.host, batch, waiter, coordination: None }
    }

    /// Advances the operation, and returns whether it has ended.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, outcomes: &mut Outcomes) -> Result<bool, Violation> {
        cx.host = self.host;
        let Some(coordination) = &mut self.coordination else { return self.poll_command(cx, outcomes) };
        if !coordination.poll(cx) {
            return Ok(false);
        }
        let takes_over = coordination.takes_over;
        match self.coordination.take().and_then(|coordination| coordination.verdict) {
            Some(Verdict::Committed(committed)) => {
                let report = &mut cx.world.trace.report;
                report.transactions += u64::from(!committed.duplicate);
                report.duplicates += u64::from(committed.duplicate);
                report.takeovers += u64::from(takes_over && !committed.duplicate);
                self.end(cx, outcomes, Ok(committed.version))
            }
            Some(Verdict::Rejected(rejection)) => self.end(cx, outcomes, Err(rejection)),
            Some(Verdict::Failed | Verdict::Unknown) | None => {
                self.retry_on_random_host(cx);
                Ok(false)
            }
        }
    }

    /// Like [`Self::poll`] while no coordinator runs.
    fn poll_command(&mut self, cx: &mut Context<'_>, outcomes: &mut Outcomes) -> Result<bool, Violation> {
        if !self.waiter.poll(cx) {
            return Ok(false);
        }
        let Some(mut responses) = self.batch.poll(cx) else { return Ok(false) };
        let Some(response) = responses.pop() else {
            self.send(cx);
            return Ok(false);
        };
        let result = if let Response::Applied(applied) = response { applied.result } else { None };

        let now = cx.world.now;
        match (result, &self.operation) {
            (Some(outcome::Result::PlayerForgotten(_)), _) => return Ok(true),
            (Some(outcome::Result::Mutated(mutated)), _) => return self.end(cx, outcomes, Ok(mutated.version)),
            (Some(outcome::Result::ClaimsNeeded(needed)), Operation::Mutate(write)) => {
                self.coordination = Some(Coordination::new(cx, Plan::of_mutation(self.mutate_command(write), needed)));
            }
            (Some(outcome::Result::Locked(lock)), _) => self.waiter.blocked(now, lock),
            (Some(outcome::Result::Rejected(rejection)), _) if rejection.reason() == Reason::Reroute => {
                self.waiter.back_off(now);
            }
            (Some(outcome::Result::Rejected(rejection)), _) => return self.end(cx, outcomes, Err(rejection)),
            (None, _) => self.retry_on_random_host(cx),
            (Some(other), _) => {
                return Err(Violation(format!("write {} returned unexpected outcome {other:?}", self.number)));
            }
        }
        Ok(false)
    }

    fn mutate_command(&self, write: &PlayerWrite) -> MutatePlayer {
        let number = self.number.cast_unsigned();
        MutatePlayer {
            batch: Some(batch_id(&format!("client{}", self.client), number, number)),
            player_id: write.player_id.clone(),
            mutations: write.mutations.clone(),
            ..MutatePlayer::default()
        }
    }

    /// Starts a request.
    fn send(&mut self, cx: &mut Context<'_>) {
        let request = match &self.operation {
            Operation::Mutate(write) => {
                let (shard, range) = cx.game.shards.find(Token::of(&write.player_id));
                let mutate = MutatePlayer { range: Some(range.into()), ..self.mutate_command(write) };
                Request { shard, body: Body::Mutate(mutate) }
            }
            Operation::Forget(player_id) => {
                let (shard, range) = cx.game.shards.find(Token::of(player_id));
                let forget =
                    ForgetPlayer { range: Some(range.into()), player_id: player_id.clone(), ..Default::default() };
                Request { shard, body: Body::ForgetPlayer(forget) }
            }
            Operation::Transact(writes) => {
                let key =
                    Idempotency { key_high: 1, key_low: self.number.cast_unsigned(), content_hash: 1, sequence: 0 };
                let request = TransactRequest { writes: writes.clone(), ..Default::default() };
                self.coordination = Some(Coordination::new(cx, Plan::new(request, Vec::new(), Some(key))));
                return;
            }
        };
        self.batch = Batch::send(cx, vec![request]);
    }

    fn retry_on_random_host(&mut self, cx: &mut Context<'_>) {
        cx.move_to_random_host();
        self.host = cx.host;
        self.waiter.back_off(cx.world.now);
    }

    /// Records the commit version or the rejection, and returns true.
    fn end(
        &self,
        cx: &mut Context<'_>,
        outcomes: &mut Outcomes,
        result: Result<u64, Rejection>,
    ) -> Result<bool, Violation> {
        let number = self.number;
        let version = match result {
            Ok(version) => Some(version),
            Err(rejection) if rejection.reason() == Reason::UniqueViolated => None,
            Err(rejection) => {
                return Err(Violation(format!("write {number} returned unexpected rejection {rejection:?}")));
            }
        };
        cx.world.trace.note(cx.world.now, ("written", number, version));
        cx.world.trace.report.workload_writes += u64::from(version.is_some());
        cx.world.trace.report.refused_values += u64::from(version.is_none());
        outcomes.record(number, version)?;
        Ok(true)
    }
}
