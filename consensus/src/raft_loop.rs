//! All groups of a node, turn by turn. No clock, no thread, no disk, no network: the caller has them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use raft::eraftpb::{HardState, Message, MessageType};

use crate::{
    BootTime, Committed, Error, GroupId, Leases, Result, Ticket,
    liveness::{self, LivenessChange, NodeLiveness},
    log_store::{GroupRecord, GroupWrite, LogStore},
    members::Members,
    replica::{Replica, ReplicaEffects, WakeReason},
};
pub use crate::{
    replica::{LogTruncated, Rejection, Role},
    snapshot::{Limits, OfferRejected, SnapshotFetch, SnapshotOffer},
};

/// Questions for a vote that are kept for groups that are not here; beyond it the oldest goes, as if the network had lost it.
const EARLY_MAX: usize = 16;

/// Elections and heartbeats, in ticks, and the seed of all chance.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// A follower that hears nothing campaigns after `election_ticks` to twice as many.
    pub election_ticks: usize,
    /// A leader sends a heartbeat every so many ticks.
    pub heartbeat_ticks: usize,
    /// Draws election timeouts.
    pub seed: u64,
    /// Another number, far from all before, whenever the node's process starts: others learn by it that it did.
    pub epoch: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { election_ticks: 10, heartbeat_ticks: 2, seed: 0, epoch: 0 }
    }
}

impl Timing {
    /// A function of seed, group, node and term alone.
    pub(crate) fn election_timeout(&self, group: GroupId, node: u64, term: u64) -> usize {
        let mut state = self.seed ^ group.0.rotate_left(17) ^ node.rotate_left(31) ^ term.rotate_left(47);
        let spread = self.election_ticks as u64;
        self.election_ticks + usize::try_from(splitmix64(&mut state) % spread).unwrap_or(0)
    }
}

/// The next number of a sequence (Steele et al. 2014).
pub(crate) fn splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// First half of a turn.
#[derive(Default)]
pub struct ReadyBatch {
    /// Messages that may go out before anything is written: to node, of group.
    pub messages: Vec<(GroupId, Message)>,
    /// Reads that may be served now: what they must see is committed.
    pub reads: Vec<Read>,
    /// Entries that may be applied at once, in order, by group: an earlier turn has written them here.
    pub committed: Vec<(GroupId, Vec<Committed>)>,
    /// What to write, with one sync, before [`RaftLoop::written`].
    pub writes: Vec<(GroupId, GroupWrite)>,
}

impl ReadyBatch {
    /// Whether nobody had work.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.writes.is_empty()
    }
}

/// A read that sees everything that was acknowledged before it was asked for, once its group has applied an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The group that is read.
    pub group: GroupId,
    /// What the caller named it.
    pub ticket: Ticket,
    /// The index that must be applied before.
    pub index: u64,
    /// How the leader knew that it is the leader.
    pub grant: ReadAuthority,
}

/// How a leader knows that nobody has taken its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAuthority {
    /// By itself: a majority has promised to stay with it for a while.
    Lease,
    /// A majority answered that it leads still.
    Quorum,
}

/// Second half of a turn.
#[derive(Default)]
pub struct Effects {
    /// Messages that had to wait for the write.
    pub messages: Vec<(GroupId, Message)>,
    /// Entries to apply behind those of [`ReadyBatch::committed`], in order, by group.
    pub committed: Vec<(GroupId, Vec<Committed>)>,
    /// Reads whose leader is another now: to be asked for again.
    pub reads_lost: Vec<Ticket>,
    /// Proposals that were never and will never be applied.
    pub lost: Vec<Ticket>,
    /// Proposals of which this node does not learn whether they are applied.
    pub unknown: Vec<Ticket>,
    /// Members whose role changed.
    pub roles: Vec<(GroupId, Role)>,
    /// A follower (the second) needs a snapshot, and none is offered: freeze the state and [`RaftLoop::offer`] it. Comes
    /// again and again until then.
    pub snapshots_wanted: Vec<(GroupId, u64)>,
    /// Offers that ended: what was frozen for them can go. A group that is destroyed or opened anew tells none.
    pub released: Vec<(GroupId, SnapshotOffer)>,
    /// A state that this node's member needs: pull it, then [`RaftLoop::install`] or [`RaftLoop::abandon`].
    pub fetch: Vec<(GroupId, SnapshotFetch)>,
    /// The group's state is the one at this place (the second) with this index applied (the third): swap the state
    /// machine before anything of `committed` is applied. What was at the old place can go.
    pub installed: Vec<(GroupId, u64, u64)>,
    /// Places whose state is not needed any more, although [`RaftLoop::install`] was asked: it can go.
    pub discarded: Vec<(GroupId, u64)>,
}

/// All groups of a node.
pub struct RaftLoop {
    node: u64,
    log: Arc<dyn LogStore>,
    timing: Timing,
    limits: Limits,
    replicas: BTreeMap<GroupId, Replica>,
    destroyed: BTreeSet<GroupId>,
    /// Groups that something was done to since their last turn, some more than once: no other has work.
    busy: Vec<GroupId>,
    /// Groups that time passes for: the others sleep.
    awake: BTreeSet<GroupId>,
    /// Questions for a vote whose group is not here: nodes make a new one moments apart, and the first asks at once.
    early: VecDeque<(GroupId, Message)>,
    nodes: NodeLiveness,
    leases: Leases,
    /// When the last turn began.
    clock: BootTime,
    turning: Vec<(GroupId, ReplicaEffects)>,
}

impl RaftLoop {
    /// Takes the node's log. Groups are opened one by one.
    pub fn new(node: u64, log: Arc<dyn LogStore>, timing: Timing) -> Result<Self> {
        let destroyed =
            log.groups()?.into_iter().filter(|(_, record)| record.destroyed).map(|(group, _)| group).collect();
        let (limits, replicas, busy, awake, early, leases, clock, turning) = Default::default();
        let nodes = NodeLiveness::new(node, &timing);
        Ok(Self { node, log, timing, limits, replicas, destroyed, busy, awake, early, nodes, leases, clock, turning })
    }

    /// Sets limits other than the default for the groups that are opened from here on.
    pub fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Makes a group on this node, durably, unless it exists; then opens it.
    ///
    /// `record` says who votes and where the state is; an existing group keeps its own. `applied` is what its state
    /// machine has applied durably.
    ///
    /// # Errors
    /// [`Error::Destroyed`] for a group that was removed here: it never comes back, but may be joined again.
    pub fn open(&mut self, group: GroupId, record: GroupRecord, applied: u64) -> Result<()> {
        if self.destroyed.contains(&group) {
            return Err(Error::Destroyed(group));
        }
        if self.replicas.contains_key(&group) {
            return Ok(());
        }
        let record = match self.log.record(group)? {
            Some(record) => record,
            None => {
                let write = GroupWrite { record: Some(record.clone()), ..Default::default() };
                self.log.write(&[(group, write)])?;
                record
            }
        };
        let replica = Replica::open(self.node, group, record, self.log.clone(), applied, self.timing, self.limits)?;
        self.replicas.insert(group, replica);
        self.busy.push(group);
        let asked = self.early.iter().rposition(|(of, _)| *of == group).and_then(|last| self.early.remove(last));
        asked.map_or(Ok(()), |(_, message)| self.step(group, message))
    }

    /// Joins a group that exists elsewhere, with an empty state at `keyspace`: waits for its leader, and for a snapshot. One that is
    /// open already stays.
    pub fn join(&mut self, group: GroupId, keyspace: u64) -> Result<()> {
        if self.destroyed.remove(&group) {
            let incarnations = self.log.record(group)?.unwrap_or_default().incarnations;
            let record = GroupRecord { keyspace, incarnations, ..Default::default() };
            self.log.write(&[(group, GroupWrite { record: Some(record), ..Default::default() })])?;
        }
        self.open(group, GroupRecord { keyspace, ..Default::default() }, 0)
    }

    /// A group to which something is done.
    fn replica(&mut self, group: GroupId) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&group)?;
        replica.clock = self.clock;
        replica.renew_lease(&self.nodes);
        self.busy.push(group);
        Some(replica)
    }

    /// Ends a member on this node. Others must not count on it that it sleeps.
    fn close(&mut self, group: GroupId) -> Option<(GroupRecord, Vec<Ticket>)> {
        let replica = self.replicas.remove(&group)?;
        self.leases.set(group, None);
        if replica.is_hibernating() {
            self.nodes.forget();
        }
        Some(replica.close())
    }

    /// Removes a group from this node; the tombstone is durable on return. Returns the proposals of which this node does not
    /// learn whether they are applied.
    pub fn destroy(&mut self, group: GroupId) -> Result<Vec<Ticket>> {
        let tickets = self.close(group).map(|(_, tickets)| tickets);
        self.destroyed.insert(group);
        let known = self.log.record(group)?.unwrap_or_default();
        let record = GroupRecord { destroyed: true, incarnations: known.incarnations + 1, ..known };
        // Should it ever join again, it votes once in a term, and a leader of this one goes on.
        let hard_state = self.log.hard_state(group)?.map(|known| HardState { commit: 0, ..known });
        self.log
            .write(&[(group, GroupWrite { record: Some(record), hard_state, clear: true, ..Default::default() })])?;
        Ok(tickets.unwrap_or_default())
    }

    /// A tick of time, for every group that does not sleep.
    pub fn tick(&mut self) {
        self.awake.retain(|group| {
            let Some(replica) = self.replicas.get_mut(group) else { return false };
            replica.clock = self.clock;
            replica.tick(&mut self.nodes);
            replica.try_install();
            if replica.has_work() {
                self.busy.push(*group);
            }
            !replica.is_hibernating()
        });
        for node in self.nodes.tick() {
            self.wake_under(node);
        }
    }

    /// Whether a group sleeps, as far as this node's member knows: nothing happens in it, and nothing is sent for it.
    pub fn is_hibernating(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(Replica::is_hibernating)
    }

    /// Wakes the members whose leader is on a node that is silent, or has started anew.
    fn wake_under(&mut self, node: u64) {
        let promise = self.nodes.promise(node);
        for (group, replica) in &mut self.replicas {
            if replica.hibernating_leader() == Some(node) {
                replica.clock = self.clock;
                replica.wake(promise);
                self.busy.push(*group);
            }
        }
        self.nodes.withdraw(node);
    }

    /// Wakes what sleeps together with a node that may not know it any more.
    fn meet(&mut self, node: u64, fate: LivenessChange) {
        if fate == LivenessChange::Unchanged {
            return;
        }
        self.wake_under(node);
        for (group, replica) in &mut self.replicas {
            if replica.leads_hibernating(node) {
                replica.clock = self.clock;
                replica.note_activity();
                self.busy.push(*group);
            }
        }
    }

    /// Takes a message of a peer. One for a group that is not here is dropped, but for a first question for a vote.
    pub fn step(&mut self, group: GroupId, message: Message) -> Result<()> {
        if group == GroupId::NODES {
            let fate = self.nodes.hear(&message);
            self.meet(message.from, fate);
            return Ok(());
        }
        if liveness::is_hibernation_message(&message) {
            let fate = self.nodes.meet(message.from, message.log_term);
            self.meet(message.from, fate);
        }
        let Some(replica) = self.replica(group) else {
            if message.get_msg_type() == MessageType::MsgRequestPreVote {
                self.early.push_back((group, message));
                self.early.drain(..self.early.len().saturating_sub(EARLY_MAX));
            }
            return Ok(());
        };
        let note_activity = replica.wake_reason(&message);
        if note_activity == WakeReason::Dropped {
            return Ok(());
        }
        if note_activity == WakeReason::Taken {
            return replica.step(message);
        }
        self.wake(group, note_activity);
        self.replica(group).map_or(Ok(()), |replica| replica.step(message))
    }

    /// Wakes a member to which somebody speaks who does not sleep.
    fn wake(&mut self, group: GroupId, by: WakeReason) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        let Some(leader) = replica.hibernating_leader() else { return replica.note_activity() };
        replica.wake(self.nodes.promise(leader));
        if by == WakeReason::Other {
            self.nodes.withdraw(leader);
        }
    }

    /// Proposes a command; the ticket comes back with its entry, or among the lost.
    ///
    /// What a group is asked for between two turns becomes one entry.
    pub fn propose(&mut self, group: GroupId, ticket: Ticket, data: &[u8]) -> Result<(), Rejection> {
        self.replica(group).ok_or(Rejection::NotLeader { leader: 0 })?.propose(ticket, data)
    }

    /// The leases of the groups that are led here: most reads need nothing else.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Asks for a linearizable read; the ticket comes back with the index that must be applied first: with the next turn while the
    /// leader has a lease, or else when a majority has answered.
    ///
    /// With the leadership it is lost, and comes back among [`Effects::reads_lost`]; a leader that reaches nobody finds that out
    /// late, so that the caller has a deadline.
    pub fn read(&mut self, group: GroupId, ticket: Ticket) -> Result<(), Rejection> {
        self.replica(group).ok_or(Rejection::NotLeader { leader: 0 })?.read(ticket)
    }

    /// Has a group's leader, if it is here, work towards these members, tick by tick, until it is told otherwise or leads in
    /// another term than this one. Nodes that are new [join](Self::join) it.
    ///
    /// Whoever says so must know what was wanted when the term began, or later: a leader that goes by less would undo what the
    /// one before it has done.
    pub fn want(&mut self, group: GroupId, term: u64, members: &Members) {
        if let Some(replica) = self.replica(group) {
            replica.want(term, members.clone());
        }
    }

    /// The members of a group, as far as this node has heard.
    pub fn members(&self, group: GroupId) -> Option<&Members> {
        self.replicas.get(&group).map(Replica::members)
    }

    /// The members of a group that is led here and [wants](Self::want) no others, once a majority of them knows who they are. Whoever
    /// was one before can go then, whatever becomes of this node.
    pub fn converged_members(&self, group: GroupId) -> Option<&Members> {
        self.replicas.get(&group).and_then(Replica::converged_members)
    }

    /// Has this node's member of a group campaign at once, and for a second whenever nobody leads: the others may not have the group
    /// yet.
    pub fn campaign(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.campaign_fast();
        }
    }

    /// Asks a group's leader, if it is here, to hand over to another node.
    pub fn transfer_leader(&mut self, group: GroupId, to: u64) {
        if let Some(replica) = self.replica(group) {
            replica.transfer_leader(to);
        }
    }

    /// Tells that a message of a group did not reach a node: its leader sends the same entries again once that answers.
    pub fn report_unreachable(&mut self, group: GroupId, node: u64) {
        if let Some(replica) = self.replica(group) {
            replica.report_unreachable(node);
        }
    }

    /// Tells that a group's state machine has applied up to `index`.
    pub fn applied(&mut self, group: GroupId, index: u64) {
        if let Some(replica) = self.replica(group) {
            replica.applied(index);
        }
    }

    /// Lets a group's log go at or below `persisted`, if that is at least `entries_min` entries; written with the next turn.
    ///
    /// What a voter still needs stays, if it is not further behind than [`Limits`] say, and what lies above an offer.
    pub fn truncate_log(&mut self, group: GroupId, persisted: u64, entries_min: u64) -> Result<()> {
        let Some(replica) = self.replicas.get_mut(&group) else { return Ok(()) };
        replica.truncate_log(persisted, entries_min)?;
        // All groups are asked to, again and again: most have nothing to cut.
        if replica.has_work() {
            self.busy.push(group);
        }
        Ok(())
    }

    /// The node whose groups they are.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Where the state of a group is.
    pub fn keyspace(&self, group: GroupId) -> Option<u64> {
        self.replicas.get(&group).map(Replica::keyspace)
    }

    /// Offers a frozen state to the followers that need one; it takes the place of an offer that stands.
    ///
    /// The state stays frozen until the offer comes back among [`Effects::released`].
    ///
    /// # Errors
    /// [`OfferRejected`] when the group is not led here or the log was cut above the offer: what was frozen can go.
    pub fn offer(&mut self, group: GroupId, offer: SnapshotOffer) -> Result<(), OfferRejected> {
        self.replica(group).ok_or(OfferRejected)?.offer(offer)
    }

    /// Tells that somebody pulls from what a group offers: it is not given up for being idle.
    pub fn renew(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.renew();
        }
    }

    /// Ends a group's offer. Who waits for it is asked again what it needs.
    pub fn withdraw(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.withdraw();
        }
    }

    /// Tells that the state of [`Effects::fetch`] with this index is durable at a place of its own.
    ///
    /// The place comes back among [`Effects::installed`], once the switch to it is durable, or [`Effects::discarded`].
    pub fn install(&mut self, group: GroupId, index: u64, keyspace: u64) -> Result<()> {
        self.replica(group).ok_or(Error::UnknownGroup(group))?.install(index, keyspace);
        Ok(())
    }

    /// Tells that the state of [`Effects::fetch`] could not be pulled. It is asked for again if it is still needed.
    pub fn abandon(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.abandon();
        }
    }

    /// Keeps what is behind `index` in a group's log, or lets it go again: a state with it applied is on its way, to take the
    /// place of the one here.
    pub fn keep_from(&mut self, group: GroupId, index: Option<u64>) {
        if let Some(replica) = self.replica(group) {
            replica.kept_from = index;
        }
    }

    /// Puts the state at `keyspace`, which has `index` applied and is durable, in the place of the one here, durably; it may be
    /// older or newer. To be called between two turns.
    ///
    /// The member rests until [`RaftLoop::open`] with `index`; it then hands out again what comes behind. Returns the
    /// proposals of which this node does not learn whether they are applied, or `None` while the index is not committed here
    /// or a snapshot is on its way: nothing is done then. An offer ends without being told.
    ///
    /// # Errors
    /// [`LogTruncated`], when the log does not lead on from there any more.
    pub fn relocate(
        &mut self,
        group: GroupId,
        index: u64,
        keyspace: u64,
    ) -> Result<Result<Option<Vec<Ticket>>, LogTruncated>> {
        assert!(self.turning.is_empty(), "INV-C1: {group} relocated while a ready batch is being written");
        let replica = self.replicas.get(&group).ok_or(Error::UnknownGroup(group))?;
        match replica.leads_on_from(index) {
            Err(cut) => return Ok(Err(cut)),
            Ok(false) => return Ok(Ok(None)),
            Ok(true) => {}
        }
        let (record, tickets) = self.close(group).ok_or(Error::UnknownGroup(group))?;
        let record = GroupRecord { keyspace, ..record };
        self.log.write(&[(group, GroupWrite { record: Some(record), ..Default::default() })])?;
        Ok(Ok(Some(tickets)))
    }

    /// The role of this node's member of a group.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        self.replicas.get(&group).map(Replica::role)
    }

    /// Whether something was done to a group since its last turn. A turn is due then, and after a tick or a message.
    pub fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Gathers the first half of all groups' turns. Empty when nobody has work.
    ///
    /// `now` is what the clock says after everything was handed in that this turn takes: leases go by it.
    pub fn ready_batch(&mut self, now: BootTime) -> ReadyBatch {
        assert!(self.turning.is_empty(), "INV-C1: ready batch started before the previous one was written");
        self.clock = now;
        let mut ready_batch = ReadyBatch::default();
        self.busy.sort_unstable();
        self.busy.dedup();
        for group in self.busy.drain(..) {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            replica.clock = now;
            replica.try_install();
            if replica.has_work() {
                let (messages, write, mut first) = replica.ready_batch();
                ready_batch.messages.extend(messages.into_iter().map(|message| (group, message)));
                let read = |(ticket, index, grant)| Read { group, ticket, index, grant };
                ready_batch.reads.extend(std::mem::take(&mut first.reads).into_iter().map(read));
                // New members, or a new place, are durable before anything behind them is applied.
                if write.record.is_none() && !first.committed.is_empty() {
                    ready_batch.committed.push((group, std::mem::take(&mut first.committed)));
                }
                ready_batch.writes.push((group, write));
                self.turning.push((group, first));
            }
            replica.show_lease(&self.leases);
            if replica.is_hibernating() {
                self.awake.remove(&group);
            } else {
                self.awake.insert(group);
            }
        }
        let word = self.nodes.ready_batch(now).into_iter().map(|message| (GroupId::NODES, message));
        self.nodes.sign(&mut ready_batch.messages);
        ready_batch.messages.extend(word);
        ready_batch
    }

    /// Ends the turn: its writes are durable.
    pub fn written(&mut self) -> Effects {
        let (mut effects, leases) = (Effects::default(), self.leases.clone());
        for (group, first) in std::mem::take(&mut self.turning) {
            let Some(replica) = self.replica(group) else { continue };
            let written = replica.written(first);
            replica.show_lease(&leases);
            effects.messages.extend(written.messages.into_iter().map(|message| (group, message)));
            effects.reads_lost.extend(written.reads_lost);
            effects.lost.extend(written.lost);
            effects.unknown.extend(written.unknown);
            effects.snapshots_wanted.extend(written.wanted.into_iter().map(|to| (group, to)));
            effects.released.extend(written.released.into_iter().map(|offer| (group, offer)));
            effects.fetch.extend(written.fetch.map(|fetch| (group, fetch)));
            effects.installed.extend(written.installed.map(|(keyspace, index)| (group, keyspace, index)));
            effects.discarded.extend(written.discarded.into_iter().map(|keyspace| (group, keyspace)));
            effects.roles.extend(written.role.map(|role| (group, role)));
            if !written.committed.is_empty() {
                effects.committed.push((group, written.committed));
            }
        }
        self.nodes.sign(&mut effects.messages);
        effects
    }
}

#[cfg(test)]
mod tests;
