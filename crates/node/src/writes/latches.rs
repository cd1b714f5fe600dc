//! Queues the transactions of this node by player, so that they do not poll each other's locks through Raft.
//!
//! Latches affect only performance. The locks in the shards provide isolation, also between nodes.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
};

use galoo_cluster::transaction::Layout;
use galoo_proto::{GameId, Token};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The permits of a latch. A shared holder takes one, and an exclusive holder takes all.
const PERMITS: u32 = 1 << 20;

type LatchTable = HashMap<(GameId, Token), Arc<Semaphore>>;

/// The latches of the players that have a transaction in progress on this node.
#[derive(Clone, Default)]
pub(crate) struct Latches(Arc<Mutex<LatchTable>>);

/// The latches of one transaction, which it may still be waiting for.
pub(crate) struct LatchGuard {
    all: Latches,
    game: GameId,
    /// In token order, which prevents deadlocks.
    latches: Vec<(Token, Arc<Semaphore>)>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl Latches {
    fn lock(&self) -> MutexGuard<'_, LatchTable> {
        self.0.lock().expect("latch table lock poisoned")
    }

    /// Acquires the latches of a transaction on `tokens`, and returns its home token: the one that most transactions
    /// use.
    ///
    /// The home shard's group locks no players, so their latches are shared.
    pub(crate) async fn acquire(&self, game: GameId, layout: Layout<'_>, tokens: &[Token]) -> (Token, LatchGuard) {
        let _span = crate::trace::Span::begin(crate::trace::Phase::Locks);
        let mut guard = LatchGuard { all: self.clone(), game, latches: Vec::new(), permits: Vec::new() };
        {
            let mut all = self.lock();
            for token in tokens {
                let latch = all.entry((game, *token)).or_insert_with(|| Arc::new(Semaphore::new(PERMITS as usize)));
                guard.latches.push((*token, latch.clone()));
            }
        }
        // The last maximum wins, so a tie selects the first player.
        let busiest = guard.latches.iter().rev().max_by_key(|(_, latch)| Arc::strong_count(latch));
        let home = busiest.map_or(Token(0), |(token, _)| *token);
        guard.latches.sort_unstable_by_key(|(token, _)| *token);
        guard.latches.dedup_by_key(|(token, _)| *token);
        for (token, latch) in &guard.latches {
            let permits = if layout.commit_together(home, *token) { 1 } else { PERMITS };
            guard.permits.extend(latch.clone().acquire_many_owned(permits).await.ok());
        }
        (home, guard)
    }
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        self.permits.clear();
        let mut all = self.all.lock();
        for (token, latch) in self.latches.drain(..) {
            // The table and this guard hold the only references.
            if Arc::strong_count(&latch) == 2 {
                all.remove(&(self.game, token));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use galoo_proto::{ShardId, TokenRange, shard_map::ShardRanges};

    use super::*;

    #[test]
    fn a_busy_player_becomes_the_shared_home_and_unused_latches_are_removed() {
        let shards = ShardRanges::new(TokenRange::cut(2).into_iter().zip([ShardId(2), ShardId(3)]).collect()).unwrap();
        let layout = Layout { shards: &shards, groups: &[] };
        let latches = Latches::default();
        let game = GameId(1);
        let guild = Token(u64::MAX);
        let (home, first) = latches.acquire(game, layout, &[Token(1), guild]).now_or_never().expect("is free");
        assert_eq!(home, Token(1));
        let players = [[Token(2), guild], [Token(3), guild]];
        let mut joins = players.each_ref().map(|tokens| latches.acquire(game, layout, tokens).boxed());
        assert!(joins.iter_mut().all(|join| join.now_or_never().is_none()), "the first transaction locks the guild");
        drop(first);
        let joined = joins.map(|join| join.now_or_never().expect("shares the guild"));
        assert!(joined.iter().all(|(home, _)| *home == guild));
        drop(joined);
        assert!(latches.lock().is_empty());
    }
}
