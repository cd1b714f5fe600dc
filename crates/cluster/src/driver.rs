//! The decisions that a node takes around its [`RaftLoop`]: which requests a ready batch resolves, which thread
//! applies it, and when a group is created for a split, replaced by a repair snapshot or truncated.
//!
//! The server's Raft thread and the simulator both run this code. [`crate::apply`] is the state machines' side.

use std::collections::BTreeMap;

use galoo_consensus::{
    Committed, GroupId, Ticket, entry,
    log_store::GroupWrite,
    raft_loop::{Effects, RaftLoop},
};
use galoo_proto::{
    Keyspace,
    command::{Command, TransactionPart, command::Body},
    value::{Mutation, Precondition, mutation::Change},
};
use galoo_storage::{
    engine::Reader,
    shard::{Child, may_replace},
};
use prost::Message;

use crate::{META_GROUP, replicas::record_of};

/// Returns whether the writes of a ready batch contain anything to persist.
pub fn needs_log_write(writes: &[(GroupId, GroupWrite)]) -> bool {
    writes.iter().any(|(_, write)| {
        write.record.is_some() || write.hard_state.is_some() || !write.entries.is_empty() || write.truncate_to.is_some()
    })
}

/// The largest entry that the Raft thread applies itself.
const INLINE_BYTES_MAX: usize = 8 << 10;
/// The most players that such an entry changes: those of a trade.
const INLINE_PLAYERS_MAX: usize = 2;
/// The most cells that such an entry names for a player. Each may have to be read from the disk.
const INLINE_CELLS_MAX: usize = 16;

/// The work of a node besides the entries that have just been committed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pending {
    /// The number of proposals without a response, including those of the entries.
    pub proposals: usize,
    /// Whether other inputs wait for the log, or earlier entries for their apply thread.
    pub is_busy: bool,
    /// Whether the engine may delay a write.
    pub may_stall: bool,
}

/// Returns whether the Raft thread should apply committed entries itself, which saves waking an apply thread.
///
/// No group is ticked or replicated meanwhile. It therefore does so only for one small write of a client, on a node
/// that has nothing else to do.
pub fn should_apply_inline(committed: &[(GroupId, Vec<Committed>)], pending: Pending) -> bool {
    let [(group, entries)] = committed else { return false };
    let [entry] = entries.as_slice() else { return false };
    let is_idle = pending.proposals == 1 && entry.tickets.len() == 1 && !pending.is_busy && !pending.may_stall;
    is_idle
        && *group != GroupId(META_GROUP)
        && entry.data.len() <= INLINE_BYTES_MAX
        && entry::commands(&entry.data).is_some_and(|commands| commands.into_iter().all(is_quick_write))
}

/// Returns whether a command is a client's write that reads only a few cells, which it names.
fn is_quick_write(command: &[u8]) -> bool {
    let names_few_cells = |preconditions: &[Precondition], mutations: &[Mutation]| {
        // A precondition on the row may recount its cells, and these deletions visit each of them.
        let scans =
            |mutation: &Mutation| matches!(mutation.change, Some(Change::DeleteRow(_) | Change::DeleteFamily(_)));
        preconditions.len() + mutations.len() <= INLINE_CELLS_MAX
            && preconditions.iter().all(|precondition| !precondition.family.is_empty())
            && !mutations.iter().any(scans)
    };
    let is_quick = |parts: &[Option<TransactionPart>]| {
        let writes = || parts.iter().flatten().flat_map(|part| &part.writes);
        parts.iter().flatten().all(|part| part.alias_changes.is_empty())
            && (1..=INLINE_PLAYERS_MAX).contains(&writes().count())
            && writes().all(|write| names_few_cells(&write.preconditions, &write.mutations))
    };
    match Command::decode(command).ok().and_then(|command| command.body) {
        Some(Body::Append(_) | Body::AppendParts(_) | Body::AppendRecords(_)) => true,
        Some(Body::Mutate(mutate)) => names_few_cells(&mutate.preconditions, &mutate.mutations),
        Some(Body::PrepareTransaction(prepare)) => is_quick(&[prepare.part]),
        Some(Body::CommitTransaction(commit)) => {
            is_quick(&commit.colocated.into_iter().map(|other| other.part).chain([commit.part]).collect::<Vec<_>>())
        }
        _ => false,
    }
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

#[cfg(test)]
mod tests {
    use galoo_proto::{
        command::{CommitTransaction, MutatePlayer},
        value::PlayerWrite,
    };

    use super::*;

    fn committed(group: u64, body: Body) -> (GroupId, Vec<Committed>) {
        let command = Command { version: 11, hlc: 1, body: Some(body) }.encode_to_vec();
        let data = [&[1][..], &u32::try_from(command.len()).unwrap().to_le_bytes(), &command].concat().into();
        (GroupId(group), vec![Committed { index: 1, data, tickets: vec![Ticket(1)] }])
    }

    #[test]
    fn only_a_lone_small_client_write_is_applied_inline() {
        let idle = Pending { proposals: 1, ..Pending::default() };
        let mutate = || Body::Mutate(MutatePlayer::default());
        let commit = |writes| {
            let part = Some(TransactionPart { writes: vec![PlayerWrite::default(); writes], ..Default::default() });
            Body::CommitTransaction(CommitTransaction { part, ..Default::default() })
        };
        for body in [mutate(), commit(2), Body::Append(Default::default()), Body::AppendRecords(Default::default())] {
            assert!(should_apply_inline(&[committed(2, body)], idle));
        }

        let delete_row = Mutation { change: Some(Change::DeleteRow(0)), ..Default::default() };
        let slow = [
            MutatePlayer { player_id: "p".repeat(INLINE_BYTES_MAX), ..Default::default() },
            MutatePlayer { mutations: vec![delete_row], ..Default::default() },
            MutatePlayer { mutations: vec![Mutation::default(); INLINE_CELLS_MAX + 1], ..Default::default() },
            MutatePlayer { preconditions: vec![Precondition::default()], ..Default::default() },
        ];
        let others = [commit(3), Body::Split(Default::default()), Body::ResolveTransaction(Default::default())];
        for body in slow.map(Body::Mutate).into_iter().chain(others) {
            assert!(!should_apply_inline(&[committed(2, body)], idle));
        }
        assert!(!should_apply_inline(&[committed(META_GROUP, mutate())], idle));
        assert!(!should_apply_inline(&[committed(2, mutate()), committed(3, mutate())], idle));
        for pending in
            [Pending { proposals: 2, ..idle }, Pending { is_busy: true, ..idle }, Pending { may_stall: true, ..idle }]
        {
            assert!(!should_apply_inline(&[committed(2, mutate())], pending));
        }
    }
}
