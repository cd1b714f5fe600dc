//! Wakes the subscribers of a shard whose players have new events or changes.
//!
//! One task per shard and log reads only *whose* items are new. It hands nothing to a subscriber but a wake-up and a
//! sequence number, and each subscriber then reads its own items from storage. So an idle subscriber causes no reads, a
//! slow one needs no buffer, and catching up is the same code as following.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use galoo_proto::{Seq, ShardId, Token, TokenRange};
use galoo_storage::{
    alias::Attribution,
    scan::{Column, EventFilter},
    view::View,
};
use tokio::{sync::Notify, task::JoinSet};
use tracing::debug;

use crate::{NodeError, Reads, blocking};

/// Maximum number of items whose players one read looks up.
const SCAN_SEQS_MAX: u64 = 16_384;
/// The value of [`Waiter::first_seq`] while nothing is new.
const NO_SEQ: u64 = u64::MAX;

/// One of the two numbered sequences of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ShardLog {
    /// The events.
    Events,
    /// The changes of tracked families.
    Changes,
}

impl ShardLog {
    /// Returns the last sequence number in a view. Reads nothing.
    pub fn last_seq(self, view: &View) -> u64 {
        match self {
            Self::Events => view.state().last_seq,
            Self::Changes => view.change_log().last_seq,
        }
    }

    /// Returns the first sequence number of each token in `(after, through]`, or `None` if all subscribers must look.
    fn first_seqs(self, view: &View, after: u64, through: u64) -> galoo_storage::Result<Option<HashMap<Token, u64>>> {
        let mut first_seqs = HashMap::new();
        match self {
            Self::Changes => {
                let log = view.change_log();
                if after < log.trimmed_seq.max(log.gap_seq) {
                    return Ok(None);
                }
                for (seq, token) in view.changed_tokens(after, through)? {
                    first_seqs.entry(token).or_insert(seq);
                }
            }
            Self::Events => {
                let filter = EventFilter { seqs: 0..=through, ..EventFilter::default() };
                let events = view.attributed(Attribution::AsSent).events_after(Seq(after), filter);
                for stored in events.with_columns(Column::event(Some(&[]))) {
                    let stored = stored?;
                    let player = stored.event.unwrap_or_default().player_id;
                    first_seqs.entry(Token::of(&player)).or_insert(stored.seq);
                }
            }
        }
        Ok(Some(first_seqs))
    }
}

/// One subscriber of one shard.
struct Waiter {
    /// The first of the subscriber's items since it last looked. It changes only under the lock of the [`Waiters`].
    first_seq: AtomicU64,
    woken: Notify,
}

impl Waiter {
    fn wake(&self, seq: u64) {
        if self.first_seq.fetch_min(seq, Relaxed) == NO_SEQ {
            self.woken.notify_one();
        }
    }
}

#[derive(Default)]
struct Waiters {
    /// The waiters of all items up to this sequence number have been woken.
    scanned: u64,
    /// The reader has ended, because the shard has split, left this node or joined another group.
    is_closed: bool,
    /// `None` holds the subscribers of all players.
    by_token: HashMap<Option<Token>, Vec<Arc<Waiter>>>,
}

impl Waiters {
    /// Wakes the waiters of the items after `scanned`, up to `through`. Without `first_seqs`, it wakes all.
    fn advance(&mut self, through: u64, first_seqs: Option<HashMap<Token, u64>>) {
        let next_seq = self.scanned + 1;
        match first_seqs {
            None => self.by_token.values().flatten().for_each(|waiter| waiter.wake(next_seq)),
            Some(first_seqs) => {
                let of_tokens = first_seqs.into_iter().map(|(token, seq)| (Some(token), seq));
                for (token, seq) in of_tokens.chain([(None, next_seq)]) {
                    self.by_token.get(&token).into_iter().flatten().for_each(|waiter| waiter.wake(seq));
                }
            }
        }
        self.scanned = through;
    }
}

fn lock(waiters: &Mutex<Waiters>) -> MutexGuard<'_, Waiters> {
    waiters.lock().expect("waiters lock poisoned")
}

/// The subscribers of one log of one shard, and the task that wakes them. It ends with the last subscriber.
struct Fanout {
    range: TokenRange,
    waiters: Arc<Mutex<Waiters>>,
    _reader: JoinSet<()>,
}

/// The fan-outs of this node.
#[derive(Default)]
pub(crate) struct Fanouts(Mutex<HashMap<(ShardId, ShardLog), Weak<Fanout>>>);

/// A subscriber's registration with a fan-out.
pub(crate) struct Interest {
    fanout: Arc<Fanout>,
    tokens: Vec<Option<Token>>,
    waiter: Arc<Waiter>,
    /// [`Waiter::first_seq`] accounts for the items after this sequence number.
    since: u64,
}

impl Interest {
    fn new(fanout: Arc<Fanout>, tokens: &[Token]) -> Self {
        let tokens: Vec<_> = if tokens.is_empty() { vec![None] } else { tokens.iter().copied().map(Some).collect() };
        let waiter = Arc::new(Waiter { first_seq: AtomicU64::new(NO_SEQ), woken: Notify::new() });
        let since = {
            let mut waiters = lock(&fanout.waiters);
            for token in &tokens {
                waiters.by_token.entry(*token).or_default().push(waiter.clone());
            }
            waiters.scanned
        };
        Self { fanout, tokens, waiter, since }
    }

    /// Advances `after` over the items of other players. Returns whether the subscriber may have items after it, which
    /// every later view then includes.
    pub(super) fn skip_others(&mut self, after: &mut u64) -> bool {
        let waiters = lock(&self.fanout.waiters);
        let first_seq = self.waiter.first_seq.swap(NO_SEQ, Relaxed);
        // Nothing is known about the items before `since`.
        if *after >= self.since {
            *after = (*after).max(waiters.scanned.min(first_seq - 1));
        }
        self.since = waiters.scanned;
        *after < waiters.scanned
    }

    /// Waits until the subscriber has an item after its last call of [`Self::skip_others`], or the fan-out closes.
    pub(super) async fn woken(&self) {
        self.waiter.woken.notified().await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        lock(&self.fanout.waiters).is_closed
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut waiters = lock(&self.fanout.waiters);
        for token in &self.tokens {
            let Some(of_token) = waiters.by_token.get_mut(token) else { continue };
            of_token.retain(|other| !Arc::ptr_eq(other, &self.waiter));
            if of_token.is_empty() {
                waiters.by_token.remove(token);
            }
        }
    }
}

impl Reads {
    /// Registers a subscriber of `tokens`, or of all players if there are none, with the local shard of `view`.
    pub(super) fn register_interest(self: &Arc<Self>, view: &View, log: ShardLog, tokens: &[Token]) -> Interest {
        let shard = view.shard();
        let range = view.range();
        let mut fanouts = self.subscriptions.fanouts.0.lock().expect("fan-outs lock poisoned");
        let is_current = |fanout: &Arc<Fanout>| fanout.range == range && !lock(&fanout.waiters).is_closed;
        if let Some(fanout) = fanouts.get(&(shard, log)).and_then(Weak::upgrade).filter(is_current) {
            return Interest::new(fanout, tokens);
        }

        let waiters = Arc::new(Mutex::new(Waiters { scanned: log.last_seq(view), ..Waiters::default() }));
        let mut reader = JoinSet::new();
        reader.spawn(self.clone().run_fanout(shard, range, log, waiters.clone()));
        let fanout = Arc::new(Fanout { range, waiters, _reader: reader });
        fanouts.retain(|_, other| other.strong_count() > 0);
        fanouts.insert((shard, log), Arc::downgrade(&fanout));
        Interest::new(fanout, tokens)
    }

    async fn run_fanout(
        self: Arc<Self>,
        shard: ShardId,
        range: TokenRange,
        log: ShardLog,
        waiters: Arc<Mutex<Waiters>>,
    ) {
        if let Err(failure) = self.wake_subscribers(shard, range, log, &waiters).await {
            // The subscribers meet the cause themselves if it persists.
            debug!(%shard, %failure, "a fan-out has ended");
        }
        let mut waiters = lock(&waiters);
        waiters.is_closed = true;
        waiters.by_token.values().flatten().for_each(|waiter| waiter.woken.notify_one());
    }

    /// Follows a shard until its range changes or its replica closes.
    async fn wake_subscribers(
        &self,
        shard: ShardId,
        range: TokenRange,
        log: ShardLog,
        waiters: &Mutex<Waiters>,
    ) -> Result<(), NodeError> {
        let _watched = self.local.store().watched.watch(self.local.group(shard));
        // The apply thread notifies this watch after every entry, whether or not it has events.
        let mut applied = self.watch_last_seq(shard).await?;
        let mut scanned = lock(waiters).scanned;
        loop {
            applied.mark_unchanged();
            let view = self.stale_view(shard)?;
            if view.range() != range {
                return Ok(());
            }

            let through = log.last_seq(&view).min(scanned + SCAN_SEQS_MAX);
            if through > scanned {
                let scan = blocking(move || log.first_seqs(&view, scanned, through));
                let first_seqs = scan.await??;
                lock(waiters).advance(through, first_seqs);
                scanned = through;
            } else {
                drop(view);
                if applied.changed().await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn fanout(scanned: u64) -> Arc<Fanout> {
        let waiters = Arc::new(Mutex::new(Waiters { scanned, ..Waiters::default() }));
        Arc::new(Fanout { range: TokenRange::FULL, waiters, _reader: JoinSet::new() })
    }

    /// Returns whether the subscriber was woken, its new position, and whether it must read.
    fn poll(interest: &mut Interest, mut after: u64) -> (bool, u64, bool) {
        let is_woken = interest.woken().now_or_never().is_some();
        let must_read = interest.skip_others(&mut after);
        (is_woken, after, must_read)
    }

    #[test]
    fn a_subscriber_is_woken_only_for_its_players_and_skips_the_others() {
        let fanout = fanout(10);
        let [mut ann, mut bob, mut lagging] = [1, 2, 2].map(|token| Interest::new(fanout.clone(), &[Token(token)]));
        let mut all = Interest::new(fanout.clone(), &[]);

        lock(&fanout.waiters).advance(20, Some(HashMap::from([(Token(1), 14), (Token(3), 11)])));
        assert_eq!(poll(&mut ann, 10), (true, 13, true));
        assert_eq!(poll(&mut bob, 10), (false, 20, false));
        assert_eq!(poll(&mut all, 10), (true, 10, true));
        assert_eq!(poll(&mut lagging, 5), (false, 5, true), "the items before the registration are unknown");
        assert_eq!(poll(&mut ann, 13), (false, 13, true), "an unread item is not skipped");

        lock(&fanout.waiters).advance(30, None);
        assert_eq!(poll(&mut bob, 20), (true, 20, true), "a gap concerns every subscriber");

        drop((ann, bob, lagging, all));
        assert!(lock(&fanout.waiters).by_token.is_empty());
    }
}
