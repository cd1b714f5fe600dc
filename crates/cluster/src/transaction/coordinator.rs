//! The coordinator of one transaction, as a pure state machine.

use galoo_proto::{
    Hlc, ShardId, Token, TokenRange,
    command::{
        ColocatedPart, CommitTransaction, Committed, Lock, Outcome, PrepareTransaction, Prepared, RecordRejection,
        Rejection, TransactionId, command::Body, outcome, rejection::Reason,
    },
    index::Claim,
    shard_map::ShardRanges,
};
use galoo_storage::shard::{check_claim_count, check_result_bytes};
use prost::Message;

use super::{
    Layout, Plan, Request, Response, Step,
    recovery::{Resolution, recover_request},
};

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// All writes took effect, now or in an earlier request with the same key. See [`Plan::transacted`].
    Committed(Committed),
    /// No write took effect, and no request with the same key will. See [`Plan::rejection`].
    Rejected(Rejection),
    /// This request had no effect, because a shard was unavailable or a player stayed locked.
    Failed,
    /// The transaction may or may not have committed.
    Unknown,
}

/// The part of an attempt for a shard that prepares.
#[derive(Debug)]
struct Participant {
    shard: ShardId,
    range: TokenRange,
    prepared: Option<Prepared>,
    /// Whether a prepare took effect, or still may.
    may_hold_locks: bool,
}

/// The coordinator's next action after an attempt's locks are released.
#[derive(Debug)]
enum Sequel {
    /// A new attempt, after waiting for this lock or backing off.
    Retry(Option<Lock>),
    /// A new attempt at once, with further claims.
    Extended,
    /// Stores this rejection under the idempotency key.
    Record(Rejection),
    Finish(Verdict),
}

#[derive(Debug)]
enum Phase {
    Begin,
    Prepare,
    Commit,
    /// The outcome of the commit is unknown, so the home shard is asked.
    Recover,
    Resolve(Resolution, Sequel),
    Record(Rejection),
}

/// Runs one transaction to its [`Verdict`], in as many attempts as it takes until the deadline.
#[derive(Debug)]
pub struct Coordinator {
    plan: Plan,
    home: Token,
    /// The id of the current attempt.
    id: TransactionId,
    /// The start of the first attempt, or 0 before it.
    priority: u64,
    /// The highest fence that the home shard has reported.
    fence: u64,
    /// The shards whose parts are in the commit: the home shard, and then the others of its Raft group.
    committers: Vec<(ShardId, TokenRange)>,
    participants: Vec<Participant>,
    phase: Phase,
}

impl Coordinator {
    /// Creates a coordinator. `home` is one of the plan's tokens, preferably the most contended one. `nonce` is random.
    pub fn new(plan: Plan, home: Token, nonce: u64) -> Self {
        assert!(plan.tokens().contains(&home), "the home token belongs to no player of the transaction");
        let home = plan.required_home().unwrap_or(home);
        Self {
            plan,
            home,
            id: TransactionId { started: 0, nonce, epoch: 0 },
            priority: 0,
            fence: 0,
            committers: Vec::new(),
            participants: Vec::new(),
            phase: Phase::Begin,
        }
    }

    /// Returns the transaction.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the verdict if the client may have it while locks are still being released.
    ///
    /// Reads and state changes wait for locks, but appends do not. A transaction with prepared events therefore
    /// responds last, so that the client's next append follows those events (P6, ordered).
    pub fn early_verdict(&self) -> Option<&Verdict> {
        let Phase::Resolve(_, Sequel::Finish(verdict)) = &self.phase else { return None };
        let is_committed = matches!(verdict, Verdict::Committed(_));
        (!is_committed || !self.plan.has_events_of(|token| !self.is_in_commit(token))).then_some(verdict)
    }

    fn is_in_commit(&self, token: Token) -> bool {
        self.committers.iter().any(|(_, range)| range.contains(token))
    }

    /// Takes the responses to the previous step, if it sent commands, and returns the next step.
    ///
    /// Once `is_expired`, the coordinator begins no attempt and waits for no lock, and finishes in a few steps.
    pub fn step(&mut self, responses: &[Response], layout: Layout<'_>, now: Hlc, is_expired: bool) -> Step<Verdict> {
        let shards = layout.shards;
        let mut responses = responses;
        loop {
            let step = match (&mut self.phase, responses.first()) {
                (Phase::Begin, _) => self.begin(layout, now, is_expired),
                (Phase::Prepare, None) => self.send_prepares(),
                (Phase::Prepare, Some(_)) => self.on_prepares(responses, is_expired),
                (Phase::Commit, None) => Some(Step::Send(vec![self.commit_request()])),
                (Phase::Commit, Some(response)) => self.on_commit(response, is_expired),
                (Phase::Recover, None) => Some(Step::Send(vec![recover_request(self.id, self.home, shards)])),
                (Phase::Recover, Some(response)) => self.on_recover(response, is_expired),
                (Phase::Resolve(resolution, _), _) => match resolution.step(responses, shards, is_expired) {
                    Step::Send(requests) => Some(Step::Send(requests)),
                    // Locks that remain after the deadline are released by a `Resolver`.
                    Step::Done(_) => self.on_resolved(is_expired),
                    Step::Backoff | Step::Blocked(_) => Some(Step::Backoff),
                },
                (Phase::Record(rejection), None) => {
                    let rejection = rejection.clone();
                    Some(Step::Send(vec![self.record_request(rejection, shards)]))
                }
                (Phase::Record(_), Some(response)) => Some(on_record(&self.plan, response, is_expired)),
            };
            if let Some(step) = step {
                return step;
            }
            responses = &[];
        }
    }

    // Each of the following methods returns the next step, or `None` if it has moved to a phase that provides it.

    fn begin(&mut self, layout: Layout<'_>, now: Hlc, is_expired: bool) -> Option<Step<Verdict>> {
        if is_expired {
            return Some(Step::Done(Verdict::Failed));
        }
        self.id.started = now.0.max(self.fence.saturating_add(1));
        if self.priority == 0 {
            self.priority = self.id.started;
        } else {
            self.id.epoch += 1;
        }

        let mut others: Vec<Token> = self.plan.tokens().to_vec();
        others.sort_unstable();
        others.dedup_by_key(|token| layout.shards.position(*token));
        let home_shard = layout.shards.find(self.home);
        self.committers = vec![home_shard];
        self.participants.clear();
        for token in others.into_iter().filter(|token| !home_shard.1.contains(*token)) {
            let (shard, range) = layout.shards.find(token);
            if layout.commit_together(self.home, token) {
                self.committers.push((shard, range));
            } else {
                self.participants.push(Participant { shard, range, prepared: None, may_hold_locks: false });
            }
        }
        self.phase = Phase::Prepare;
        None
    }

    fn send_prepares(&mut self) -> Option<Step<Verdict>> {
        let lock = Lock { id: Some(self.id), home: self.home.0, priority: self.priority, ..Lock::default() };
        let unprepared = self.participants.iter().filter(|participant| participant.prepared.is_none());
        let requests = unprepared.map(|Participant { shard, range, .. }| {
            let (part, range) = (Some(self.plan.part(*range)), Some((*range).into()));
            Request {
                shard: *shard,
                body: Body::PrepareTransaction(PrepareTransaction { range, lock: Some(lock), part }),
            }
        });
        let requests: Vec<_> = requests.collect();
        if !requests.is_empty() {
            return Some(Step::Send(requests));
        }
        // The commit carries all results, and must fit in a message.
        let prepared = self.participants.iter().filter_map(|participant| participant.prepared.as_ref());
        if let Some(Outcome { result: Some(outcome::Result::Rejected(rejection)) }) =
            check_result_bytes(prepared.map(Message::encoded_len).sum())
        {
            return self.abort(self.after_rejection(rejection, false));
        }
        self.phase = Phase::Commit;
        None
    }

    fn on_prepares(&mut self, responses: &[Response], is_expired: bool) -> Option<Step<Verdict>> {
        let key_token = self.plan.key_token();
        let mut first_result = None;
        let mut rejection = None;
        let mut failure = None;
        let mut blockers = Vec::new();
        let mut needed = Vec::new();
        let unprepared = self.participants.iter_mut().filter(|participant| participant.prepared.is_none());
        for (participant, response) in unprepared.zip(responses) {
            match response.result() {
                _ if response.is_rerouted() => failure = failure.or(Some(Sequel::Retry(None))),
                Some(outcome::Result::Prepared(prepared)) => {
                    (participant.prepared, participant.may_hold_locks) = (Some(prepared.clone()), true);
                }
                Some(outcome::Result::Locked(lock)) => blockers.push(*lock),
                Some(outcome::Result::ClaimsNeeded(more)) => needed.extend_from_slice(&more.claims),
                Some(outcome::Result::Committed(first)) => first_result = Some(Verdict::Committed(first.clone())),
                Some(outcome::Result::Rejected(rejected)) if participant.range.contains(key_token) => {
                    first_result = Some(Verdict::Rejected(rejected.clone()));
                }
                Some(outcome::Result::Rejected(rejected)) => rejection = rejection.or(Some(rejected.clone())),
                _ if *response == Response::Failed => failure = Some(Sequel::Finish(Verdict::Failed)),
                _ => {
                    participant.may_hold_locks = true;
                    failure = failure.or(Some(Sequel::Retry(None)));
                }
            }
        }
        let rejection = rejection.map(|rejection| self.after_rejection(rejection, false));
        let extended = (!needed.is_empty()).then(|| self.extend(needed));
        match first_result.map(Sequel::Finish).or(rejection).or(failure).or(extended) {
            Some(sequel) => self.abort(sequel),
            None => self.wait_or_die(blockers.into_iter().min_by_key(age)?, is_expired),
        }
    }

    /// Adds the claims that shards have asked for to the following attempts.
    fn extend(&mut self, needed: Vec<Claim>) -> Sequel {
        match check_claim_count(self.plan.add_claims(needed)) {
            Some(Outcome { result: Some(outcome::Result::Rejected(rejection)) }) => {
                self.after_rejection(rejection, false)
            }
            _ => Sequel::Extended,
        }
    }

    fn wait_or_die(&mut self, blocker: Lock, is_expired: bool) -> Option<Step<Verdict>> {
        let holds_locks = self.participants.iter().any(|participant| participant.may_hold_locks);
        // Without locks a new attempt costs nothing, and its later start keeps it above the home shard's fence.
        if is_expired || !holds_locks || age(&blocker) <= (self.priority, self.id.nonce) {
            return self.abort(Sequel::Retry(Some(blocker)));
        }
        Some(Step::Blocked(blocker))
    }

    fn commit_request(&self) -> Request {
        let (shard, range) = self.committers[0];
        let colocated = |(shard, range): &(ShardId, TokenRange)| ColocatedPart {
            shard: shard.0,
            range: Some((*range).into()),
            part: Some(self.plan.part(*range)),
        };
        let commit = CommitTransaction {
            range: Some(range.into()),
            id: Some(self.id),
            part: Some(self.plan.part(range)),
            prepared: self.participants.iter().filter_map(|participant| participant.prepared.clone()).collect(),
            colocated: self.committers[1..].iter().map(colocated).collect(),
            source: self.plan.source,
            sink: self.plan.sink,
            sources: self.plan.sources.clone(),
            sinks: self.plan.sinks.clone(),
        };
        Request { shard, body: Body::CommitTransaction(commit) }
    }

    fn on_commit(&mut self, response: &Response, is_expired: bool) -> Option<Step<Verdict>> {
        match response.result() {
            _ if response.is_rerouted() => self.abort(Sequel::Retry(None)),
            // An earlier request with the same key committed, not this attempt.
            Some(outcome::Result::Committed(first)) if first.duplicate => {
                self.abort(Sequel::Finish(Verdict::Committed(first.clone())))
            }
            Some(outcome::Result::Mutated(first)) => {
                self.abort(Sequel::Finish(Verdict::Committed(self.plan.repeated(first))))
            }
            Some(outcome::Result::Committed(committed)) => self.finish(committed),
            Some(outcome::Result::ClaimsNeeded(needed)) => {
                let sequel = self.extend(needed.claims.clone());
                self.abort(sequel)
            }
            Some(outcome::Result::Rejected(rejection)) => {
                let is_recorded = self.is_in_commit(self.plan.key_token());
                self.abort(self.after_rejection(rejection.clone(), is_recorded))
            }
            Some(outcome::Result::Locked(lock)) => self.wait_or_die(*lock, is_expired),
            Some(outcome::Result::Aborted(aborted)) => {
                self.fence = self.fence.max(aborted.fence);
                self.abort(Sequel::Retry(None))
            }
            _ if *response == Response::Failed => self.abort(Sequel::Finish(Verdict::Failed)),
            // A transaction within one group leaves no record to ask for.
            _ if self.participants.is_empty() => Some(Step::Done(Verdict::Unknown)),
            _ => {
                self.phase = Phase::Recover;
                None
            }
        }
    }

    fn on_recover(&mut self, response: &Response, is_expired: bool) -> Option<Step<Verdict>> {
        match response.result() {
            Some(outcome::Result::Committed(committed)) => self.finish(committed),
            Some(outcome::Result::Aborted(aborted)) if aborted.may_have_committed => {
                self.abort(Sequel::Finish(Verdict::Unknown))
            }
            Some(outcome::Result::Aborted(aborted)) => {
                self.fence = self.fence.max(aborted.fence);
                self.abort(Sequel::Retry(None))
            }
            _ if is_expired => Some(Step::Done(Verdict::Unknown)),
            _ => Some(Step::Backoff),
        }
    }

    /// Returns the sequel of a rejection. With a key, it is final only once the key's shard has stored it: an
    /// earlier request may have committed, and a delayed one still could.
    fn after_rejection(&self, rejection: Rejection, is_recorded: bool) -> Sequel {
        if is_recorded || (self.plan.idempotency.is_none() && self.plan.producer.is_none()) {
            Sequel::Finish(Verdict::Rejected(rejection))
        } else {
            Sequel::Record(rejection)
        }
    }

    fn record_request(&self, rejection: Rejection, shards: &ShardRanges) -> Request {
        let (shard, range) = shards.find(self.plan.key_token());
        let record = RecordRejection { range: Some(range.into()), ..self.plan.record(Some(rejection)) };
        Request { shard, body: Body::RecordRejection(record) }
    }

    fn finish(&mut self, committed: &Committed) -> Option<Step<Verdict>> {
        self.resolve(Some(committed.clone()), Sequel::Finish(Verdict::Committed(committed.clone())))
    }

    /// Releases the locks of an attempt whose commit was never sent, or is known to have had no effect.
    fn abort(&mut self, sequel: Sequel) -> Option<Step<Verdict>> {
        self.resolve(None, sequel)
    }

    fn resolve(&mut self, committed: Option<Committed>, sequel: Sequel) -> Option<Step<Verdict>> {
        let holders = || self.participants.iter().filter(|participant| participant.may_hold_locks);
        let tokens = self.plan.tokens().iter().filter(|token| holders().any(|holder| holder.range.contains(**token)));
        let resolution = Resolution::new(self.id, committed, tokens.copied().collect(), Some(self.plan.key_token()));
        self.phase = Phase::Resolve(resolution, sequel);
        None
    }

    fn on_resolved(&mut self, is_expired: bool) -> Option<Step<Verdict>> {
        let Phase::Resolve(_, sequel) = std::mem::replace(&mut self.phase, Phase::Begin) else { return None };
        match sequel {
            Sequel::Finish(verdict) => Some(Step::Done(verdict)),
            Sequel::Extended => None,
            Sequel::Retry(_) if is_expired => None,
            Sequel::Retry(blocker) => Some(blocker.map_or(Step::Backoff, Step::Blocked)),
            Sequel::Record(rejection) => {
                self.phase = Phase::Record(rejection);
                None
            }
        }
    }
}

/// Orders transactions from the oldest to the youngest.
fn age(lock: &Lock) -> (u64, u64) {
    (lock.priority, lock.id.unwrap_or_default().nonce)
}

fn on_record(plan: &Plan, response: &Response, is_expired: bool) -> Step<Verdict> {
    match response.result() {
        Some(outcome::Result::Mutated(first)) => Step::Done(Verdict::Committed(plan.repeated(first))),
        Some(outcome::Result::Committed(first)) => Step::Done(Verdict::Committed(first.clone())),
        Some(outcome::Result::Rejected(first)) if first.reason() != Reason::Reroute => {
            Step::Done(Verdict::Rejected(first.clone()))
        }
        _ if is_expired || *response == Response::Failed => Step::Done(Verdict::Failed),
        Some(outcome::Result::Locked(lock)) => Step::Blocked(*lock),
        _ => Step::Backoff,
    }
}
