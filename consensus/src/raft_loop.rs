//! The Raft loop: drives all groups of a node, one ready batch at a time. The caller owns the clock, the threads, the
//! disk and the network.

mod holds;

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
    replica::{
        DISTANT_HOLD_MS_MAX, HOLD_MS_MAX, HoldRefused, HoldRequest, Lag, LogTruncated, Mark, Progress, Rejection, Role,
    },
    snapshot::{Limits, OfferRejected, SnapshotFetch, SnapshotOffer},
};

/// The most pre-vote requests buffered for groups that are not open here. Beyond it the oldest is dropped, like a lost
/// message.
const EARLY_PRE_VOTES_MAX: usize = 16;

/// Election and heartbeat timing, the random seed and the node epoch.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// A follower campaigns after between `election_ticks` and twice as many ticks without a leader message. Default:
    /// 10.
    pub election_ticks: usize,
    /// The number of ticks between a leader's heartbeats. Default: 2.
    pub heartbeat_ticks: usize,
    /// The seed for randomized election timeouts.
    pub seed: u64,
    /// The initial node epoch. It must be far from all earlier values on each process start, so that peers detect the
    /// restart.
    pub epoch: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { election_ticks: 10, heartbeat_ticks: 2, seed: 0, epoch: 0 }
    }
}

impl Timing {
    /// Returns a randomized election timeout in ticks, determined only by the seed, group, node and term.
    pub(crate) fn election_timeout(&self, group: GroupId, node: u64, term: u64) -> usize {
        let mut state = self.seed ^ group.0.rotate_left(17) ^ node.rotate_left(31) ^ term.rotate_left(47);
        let spread = self.election_ticks as u64;
        self.election_ticks + usize::try_from(splitmix64(&mut state) % spread).unwrap_or(0)
    }
}

/// Returns the next number of the `SplitMix64` generator (Steele et al. 2014).
pub(crate) fn splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The first half of a ready batch: the log writes, and the work that need not wait for them.
#[derive(Default)]
pub struct ReadyBatch {
    /// Messages that may be sent before the write, each with its group.
    pub messages: Vec<(GroupId, Message)>,
    /// Reads whose read index is confirmed.
    pub reads: Vec<Read>,
    /// Entries that may be applied immediately, by group and in order. An earlier batch has made them durable here.
    pub committed: Vec<(GroupId, Vec<Committed>)>,
    /// The writes to persist, with one sync, before calling [`RaftLoop::written`].
    pub writes: Vec<(GroupId, GroupWrite)>,
}

impl ReadyBatch {
    /// Returns whether the batch has no messages and no writes.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.writes.is_empty()
    }
}

/// A confirmed read. Once its group has applied `index`, it sees every write acknowledged before the read arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The group to read.
    pub group: GroupId,
    /// The caller's ticket for the read.
    pub ticket: Ticket,
    /// The index that must be applied before the read is served.
    pub index: u64,
    /// How the leader confirmed its leadership.
    pub grant: ReadAuthority,
}

/// The way in which a leader confirmed its leadership for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAuthority {
    /// The leader holds a valid lease.
    Lease,
    /// A quorum acknowledged a heartbeat sent for the read (Raft's read index protocol).
    Quorum,
}

/// The second half of a ready batch: the work that had to wait for the log write.
#[derive(Default)]
pub struct Effects {
    /// Messages that may be sent now that the write is durable.
    pub messages: Vec<(GroupId, Message)>,
    /// Entries to apply after those of [`ReadyBatch::committed`], by group and in order.
    pub committed: Vec<(GroupId, Vec<Committed>)>,
    /// Reads that failed because this node lost leadership. The caller should retry them.
    pub reads_lost: Vec<Ticket>,
    /// Proposals that definitely failed: they will never be applied.
    pub lost: Vec<Ticket>,
    /// Proposals whose outcome this node cannot determine.
    pub unknown: Vec<Ticket>,
    /// Replicas whose role changed.
    pub roles: Vec<(GroupId, Role)>,
    /// `(group, follower)` pairs for which a snapshot is needed but none is offered. The caller should export one and
    /// call [`RaftLoop::offer`]. The request repeats until then.
    pub snapshots_wanted: Vec<(GroupId, u64)>,
    /// Offers that have ended, whose snapshots the caller can release. The offer of a group that is destroyed or
    /// reopened ends without being reported.
    pub released: Vec<(GroupId, SnapshotOffer)>,
    /// Snapshots that local replicas need. Fetch each one, then call [`RaftLoop::install`] or
    /// [`RaftLoop::abandon_fetch`].
    pub fetch: Vec<(GroupId, SnapshotFetch)>,
    /// Installed snapshots, as `(group, keyspace, applied index)`. The caller must switch the state machine to the
    /// keyspace before applying `committed`, and can then delete the old keyspace.
    pub installed: Vec<(GroupId, u64, u64)>,
    /// Keyspaces that were passed to [`RaftLoop::install`] but are not needed. The caller can delete them.
    pub discarded: Vec<(GroupId, u64)>,
}

/// Drives all Raft groups of a node.
pub struct RaftLoop {
    node: u64,
    log: Arc<dyn LogStore>,
    timing: Timing,
    limits: Limits,
    replicas: BTreeMap<GroupId, Replica>,
    destroyed: BTreeSet<GroupId>,
    /// Whether the caller has barred this node from leading.
    is_barred: bool,
    /// Groups whose state machine has failed.
    failed: BTreeSet<GroupId>,
    /// Groups touched since their last ready batch, possibly with duplicates. No other group has work.
    busy: Vec<GroupId>,
    /// Groups that receive ticks. All others hibernate.
    awake: BTreeSet<GroupId>,
    /// Groups that may be under a hold.
    marked: BTreeSet<GroupId>,
    /// Pre-vote requests for groups that are not open yet. Nodes create a new group moments apart, and the first one
    /// campaigns immediately.
    early_pre_votes: VecDeque<(GroupId, Message)>,
    nodes: NodeLiveness,
    leases: Leases,
    /// The start time of the last ready batch.
    clock: BootTime,
    /// The effects of each replica in the ready batch that is being written. Empty between batches.
    in_progress: Vec<(GroupId, ReplicaEffects)>,
}

impl RaftLoop {
    /// Creates a loop over the node's log. The caller then opens each group with [`RaftLoop::open`].
    pub fn new(node: u64, log: Arc<dyn LogStore>, timing: Timing) -> Result<Self> {
        let destroyed =
            log.groups()?.into_iter().filter(|(_, record)| record.destroyed).map(|(group, _)| group).collect();
        Ok(Self {
            node,
            log,
            timing,
            limits: Limits::default(),
            replicas: BTreeMap::new(),
            destroyed,
            is_barred: false,
            failed: BTreeSet::new(),
            busy: Vec::new(),
            awake: BTreeSet::new(),
            marked: BTreeSet::new(),
            early_pre_votes: VecDeque::new(),
            nodes: NodeLiveness::new(node, &timing),
            leases: Leases::default(),
            clock: BootTime::default(),
            in_progress: Vec::new(),
        })
    }

    /// Overrides the default limits for groups that are opened afterwards.
    pub fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Opens a group, first creating it durably if it does not exist on this node.
    ///
    /// `record` gives the membership and keyspace of a new group. An existing group keeps its stored record. `applied`
    /// is the index that the state machine has applied durably.
    ///
    /// # Errors
    /// [`Error::Destroyed`] if the group was removed from this node. Only [`RaftLoop::join`] can add it again.
    pub fn open(&mut self, group: GroupId, record: GroupRecord, applied: u64) -> Result<()> {
        if self.destroyed.contains(&group) {
            return Err(Error::Destroyed(group));
        }
        if self.replicas.contains_key(&group) {
            return Ok(());
        }

        // The record is written on its own, because it must be durable before any other data of the group.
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
        self.restrict(group);

        // Replay only the newest buffered pre-vote, so that a new group need not wait for another campaign.
        let pre_vote = self
            .early_pre_votes
            .iter()
            .rposition(|(of, _)| *of == group)
            .and_then(|last| self.early_pre_votes.remove(last));
        pre_vote.map_or(Ok(()), |(_, message)| self.step(group, message))
    }

    /// Joins an existing group with an empty state in `keyspace`. The new replica waits for a snapshot from the leader.
    /// Does nothing if the group is already open.
    pub fn join(&mut self, group: GroupId, keyspace: u64) -> Result<()> {
        if self.destroyed.remove(&group) {
            // Replace the tombstone, but keep its count: the leader uses it to tell this replica from the removed one.
            let incarnations = self.log.record(group)?.unwrap_or_default().incarnations;
            let record = GroupRecord { keyspace, incarnations, ..Default::default() };
            self.log.write(&[(group, GroupWrite { record: Some(record), ..Default::default() })])?;
        }

        self.open(group, GroupRecord { keyspace, ..Default::default() }, 0)
    }

    /// Returns a group's replica for modification: updates its clock and lease, and marks it busy.
    fn replica(&mut self, group: GroupId) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&group)?;
        replica.clock = self.clock;
        replica.renew_lease(&self.nodes);
        self.busy.push(group);
        Some(replica)
    }

    /// Closes a replica. If it was hibernating, starts a new node epoch so that peers stop relying on that.
    fn close(&mut self, group: GroupId) -> Option<(GroupRecord, Vec<Ticket>)> {
        let replica = self.replicas.remove(&group)?;
        self.leases.set(group, None);
        if replica.is_hibernating() {
            self.nodes.start_new_epoch();
        }
        Some(replica.close())
    }

    /// Removes a group from this node and writes a durable tombstone. Returns the proposals whose outcome is unknown.
    pub fn destroy(&mut self, group: GroupId) -> Result<Vec<Ticket>> {
        let tickets = self.close(group).map(|(_, tickets)| tickets);
        self.destroyed.insert(group);
        self.failed.remove(&group);

        let stored = self.log.record(group)?.unwrap_or_default();
        let record = GroupRecord { destroyed: true, incarnations: stored.incarnations + 1, ..stored };
        // Keep the term and vote. If the node rejoins, it must not vote twice in a term or disrupt the current leader.
        let hard_state = self.log.hard_state(group)?.map(|stored| HardState { commit: 0, ..stored });
        self.log
            .write(&[(group, GroupWrite { record: Some(record), hard_state, clear: true, ..Default::default() })])?;
        Ok(tickets.unwrap_or_default())
    }

    /// Advances time by one tick for every group that is not hibernating.
    pub fn tick(&mut self) {
        // A group that was closed or has begun to hibernate leaves the set.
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

        // Hibernating followers have no election timer, so node liveness detects a dead leader for them.
        for node in self.nodes.tick() {
            self.wake_followers_of(node);
        }
    }

    /// Returns whether this node's replica of `group` is hibernating.
    pub fn is_hibernating(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(Replica::is_hibernating)
    }

    /// Wakes the followers whose leader is on `node`, which has gone silent or restarted.
    fn wake_followers_of(&mut self, node: u64) {
        let promise = self.nodes.promise(node);
        for (group, replica) in &mut self.replicas {
            if replica.hibernating_leader() == Some(node) {
                replica.clock = self.clock;
                replica.wake(promise);
                self.busy.push(*group);
            }
        }
        self.nodes.withdraw_support(node);
    }

    /// Wakes all hibernating groups that depend on `node`, if it may have forgotten that they hibernate.
    fn handle_liveness_change(&mut self, node: u64, change: LivenessChange) {
        if change == LivenessChange::Unchanged {
            return;
        }

        self.wake_followers_of(node);

        // As leader, this node can no longer rely on the peer's confirmations, so it starts a new hibernation round.
        for (group, replica) in &mut self.replicas {
            if replica.leads_hibernating(node) {
                replica.clock = self.clock;
                replica.note_activity();
                self.busy.push(*group);
            }
        }
    }

    /// Handles a message from a peer. A message for a group that is not open is dropped, except that pre-vote requests
    /// are buffered.
    pub fn step(&mut self, group: GroupId, message: Message) -> Result<()> {
        if group == GroupId::NODES {
            let change = self.nodes.receive(&message);
            self.handle_liveness_change(message.from, change);
            return Ok(());
        }

        // A hibernation message carries the sender's node epoch in `log_term`, and may be the first sign of a restart.
        if liveness::is_hibernation_message(&message) {
            let change = self.nodes.observe_epoch(message.from, message.log_term);
            self.handle_liveness_change(message.from, change);
        }

        let Some(replica) = self.replica(group) else {
            if message.get_msg_type() == MessageType::MsgRequestPreVote {
                self.early_pre_votes.push_back((group, message));
                self.early_pre_votes.drain(..self.early_pre_votes.len().saturating_sub(EARLY_PRE_VOTES_MAX));
            }
            return Ok(());
        };

        let reason = replica.wake_reason(&message);
        if reason == WakeReason::Dropped {
            return Ok(());
        }
        if reason == WakeReason::Taken {
            return replica.step(message);
        }

        self.wake(group, reason);
        self.replica(group).map_or(Ok(()), |replica| replica.step(message))
    }

    /// Wakes a hibernating replica that received a message from an active peer.
    fn wake(&mut self, group: GroupId, reason: WakeReason) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        let Some(leader) = replica.hibernating_leader() else { return replica.note_activity() };
        replica.wake(self.nodes.promise(leader));
        // The leader may still count this follower as hibernating, and must stop extending its lease on that basis.
        if reason == WakeReason::Other {
            self.nodes.withdraw_support(leader);
        }
    }

    /// Proposes a command. The ticket is returned with the committed entry, or in [`Effects::lost`] or
    /// [`Effects::unknown`].
    ///
    /// Proposals to a group between two ready batches are packed into one entry, up to a size limit.
    pub fn propose(&mut self, group: GroupId, ticket: Ticket, data: &[u8]) -> Result<(), Rejection> {
        self.replica(group).ok_or(Rejection::NotLeader { leader: 0 })?.propose(ticket, data)
    }

    /// Returns the leases of the groups that this node leads. Most reads need nothing else.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Starts a linearizable read. The ticket is returned with the read index: in the next ready batch if the leader
    /// has a lease, otherwise once a quorum has responded.
    ///
    /// If the node loses leadership, the ticket is returned in [`Effects::reads_lost`]. A partitioned leader is slow to
    /// notice this, so the caller needs its own deadline.
    pub fn read(&mut self, group: GroupId, ticket: Ticket) -> Result<(), Rejection> {
        self.replica(group).ok_or(Rejection::NotLeader { leader: 0 })?.read(ticket)
    }

    /// Sends the commit index of a group that this node leads to the followers, which otherwise learn it up to a tick
    /// later. Call it when a follower waits for that index to serve a read.
    pub fn announce_commit(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.announce_commit();
        }
    }

    /// Sets a group's target membership. While this node leads in `term`, it moves towards the target one step per
    /// tick. New nodes must [join](Self::join) the group.
    ///
    /// `members` must be at least as recent as the start of `term`. With an older target, the leader would undo its
    /// predecessor's changes.
    pub fn set_target_members(&mut self, group: GroupId, term: u64, members: &Members) {
        if let Some(replica) = self.replica(group) {
            replica.set_target_members(term, members.clone());
        }
    }

    /// Returns a group's membership as known to this node.
    pub fn members(&self, group: GroupId) -> Option<&Members> {
        self.replicas.get(&group).map(Replica::members)
    }

    /// Returns the membership of a group that this node leads, once it matches the
    /// [target](Self::set_target_members) and a quorum knows that it is committed. Former members can then be removed,
    /// even if this node fails.
    pub fn converged_members(&self, group: GroupId) -> Option<&Members> {
        self.replicas.get(&group).and_then(Replica::converged_members)
    }

    /// Makes this node's replica campaign now, and on each of the next 10 ticks (about a second) while there is no
    /// leader. The retries cover peers that have not created the group yet.
    pub fn campaign(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.campaign_fast();
        }
    }

    /// Transfers a group's leadership to node `to`, if this node is the leader.
    pub fn transfer_leader(&mut self, group: GroupId, to: u64) {
        if let Some(replica) = self.replica(group) {
            replica.transfer_leader(to);
        }
    }

    /// Allows or forbids this node to lead, in all groups. Default: allowed.
    ///
    /// While it is forbidden, the node transfers its leaderships away, rejects proposals and reads, does not campaign
    /// and ignores transfers to it. It still votes and replicates, and still leads the groups that have no other voter.
    pub fn set_may_lead(&mut self, may_lead: bool) {
        let was_barred = std::mem::replace(&mut self.is_barred, !may_lead);
        if was_barred != self.is_barred {
            let groups: Vec<GroupId> = self.replicas.keys().copied().collect();
            groups.into_iter().for_each(|group| self.restrict(group));
        }
    }

    /// Reports that a group's state machine has failed and applies no more entries.
    ///
    /// Until the replica is destroyed, it behaves as after [`set_may_lead(false)`](Self::set_may_lead), even if it is
    /// the only voter. Committed entries are still delivered, and the log is not truncated beyond the applied index.
    pub fn apply_failed(&mut self, group: GroupId) {
        if !self.destroyed.contains(&group) && self.failed.insert(group) {
            self.restrict(group);
        }
    }

    /// Passes the reasons that keep this node from leading `group` to its replica.
    fn restrict(&mut self, group: GroupId) {
        let is_barred = self.is_barred;
        let has_failed = self.failed.contains(&group);
        if let Some(replica) = self.replica(group) {
            replica.restrict(is_barred, has_failed);
        }
    }

    /// Reports that a group's message did not reach `node`. The leader resends the entries once the node responds.
    pub fn report_unreachable(&mut self, group: GroupId, node: u64) {
        if let Some(replica) = self.replica(group) {
            replica.report_unreachable(node);
        }
    }

    /// Reports that a group's state machine has applied all entries up to `index`.
    pub fn applied(&mut self, group: GroupId, index: u64) {
        if let Some(replica) = self.replica(group) {
            replica.applied(index);
        }
    }

    /// Lets later truncations remove the entries up to `index` even if a voter lacks them. It then needs a snapshot.
    pub fn release_entries(&mut self, group: GroupId, index: u64) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.release_entries(index);
        }
    }

    /// Truncates a group's log up to `persisted`, unless that removes fewer than `entries_min` entries. The next ready
    /// batch writes the truncation.
    ///
    /// Entries are retained if a voter within [`Limits`] needs them, or if they follow an offered snapshot.
    pub fn truncate_log(&mut self, group: GroupId, persisted: u64, entries_min: u64) -> Result<()> {
        let Some(replica) = self.replicas.get_mut(&group) else { return Ok(()) };
        replica.truncate_log(persisted, entries_min)?;
        // The caller tries all groups periodically, and most have nothing to truncate.
        if replica.has_work() {
            self.busy.push(group);
        }
        Ok(())
    }

    /// Returns this node's id.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Returns the keyspace that holds a group's state.
    pub fn keyspace(&self, group: GroupId) -> Option<u64> {
        self.replicas.get(&group).map(Replica::keyspace)
    }

    /// Offers a snapshot to the followers that need one, replacing any active offer.
    ///
    /// The caller must retain the snapshot until the offer is returned in [`Effects::released`].
    ///
    /// # Errors
    /// [`OfferRejected`] if this node is not the leader, or the snapshot predates the log's start or the last
    /// membership change. The caller can then release the snapshot.
    pub fn offer(&mut self, group: GroupId, offer: SnapshotOffer) -> Result<(), OfferRejected> {
        self.replica(group).ok_or(OfferRejected)?.offer(offer)
    }

    /// Reports that a follower is fetching the group's offered snapshot, which resets the offer's idle timeout.
    pub fn renew_offer(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.renew_offer();
        }
    }

    /// Withdraws a group's snapshot offer. Followers that are waiting for it are probed again.
    pub fn withdraw_offer(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.withdraw_offer();
        }
    }

    /// Reports that the snapshot at `index`, requested by [`Effects::fetch`], is durable in its own `keyspace`.
    ///
    /// The keyspace is returned in [`Effects::installed`] once the switch to it is durable, or in
    /// [`Effects::discarded`].
    pub fn install(&mut self, group: GroupId, index: u64, keyspace: u64) -> Result<()> {
        self.replica(group).ok_or(Error::UnknownGroup(group))?.install(index, keyspace);
        Ok(())
    }

    /// Reports that the snapshot requested by [`Effects::fetch`] could not be fetched. It is requested again if still
    /// needed.
    pub fn abandon_fetch(&mut self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.abandon_fetch();
        }
    }

    /// Prevents truncation of a group's log above `index`, while a replacement state at that index is being fetched.
    /// `None` lifts the restriction.
    pub fn retain_log_from(&mut self, group: GroupId, index: Option<u64>) {
        if let Some(replica) = self.replica(group) {
            replica.retained_from = index;
        }
    }

    /// Durably replaces a group's state with the one in `keyspace`, which is durable and has applied `index`. The new
    /// state may be older or newer than the current one. Must be called between ready batches.
    ///
    /// The replica is closed until the caller calls [`RaftLoop::open`] with `index`, and then delivers the entries
    /// after `index` again. An active snapshot offer ends without being reported.
    ///
    /// Returns the proposals whose outcome is unknown. Returns `None` and does nothing if `index` is not yet committed
    /// here or a snapshot is pending.
    ///
    /// # Errors
    /// [`LogTruncated`] if the log no longer has the entries after `index`.
    pub fn relocate(
        &mut self,
        group: GroupId,
        index: u64,
        keyspace: u64,
    ) -> Result<Result<Option<Vec<Ticket>>, LogTruncated>> {
        assert!(self.in_progress.is_empty(), "INV-C1: {group} relocated while a ready batch is being written");

        let replica = self.replicas.get(&group).ok_or(Error::UnknownGroup(group))?;
        match replica.can_resume_from(index) {
            Err(truncated) => return Ok(Err(truncated)),
            Ok(false) => return Ok(Ok(None)),
            Ok(true) => {}
        }

        // This single write is the switch: a crash leaves the record with either the old keyspace or the new one.
        let (record, tickets) = self.close(group).ok_or(Error::UnknownGroup(group))?;
        let record = GroupRecord { keyspace, ..record };
        self.log.write(&[(group, GroupWrite { record: Some(record), ..Default::default() })])?;
        Ok(Ok(Some(tickets)))
    }

    /// Returns the role of this node's replica of `group`.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        self.replicas.get(&group).map(Replica::role)
    }

    /// Returns the progress of all replicas. It takes time proportional to their number.
    pub fn progress(&self) -> Progress {
        let mut total = Progress::default();
        self.replicas.values().for_each(|replica| replica.add_progress(&mut total));
        total
    }

    /// Returns whether any group was touched since its last ready batch. A batch is due in that case, and after every
    /// tick or message.
    pub fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Starts a ready batch for all groups that have work. The result is empty if none has.
    ///
    /// Leases depend on `now`, which must be read from the clock after all inputs of this batch were passed in.
    pub fn ready_batch(&mut self, now: BootTime) -> ReadyBatch {
        assert!(self.in_progress.is_empty(), "INV-C1: ready batch started before the previous one was written");
        self.clock = now;
        let mut ready_batch = ReadyBatch::default();

        self.busy.sort_unstable();
        self.busy.dedup();
        for group in self.busy.drain(..) {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            replica.clock = now;
            replica.try_install();

            if replica.has_work() {
                let (messages, write, mut effects) = replica.ready_batch();
                ready_batch.messages.extend(messages.into_iter().map(|message| (group, message)));
                let read = |(ticket, index, grant)| Read { group, ticket, index, grant };
                ready_batch.reads.extend(std::mem::take(&mut effects.reads).into_iter().map(read));
                // A new membership or keyspace must be durable before any later entry is applied.
                if write.record.is_none() && !effects.committed.is_empty() {
                    ready_batch.committed.push((group, std::mem::take(&mut effects.committed)));
                }
                ready_batch.writes.push((group, write));
                self.in_progress.push((group, effects));
            }

            // Readers must see a new commit index or a lost lease before the batch's messages and entries leave the
            // loop.
            replica.publish_lease(&self.leases);
            if replica.is_hibernating() {
                self.awake.remove(&group);
            } else {
                self.awake.insert(group);
            }
        }

        // Liveness messages are added after the stamping. They use the same fields for other values, and one with a
        // non-zero `index` would be mistaken for a hibernation message.
        let liveness_messages = self.nodes.ready_batch(now).into_iter().map(|message| (GroupId::NODES, message));
        self.nodes.stamp_support(&mut ready_batch.messages);
        ready_batch.messages.extend(liveness_messages);
        ready_batch
    }

    /// Completes the ready batch. Call it once the batch's writes are durable.
    pub fn written(&mut self) -> Effects {
        let mut effects = Effects::default();
        let leases = self.leases.clone();
        for (group, partial) in std::mem::take(&mut self.in_progress) {
            let Some(replica) = self.replica(group) else { continue };
            let written = replica.written(partial);
            replica.publish_lease(&leases);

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

        self.nodes.stamp_support(&mut effects.messages);
        effects
    }
}

#[cfg(test)]
mod tests;
