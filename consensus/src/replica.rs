//! This node's replica of one group: the raft-rs state machine with its pending proposals and reads.

mod eligibility;
mod hibernation;
mod holds;
mod incarnation;
mod leases;
mod members;
mod progress;
mod snapshots;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use raft::{
    Config, RawNode, Ready, StateRole,
    eraftpb::{Entry, EntryType, HardState, Message, MessageType},
    storage::Storage,
};

pub(crate) use self::hibernation::WakeReason;
use self::{
    eligibility::Eligibility,
    hibernation::{Hibernation, HibernationMessage, HibernationRound},
    holds::Holds,
};
pub use self::{
    holds::{DISTANT_HOLD_MS_MAX, HOLD_MS_MAX, HoldRefused, HoldRequest, Mark},
    progress::{Lag, Progress},
};
use crate::{
    Committed, Error, GroupId, Result, Ticket,
    entry::EntryBuilder,
    group_log::GroupLog,
    lag::LagTracker,
    lease::{BootTime, Lease, LeasePromise, LeaseState},
    liveness::NodeLiveness,
    log_store::{GroupRecord, GroupWrite, LogStore},
    members::Members,
    raft_loop::{ReadAuthority, Timing},
    snapshot::{Limits, PendingSnapshot, SnapshotFetch, SnapshotOffer},
};

/// The byte limit of one group's uncommitted proposals. Beyond it proposals are rejected.
pub(crate) const PROPOSAL_BYTES_MAX: u64 = 64 << 20;
/// The byte limit of the entries in one message to a follower.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// The most unacknowledged append messages per follower. Beyond it the leader pauses replication to that follower.
const INFLIGHT_MESSAGES_MAX: usize = 256;
/// The byte limit of the committed entries that one raft-rs `Ready` delivers.
const COMMITTED_BYTES_MAX: u64 = 8 << 20;

/// An entry is closed once it reaches this size. Its last command may exceed the limit.
const ENTRY_BYTES_MAX: usize = 512 << 10;

/// The number of ticks for which a replica of a new group retries its campaign.
const FAST_CAMPAIGN_TICKS: u32 = 10;

/// An uncommitted entry that was proposed on this node.
struct PendingEntry {
    index: u64,
    term: u64,
    tickets: Vec<Ticket>,
}

/// Proposals that the next ready batch packs into one entry.
#[derive(Default)]
struct ProposalBatch {
    entry: EntryBuilder,
    tickets: Vec<Ticket>,
}

pub(crate) struct Replica {
    pub(crate) group: GroupId,
    node: RawNode<GroupLog>,
    timing: Timing,
    limits: Limits,
    /// Ticks since the replica was opened.
    now: u64,
    /// The start time of the loop's last ready batch.
    pub(crate) clock: BootTime,
    /// This replica's lease promise to its leader.
    promise: LeasePromise,
    /// The promises that this replica has received as leader.
    lease: Lease,
    /// The lease as last published to readers.
    published_lease: Option<LeaseState>,
    /// Proposals that have not been passed to raft-rs yet.
    proposal_batch: ProposalBatch,
    /// Proposals that raft-rs dropped, to be reported in the next ready batch.
    dropped: Vec<Ticket>,
    /// Entries proposed here that are not yet committed, ordered by index. Those of different terms can share one.
    pending: VecDeque<PendingEntry>,
    /// Reads that the next ready batch confirms together.
    reads: Vec<Ticket>,
    /// Reads that are waiting for a quorum, by read index round.
    read_rounds: VecDeque<(u64, Vec<Ticket>)>,
    /// The number of the latest read index round.
    round: u64,
    /// The `Ready` whose writes are in progress.
    ready: Option<Ready>,
    /// The last applied index that the state machine reported.
    applied: u64,
    role: Role,
    lag: LagTracker,
    /// The last commit index that was broadcast in its own message.
    announced_commit: u64,
    /// The tick of that broadcast.
    announced_at: u64,
    /// A truncated index that is in the in-memory record but not yet written.
    pending_truncation: Option<u64>,
    /// Snapshot offers that have ended but are not yet reported.
    released: Vec<SnapshotOffer>,
    /// For each follower, the tick since which raft-rs has been waiting for its response to a snapshot.
    sent_at: BTreeMap<u64, u64>,
    /// The snapshot that this follower is fetching, or has fetched but not yet passed to raft-rs.
    pending_snapshot: Option<PendingSnapshot>,
    /// The keyspace of the snapshot that raft-rs has accepted.
    installing: Option<u64>,
    /// Keyspaces of snapshots that raft-rs did not need, not yet reported.
    discarded: Vec<u64>,
    /// The target membership, and the term in which it is valid.
    wanted_members: Option<(u64, Members)>,
    /// The term, the index of the last membership change, and the index of the entry proposed after that change was
    /// committed.
    members_announced: (u64, u64, u64),
    /// Whether the in-memory record has a membership that is not yet written.
    members_changed: bool,
    /// The index of the last entry delivered to the state machine, or the applied index at open.
    delivered: u64,
    /// Committed entries from a membership change onwards, which are delivered once the new record is written, or after
    /// a mark, which are delivered once the hold has ended.
    deferred_entries: Vec<Entry>,
    holds: Holds,
    /// Outgoing responses that this crate generates itself, outside raft-rs.
    outbox: Vec<Message>,
    /// The highest incarnation number that this replica, as leader, has seen from each rejoined member.
    incarnations: BTreeMap<u64, i64>,
    /// Entries after this index are not truncated, because a replacement state at this index is being fetched.
    pub(crate) retained_from: Option<u64>,
    /// The remaining ticks in which this replica campaigns whenever there is no leader.
    fast_campaign_ticks: u32,
    /// For each voter, the term and tick of the last leadership transfer to it that a membership change started.
    transfers: BTreeMap<u64, (u64, u64)>,
    eligibility: Eligibility,
    hibernation: Hibernation,
    hibernation_round: HibernationRound,
}

/// A replica's view of its group's leadership, used for routing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The leader's node id, or 0 if unknown.
    pub leader: u64,
    /// The replica's current term.
    pub term: u64,
    /// Whether this replica is the leader.
    pub leads: bool,
}

/// The effects of one replica's ready batch.
#[derive(Default)]
pub(crate) struct ReplicaEffects {
    pub(crate) messages: Vec<Message>,
    pub(crate) committed: Vec<Committed>,
    pub(crate) reads: Vec<(Ticket, u64, ReadAuthority)>,
    pub(crate) reads_lost: Vec<Ticket>,
    pub(crate) lost: Vec<Ticket>,
    pub(crate) unknown: Vec<Ticket>,
    pub(crate) role: Option<Role>,
    pub(crate) wanted: Vec<u64>,
    pub(crate) released: Vec<SnapshotOffer>,
    pub(crate) fetch: Option<SnapshotFetch>,
    pub(crate) installed: Option<(u64, u64)>,
    pub(crate) discarded: Vec<u64>,
}

impl Replica {
    /// Opens a replica from the log. `applied` is the index that its state machine has applied durably.
    pub(crate) fn open(
        node: u64,
        group: GroupId,
        record: GroupRecord,
        store: Arc<dyn LogStore>,
        applied: u64,
        timing: Timing,
        limits: Limits,
    ) -> Result<Self> {
        let corrupt = |reason: String| Error::Corrupt { group, reason };

        // Start at term 1, because raft-rs panics in term 0 with pre-vote and priorities.
        let initial = HardState { term: 1, ..Default::default() };
        let stored = store.hard_state(group)?;
        // A restarted replica has forgotten its lease promise and must assume a fresh one. A new replica has made none.
        let promise = if stored.is_some() { LeasePromise::Heard } else { LeasePromise::Until(BootTime(0)) };
        let mut hard_state = stored.unwrap_or(initial);

        // The log must connect to the state machine: it contains every entry after the applied index, up to at least
        // the commit index.
        let last = store.bounds(group)?.map_or(record.truncated_index, |(_, last)| last);
        if last < applied || last < hard_state.commit {
            let commit = hard_state.commit;
            return Err(corrupt(format!(
                "the Raft log ends at index {last}, but the commit index is {commit} and the applied index is {applied}"
            )));
        }
        if applied < record.truncated_index {
            return Err(corrupt(format!(
                "the Raft log is truncated up to index {}, but the applied index is only {applied}",
                record.truncated_index
            )));
        }

        // A membership is written only after it is committed, but the commit index may not have been written. The
        // former members that committed it may be gone, so it cannot be committed again.
        hard_state.commit = hard_state.commit.max(applied).max(record.members_index);
        let is_sole_voter = record.members == Members::voting(vec![node]);

        let config = Config {
            id: node,
            applied,
            election_tick: timing.election_ticks,
            heartbeat_tick: timing.heartbeat_ticks,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
            max_uncommitted_size: PROPOSAL_BYTES_MAX,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            check_quorum: true,
            pre_vote: true,
            // `broadcast_commit` does this at a lower rate.
            skip_bcast_commit: true,
            // `batch_append` stays off. It can extend an earlier message after a probe has moved on, and the follower
            // then accepts entries with a gap. Proposals are already batched before they reach raft-rs.
            ..Config::default()
        };
        let log = GroupLog::new(store, group, record, hard_state);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log, &logger).map_err(|source| Error::Raft { group, source })?;

        let mut replica = Self {
            group,
            node,
            timing,
            limits,
            now: 0,
            clock: BootTime(0),
            promise,
            lease: Lease::default(),
            published_lease: None,
            proposal_batch: ProposalBatch::default(),
            dropped: Vec::new(),
            pending: VecDeque::new(),
            reads: Vec::new(),
            read_rounds: VecDeque::new(),
            round: 0,
            ready: None,
            applied,
            role: Role::default(),
            lag: LagTracker::default(),
            announced_commit: 0,
            announced_at: 0,
            pending_truncation: None,
            released: Vec::new(),
            sent_at: BTreeMap::new(),
            pending_snapshot: None,
            installing: None,
            discarded: Vec::new(),
            wanted_members: None,
            members_announced: (0, 0, 0),
            members_changed: false,
            delivered: applied,
            deferred_entries: Vec::new(),
            holds: Holds::default(),
            outbox: Vec::new(),
            incarnations: BTreeMap::new(),
            retained_from: None,
            fast_campaign_ticks: 0,
            transfers: BTreeMap::new(),
            eligibility: Eligibility::default(),
            hibernation: Hibernation::Awake,
            hibernation_round: HibernationRound::default(),
        };

        // A sole voter wins its own election, so it need not wait for an election timeout.
        if is_sole_voter {
            replica.node.campaign().map_err(|source| Error::Raft { group, source })?;
        }
        Ok(replica)
    }

    /// Campaigns now and on each of the next `FAST_CAMPAIGN_TICKS` ticks, as long as there is no leader.
    pub(crate) fn campaign_fast(&mut self) {
        // A hibernating replica already has a leader.
        self.fast_campaign_ticks = if self.is_hibernating() { 0 } else { FAST_CAMPAIGN_TICKS };
        self.campaign();
    }

    fn campaign(&mut self) {
        if self.node.raft.leader_id == 0 && !self.promise.holds(self.clock) && self.is_eligible() {
            self.campaign_if_voter();
        }
    }

    /// Requests an election if this replica is a voter, and returns whether it did.
    ///
    /// raft-rs checks the membership only when its election timer expires. It lets a learner or a removed replica
    /// campaign on request, and panics if a removed one wins.
    fn campaign_if_voter(&mut self) -> bool {
        self.node.raft.promotable() && self.node.campaign().is_ok()
    }

    /// Sets the election timeout from the seed, because raft-rs would draw it from the thread's RNG. While a lease
    /// promise holds, also keeps the timeout from expiring, however fast ticks arrive.
    fn set_timeout(&mut self) {
        let has_promise = self.promise.holds(self.clock);
        let raft = &mut self.node.raft;
        let timeout = self.timing.election_timeout(self.group, raft.id, raft.term);
        raft.set_randomized_election_timeout(timeout);
        if has_promise && raft.state != StateRole::Leader {
            // Stay two ticks short, because raft-rs increments the timer before it compares it with the timeout.
            raft.election_elapsed = raft.election_elapsed.min(timeout.saturating_sub(2));
        }
    }

    pub(crate) fn tick(&mut self, nodes: &mut NodeLiveness) {
        self.now += 1;
        // raft-rs reads the timeout only when it ticks.
        self.set_timeout();
        self.tick_raft();

        if self.fast_campaign_ticks > 0 {
            self.fast_campaign_ticks -= 1;
            self.campaign();
        }

        self.broadcast_commit();
        self.tick_offer();
        self.reconcile_members();

        let consumed = self.consumed();
        self.node.mut_store().tick(consumed);

        self.probe_leader();
        self.tick_hibernation(nodes);
    }

    pub(crate) fn step(&mut self, mut message: Message) -> Result<()> {
        // Filter out the messages that raft-rs would mishandle, or that a lease promise or ineligibility forbids.
        if self.is_stale_incarnation(&message)
            || self.is_stale_rejection(&message)
            || self.is_refused_vote(&message)
            || self.intercept_while_stateless(&message)
            || (message.get_msg_type() == MessageType::MsgTimeoutNow && !self.is_eligible())
        {
            return Ok(());
        }

        self.note_vote_request(&message);
        self.clip_commit(&mut message);
        self.check_commit(&message)?;

        // Parse the hibernation fields first, because `update_lease` strips the send time from the context.
        let hibernation_message = HibernationMessage::of(&message);
        self.update_lease(&mut message);

        if message.get_msg_type() == MessageType::MsgSnapshot && self.needs_snapshot(&message) {
            // Fetch one snapshot at a time. The leader resends the message for as long as it is needed.
            self.pending_snapshot.get_or_insert_with(|| PendingSnapshot::new(message));
            return Ok(());
        }

        let stepped = self.node.step(message);
        self.broadcast_commit();
        hibernation_message.into_iter().for_each(|message| self.handle_hibernation_message(&message));

        match stepped {
            // Drop messages from former members and unexpected messages, as a lossy network would.
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::StepLocalMsg | raft::Error::ProposalDropped) => {
                Ok(())
            }
            Err(source) => Err(Error::Raft { group: self.group, source }),
        }
    }

    pub(crate) fn propose(&mut self, ticket: Ticket, data: &[u8]) -> Result<(), Rejection> {
        self.check_leads()?;

        // Count the batched proposals too, because raft-rs does not know about them yet.
        let uncommitted = self.node.raft.uncommitted_size() + self.proposal_batch.entry.len() + data.len();
        if uncommitted as u64 > PROPOSAL_BYTES_MAX {
            return Err(Rejection::Full);
        }

        self.note_activity();
        self.proposal_batch.entry.push(data);
        self.proposal_batch.tickets.push(ticket);
        if self.proposal_batch.entry.len() >= ENTRY_BYTES_MAX {
            self.flush_proposals();
        }
        Ok(())
    }

    /// Proposes the batched commands to raft-rs as one entry.
    fn flush_proposals(&mut self) {
        let ProposalBatch { entry, tickets } = std::mem::take(&mut self.proposal_batch);
        if tickets.is_empty() {
            return;
        }

        // Leadership may have been lost since the commands were accepted. They are then in no log, so they
        // definitely failed.
        if self.is_acting_leader() && self.node.propose(Vec::new(), entry.finish()).is_ok() {
            let index = self.node.raft.raft_log.last_index();
            let term = self.node.raft.term;
            // Another leader may have truncated this log, so proposals of an earlier term can wait at higher indexes.
            let position = self.pending.partition_point(|pending| pending.index <= index);
            self.pending.insert(position, PendingEntry { index, term, tickets });
        } else {
            self.dropped.extend(tickets);
        }
    }

    /// Broadcasts the commit index at most once per tick. Further commits in that tick are piggybacked on later appends
    /// or broadcast in the next tick. The commit of a mark is broadcast at once.
    fn broadcast_commit(&mut self) {
        let has_reached_mark =
            (self.announced_commit + 1..=self.node.raft.raft_log.committed).contains(&self.holds.awaited);
        if self.announced_at < self.now || has_reached_mark {
            self.announce_commit();
        }
    }

    /// Broadcasts the commit index now, unless it has been broadcast.
    pub(crate) fn announce_commit(&mut self) {
        let raft = &mut self.node.raft;
        let committed = raft.raft_log.committed.min(self.holds.visible_max());
        if raft.state == StateRole::Leader && committed > self.announced_commit {
            (self.announced_commit, self.announced_at) = (committed, self.now);
            raft.bcast_append();
        }
    }

    /// Queues a linearizable read for the next ready batch.
    pub(crate) fn read(&mut self, ticket: Ticket) -> Result<(), Rejection> {
        self.check_leads()?;
        // A leader does not know the commit index until it commits an entry in its own term. Until then, raft-rs would
        // drop the read silently.
        if !self.node.raft.commit_to_current_term() {
            return Err(Rejection::NotReady);
        }
        self.reads.push(ticket);
        Ok(())
    }

    /// Confirms all queued reads under the lease, or starts one read index round for them. Fails all reads if this
    /// replica is no longer the leader.
    fn confirm_reads(&mut self, effects: &mut ReplicaEffects) {
        let mut tickets = std::mem::take(&mut self.reads);
        if !self.is_acting_leader() {
            tickets.extend(self.read_rounds.drain(..).flat_map(|(_, tickets)| tickets));
            effects.reads_lost = tickets;
        } else if let Some(LeaseState { committed, .. }) = self.valid_lease() {
            effects.reads.extend(tickets.into_iter().map(|ticket| (ticket, committed, ReadAuthority::Lease)));
        } else if !tickets.is_empty() {
            // The round needs heartbeat responses, so a hibernating group must wake. The round number is the request
            // context that raft-rs returns with the read index.
            self.note_activity();
            self.round += 1;
            self.read_rounds.push_back((self.round, tickets));
            self.node.read_index(self.round.to_le_bytes().to_vec());
        }
    }

    pub(crate) fn transfer_leader(&mut self, to: u64) {
        self.note_activity();
        self.node.transfer_leader(to);
    }

    pub(crate) fn report_unreachable(&mut self, node: u64) {
        self.node.report_unreachable(node);
    }

    pub(crate) fn applied(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        self.node.advance_apply_to(self.applied);
    }

    pub(crate) fn has_work(&self) -> bool {
        let has_effects = !self.released.is_empty()
            || !self.discarded.is_empty()
            || !self.node.store().wanted.borrow().is_empty()
            || self.pending_snapshot.as_ref().is_some_and(|snapshot| !snapshot.is_reported)
            || self.promise == LeasePromise::Heard
            || !self.proposal_batch.tickets.is_empty()
            || !self.reads.is_empty()
            || !self.outbox.is_empty()
            || self.deferred_entries.first().is_some_and(|entry| entry.index <= self.holds.visible_max())
            || !self.dropped.is_empty();
        self.ready.is_none() && (has_effects || self.pending_truncation.is_some() || self.node.has_ready())
    }

    pub(crate) fn role(&self) -> Role {
        self.role
    }

    /// Starts a ready batch. Returns the messages that need not wait for the disk, the log write and the effects so
    /// far.
    pub(crate) fn ready_batch(&mut self) -> (Vec<Message>, GroupWrite, ReplicaEffects) {
        debug_assert!(self.ready.is_none(), "the previous `Ready` of {} is still being written", self.group);
        self.promise.begin(self.clock);
        // The proposals must reach raft-rs before its `Ready` is taken, so that this batch writes them.
        self.flush_proposals();

        // Collect the effects that this crate has queued outside raft-rs.
        let mut effects = ReplicaEffects {
            wanted: std::mem::take(self.node.mut_store().wanted.get_mut()).into_iter().collect(),
            released: std::mem::take(&mut self.released),
            discarded: std::mem::take(&mut self.discarded),
            lost: std::mem::take(&mut self.dropped),
            ..Default::default()
        };
        self.confirm_reads(&mut effects);
        if let Some(snapshot) = self.pending_snapshot.as_mut().filter(|snapshot| !snapshot.is_reported) {
            snapshot.is_reported = true;
            effects.fetch = Some(snapshot.fetch());
        }

        let deferred_entries = std::mem::take(&mut self.deferred_entries);
        // A snapshot accepted in the meantime already includes these entries and the resulting membership.
        if self.node.snap().is_none() {
            self.deliver_committed(deferred_entries, &mut effects);
        }

        let mut messages = std::mem::take(&mut self.outbox);
        if !self.node.has_ready() {
            return (messages, self.truncation_write(), effects);
        }

        let mut ready = self.node.ready();
        messages.append(&mut self.stamp_outgoing(ready.take_messages()));

        // A quorum for one round also confirms all earlier rounds, because their reads arrived before it started.
        for state in ready.take_read_states() {
            let confirmed_round = state.request_ctx.as_slice().try_into().map_or(0, u64::from_le_bytes);
            while let Some((_, tickets)) = self.read_rounds.pop_front_if(|(round, _)| *round <= confirmed_round) {
                let index = state.index.min(self.holds.visible_max());
                effects.reads.extend(tickets.into_iter().map(|ticket| (ticket, index, ReadAuthority::Quorum)));
            }
        }

        self.deliver_committed(ready.take_committed_entries(), &mut effects);

        let entries = ready.take_entries();
        if let Some(last) = entries.last() {
            let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
            self.lag.appended(last.index, bytes);
            self.node.mut_store().writing(&entries);
        }

        let mut write = if ready.snapshot().is_empty() {
            self.truncation_write()
        } else {
            self.install_write(&ready, &mut effects)
        };
        write.entries = entries;
        // A change of the commit index alone does not justify a sync. It is learned again after a crash.
        if ready.must_sync()
            && let Some(hard_state) = ready.hs()
        {
            write.hard_state = Some(hard_state.clone());
        }

        self.ready = Some(ready);
        (messages, write, effects)
    }

    /// Returns the write that persists a pending log truncation or membership change. It is empty if there is none.
    fn truncation_write(&mut self) -> GroupWrite {
        let truncate_index = self.pending_truncation.take();
        let changed = std::mem::take(&mut self.members_changed) || truncate_index.is_some();
        let record = changed.then(|| self.node.store().record.clone());
        GroupWrite { record, truncate_to: truncate_index, ..Default::default() }
    }

    /// Returns the write that atomically switches the group to the fetched snapshot.
    fn install_write(&mut self, ready: &Ready, effects: &mut ReplicaEffects) -> GroupWrite {
        let metadata = ready.snapshot().get_metadata();
        let keyspace = self.installing.take();
        assert!(keyspace.is_some(), "INV-C2: {} installs a snapshot that has no keyspace", self.group);
        let keyspace = keyspace.unwrap_or_default();

        let record = GroupRecord {
            destroyed: false,
            keyspace,
            truncated_index: metadata.index,
            truncated_term: metadata.term,
            members: Members::of(metadata.get_conf_state()),
            members_index: metadata.index,
            incarnations: self.node.store().record.incarnations,
        };
        (self.members_changed, self.delivered) = (false, metadata.index);
        self.node.mut_store().record = record.clone();
        self.pending_truncation = None;
        self.lag = LagTracker::default();

        // This node cannot tell whether the snapshot includes its own pending proposals.
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.index <= metadata.index) {
            effects.unknown.extend(pending.tickets);
        }

        self.node.mut_store().cleared();
        effects.installed = Some((keyspace, metadata.index));
        // Clearing the log also deletes the hard state, so write it again.
        let hard_state = Some(self.node.raft.hard_state());
        GroupWrite { record: Some(record), hard_state, clear: true, ..Default::default() }
    }

    /// Completes a ready batch whose write is durable, and adds the effects that had to wait for it.
    pub(crate) fn written(&mut self, mut effects: ReplicaEffects) -> ReplicaEffects {
        let Some(mut ready) = self.ready.take() else { return effects };
        effects.messages.append(&mut self.stamp_outgoing(ready.take_persisted_messages()));

        let mut light = self.node.advance_append(ready);
        self.broadcast_commit();
        effects.messages.append(&mut self.stamp_outgoing(light.take_messages()));

        if let Some((_, index)) = effects.installed {
            // The snapshot is durable, so it counts as applied. Before campaigning, raft-rs scans the entries above the
            // applied index, and the log now starts here.
            self.applied(index);
        }

        // This batch's write is over, so a membership change and the entries after it wait for the next batch, which
        // writes the new record before they are applied.
        let mut entries = light.take_committed_entries();
        let changes = entries.iter().position(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let mut later = entries.split_off(changes.unwrap_or(entries.len()));
        self.deliver_committed(entries, &mut effects);
        self.deferred_entries.append(&mut later);

        let raft = &self.node.raft;
        let role = Role { leader: raft.leader_id, term: raft.term, leads: raft.state == StateRole::Leader };
        if role != self.role {
            if role.leads && !self.role.leads {
                // A new leader does not know its members' progress yet, so it retains the log for all of them.
                self.matched_indexes()
                    .iter()
                    .for_each(|(voter, matched)| self.lag.exempt_voter(*voter, *matched, self.now));
            }
            self.role = role;
            effects.role = Some(role);
        }
        effects
    }

    /// Delivers committed entries with their tickets. If an entry of another term took a proposal's index, the proposal
    /// is reported as lost: it will never be applied.
    fn deliver_committed(&mut self, entries: Vec<Entry>, effects: &mut ReplicaEffects) {
        for entry in entries {
            let is_held = entry.index > self.holds.visible_max();
            if is_held {
                self.holds.note_delay(self.clock);
            }
            if is_held || !self.deferred_entries.is_empty() {
                self.deferred_entries.push(entry);
                continue;
            }

            let mut tickets = Vec::new();
            while let Some(pending) = self.pending.pop_front_if(|pending| pending.index <= entry.index) {
                if pending.index == entry.index && pending.term == entry.term {
                    tickets = pending.tickets;
                } else {
                    effects.lost.extend(pending.tickets);
                }
            }

            // The state machine must see every index, so a membership change is delivered as an entry without commands.
            let is_command = entry.get_entry_type() == EntryType::EntryNormal;
            if !is_command {
                self.change_members(&entry);
            }
            self.delivered = entry.index;
            let data = if is_command { entry.data } else { Default::default() };
            effects.committed.push(Committed { index: entry.index, data, tickets });
        }
    }

    /// Returns whether a state that has applied `index` can replace the current one now. Fails if the log no longer has
    /// the entries after `index`.
    pub(crate) fn can_resume_from(&self, index: u64) -> Result<bool, LogTruncated> {
        let truncated_index = self.node.store().record.truncated_index;
        if index < truncated_index {
            return Err(LogTruncated { index, truncated_index });
        }

        let is_idle = self.ready.is_none()
            && self.pending_truncation.is_none()
            && self.pending_snapshot.is_none()
            && self.installing.is_none();
        // A committed entry that is not yet delivered may change the membership.
        Ok(is_idle && index <= self.delivered)
    }

    /// Closes the replica. Returns its record and the proposals whose outcome is unknown.
    pub(crate) fn close(mut self) -> (GroupRecord, Vec<Ticket>) {
        let mut tickets: Vec<Ticket> = self.pending.drain(..).flat_map(|pending| pending.tickets).collect();
        tickets.append(&mut self.proposal_batch.tickets);
        tickets.append(&mut self.dropped);
        (self.node.store().record.clone(), tickets)
    }

    /// Returns each member, learners included, with the index that this leader knows it to have matched.
    fn matched_indexes(&self) -> Vec<(u64, u64)> {
        self.node.raft.prs().iter().map(|(voter, progress)| (*voter, progress.matched)).collect()
    }

    /// Returns the keyspace that holds the group's state.
    pub fn keyspace(&self) -> u64 {
        self.node.store().record.keyspace
    }

    /// Stops retaining the entries up to `index` for lagging members.
    pub(crate) fn release_entries(&mut self, index: u64) {
        self.lag.released_index = self.lag.released_index.max(index);
    }

    /// Truncates the log up to `index`, which must be applied durably, but retains the entries that lagging members or
    /// snapshots need. Does nothing if fewer than `entries_min` entries would be removed.
    pub(crate) fn truncate_log(&mut self, index: u64, entries_min: u64) -> Result<()> {
        let log = &self.node.raft.raft_log;
        let start = self.node.store().record.truncated_index;
        // Only a leader knows how far the other members lag.
        let needed_by_members = if self.node.raft.state == StateRole::Leader {
            self.lag.truncation_limit(&self.matched_indexes(), start, log.last_index(), &self.limits)
        } else {
            log.committed
        };
        // A snapshot is useless without the entries that follow it, whether it is offered or being fetched.
        let offered = self.node.store().active_offer.as_ref().map_or(u64::MAX, |active_offer| active_offer.offer.index);
        let index =
            index.min(needed_by_members).min(offered).min(self.retained_from.unwrap_or(u64::MAX)).min(self.applied);
        if index < start + entries_min {
            return Ok(());
        }

        assert!(
            index <= offered && index <= self.applied,
            "INV-C3: {} truncates its log at {index}, above the applied index or a snapshot offer",
            self.group
        );

        // The record keeps the term of the last truncated entry, because an append that follows it must name that term.
        let group = self.group;
        let truncated_term = self.node.store().term(index).map_err(|source| Error::Raft { group, source })?;
        let record = &mut self.node.mut_store().record;
        (record.truncated_index, record.truncated_term) = (index, truncated_term);
        self.pending_truncation = Some(index);
        self.lag.truncate_log(index);
        Ok(())
    }
}

/// The log no longer has the entries that follow a state's applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the Raft log is truncated up to index {truncated_index}, beyond the state's applied index {index}")]
pub struct LogTruncated {
    /// The state's applied index.
    pub index: u64,
    /// The last index that was truncated from the log.
    pub truncated_index: u64,
}

/// The reason why a proposal or read was rejected. The request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// This node does not lead the group. Retry on `leader`.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The leader's node id, or 0 if unknown.
        leader: u64,
    },
    /// The leader has not yet committed an entry in its own term. Retry shortly.
    #[error("the leader is not ready")]
    NotReady,
    /// The group's uncommitted proposals are at their byte limit. Retry after a delay.
    #[error("uncommitted proposals exceed the limit of {PROPOSAL_BYTES_MAX} bytes; retry later")]
    Full,
    /// This replica's state machine has failed, and no other replica has taken over. An immediate retry will not help.
    #[error("this replica failed to apply its log, and the group has no other leader")]
    ApplyFailed,
}
