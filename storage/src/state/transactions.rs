//! A shard's side of transactions. `galoo_cluster::transaction` describes the protocol.
//!
//! - A *participant* evaluates its part, locks the players and stores their changes as *intents*. No other command
//!   changes a locked player's state, so the intents can be applied later without any check.
//! - The *home* shard evaluates its part and commits in one command, and stores a *record* of the commit. A transaction
//!   within one Raft group needs nothing else, because that command also has the parts of the group's other shards.
//! - An abort has no record. The home shard raises its *fence* instead, and never commits an attempt that started at or
//!   before it.
//!
//! Every cell and event of a transaction has the commit timestamp of the home shard, which is above every prepare
//! (INV-T1). A read of the past therefore sees all of a transaction or none.
//!
//! Rejection details are stored with idempotency keys, so they are replicated state and must not change.

use galoo_proto::{
    Hlc, Token,
    command::{
        Aborted, CollectTransactions, CommitTransaction, Committed, Lock, Mutated, Outcome, PlayerResult,
        PrepareTransaction, Prepared, ProducerMutation, RecordRejection, RecoverTransaction, ResolveTransaction,
        TransactionId, TransactionPart, outcome, rejection::Reason,
    },
    limits::{TRANSACTION_REPLACED_BYTES_MAX, TRANSACTION_RESULT_BYTES_MAX},
    record::Intent,
};
use prost::Message;
use smallvec::SmallVec;

use super::{
    cells::{EvaluatedWrite, Evaluation, without_patched},
    idempotency::key_conflict,
    invariants::{SumMarks, Sums},
    prefetch::BULK_WRITES_MAX,
};
use crate::{
    Error, Result,
    columns::PreviousWrite,
    engine::Family,
    index::unique::claims_needed,
    key,
    properties::PropertyList,
    shard::{apply_batch::ApplyBatch, decoded, done, rejected},
};

/// The first command format in which an intent lists only the properties of its own events, not those of its part.
const OWN_PROPERTIES_SINCE_FORMAT: u32 = 13;

/// The writes of a part whose checks have passed.
struct EvaluatedPart {
    writes: Vec<EvaluatedWrite>,
    results: Vec<PlayerResult>,
    sums: Sums,
}

/// The parts of a commit whose checks have passed.
struct EvaluatedCommit {
    /// The writes of each part.
    writes: Vec<Vec<EvaluatedWrite>>,
    /// The results of all players, including the prepared ones.
    results: Vec<PlayerResult>,
}

/// Returns the rejection for a transaction whose computed values and changes of conserved sums have `bytes`, if that
/// exceeds the limit.
pub fn check_result_bytes(bytes: usize) -> Option<Outcome> {
    let limit = TRANSACTION_RESULT_BYTES_MAX;
    (bytes > limit).then(|| {
        let detail = format!("the transaction computes at least {bytes} bytes of values; the limit is {limit}");
        rejected(Reason::CellConflict, limit as u64, detail)
    })
}

fn committed(committed: Committed) -> Outcome {
    Outcome { result: Some(outcome::Result::Committed(committed)) }
}

impl ApplyBatch {
    /// Evaluates a participant's part, locks its players and stores their writes as intents. Changes no cells.
    pub(crate) fn prepare_transaction(&mut self, prepare: PrepareTransaction) -> Result<Outcome> {
        let part = prepare.part.unwrap_or_default();
        if let Some(outcome) = self.admit_part(&part)?.or_else(|| self.locks.overflow(part.writes.len())) {
            return Ok(outcome);
        }

        // The evaluated writes are not stored, because the commit timestamp that they need is not known yet.
        let EvaluatedPart { writes, results, sums } = match self.evaluate_part(&part)? {
            Ok(evaluated) => evaluated,
            Err(rejection) => return self.reject(&part, rejection),
        };
        let hlc = self.hlc.0;
        let invariants_revision = self.invariants.revision;
        let prepared = Prepared { hlc, results, changes: sums.into_changes(), invariants_revision };
        if let Some(rejection) = check_result_bytes(prepared.encoded_len()) {
            return self.reject(&part, rejection);
        }

        let lock = Lock { prepared_at: hlc, ..prepare.lock.unwrap_or_default() };
        let mut alias_changes = part.alias_changes.into_iter();
        let mut claims = part.claims.into_iter();
        let listed = PropertyList::new(&part.properties);
        for ((write, evaluated), result) in part.writes.into_iter().zip(writes).zip(&prepared.results) {
            self.locks.acquire(&write.player_id, lock);
            let key = key::intent(self.keyspace, &write.player_id);

            // A split can separate the intents, so each one lists the properties of its own events.
            let properties = match self.format {
                _ if write.events.is_empty() => Vec::new(),
                ..OWN_PROPERTIES_SINCE_FORMAT => part.properties.clone(),
                _ => listed.named_by(&write.events),
            };

            // The intent needs no preconditions, because they have passed and the player stays locked. Only the intent
            // of player number 0 carries the idempotency key.
            let intent = Intent {
                properties,
                write: Some(evaluated.into_intent(write)),
                computed: result.computed.clone(),
                idempotency: part.idempotency.filter(|_| result.player == 0),
                alias_change: alias_changes.next(),
                claims: claims.next().unwrap_or_default().claims,
            };
            self.set(Family::Producers, key, intent.encode_to_vec());
        }
        Ok(Outcome { result: Some(outcome::Result::Prepared(prepared)) })
    }

    /// Evaluates the parts of the home shard and of the `colocated` shards and, if all checks pass, commits the
    /// transaction. The shards have the same timestamp.
    pub(crate) fn commit_transaction(
        &mut self,
        commit: CommitTransaction,
        colocated: &mut [Box<Self>],
    ) -> Result<Outcome> {
        let CommitTransaction { id, part, prepared, source, sink, sources, sinks, colocated: other_parts, .. } = commit;
        let marks = SumMarks { source, sink, sources, sinks };
        let id = id.unwrap_or_default();
        let has_participants = !prepared.is_empty();
        let last_prepare = prepared.iter().map(|other| other.hlc).max().unwrap_or(0);

        if has_participants {
            if self.is_fenced(id, &prepared) {
                return self.decision(id);
            }
            // INV-T1: the commit timestamp is above every prepare.
            self.advance_to(Hlc(last_prepare + 1));
            colocated.iter_mut().filter(|shard| !shard.is_frozen()).for_each(|shard| shard.advance_to(self.hlc));
        }
        for (shard, other) in colocated.iter().zip(&other_parts) {
            // Conservation is checked across shards, so they must all have the same rules.
            if shard.is_frozen() || shard.invariants.revision != self.invariants.revision {
                return Ok(rejected(Reason::Reroute, 0, "a shard of the transaction is changing".to_owned()));
            }
            if let Some(outcome) = shard.reroute(other.range) {
                return Ok(outcome);
            }
        }

        let mut parts: SmallVec<(&mut Self, TransactionPart), 2> = SmallVec::new();
        parts.push((self, part.unwrap_or_default()));
        let other_parts = other_parts.into_iter().map(|other| other.part.unwrap_or_default());
        parts.extend(colocated.iter_mut().map(|shard| &mut **shard).zip(other_parts));
        // The result of an earlier request with the same key takes precedence over anything in another shard.
        let keyed = parts.iter().position(|(_, part)| part.idempotency.is_some()).unwrap_or(0);
        for index in [keyed].into_iter().chain((0..parts.len()).filter(|index| *index != keyed)) {
            let (shard, part) = &mut parts[index];
            if let Some(outcome) = shard.admit_part(part)? {
                return Ok(outcome);
            }
            if let Some(outcome) = shard.repeat_of_producer(part.producer.as_ref())? {
                return Ok(outcome);
            }
        }

        let EvaluatedCommit { writes, mut results } = match Self::evaluate_parts(&mut parts, prepared, &marks)? {
            Ok(evaluated) => evaluated,
            Err(rejection) => {
                let (shard, part) = &mut parts[keyed];
                return shard.reject(part, rejection);
            }
        };

        // All checks have passed, so the transaction commits.
        let mut first_seq = None;
        for ((shard, part), writes) in parts.iter_mut().zip(writes) {
            first_seq.get_or_insert(shard.stage_part(part, writes)?);
        }

        let home = &mut *parts[0].0;
        results.sort_by_key(|result| result.player);
        assert!(home.hlc.0 > last_prepare, "INV-T1: commit at {} after a prepare at {last_prepare}", home.hlc.0);
        let record = Committed { version: home.hlc.0, results, duplicate: false, first_seq: first_seq.unwrap_or(0) };
        if has_participants {
            // Recovery reads this record to resolve the participants' locks if the coordinator fails.
            home.set(Family::Producers, key::transaction(home.keyspace, id), record.encode_to_vec());
            let transactions = home.state.transactions.get_or_insert_default();
            transactions.newest = transactions.newest.max(id.started);
        }

        let outcome = committed(record);
        let (shard, part) = &mut parts[keyed];
        shard.remember_outcome(part.idempotency, &outcome);
        Ok(outcome)
    }

    /// Evaluates the parts of a commit, and checks the rules of the entire transaction.
    fn evaluate_parts(
        parts: &mut [(&mut Self, TransactionPart)],
        prepared: Vec<Prepared>,
        marks: &SumMarks,
    ) -> Result<Result<EvaluatedCommit, Outcome>> {
        let mut writes = Vec::with_capacity(parts.len());
        let mut results = Vec::new();
        let mut sums = Sums::default();
        let mut needed = Vec::new();
        for (shard, part) in parts.iter_mut() {
            match shard.evaluate_part(part)? {
                Ok(evaluated) if writes.is_empty() => {
                    results = evaluated.results;
                    sums = evaluated.sums;
                    writes.push(evaluated.writes);
                }
                Ok(evaluated) => {
                    results.extend(evaluated.results);
                    sums.add(&evaluated.sums.into_changes());
                    writes.push(evaluated.writes);
                }
                // The next attempt gets the claims of all parts.
                Err(Outcome { result: Some(outcome::Result::ClaimsNeeded(more)) }) => needed.extend(more.claims),
                Err(rejection) => return Ok(Err(rejection)),
            }
        }
        if !needed.is_empty() {
            return Ok(Err(claims_needed(needed, 0)));
        }

        for other in prepared {
            sums.add(&other.changes);
            results.extend(other.results);
        }
        let too_large = check_result_bytes(results.iter().map(Message::encoded_len).sum());
        Ok(too_large
            .or_else(|| parts[0].0.check_sums(&sums, marks))
            .map_or(Ok(EvaluatedCommit { writes, results }), Err))
    }

    /// Stages the evaluated writes of a part that commits. Returns the sequence number of its first event, or 0.
    fn stage_part(&mut self, part: &mut TransactionPart, writes: Vec<EvaluatedWrite>) -> Result<u64> {
        let has_events = part.writes.iter().any(|write| !write.events.is_empty());
        let first_seq = if has_events { self.state.last_seq + 1 } else { 0 };
        if has_events {
            self.learn_properties(&part.properties)?;
        }
        let mut alias_changes = std::mem::take(&mut part.alias_changes).into_iter();
        let mut producer = part.producer.as_ref();
        let mut previous = PreviousWrite::default();
        for (write, evaluated) in part.writes.iter().zip(writes) {
            let values = self.stage_write(write, evaluated, &mut previous)?;
            if let Some(producer) = producer.take() {
                let values = without_patched(write, values);
                let mutated = Mutated { version: self.hlc.0, values, duplicate: false, first_seq };
                self.remember_for_producer(Some(producer), outcome::Result::Mutated(mutated))?;
            }
            if let Some(change) = alias_changes.next() {
                self.apply_alias_change(&write.player_id, change)?;
            }
        }
        self.finish_job_rows(&part.writes)?;
        Ok(first_seq)
    }

    /// Returns whether an attempt with the `prepared` participants can no longer commit.
    pub(crate) fn is_fenced(&self, id: TransactionId, prepared: &[Prepared]) -> bool {
        // Conservation is checked across shards, so they must all have used the same rules.
        let has_other_rules = prepared.iter().any(|other| other.invariants_revision != self.invariants.revision);
        id.started <= self.state.transactions.unwrap_or_default().fence || has_other_rules
    }

    /// Releases the locks of an attempt, and applies its intents if it committed. Does nothing if the attempt has no
    /// locks.
    pub(crate) fn resolve_transaction(&mut self, resolve: ResolveTransaction) -> Result<Outcome> {
        self.resolve_intents(&resolve, |_| {}).map(done)
    }

    /// Like [`Self::resolve_transaction`], but passes each intent to `edit` first. Returns whether there were locks.
    pub(super) fn resolve_intents(
        &mut self,
        resolve: &ResolveTransaction,
        mut edit: impl FnMut(&mut Intent),
    ) -> Result<bool> {
        let released = self.locks.release(resolve.id.unwrap_or_default());
        for entry in &released {
            let key = key::intent(self.keyspace, &entry.player_id);
            // A prepare from after the commit can only be a duplicate of one that has been applied.
            let prepared_at = entry.lock.unwrap_or_default().prepared_at;
            if let Some(record) = resolve.committed.as_ref().filter(|record| prepared_at < record.version) {
                let intent = decoded("intent", self.get(Family::Producers, &key)?)?;
                let mut intent = intent.ok_or_else(|| Error::row("intent", "missing for a locked player"))?;
                edit(&mut intent);
                self.apply_intent(intent, record)?;
            }
            self.unset(Family::Producers, key);
        }
        Ok(!released.is_empty())
    }

    /// Applies a prepared write at the commit timestamp of its transaction.
    fn apply_intent(&mut self, intent: Intent, record: &Committed) -> Result<()> {
        self.advance_to(Hlc(record.version));
        self.learn_properties(&intent.properties)?;
        // The record can be large, and only one intent of a transaction has the key.
        if intent.idempotency.is_some() {
            self.remember_resolved(intent.idempotency, &committed(record.clone()))?;
        }

        // The lock has kept the garbage collection time below the commit, so replicas agree on the state at that time.
        let write = intent.write.unwrap_or_default();
        let now = self.hlc;
        self.hlc = Hlc(record.version);
        let evaluated = self.evaluate(&write, Evaluation::Prepared(&intent.computed), None)?;
        let mut evaluated = evaluated.map_err(|_| Error::row("intent", "rejected after its commit"))?;
        evaluated.claims = intent.claims;
        self.stage_write(&write, evaluated, &mut PreviousWrite::default())?;
        self.finish_job_rows(std::slice::from_ref(&write))?;
        if let Some(change) = intent.alias_change {
            self.apply_alias_change(&write.player_id, change)?;
        }
        self.hlc = now;
        Ok(())
    }

    /// Returns the outcome of an attempt on its home shard. If the attempt has no commit record, raises the fence so
    /// that it can never commit.
    pub(crate) fn recover_transaction(&mut self, recover: RecoverTransaction) -> Result<Outcome> {
        let id = recover.id.unwrap_or_default();
        if self.get(Family::Producers, &key::transaction(self.keyspace, id))?.is_none() {
            let transactions = self.state.transactions.get_or_insert_default();
            transactions.fence = transactions.fence.max(id.started);
        }
        self.decision(id)
    }

    /// Returns the outcome of an attempt that can no longer commit.
    fn decision(&self, id: TransactionId) -> Result<Outcome> {
        let transactions = self.state.transactions.unwrap_or_default();
        // The range delete of a collection is not visible within its apply batch.
        let may_have_committed = id.started < transactions.collected_before;
        let key = key::transaction(self.keyspace, id);
        let row = if may_have_committed { None } else { self.get(Family::Producers, &key)? };
        Ok(match decoded("transaction", row)? {
            Some(record) => committed(record),
            None => Outcome {
                result: Some(outcome::Result::Aborted(Aborted { fence: transactions.fence, may_have_committed })),
            },
        })
    }

    /// Deletes the commit records of attempts that started before `collect.before`, and raises the fence.
    pub(crate) fn collect_transactions(&mut self, collect: CollectTransactions) -> Outcome {
        let transactions = self.state.transactions.get_or_insert_default();
        // Delete only records at or below the fence from before this command: those attempts cannot commit again.
        let collected = transactions.collected_before..collect.before.min(transactions.fence.saturating_add(1));
        transactions.collected_before = transactions.collected_before.max(collected.end);
        transactions.fence = transactions.fence.max(collect.fence);

        let changed = !collected.is_empty();
        if changed {
            self.delete_range(Family::Producers, key::transactions(self.keyspace, collected));
        }
        done(changed)
    }

    /// Stores a rejection as the outcome of an idempotency key, unless the key already has an outcome.
    pub(crate) fn record_rejection(&mut self, record: RecordRejection) -> Result<Outcome> {
        // A lock may belong to a committed attempt with the same key, whose result is not stored yet.
        let first = self.first_outcome_of(record.idempotency)?.or(self.repeat_of_producer(record.producer.as_ref())?);
        if let Some(outcome) = first.or_else(|| self.locks.conflict([record.player_id.as_str()])) {
            return Ok(outcome);
        }

        let Some(rejection) = record.rejection.map(outcome::Result::Rejected) else { return Ok(done(false)) };
        self.remember_for_producer(record.producer.as_ref(), rejection.clone())?;
        let outcome = Outcome { result: Some(rejection) };
        self.remember_outcome(record.idempotency, &outcome);
        Ok(outcome)
    }

    /// Returns the outcome of a producer's mutation that is a retry or is not admitted.
    fn repeat_of_producer(&mut self, producer: Option<&ProducerMutation>) -> Result<Option<Outcome>> {
        let Some(ProducerMutation { batch: Some(batch), content_hash }) = producer else { return Ok(None) };
        self.repeat_of_mutation(batch, *content_hash)
    }

    /// Stores a result as the outcome of a producer's mutation, if the transaction is one.
    fn remember_for_producer(
        &mut self,
        producer: Option<&ProducerMutation>,
        mut result: outcome::Result,
    ) -> Result<()> {
        let Some(ProducerMutation { batch: Some(batch), content_hash }) = producer else { return Ok(()) };
        if let outcome::Result::Rejected(rejection) = &mut result {
            rejection.write = None;
        }
        self.remember_mutation(batch, *content_hash, Outcome { result: Some(result) })
    }

    /// Returns the outcome of a part that must not be evaluated: it is misrouted, a repeat, or blocked by a lock.
    fn admit_part(&self, part: &TransactionPart) -> Result<Option<Outcome>> {
        let players = || part.writes.iter().map(|write| write.player_id.as_str());
        if let Some(player) = players().find(|player| !self.owns(Token::of(player))) {
            return Ok(Some(rejected(Reason::Reroute, 0, format!("player {player:?} is not in the shard's range"))));
        }
        if let Some(player) = players().next() {
            self.recent.note(part.writes.len(), || Token::of(player));
        }
        let first = self.first_outcome_of(part.idempotency)?;
        if first.is_none() && self.first_outcome_of(part.former_idempotency)?.is_some() {
            // That outcome numbers the players differently, so the node reads it separately.
            return Ok(Some(key_conflict()));
        }
        Ok(first.or_else(|| self.locks.conflict(players())).or_else(|| self.await_indexes(part)))
    }

    /// Evaluates the writes of a part. The `write` of a rejection is the player's index in the transaction.
    /// A part that lacks claims fails with [`claims_needed`].
    fn evaluate_part(&mut self, part: &TransactionPart) -> Result<Result<EvaluatedPart, Outcome>> {
        if part.erased_hlc.is_some_and(|seen| seen != self.state.erased_hlc) {
            let detail = "the shard has erased a player since the transaction was computed".to_owned();
            return Ok(Err(rejected(Reason::PreconditionFailed, 0, detail)));
        }

        let mut all = EvaluatedPart { writes: Vec::new(), results: Vec::new(), sums: Sums::default() };
        let mut replaced_bytes = 0;
        let mut result_bytes = 0;
        let mut alias_changes = part.alias_changes.iter();
        let mut claims = part.claims.iter();
        let mut needed = Vec::new();
        let mut prefetched = Vec::new().into_iter();
        for (position, (write, player)) in part.writes.iter().zip(&part.players).enumerate() {
            if position.is_multiple_of(BULK_WRITES_MAX) {
                let end = part.writes.len().min(position + BULK_WRITES_MAX);
                prefetched = self.prefetch_bulk(&part.writes[position..end])?.into_iter();
            }
            let rows = prefetched.next();
            let check = |change| self.check_alias_change(&write.player_id, &write.events, change);
            let evaluated = match alias_changes.next().map(check).transpose()?.flatten() {
                Some(rejection) => Err(rejection),
                None => self.evaluate(write, Evaluation::Checked(&mut all.sums), rows)?,
            };
            let claims = claims.next().map_or_else(Vec::new, |row| row.claims.clone());
            let evaluated = match evaluated {
                Ok(mut evaluated) => {
                    let violated = self.check_unique(&write.player_id, &evaluated.transitions, &claims, &mut needed)?;
                    evaluated.claims = claims;
                    violated.map_or(Ok(evaluated), Err)
                }
                Err(rejection) => Err(rejection),
            };
            let evaluated = match evaluated {
                Ok(evaluated) => evaluated,
                Err(mut outcome) => {
                    if let Some(outcome::Result::Rejected(rejection)) = &mut outcome.result {
                        rejection.write = rejection.write.or(Some(*player));
                    }
                    return Ok(Err(outcome));
                }
            };

            replaced_bytes += evaluated.replaced_bytes();
            if replaced_bytes > TRANSACTION_REPLACED_BYTES_MAX {
                let limit = TRANSACTION_REPLACED_BYTES_MAX;
                let detail = format!(
                    "the transaction replaces at least {replaced_bytes} bytes in one shard; the limit is {limit}"
                );
                return Ok(Err(rejected(Reason::RowTooLarge, limit, detail)));
            }

            let result = PlayerResult { player: *player, computed: evaluated.computed(write) };
            result_bytes += result.encoded_len();
            if let Some(rejection) = check_result_bytes(result_bytes) {
                return Ok(Err(rejection));
            }

            all.results.push(result);
            all.writes.push(evaluated);
        }
        Ok(if needed.is_empty() { Ok(all) } else { Err(claims_needed(needed, 0)) })
    }

    /// Makes a rejection the result of the part's idempotency key, so that a delayed attempt cannot commit after it.
    fn reject(&mut self, part: &TransactionPart, rejection: Outcome) -> Result<Outcome> {
        // The coordinator retries a part that lacks claims, so that is not a result.
        if let Some(result @ outcome::Result::Rejected(_)) = &rejection.result {
            self.remember_for_producer(part.producer.as_ref(), result.clone())?;
            self.remember_outcome(part.idempotency, &rejection);
        }
        Ok(rejection)
    }

    /// Raises the timestamp of the current command to at least `time`.
    fn advance_to(&mut self, time: Hlc) {
        self.hlc = self.hlc.max(time);
        self.state.hlc = self.hlc.0;
    }
}
