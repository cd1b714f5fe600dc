//! Admission control: limits the bytes of uncommitted commands on a node and shares them fairly between games.
//!
//! Below the limit, every command is admitted at once. At the limit, the next command comes from the game that holds
//! the fewest bytes (max-min fairness), so a game that floods the node mostly delays itself.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

use galoo_proto::GameId;
use tokio::sync::oneshot;

/// A node's byte budget for uncommitted commands. Clones share the budget.
#[derive(Clone, Debug)]
pub struct Admission(Arc<Mutex<Shares>>);

#[derive(Debug)]
struct Shares {
    free: usize,
    games: BTreeMap<GameId, Share>,
}

/// One game's admitted bytes and waiting commands. A game with neither has no entry.
#[derive(Debug, Default)]
struct Share {
    admitted_bytes: usize,
    waiting: VecDeque<(usize, oneshot::Sender<AdmissionPermit>)>,
}

/// The admitted bytes of one command. Dropping the permit releases them.
#[derive(Debug)]
pub struct AdmissionPermit {
    admission: Admission,
    game: GameId,
    bytes: usize,
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        let mut shares = self.admission.lock();
        shares.free += self.bytes;
        if let Some(share) = shares.games.get_mut(&self.game) {
            share.admitted_bytes -= self.bytes;
            if share.admitted_bytes == 0 && share.waiting.is_empty() {
                shares.games.remove(&self.game);
            }
        }
        drop(shares);
        self.admission.admit_next();
    }
}

impl Admission {
    /// Creates a budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Shares { free: bytes_max, games: BTreeMap::new() })))
    }

    fn lock(&self) -> MutexGuard<'_, Shares> {
        self.0.lock().expect("admission lock poisoned")
    }

    /// Waits until a command of `bytes` is admitted. Dropping the future gives up its position in the queue.
    pub async fn admit(&self, game: GameId, bytes: usize) -> AdmissionPermit {
        let admitted = {
            let mut shares = self.lock();
            let is_awaited = shares.games.values().any(|share| !share.waiting.is_empty());
            if bytes <= shares.free && !is_awaited {
                return shares.take(self, game, bytes);
            }
            let (admit, admitted) = oneshot::channel();
            shares.games.entry(game).or_default().waiting.push_back((bytes, admit));
            admitted
        };
        // If the queue held only cancelled waiters, nothing else would trigger admission.
        self.admit_next();
        admitted.await.expect("a live waiter is never dropped from the admission queue")
    }

    /// Admits waiting commands in fair order while the budget allows.
    fn admit_next(&self) {
        loop {
            let (admit, admitted) = {
                let mut shares = self.lock();
                shares.drop_abandoned_waiters();
                let awaited = shares.games.iter().filter(|(_, share)| !share.waiting.is_empty());
                let Some((game, _)) = awaited.min_by_key(|(_, share)| share.admitted_bytes) else { return };
                let game = *game;
                let free = shares.free;
                let waiting = shares.games.get_mut(&game).map(|share| &mut share.waiting);
                // Smaller commands never overtake a large one, which would starve it.
                let Some((bytes, admit)) =
                    waiting.and_then(|waiting| waiting.pop_front_if(|(bytes, _)| *bytes <= free))
                else {
                    return;
                };
                (admit, shares.take(self, game, bytes))
            };
            // If the waiter was cancelled meanwhile, dropping the returned permit releases its bytes.
            drop(admit.send(admitted));
        }
    }
}

impl Shares {
    fn take(&mut self, admission: &Admission, game: GameId, bytes: usize) -> AdmissionPermit {
        self.free -= bytes;
        self.games.entry(game).or_default().admitted_bytes += bytes;
        AdmissionPermit { admission: admission.clone(), game, bytes }
    }

    /// Removes cancelled waiters from the front of each queue. All have the same timeout, so the oldest expire first.
    fn drop_abandoned_waiters(&mut self) {
        self.games.retain(|_, share| {
            while share.waiting.pop_front_if(|(_, admit)| admit.is_closed()).is_some() {}
            share.admitted_bytes > 0 || !share.waiting.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future::BoxFuture};

    use super::*;

    const LOUD: GameId = GameId(1);
    const QUIET: GameId = GameId(2);

    fn request_permit(
        admission: &Admission,
        game: GameId,
        bytes: usize,
    ) -> (BoxFuture<'static, AdmissionPermit>, Option<AdmissionPermit>) {
        let admission = admission.clone();
        let mut pending = async move { admission.admit(game, bytes).await }.boxed();
        let admitted = (&mut pending).now_or_never();
        (pending, admitted)
    }

    #[test]
    fn the_game_with_the_fewest_admitted_bytes_is_admitted_next() {
        let admission = Admission::new(100);
        let mut permits: Vec<_> =
            (0..10).map(|_| request_permit(&admission, LOUD, 10).1.expect("there is room")).collect();
        let mut loud: Vec<_> = (0..10).map(|_| request_permit(&admission, LOUD, 10).0).collect();
        let (mut quiet, admitted) = request_permit(&admission, QUIET, 20);
        assert!(admitted.is_none());
        permits.pop();
        // The freed bytes are reserved for the next command in fair order.
        assert!((&mut quiet).now_or_never().is_none() && (&mut loud[0]).now_or_never().is_none());
        permits.pop();
        let quiet = (&mut quiet).now_or_never().expect("before all that came earlier");
        permits.pop();
        assert!((&mut loud[0]).now_or_never().is_some() && (&mut loud[1]).now_or_never().is_some());
        assert!((&mut loud[2]).now_or_never().is_some(), "each gave its place on");
        drop((quiet, permits, loud));
        assert_eq!(admission.lock().free, 100);
        assert!(admission.lock().games.is_empty());
    }

    #[test]
    fn a_cancelled_request_does_not_block_the_queue() {
        let admission = Admission::new(10);
        let permits = request_permit(&admission, LOUD, 10).1;
        let (cancelled, _) = request_permit(&admission, LOUD, 10);
        let (mut waits, _) = request_permit(&admission, LOUD, 4);
        drop(cancelled);
        drop(permits);
        let admitted = (&mut waits).now_or_never().expect("there is room");
        // A cancelled waiter is still in the queue.
        let (cancelled, _) = request_permit(&admission, LOUD, 10);
        drop(cancelled);
        assert!(request_permit(&admission, QUIET, 4).1.is_some(), "there is room for it");
        drop(admitted);
        assert_eq!(admission.lock().free, 10);
    }
}
