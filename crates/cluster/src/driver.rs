//! The decisions that a node takes around its [`RaftLoop`]: which requests a ready batch resolves, and when a group is
//! created for a split, replaced by a repair snapshot or truncated.
//!
//! The server's Raft thread and the simulator both run this code. [`crate::apply`] is the state machines' side.

use std::collections::BTreeMap;

use galoo_consensus::{
    Committed, GroupId, Ticket,
    log_store::GroupWrite,
    raft_loop::{Effects, RaftLoop},
};
use galoo_proto::Keyspace;
use galoo_storage::{
    engine::Reader,
    shard::{Child, may_replace},
};

use crate::{META_GROUP, replicas::record_of};

/// Returns whether the writes of a ready batch contain anything to persist.
pub fn needs_log_write(writes: &[(GroupId, GroupWrite)]) -> bool {
    writes.iter().any(|(_, write)| {
        write.record.is_some() || write.hard_state.is_some() || !write.entries.is_empty() || write.truncate_to.is_some()
    })
}

/// Removes and returns the pending proposal of each command of a committed entry, in order.
pub fn take_proposals<P>(entry: &Committed, proposals: &mut BTreeMap<Ticket, P>) -> Vec<Option<P>> {
    entry.tickets.iter().map(|ticket| proposals.remove(ticket)).collect()
}

/// The pending requests that a ready batch has ended without a result.
pub struct FailedRequests<P, R> {
    /// Proposals that definitely failed. They can be retried.
    pub lost: Vec<P>,
    /// Proposals that may or may not take effect.
    pub unknown: Vec<P>,
    /// Reads that can be retried.
    pub reads: Vec<R>,
}

/// Removes and returns the pending proposals and reads that `effects` reports as failed.
pub fn take_failed<P, R>(
    effects: &Effects,
    proposals: &mut BTreeMap<Ticket, P>,
    reads: &mut BTreeMap<Ticket, R>,
) -> FailedRequests<P, R> {
    FailedRequests {
        lost: effects.lost.iter().filter_map(|ticket| proposals.remove(ticket)).collect(),
        unknown: effects.unknown.iter().filter_map(|ticket| proposals.remove(ticket)).collect(),
        reads: effects.reads_lost.iter().filter_map(|ticket| reads.remove(ticket)).collect(),
    }
}

/// The result of [`open_child`].
#[derive(Debug)]
pub enum ChildOutcome {
    /// The group is open. Pass its state machine to [`Applier::open`](crate::apply::Applier::open).
    Opened,
    /// The group was already open in the child's keyspace.
    AlreadyOpen,
    /// This node does not need the child's keyspace. Delete it.
    Unneeded,
    /// The group could not be opened, for example because its replica was removed. Undo `register`, and delete the
    /// child's keyspace.
    Rejected(galoo_consensus::Error),
}

/// Creates the group of a split's child, whose durable state has applied `applied`, unless the group already exists.
///
/// `register` is called just before the group is opened. The leader of `parent_group` campaigns in the new group.
pub fn open_child(
    raft: &mut RaftLoop,
    parent_group: GroupId,
    child: &Child,
    applied: u64,
    register: impl FnOnce(),
) -> ChildOutcome {
    let (group, record) = (GroupId(child.shard.0), record_of(child));
    match raft.keyspace(group) {
        Some(keyspace) if keyspace == child.keyspace.0 => return ChildOutcome::AlreadyOpen,
        None if record.members.contains(raft.node()) => {}
        // This node is not a member, or it replayed the split after an older snapshot replaced the parent's state.
        _ => return ChildOutcome::Unneeded,
    }
    register();
    if let Err(error) = raft.open(group, record, applied) {
        return ChildOutcome::Rejected(error);
    }
    if raft.role(parent_group).is_some_and(|role| role.leads) {
        raft.campaign(group);
    }
    ChildOutcome::Opened
}

/// The result of [`relocate`].
#[derive(Debug)]
pub enum Relocation {
    /// The log refers to the new state, and the replica is closed. The proposals with these tickets have an unknown
    /// outcome. Call [`Applier::install`](crate::apply::Applier::install), then [`RaftLoop::open`].
    Done(Vec<Ticket>),
    /// The replacement is not possible yet. Retry with the same snapshot.
    NotYet,
    /// This snapshot can never replace the state, for the given reason.
    Never(String),
}

/// Replaces a group's state with the durable repair snapshot in `keyspace`, which has applied `index`.
///
/// # Errors
/// The log write failed.
pub fn relocate(
    raft: &mut RaftLoop,
    engine: &dyn Reader,
    group: GroupId,
    index: u64,
    keyspace: Keyspace,
) -> galoo_consensus::Result<Relocation> {
    let Some(here) = raft.keyspace(group) else {
        return Ok(Relocation::Never("the group is not on this node".to_owned()));
    };
    if group != GroupId(META_GROUP) {
        match may_replace(engine, keyspace, Keyspace(here)) {
            Ok(true) => {}
            Ok(false) => {
                let reason = "a shard has joined the group since the snapshot, or this shard is being merged";
                return Ok(Relocation::Never(reason.to_owned()));
            }
            Err(failure) => return Ok(Relocation::Never(failure.to_string())),
        }
    }
    Ok(match raft.relocate(group, index, keyspace.0)? {
        Ok(Some(unknown)) => Relocation::Done(unknown),
        Ok(None) => Relocation::NotYet,
        Err(truncated) => Relocation::Never(truncated.to_string()),
    })
}

/// Truncates a group's log up to `persisted`, the last durable index of the state in `keyspace`.
///
/// Does nothing if fewer than `entries_min` entries would be removed, or if the group has left `keyspace`: its new
/// state may have a lower durable index.
///
/// # Errors
/// The log cannot be read.
pub fn truncate_log(
    raft: &mut RaftLoop,
    group: GroupId,
    keyspace: Keyspace,
    persisted: u64,
    entries_min: u64,
) -> galoo_consensus::Result<()> {
    if raft.keyspace(group) == Some(keyspace.0) { raft.truncate_log(group, persisted, entries_min) } else { Ok(()) }
}
