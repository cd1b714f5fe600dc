//! Finishing transactions without their coordinator: waiting for locks, resolving them, and collecting records.

use galoo_proto::{
    Hlc, Token, TokenRange,
    command::{
        CollectTransactions, Committed, Lock, RecoverTransaction, ResolveTransaction, TransactionId, command::Body,
        outcome,
    },
    record,
    shard_map::ShardRanges,
};
use galoo_storage::view::View;

use super::{Request, Response, Step};

/// How long a lock must be seen before its transaction counts as abandoned. Aborting a live one only makes it retry.
pub const ABANDONED_MS: u64 = 2_000;
/// How long a record is retained at least, so that a coordinator that missed the response can learn the outcome.
pub const RECORD_RETENTION_MS: u64 = 30_000;
/// The longest delay between two checks of a lock.
const LOCK_POLL_MS_MAX: u64 = 50;

/// Decides how a request waits for the locks that it meets. It needs no clock agreement between nodes.
#[derive(Debug, Default)]
pub struct LockWait {
    /// The attempt that has blocked the request most recently, and the monotonic time at which it was first seen.
    blocker: Option<(Option<TransactionId>, u64)>,
}

impl LockWait {
    /// Returns the delay in milliseconds before the next try, or `None` if the caller should resolve the lock.
    pub fn delay_ms(&mut self, lock: &Lock, now_ms: u64) -> Option<u64> {
        let since_ms = self.blocker.filter(|(id, _)| *id == lock.id).map_or(now_ms, |(_, since_ms)| since_ms);
        self.blocker = Some((lock.id, since_ms));
        let waited_ms = now_ms.saturating_sub(since_ms);
        (waited_ms < ABANDONED_MS).then(|| (waited_ms / 2).clamp(1, LOCK_POLL_MS_MAX))
    }
}

/// Delivers the decision of one attempt to the shards that own some tokens.
#[derive(Debug)]
pub(super) struct Resolution {
    id: TransactionId,
    committed: Option<Committed>,
    /// The tokens whose shards have not confirmed yet.
    tokens: Vec<Token>,
    /// The token of the only player whose shard needs the results, if known.
    results_for: Option<Token>,
    sent: Vec<TokenRange>,
}

impl Resolution {
    pub(super) fn new(
        id: TransactionId,
        committed: Option<Committed>,
        tokens: Vec<Token>,
        results_for: Option<Token>,
    ) -> Self {
        Self { id, committed, tokens, results_for, sent: Vec::new() }
    }

    /// Takes the responses to the previous step. Finishes with whether every shard has confirmed.
    pub(super) fn step(&mut self, responses: &[Response], shards: &ShardRanges, is_expired: bool) -> Step<bool> {
        let sent = std::mem::take(&mut self.sent);
        for (range, response) in sent.iter().zip(responses) {
            if let Some(outcome::Result::Done(_)) = response.result() {
                self.tokens.retain(|token| !range.contains(*token));
            }
        }
        if self.tokens.is_empty() {
            return Step::Done(true);
        }
        if !sent.is_empty() {
            return if is_expired { Step::Done(false) } else { Step::Backoff };
        }
        let mut targets: Vec<_> = self.tokens.iter().map(|token| shards.find(*token)).collect();
        targets.sort_unstable();
        targets.dedup();
        self.sent = targets.iter().map(|(_, range)| *range).collect();
        let requests = targets.into_iter().map(|(shard, range)| {
            let committed = self.committed.as_ref().map(|committed| match self.results_for {
                Some(token) if !range.contains(token) => Committed { version: committed.version, ..Default::default() },
                _ => committed.clone(),
            });
            let resolve = ResolveTransaction { range: Some(range.into()), id: Some(self.id), committed };
            Request { shard, body: Body::ResolveTransaction(resolve) }
        });
        Step::Send(requests.collect())
    }
}

pub(super) fn recover_request(id: TransactionId, home: Token, shards: &ShardRanges) -> Request {
    let (shard, range) = shards.find(home);
    Request { shard, body: Body::RecoverTransaction(RecoverTransaction { range: Some(range.into()), id: Some(id) }) }
}

/// Releases a lock of another node's transaction. Aborts the transaction unless it has committed.
#[derive(Debug)]
pub struct Resolver {
    lock: Lock,
    resolution: Option<Resolution>,
}

impl Resolver {
    /// Starts by asking the home shard for the decision.
    pub fn new(lock: Lock) -> Self {
        Self { lock, resolution: None }
    }

    /// Starts from a record that the caller has read.
    pub fn of_committed(lock: Lock, committed: Committed) -> Self {
        Self { lock, resolution: Some(Self::resolution(lock, Some(committed))) }
    }

    fn resolution(lock: Lock, committed: Option<Committed>) -> Resolution {
        Resolution::new(lock.id.unwrap_or_default(), committed, vec![Token(lock.token)], None)
    }

    /// Takes the responses to the previous step, if any. Finishes with whether the lock is known to be released, which
    /// is false only if `is_expired`.
    pub fn step(&mut self, responses: &[Response], shards: &ShardRanges, is_expired: bool) -> Step<bool> {
        if let Some(resolution) = &mut self.resolution {
            return resolution.step(responses, shards, is_expired);
        }
        let Some(response) = responses.first() else {
            return Step::Send(vec![recover_request(self.lock.id.unwrap_or_default(), Token(self.lock.home), shards)]);
        };
        let committed = match response.result() {
            Some(outcome::Result::Committed(committed)) => Some(committed.clone()),
            // If the record has been collected, the transaction has no intents left to discard (INV-T2).
            Some(outcome::Result::Aborted(_)) => None,
            _ if is_expired => return Step::Done(false),
            _ => return Step::Backoff,
        };
        self.resolution.insert(Self::resolution(self.lock, committed)).step(&[], shards, is_expired)
    }
}

/// Returns the locks of committed transactions in views of one instant, with one lock per transaction and shard. The
/// views show no partial transaction if there are none.
///
/// Returns `None` if the views lack the home shard of a lock.
pub fn unresolved(views: &[View]) -> galoo_storage::Result<Option<Vec<(Lock, Committed)>>> {
    // The records are looked up together for each home shard, which may be on another node.
    let mut by_home = vec![Vec::new(); views.len()];
    for view in views {
        let mut locks = view.locks()?;
        locks.dedup_by_key(|lock| lock.id);
        for lock in locks {
            let Some(home) = views.iter().position(|view| view.range().contains(Token(lock.home))) else {
                return Ok(None);
            };
            by_home[home].push(lock);
        }
    }

    let mut found = Vec::new();
    for (home, locks) in views.iter().zip(by_home).filter(|(_, locks)| !locks.is_empty()) {
        let ids: Vec<_> = locks.iter().map(|lock| lock.id.unwrap_or_default()).collect();
        let records = locks.into_iter().zip(home.transactions(&ids)?);
        found.extend(records.filter_map(|(lock, committed)| Some((lock, committed?))));
    }
    Ok(Some(found))
}

/// Returns the argument of [`View::with_resolved`] that completes the [`unresolved`] transactions in one view.
pub fn resolutions(view: &View, unresolved: &[(Lock, Committed)]) -> Vec<ResolveTransaction> {
    let in_view = unresolved.iter().filter(|(lock, _)| view.range().contains(Token(lock.token)));
    let resolve = |(lock, committed): &(Lock, Committed)| ResolveTransaction {
        range: Some(view.range().into()),
        id: lock.id,
        committed: Some(Committed { version: committed.version, ..Default::default() }),
    };
    in_view.map(resolve).collect()
}

/// Returns whether a shard may have transaction records.
pub fn has_records(state: &record::ShardState) -> bool {
    state
        .transactions
        .is_some_and(|transactions| transactions.newest > 0 && transactions.newest >= transactions.collected_before)
}

/// Returns the command that deletes a shard's obsolete records, or `None` if it would have no effect yet.
///
/// `locks` must be all locks of the game, from linearizable views that were opened *after* `state` was read. Attempts
/// up to that state's fence had all been decided by then, so a committed one without a lock is fully resolved.
pub fn collection(state: &record::ShardState, locks: &[Lock], now: Hlc) -> Option<CollectTransactions> {
    let transactions = state.transactions.filter(|_| has_records(state))?;
    let retained = Hlc::from_millis(now.millis().saturating_sub(RECORD_RETENTION_MS)).0;
    let started = locks.iter().map(|lock| lock.id.unwrap_or_default().started);
    let before = started.clone().fold(transactions.fence.saturating_add(1).min(retained), u64::min);
    assert!(started.into_iter().all(|started| started >= before), "INV-T2: an attempt before {before} has an intent");
    let fence = retained.min(transactions.newest);
    (before > transactions.collected_before || fence > transactions.fence)
        .then_some(CollectTransactions { before, fence })
}
