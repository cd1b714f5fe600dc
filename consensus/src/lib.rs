//! Multi-Raft: all Raft groups of one node, over one shared log.
//!
//! [`raft_loop::RaftLoop`] drives the groups. It takes time, messages and its random seed as values. Each *ready batch*
//! (a Raft `Ready` for every group that has work) is processed in two halves:
//!
//! 1. [`RaftLoop::ready_batch`](raft_loop::RaftLoop::ready_batch) collects the messages and writes of all groups. The
//!    caller sends the messages, serves the reads, applies the entries that are already durable, and persists all
//!    writes with **one** sync ([`log_store::LogStore::write`]).
//! 2. [`RaftLoop::written`](raft_loop::RaftLoop::written) returns the messages and committed entries that had to wait
//!    for that sync.
//!
//! The durability rules are:
//!
//! - A vote and a term are durable before any message that depends on them is sent (raft-rs puts such messages in the
//!   second half).
//! - An entry is durable before this node counts itself towards the entry's quorum. A leader sends appends to its
//!   followers *before* its own write returns.
//! - The commit index never forces a sync. It is written along with other changes and learned again after a crash.
//! - A group's record, which says that the group exists or is destroyed, is durable before any of its other data.
//! - A fetched snapshot is durable in its own keyspace before the single write that switches the group to it
//!   ([`raft_loop::SnapshotFetch`]).
//!
//! An idle group hibernates: it sends no messages and receives no ticks. Nodes exchange one liveness message for all
//! groups ([`GroupId::NODES`]), which keeps the leases of hibernating leaders valid.
//!
//! The shared log is the source of truth for which groups exist on the node. This crate knows nothing about games,
//! players, the storage engine or the network. It replicates opaque bytes for an implementation of [`StateMachine`].

pub mod entry;
mod group_log;
mod lag;
mod lease;
mod liveness;
pub mod log_store;
pub mod members;
pub mod raft_loop;
mod replica;
mod snapshot;
pub mod wire;

use std::fmt;

pub use lease::{BootTime, Leases};

/// Identifies a Raft group. All members of the group use the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl GroupId {
    /// The reserved id that carries node liveness messages. No group has it.
    pub const NODES: Self = Self(0);
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {}", self.0)
    }
}

/// A caller-chosen id that matches a proposal or a read to its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A committed log entry that is ready to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The entry's log index.
    pub index: u64,
    /// The commands that were proposed together (see [`entry::commands`]). Empty for a new leader's first entry.
    pub data: bytes::Bytes,
    /// The tickets of the commands, in order, if they were proposed on this node.
    pub tickets: Vec<Ticket>,
}

/// A decoded log entry, as passed to the state machine.
#[derive(Clone, Debug)]
pub struct Entry<'a> {
    /// The entry's log index.
    pub index: u64,
    /// The entry's commands, in order.
    pub commands: Vec<&'a [u8]>,
}

/// A replicated state machine: applies entries in order and reports how far its state is durable.
///
/// It runs on its own thread and owns its state. Entries are *staged*: the machine evaluates them and adds their
/// effects to a batch. The caller writes the batch, which may cover several machines, atomically. After an error the
/// caller discards the machine and calls [`RaftLoop::apply_failed`](raft_loop::RaftLoop::apply_failed).
pub trait StateMachine: Send {
    /// The result of one command.
    type Output: Send;
    /// A set of changes that is written atomically.
    type Batch;
    /// A fatal error that stops the machine.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Returns the index of the last staged entry.
    fn applied(&self) -> u64;

    /// Evaluates `entries`, which follow the last staged entry, and returns one result per command, in order.
    ///
    /// The effects depend only on the state and the entries, not on how the entries are split across calls. An error
    /// leaves `batch` unchanged.
    fn stage(&mut self, entries: &[Entry<'_>], batch: &mut Self::Batch) -> Result<Vec<Self::Output>, Self::Error>;

    /// Makes the staged changes visible to readers and watchers. Called after the batch is written.
    fn publish(&mut self);

    /// Returns the index up to which entries never need to be applied again, either after a crash or by another node.
    fn persisted(&self) -> Result<u64, Self::Error>;
}

/// A consensus failure on this node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The shared log failed, so this node can no longer guarantee durability.
    #[error("shared log: {0}")]
    Log(String),
    /// A file of the shared log is corrupt.
    #[error("shared log: {0}")]
    CorruptFile(#[from] log_store::shared::CorruptLogFile),
    /// A group's data in the shared log is inconsistent with itself or with the state machine.
    #[error("{group} is corrupt: {reason}")]
    Corrupt {
        /// The affected group.
        group: GroupId,
        /// A description of the inconsistency.
        reason: String,
    },
    /// raft-rs rejected a message or record that no healthy replica would produce.
    #[error("{group}: {source}")]
    Raft {
        /// The affected group.
        group: GroupId,
        /// The error from raft-rs.
        source: raft::Error,
    },
    /// This node has lost entries that it acknowledged. It must leave the cluster, because it may have lost votes too.
    #[error("the log of {group} ends at index {last}, but its leader knows that this node had index {acknowledged}")]
    LogLost {
        /// The affected group.
        group: GroupId,
        /// The last index in the local log.
        last: u64,
        /// An index that this node has acknowledged.
        acknowledged: u64,
    },
    /// The group is not open on this node.
    #[error("{0} is not on this node")]
    UnknownGroup(GroupId),
    /// The group was destroyed on this node and cannot be reopened.
    #[error("{0} was destroyed on this node")]
    Destroyed(GroupId),
}

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;
