//! `Transact`: validates a transaction and runs its [`Coordinator`].

use std::{sync::Arc, time::Duration};

use galoo_cluster::{
    router::Game,
    transaction::{ABANDONED_MS, Coordinator, Layout, Plan, Step, Verdict},
};
use galoo_proto::{
    ClusterVersion, GameId, Hlc, Token,
    command::{Mutated, Rejection, command::Body, outcome, rejection::Reason},
    data::{MutateRequest, TransactRequest, Transacted},
    validate::{self, Invalid},
    value::{Event, Mutation, PlayerWrite, Precondition, mutation::Change, precondition::Test},
};
use tokio::{sync::oneshot, time::Instant};

use super::{
    append::{all_kinds, check_events, check_json, refuse_server_fields},
    expiries, idempotency,
};
use crate::{
    NodeError, ObjectKind, Writes,
    cluster::replication::DriverError,
    node::{DEADLINE, RETRY_DELAY},
    reads::locks::{LockWaiter, still_locked},
};

/// How often a waiting transaction checks whether its game has been dropped.
const DROP_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A transaction's result, and the sequence number of its first event in the home shard.
type Completed = Result<Result<(Transacted, u64), Rejection>, NodeError>;

/// The parts of a transaction that only the node itself can set.
#[derive(Default)]
struct Options {
    erased: Option<Hlc>,
    sequence: Option<u64>,
    /// The mutations may have restored leaderboard entries.
    is_rollback: bool,
}

/// Marks a mutation as maintenance, in the form that all replicas of a cluster at `version` apply alike.
fn mark_as_maintenance(mutation: &mut Mutation, version: ClusterVersion) {
    if version >= ClusterVersion::V5 {
        mutation.is_maintenance = true;
    } else if !matches!(mutation.change, Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_))) {
        mutation.skips_periodic_leaderboards = true;
    }
}

fn has_guard(preconditions: &[Precondition]) -> bool {
    preconditions.iter().any(|condition| matches!(condition.test, Some(Test::Guard(_))))
}

impl Writes {
    /// Changes several players of a game, all or nothing.
    pub async fn transact(
        self: &Arc<Self>,
        request: TransactRequest,
    ) -> Result<Result<Transacted, Rejection>, NodeError> {
        self.transact_stamped(request, self.clock.cluster_time_ms().cast_signed()).await
    }

    /// Like [`Self::transact`]. Events without a time get `default_time_ms`, which a retry need not repeat.
    pub async fn transact_stamped(
        self: &Arc<Self>,
        request: TransactRequest,
        default_time_ms: i64,
    ) -> Result<Result<Transacted, Rejection>, NodeError> {
        Ok(self.run_transaction(request, default_time_ms, Options::default()).await?.map(|(transacted, _)| transacted))
    }

    /// Like [`Self::transact`], for a rollback. If `erased` is given, it is a precondition: the time of the last
    /// erasure in the first player's shard.
    pub(crate) async fn transact_rollback(
        self: &Arc<Self>,
        request: TransactRequest,
        erased: Option<Hlc>,
    ) -> Result<Result<Transacted, Rejection>, NodeError> {
        let options = Options { erased, sequence: None, is_rollback: true };
        let completed = self.run_transaction(request, self.clock.cluster_time_ms().cast_signed(), options).await?;
        Ok(completed.map(|(transacted, _)| transacted))
    }

    /// Like [`Self::transact`], for a sender that uses one idempotency key for all its requests, one at a time, and
    /// numbers them from 1. A shard then stores only its last outcome.
    ///
    /// The Redis protocol is that sender, so its higher limits apply, and the transaction may change
    /// [overflow families](galoo_proto::overflow).
    pub async fn transact_in_sequence(
        self: &Arc<Self>,
        request: TransactRequest,
        sequence: u64,
    ) -> Result<Result<Transacted, Rejection>, NodeError> {
        let options = Options { sequence: Some(sequence), ..Options::default() };
        let completed = self.run_transaction(request, self.clock.cluster_time_ms().cast_signed(), options).await?;
        Ok(completed.map(|(transacted, _)| transacted))
    }

    /// Like [`Self::mutate`], with an idempotency key instead of a producer.
    pub async fn mutate_once(
        self: &Arc<Self>,
        request: MutateRequest,
        key: &str,
    ) -> Result<Result<Mutated, Rejection>, NodeError> {
        validate::idempotency_key(key)?;
        let MutateRequest { game, producer: None, player_id, preconditions, mutations, events, .. } = request else {
            return Err(Invalid::Together { fields: "producer and idempotency-key" }.into());
        };
        let writes = vec![PlayerWrite { player_id, preconditions, mutations, events }];
        let request = TransactRequest { game, writes, idempotency_key: key.to_owned(), ..Default::default() };
        let completed =
            self.run_transaction(request, self.clock.cluster_time_ms().cast_signed(), Options::default()).await?;
        Ok(completed.map(|(Transacted { version, results, duplicate }, first_seq)| {
            let values = results.into_iter().flat_map(|result| result.values).collect();
            Mutated { version, values, duplicate, first_seq }
        }))
    }

    /// Fails if a write has a condition that a replica of an earlier release would ignore or misread.
    pub(super) fn check_conditions(
        &self,
        preconditions: &[Precondition],
        mutations: &[Mutation],
    ) -> Result<(), NodeError> {
        if has_guard(preconditions) {
            self.local.require_version(ClusterVersion::V5, "a guard")?;
        }
        if mutations.iter().any(Mutation::is_conditional) {
            self.local.require_version(ClusterVersion::V5, "a put with if_absent or unless_erased")?;
        }
        Ok(())
    }

    async fn run_transaction(
        self: &Arc<Self>,
        mut request: TransactRequest,
        default_time_ms: i64,
        Options { erased, sequence, is_rollback }: Options,
    ) -> Completed {
        let deadline = Instant::now() + DEADLINE;
        let game = self.dispatcher.game(&request.game).await?;
        match sequence {
            Some(_) => validate::redis_transaction(&request)?,
            None => validate::transaction(&request)?,
        }
        self.activity.count_operations(&game, request.writes.iter().map(|write| write.player_id.as_str()));

        // The hash omits this field, so that a client of any release can resume an import.
        let is_maintenance = std::mem::take(&mut request.is_maintenance);
        // The hashes come before the events get default times, which differ between retries.
        let hashed_name = game.record.hashed_name();
        let own_name = (hashed_name != request.game).then(|| std::mem::replace(&mut request.game, hashed_name.into()));
        let version = self.local.cluster_version();
        let numbered = idempotency::of_numbered(&request);
        let has_guards = || request.writes.iter().any(|write| has_guard(&write.preconditions));
        if version < ClusterVersion::V5 && (numbered.is_some() || has_guards()) {
            // A client uses these only after some node has reported the version, so this node is about to learn it.
            let reason = DriverError::NotReady("a numbered key or a guard needs cluster version 5");
            return Err(NodeError::Unavailable { shard: game.shards.at(0).0, reason });
        }
        let key = match sequence {
            Some(sequence) => Some(idempotency::in_sequence(&request, sequence)),
            None => numbered.or_else(|| idempotency::of_transaction(&request)),
        };
        let has_set_keys = sequence.is_none() && numbered.is_none() && version >= ClusterVersion::V5;
        let set_key = has_set_keys.then(|| idempotency::of_player_set(&request)).flatten();
        if let Some(name) = own_name {
            request.game = name;
        }

        for write in &mut request.writes {
            check_json(&write.mutations)?;
            self.check_conditions(&write.preconditions, &write.mutations)?;
            if !is_rollback {
                refuse_server_fields(&write.mutations)?;
            }
            if is_maintenance {
                write.mutations.iter_mut().for_each(|mutation| mark_as_maintenance(mutation, version));
            } else if !is_rollback {
                // Rollbacks and imports name expiry times that a family's TTL may have given, which must still slide.
                expiries::mark_own(&mut write.mutations, version);
            }
            if !is_rollback {
                let is_sink = |rule: &galoo_proto::value::Invariant| request.sink || request.sinks.contains(&rule.name);
                expiries::check_conserved(&game.record, &write.mutations, is_sink)?;
            }
            idempotency::stamp_events(&mut write.events, default_time_ms);
        }

        if request.writes.iter().any(|write| !write.events.is_empty()) {
            self.renew_blocked_aliases(&game).await;
        }
        let refusal = self.screen_transaction(&game, &mut request.writes)?;

        let events: Vec<&[Event]> = request.writes.iter().map(|write| write.events.as_slice()).collect();
        let event_count = events.iter().map(|events| events.len() as u64).sum();
        let kinds = events.into_iter().map(check_events).collect::<Result<Vec<_>, _>>()?;
        let properties = all_kinds(kinds.iter().flatten().flatten())?;
        drop(kinds);
        let mut plan = Plan::new(request, properties, key).with_last_erasure(erased);
        if let Some(set_key) = set_key {
            plan = plan.with_key_of_set(set_key);
        } else if numbered.is_some() {
            plan = plan.with_sorted_players();
        }
        match refusal {
            Some(message) if key.is_none() => Err(Invalid::Rejected(message).into()),
            Some(detail) => {
                let refusal = Rejection { reason: Reason::EventRejected.into(), detail, ..Rejection::default() };
                match Box::pin(self.reject_once(&game, &plan, refusal)).await? {
                    Err(first) if first.reason() == Reason::EventRejected => {
                        Err(Invalid::Rejected(first.detail).into())
                    }
                    first => Ok(first),
                }
            }
            None => self.run_plan(game, plan, event_count, deadline).await,
        }
    }

    /// Makes `rejection` the result of a plan's key, unless the key has one. Returns the key's result.
    async fn reject_once(self: &Arc<Self>, game: &Game, plan: &Plan, rejection: Rejection) -> Completed {
        if let Some(former) = self.former_result(game, plan).await {
            return former;
        }
        self.result_of_key(game, plan, Some(rejection)).await.expect("the shard stores the rejection")
    }

    /// Returns the result that a release before cluster version 5 has stored for a plan's key, if any.
    ///
    /// Only the shard of the request's first player has it, which a rejected attempt may not have reached.
    async fn former_result(self: &Arc<Self>, game: &Game, plan: &Plan) -> Option<Completed> {
        self.result_of_key(game, &plan.with_former_key()?, None).await
    }

    /// Proposes [`Plan::record`], and returns the key's result.
    async fn result_of_key(
        self: &Arc<Self>,
        game: &Game,
        plan: &Plan,
        rejection: Option<Rejection>,
    ) -> Option<Completed> {
        let is_read = rejection.is_none();
        let body = Body::RecordRejection(plan.record(rejection));
        let (shard, outcome) = match self.propose_for(&game.record.name, plan.key_token(), body).await {
            Ok(proposed) => proposed,
            Err(error) => return Some(Err(error)),
        };
        Some(match outcome.result {
            Some(outcome::Result::Done(_)) if is_read => return None,
            Some(outcome::Result::Committed(first)) => Ok(Ok((plan.transacted(&first), first.first_seq))),
            Some(outcome::Result::Rejected(first)) if first.reason() != Reason::Reroute => {
                Ok(Err(plan.rejection(first)))
            }
            _ => Err(NodeError::OutcomeUnknown { shard }),
        })
    }

    /// Runs a validated transaction that stores `event_count` new events.
    pub(crate) async fn run_plan(
        self: &Arc<Self>,
        game: Arc<Game>,
        plan: Plan,
        event_count: u64,
        deadline: Instant,
    ) -> Completed {
        let (reply, completed) = oneshot::channel();
        let mut home = plan.tokens()[0];
        if self.layout(&game).is_one_group() {
            // It needs no latches and may end with the request, because it takes locks only if a split intervenes.
            let coordinator = Coordinator::new(plan, home, rand::random());
            self.wait_unless_game_dropped(&game, self.run_coordinator(&game, coordinator, home, deadline, reply))
                .await?;
        } else {
            home = Box::pin(self.start_with_latches(&game, plan, deadline, reply)).await?;
        }

        let completed = self.wait_unless_game_dropped(&game, completed).await?;
        let completed: Completed =
            completed.unwrap_or(Err(NodeError::OutcomeUnknown { shard: game.shards.find(home).0 }));
        let result = match &completed {
            Ok(Ok((transacted, _))) if transacted.duplicate => "duplicate",
            Ok(Ok(_)) => {
                metrics::counter!("galoo_events_stored_total").increment(event_count);
                "committed"
            }
            Ok(Err(_)) => "rejected",
            Err(NodeError::OutcomeUnknown { .. }) => "unknown",
            Err(_) => "failed",
        };
        metrics::counter!("galoo_transactions_total", "result" => result).increment(1);
        completed
    }

    /// Returns a game's shards, with the groups whose shards commit in one command.
    fn layout<'g>(&self, game: &'g Game) -> Layout<'g> {
        let has_joint_commits = self.local.cluster_version() >= ClusterVersion::V5;
        Layout { shards: &game.shards, groups: if has_joint_commits { &game.groups } else { &[] } }
    }

    /// Starts a transaction that may meet locks, and returns its home token.
    async fn start_with_latches(
        self: &Arc<Self>,
        game: &Arc<Game>,
        plan: Plan,
        deadline: Instant,
        reply: oneshot::Sender<Completed>,
    ) -> Result<Token, NodeError> {
        // Transactions on the same players queue on this node instead of conflicting in the shards.
        let layout = self.layout(game);
        let latched = self.latches.acquire(GameId(game.record.id), layout, plan.tokens());
        let Ok((home, latches)) =
            self.wait_unless_game_dropped(game, tokio::time::timeout_at(deadline, latched)).await?
        else {
            return Err(still_locked(game.shards.find(plan.tokens()[0]).0));
        };

        // A unique value adds participants to a transaction.
        let may_claim = game.record.indexes.iter().flat_map(|declared| &declared.indexes).any(|index| index.unique);
        let may_lock = may_claim || !plan.tokens().iter().all(|token| layout.commit_together(home, *token));
        let coordinator = Coordinator::new(plan, home, rand::random());
        let writes = self.clone();
        let routed = game.clone();
        let coordinating = async move {
            let mut coordinating = std::pin::pin!(writes.run_coordinator(&routed, coordinator, home, deadline, reply));
            // Once others may release this transaction's locks, it must not delay them with its latches either.
            let is_slow = tokio::time::timeout(Duration::from_millis(ABANDONED_MS), &mut coordinating).await.is_err();
            drop(latches);
            if is_slow {
                coordinating.await;
            }
        };

        if may_lock {
            // The coordinator must release its locks even if the client leaves.
            self.local.runtime().spawn(crate::trace::Trace::inherit(coordinating));
        } else {
            self.wait_unless_game_dropped(game, coordinating).await?;
        }
        Ok(home)
    }

    /// Waits for `future`, or fails once the game has been dropped, because its shards would never respond.
    async fn wait_unless_game_dropped<T>(&self, game: &Game, future: impl Future<Output = T>) -> Result<T, NodeError> {
        let mut future = std::pin::pin!(future);
        loop {
            if let Ok(output) = tokio::time::timeout(DROP_CHECK_INTERVAL, &mut future).await {
                return Ok(output);
            }
            if self.local.meta().game_with_id(GameId(game.record.id)).is_none() {
                return Err(NodeError::NotFound(ObjectKind::Game, game.record.name.clone()));
            }
        }
    }

    async fn run_coordinator(
        self: &Arc<Self>,
        game: &Arc<Game>,
        mut coordinator: Coordinator,
        home: Token,
        deadline: Instant,
        reply: oneshot::Sender<Completed>,
    ) {
        let (home, _) = game.shards.find(home);
        let mut game = game.clone();
        let mut reply = Some(reply);
        let mut responses = Vec::new();
        let mut waiter = LockWaiter::until(deadline);
        let mut failure = None;
        loop {
            let step = coordinator.step(
                &std::mem::take(&mut responses),
                self.layout(&game),
                self.clock.now(),
                Instant::now() >= deadline,
            );

            // The client gets the verdict as soon as it is known, even if the coordinator has further steps.
            // A rejection waits for those steps, because `former_result` would meet the attempt's own locks.
            let verdict = match &step {
                Step::Done(verdict) => Some(verdict),
                _ => coordinator.early_verdict().filter(|verdict| !matches!(verdict, Verdict::Rejected(_))),
            };
            if let Some(verdict) = verdict
                && let Some(reply) = reply.take()
            {
                let plan = coordinator.plan();
                let _ = reply.send(match verdict {
                    Verdict::Committed(committed) => Ok(Ok((plan.transacted(committed), committed.first_seq))),
                    Verdict::Rejected(rejection) => Box::pin(self.former_result(&game, plan))
                        .await
                        .unwrap_or_else(|| Ok(Err(plan.rejection(rejection.clone())))),
                    Verdict::Failed => Err(failure.take().unwrap_or_else(|| still_locked(home))),
                    Verdict::Unknown => Err(NodeError::OutcomeUnknown { shard: home }),
                });
            }

            match step {
                Step::Send(requests) => {
                    responses = self.dispatcher.send_requests(requests, &mut failure).await;
                    continue;
                }
                // After an error the deadline has passed, which the next step handles.
                Step::Blocked(lock) => drop(waiter.wait(&self.reads, &game.record.name, lock).await),
                Step::Backoff => tokio::time::sleep(RETRY_DELAY).await,
                Step::Done(_) => return,
            }

            // If the game has been dropped, its shards stay unavailable until the deadline.
            game = self
                .dispatcher
                .game(&game.record.name)
                .await
                .ok()
                .filter(|now| now.record.id == game.record.id)
                .unwrap_or(game);
        }
    }
}
