//! Extends a rule that blocks players to their aliases, whose events would otherwise move to them.
//!
//! The aliases are in the players' shards. Each node keeps a copy, which writes renew, so an idle game reads nothing.

use std::{
    collections::HashSet,
    sync::{Arc, PoisonError, RwLock},
    time::{Duration, Instant},
};

use galoo_cluster::router::Game;
use tracing::debug;

use crate::Writes;

/// The age from which a write renews the copy.
const AGE_MAX: Duration = Duration::from_secs(2);
/// The time for which that write waits. It then uses the old copy, so an unavailable shard stops no other.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// A node's copy of the aliases of a policy's blocked players.
#[derive(Default)]
pub(crate) struct BlockedAliases(RwLock<AliasCopy>);

#[derive(Default)]
struct AliasCopy {
    aliases: HashSet<String>,
    renewed_at: Option<Instant>,
    is_renewing: bool,
}

impl AliasCopy {
    fn is_due(&self) -> bool {
        !self.is_renewing && self.renewed_at.is_none_or(|at| at.elapsed() >= AGE_MAX)
    }
}

impl BlockedAliases {
    pub(crate) fn contains(&self, id: &str) -> bool {
        self.0.read().unwrap_or_else(PoisonError::into_inner).aliases.contains(id)
    }

    /// Returns whether the caller must renew the copy, and then call [`Self::end_renewal`].
    fn begin_renewal(&self) -> bool {
        if !self.0.read().unwrap_or_else(PoisonError::into_inner).is_due() {
            return false;
        }
        let mut copy = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let is_due = copy.is_due();
        copy.is_renewing |= is_due;
        is_due
    }

    fn end_renewal(&self, aliases: Option<HashSet<String>>) {
        let mut copy = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let aliases = aliases.unwrap_or_else(|| std::mem::take(&mut copy.aliases));
        *copy = AliasCopy { aliases, renewed_at: Some(Instant::now()), is_renewing: false };
    }
}

impl Writes {
    /// Renews the aliases of a game's blocked players, if that is due. Call it before events are screened.
    pub(super) async fn renew_blocked_aliases(self: &Arc<Self>, game: &Game) {
        let Some(policy) = self.policy_of(&game.record).filter(|policy| policy.blocked_players().next().is_some())
        else {
            return;
        };
        if !policy.blocked_aliases.begin_renewal() {
            return;
        }

        // The task outlives a cancelled write, so every renewal ends.
        let writes = self.clone();
        let renewal = tokio::spawn(async move {
            let read = writes.identities(&policy.game, policy.blocked_players().cloned().collect()).await;
            let read = read.inspect_err(|failure| debug!(%failure, "cannot read the aliases of blocked players"));
            let aliases = read.map(|identities| identities.into_iter().flat_map(|identity| identity.aliases).collect());
            policy.blocked_aliases.end_renewal(aliases.ok());
        });
        let _ = Box::pin(tokio::time::timeout(WAIT_MAX, renewal)).await;
    }
}
