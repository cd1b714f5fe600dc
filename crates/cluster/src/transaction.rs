//! Transactions across Raft groups: two-phase commit in which the last participant decides.
//!
//! ```text
//! coordinator ── Prepare ──> shards of other groups   evaluate, lock the players, store intents
//!             ── Commit ───> home shard's group       evaluate, apply, store the record: the commit point
//!             ── Resolve ──> shards of other groups   apply or discard the intents, release the locks
//! ```
//!
//! A transaction within one group is a single `Commit`. The home shard's group never holds a lock, so a transaction
//! whose home is a heavily used player does not delay the others. Commands are addressed by token, so they follow
//! splits.
//!
//! The [`Coordinator`] keeps no durable state. If it fails, any node that meets its locks finishes the attempt with a
//! [`Resolver`]. Both are pure state machines: they return [`Request`]s and take [`Response`]s, and the node or the
//! simulator sends them. The shards' side is in `storage/src/state/transactions.rs`.
//!
//! - **No deadlock.** A transaction that holds locks waits only for younger transactions. For an older one it releases
//!   its locks first, and keeps its age for the next attempt (wait-die).
//! - **Late commands are harmless.** Every attempt has its own id. A command with an unknown outcome is never sent
//!   again under the same id, unless it is idempotent.
//! - **Readers see all or nothing.** A read of a locked player waits ([`LockWait`]). A snapshot of a game ignores
//!   undecided transactions, and overlays the committed ones that are still [`unresolved`].
//! - **Unique values add participants.** A shard reports the claims that its part lacks, and the next attempt has them.
//! - **Records are deleted last** ([`collection`]), once no shard has a lock of the transaction (INV-T2).

mod claims;
mod coordinator;
mod plan;
mod recovery;
#[cfg(test)]
mod tests;

use galoo_proto::{
    ShardId, Token,
    command::{Outcome, command::Body, outcome, rejection::Reason},
    shard_map::ShardRanges,
};

pub use self::{
    coordinator::{Coordinator, Verdict},
    plan::Plan,
    recovery::{
        ABANDONED_MS, LockWait, RECORD_RETENTION_MS, Resolver, collection, has_records, resolutions, unresolved,
    },
};

/// The shards of a game, and their Raft groups.
#[derive(Clone, Copy, Debug)]
pub struct Layout<'a> {
    /// The shards, by token range.
    pub shards: &'a ShardRanges,
    /// The group of each shard, in the order of `shards`. If it is empty, each shard has its own commands.
    pub groups: &'a [ShardId],
}

impl Layout<'_> {
    /// Returns whether one command can commit the writes of two tokens.
    pub fn commit_together(&self, left: Token, right: Token) -> bool {
        let [left, right] = [left, right].map(|token| self.shards.position(token));
        left == right || (!self.groups.is_empty() && self.groups[left] == self.groups[right])
    }

    /// Returns whether every transaction of the game is one command, which takes no locks.
    pub fn is_one_group(&self) -> bool {
        self.groups.first().is_some_and(|first| self.groups.iter().all(|group| group == first))
    }
}

/// A command for a shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// The shard that owns the command's token range.
    pub shard: ShardId,
    /// The command.
    pub body: Body,
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The shard applied the command.
    Applied(Outcome),
    /// The command was not applied and never will be.
    Failed,
    /// The command may have been applied, or may be applied later.
    Unknown,
}

/// The next action of a state machine's caller.
#[derive(Clone, Debug, PartialEq)]
pub enum Step<T> {
    /// Send these commands concurrently, each at most once, and pass their responses in the same order.
    Send(Vec<Request>),
    /// Wait for this lock as [`LockWait`] directs, then continue without responses.
    Blocked(galoo_proto::command::Lock),
    /// Wait briefly and refresh the shard map, then continue without responses.
    Backoff,
    /// The state machine has finished.
    Done(T),
}

impl Response {
    /// Returns the shard's result, or `None` if the command is not known to have been applied.
    fn result(&self) -> Option<&outcome::Result> {
        if let Self::Applied(outcome) = self { outcome.result.as_ref() } else { None }
    }

    /// Returns whether the command had no effect because the shard map is stale or the shard is frozen.
    fn is_rerouted(&self) -> bool {
        matches!(self.result(), Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::Reroute)
    }
}
