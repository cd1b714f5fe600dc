//! One group's member on this node: the Raft state and who waits for what.

mod hibernation;
mod incarnation;
mod leases;
mod members;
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
use self::hibernation::{Hibernation, HibernationMessage, HibernationRound};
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

/// Bytes of proposals of one group that are not committed; beyond it proposals are refused.
pub(crate) const PROPOSAL_BYTES_MAX: u64 = 64 << 20;
/// Bytes of entries in one message to a follower.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Messages with entries that a follower has not answered; beyond it the leader waits.
const INFLIGHT_MESSAGES_MAX: usize = 256;
/// Bytes of entries that one turn hands out to be applied.
const COMMITTED_BYTES_MAX: u64 = 8 << 20;

/// Bytes of commands that become one entry, but for the last command.
const ENTRY_BYTES_MAX: usize = 512 << 10;

/// A member whose group is new elsewhere campaigns in so many ticks.
const FAST_CAMPAIGN_TICKS: u32 = 10;

/// Proposals on this node whose entry is not committed yet.
struct PendingEntry {
    index: u64,
    term: u64,
    tickets: Vec<Ticket>,
}

/// Proposals that wait for the next turn, to become one entry.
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
    /// Ticks since the start.
    now: u64,
    /// When the last turn of all groups began.
    pub(crate) clock: BootTime,
    /// To whoever leads this member.
    promise: LeasePromise,
    /// To this member, while it leads.
    lease: Lease,
    /// What readers were last shown of that.
    shown: Option<LeaseState>,
    waiting: ProposalBatch,
    /// Proposals that raft-rs did not take, to be told with the next turn.
    dropped: Vec<Ticket>,
    pending: VecDeque<PendingEntry>,
    /// Reads that wait for the next turn, to ask the followers together.
    reads: Vec<Ticket>,
    /// Those that have asked, by the number of their round.
    rounds: VecDeque<(u64, Vec<Ticket>)>,
    round: u64,
    /// A `Ready` whose writes are under way.
    ready: Option<Ready>,
    /// The state machine's last applied index, as far as it told.
    applied: u64,
    role: Role,
    lag: LagTracker,
    /// The last commit that the followers were told in a message of its own, and when, in ticks.
    told: u64,
    told_at: u64,
    /// The log's new start, which is in the record and not written yet.
    cut: Option<u64>,
    /// Offers that ended and were not told yet.
    released: Vec<SnapshotOffer>,
    /// Since when raft-rs waits for a follower to answer a snapshot.
    sent_at: BTreeMap<u64, u64>,
    held: Option<PendingSnapshot>,
    /// Where the state of the snapshot is that raft-rs has taken.
    installing: Option<u64>,
    /// Places whose state raft-rs did not need any more, not told yet.
    discarded: Vec<u64>,
    /// Who shall be the members, while this one leads in a term.
    wanted_members: Option<(u64, Members)>,
    /// The term, the last change of the members, and an entry that was proposed when that was committed.
    members_announced: (u64, u64, u64),
    /// The record has other members than what is written of it.
    members_changed: bool,
    /// The last entry that was handed out, or that the state held from the beginning.
    handed_out: u64,
    /// Committed entries from one on that changes the members: they are handed out once the record is written.
    held_back: Vec<Entry>,
    /// Answers that raft-rs does not give.
    answers: Vec<Message>,
    /// How often members were let go, of those who were, as a leader has heard.
    incarnations: BTreeMap<u64, i64>,
    /// What is behind this index stays in the log: a state with it applied is on its way.
    pub(crate) kept_from: Option<u64>,
    /// In so many ticks it campaigns whenever nobody leads.
    fast_campaign_ticks: u32,
    sleep: Hibernation,
    call: HibernationRound,
}

/// What a member is, for those who route to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The leader's node, 0 when it is not known.
    pub leader: u64,
    /// The member's term.
    pub term: u64,
    /// Whether this member leads.
    pub leads: bool,
}

/// The second half of a replica's turn.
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
    /// Opens a member on what the log holds of it. `applied` is what its state machine has applied durably.
    pub(crate) fn open(
        node: u64,
        group: GroupId,
        record: GroupRecord,
        store: Arc<dyn LogStore>,
        applied: u64,
        timing: Timing,
        limits: Limits,
    ) -> Result<Self> {
        let damaged = |reason: String| Error::Corrupt { group, reason };
        // Term 0 is no member's: raft-rs panics there with pre-vote and priorities.
        let first = HardState { term: 1, ..Default::default() };
        let known = store.hard_state(group)?;
        // It does not know any more what it promised. One without a past has promised nothing.
        let promise = if known.is_some() { LeasePromise::Heard } else { LeasePromise::Until(BootTime(0)) };
        let mut hard_state = known.unwrap_or(first);
        let last = store.bounds(group)?.map_or(record.truncated_index, |(_, last)| last);
        if last < applied || last < hard_state.commit {
            let commit = hard_state.commit;
            return Err(damaged(format!(
                "the Raft log ends at index {last}, but the commit index is {commit} and the applied index is {applied}"
            )));
        }
        if applied < record.truncated_index {
            return Err(damaged(format!(
                "the Raft log is truncated up to index {}, but the applied index is only {applied}",
                record.truncated_index
            )));
        }
        // Who the members are is written once it is committed; the commit itself may not be. The members of before, who made it
        // so, may not be asked any more.
        hard_state.commit = hard_state.commit.max(applied).max(record.members_index);
        let sole = record.members == Members::voting(vec![node]);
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
            // `broadcast_commit` does it.
            skip_bcast_commit: true,
            // Not `batch_append`: it appends to an earlier message although a probe has moved on between, and a follower
            // takes entries with a gap (found by the simulator). Proposals are packed before they come here.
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
            shown: None,
            waiting: ProposalBatch::default(),
            dropped: Vec::new(),
            pending: VecDeque::new(),
            reads: Vec::new(),
            rounds: VecDeque::new(),
            round: 0,
            ready: None,
            applied,
            role: Role::default(),
            lag: LagTracker::default(),
            told: 0,
            told_at: 0,
            cut: None,
            released: Vec::new(),
            sent_at: BTreeMap::new(),
            held: None,
            installing: None,
            discarded: Vec::new(),
            wanted_members: None,
            members_announced: (0, 0, 0),
            members_changed: false,
            handed_out: applied,
            held_back: Vec::new(),
            answers: Vec::new(),
            incarnations: BTreeMap::new(),
            kept_from: None,
            fast_campaign_ticks: 0,
            sleep: Hibernation::Awake,
            call: HibernationRound::default(),
        };
        if sole {
            replica.node.campaign().map_err(|source| Error::Raft { group, source })?;
        }
        Ok(replica)
    }

    /// Campaigns where nobody leads, and in some ticks to come.
    pub(crate) fn campaign_fast(&mut self) {
        // Whoever sleeps has a leader.
        self.fast_campaign_ticks = if self.is_hibernating() { 0 } else { FAST_CAMPAIGN_TICKS };
        self.campaign();
    }

    fn campaign(&mut self) {
        if self.node.raft.leader_id == 0 && !self.promise.holds(self.clock) {
            // One that cannot be elected goes on as it was.
            let _ = self.node.campaign();
        }
    }

    /// Sets after how many silent ticks this member campaigns: raft-rs draws that from the thread's generator, and it must be a
    /// function of the seed instead. Whoever has promised to stay with a leader does not, however fast they come.
    fn set_timeout(&mut self) {
        let (keeps, raft) = (self.promise.holds(self.clock), &mut self.node.raft);
        let timeout = self.timing.election_timeout(self.group, raft.id, raft.term);
        raft.set_randomized_election_timeout(timeout);
        if keeps && raft.state != StateRole::Leader {
            raft.election_elapsed = raft.election_elapsed.min(timeout.saturating_sub(2));
        }
    }

    pub(crate) fn tick(&mut self, nodes: &mut NodeLiveness) {
        self.now += 1;
        // raft-rs looks at it when it ticks, and only then.
        self.set_timeout();
        self.node.tick();
        if self.fast_campaign_ticks > 0 {
            self.fast_campaign_ticks -= 1;
            self.campaign();
        }
        self.broadcast_commit();
        self.tick_offer();
        self.reconcile_members();
        let applied = self.applied;
        self.node.mut_store().tick(applied);
        self.probe_leader();
        self.tick_hibernation(nodes);
    }

    pub(crate) fn step(&mut self, mut message: Message) -> Result<()> {
        if self.is_stale_incarnation(&message)
            || self.is_stale_rejection(&message)
            || self.is_refused_vote(&message)
            || self.is_for_newcomer(&message)
        {
            return Ok(());
        }
        self.clip_commit(&mut message);
        let word = HibernationMessage::of(&message);
        self.update_lease(&mut message);
        if message.get_msg_type() == MessageType::MsgSnapshot && self.needs(&message) {
            // One at a time; the leader sends it again as long as it is needed.
            self.held.get_or_insert_with(|| PendingSnapshot::new(message));
            return Ok(());
        }
        let stepped = self.node.step(message);
        self.broadcast_commit();
        word.into_iter().for_each(|word| self.handle_hibernation_message(&word));
        match stepped {
            // Messages of former members and out of turn are dropped, as a lossy network would.
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::StepLocalMsg | raft::Error::ProposalDropped) => {
                Ok(())
            }
            Err(source) => Err(Error::Raft { group: self.group, source }),
        }
    }

    pub(crate) fn propose(&mut self, ticket: Ticket, data: &[u8]) -> Result<(), Rejection> {
        if self.node.raft.state != StateRole::Leader {
            return Err(Rejection::NotLeader { leader: self.node.raft.leader_id });
        }
        let uncommitted = self.node.raft.uncommitted_size() + self.waiting.entry.len() + data.len();
        if uncommitted as u64 > PROPOSAL_BYTES_MAX {
            return Err(Rejection::Full);
        }
        self.note_activity();
        self.waiting.entry.push(data);
        self.waiting.tickets.push(ticket);
        if self.waiting.entry.len() >= ENTRY_BYTES_MAX {
            self.propose_waiting();
        }
        Ok(())
    }

    /// Hands what waits to raft-rs as one entry.
    fn propose_waiting(&mut self) {
        let ProposalBatch { entry, tickets } = std::mem::take(&mut self.waiting);
        if tickets.is_empty() {
            return;
        }
        let leads = self.node.raft.state == StateRole::Leader;
        if leads && self.node.propose(Vec::new(), entry.finish()).is_ok() {
            let (index, term) = (self.node.raft.raft_log.last_index(), self.node.raft.term);
            self.pending.push_back(PendingEntry { index, term, tickets });
        } else {
            self.dropped.extend(tickets);
        }
    }

    /// Tells the followers what is committed, once a tick. What is committed close behind travels with the entries after
    /// it, or is told with the next tick, instead of in messages of its own.
    fn broadcast_commit(&mut self) {
        let raft = &mut self.node.raft;
        let committed = raft.raft_log.committed;
        if raft.state == StateRole::Leader && committed > self.told && self.told_at < self.now {
            (self.told, self.told_at) = (committed, self.now);
            raft.bcast_append();
        }
    }

    /// Asks for the index that a linearizable read must see.
    pub(crate) fn read(&mut self, ticket: Ticket) -> Result<(), Rejection> {
        if self.node.raft.state != StateRole::Leader {
            return Err(Rejection::NotLeader { leader: self.node.raft.leader_id });
        }
        // Until an entry of its own term is committed a leader does not know what is: raft-rs drops the read silently.
        if !self.node.raft.commit_to_current_term() {
            return Err(Rejection::NotReady);
        }
        self.reads.push(ticket);
        Ok(())
    }

    /// Answers all reads that wait, under a lease, or asks the followers once for them whether this member leads still. They are
    /// lost with the leadership.
    fn answer_reads(&mut self, first: &mut ReplicaEffects) {
        let mut tickets = std::mem::take(&mut self.reads);
        if self.node.raft.state != StateRole::Leader {
            tickets.extend(self.rounds.drain(..).flat_map(|(_, tickets)| tickets));
            first.reads_lost = tickets;
        } else if let Some(LeaseState { committed, .. }) = self.leased() {
            first.reads.extend(tickets.into_iter().map(|ticket| (ticket, committed, ReadAuthority::Lease)));
        } else if !tickets.is_empty() {
            self.note_activity();
            self.round += 1;
            self.rounds.push_back((self.round, tickets));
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
        let to_tell = !self.released.is_empty()
            || !self.discarded.is_empty()
            || !self.node.store().wanted.borrow().is_empty()
            || self.held.as_ref().is_some_and(|held| !held.told)
            || self.promise == LeasePromise::Heard
            || !self.waiting.tickets.is_empty()
            || !self.reads.is_empty()
            || !self.answers.is_empty()
            || !self.held_back.is_empty()
            || !self.dropped.is_empty();
        self.ready.is_none() && (to_tell || self.cut.is_some() || self.node.has_ready())
    }

    pub(crate) fn role(&self) -> Role {
        self.role
    }

    /// First half of a turn: messages that need no disk, and what to write.
    pub(crate) fn ready_batch(&mut self) -> (Vec<Message>, GroupWrite, ReplicaEffects) {
        self.promise.begin(self.clock);
        self.propose_waiting();
        let mut first = ReplicaEffects {
            wanted: std::mem::take(self.node.mut_store().wanted.get_mut()).into_iter().collect(),
            released: std::mem::take(&mut self.released),
            discarded: std::mem::take(&mut self.discarded),
            lost: std::mem::take(&mut self.dropped),
            ..Default::default()
        };
        self.answer_reads(&mut first);
        if let Some(held) = self.held.as_mut().filter(|held| !held.told) {
            held.told = true;
            first.fetch = Some(held.fetch());
        }
        let held_back = std::mem::take(&mut self.held_back);
        // A snapshot that was taken meanwhile holds them, and the members behind them.
        if self.node.snap().is_none() {
            self.commit(held_back, &mut first);
        }
        let mut messages = std::mem::take(&mut self.answers);
        if !self.node.has_ready() {
            return (messages, self.truncation_write(), first);
        }
        let mut ready = self.node.ready();
        messages.append(&mut self.outgoing(ready.take_messages()));
        for state in ready.take_read_states() {
            let answered = state.request_ctx.as_slice().try_into().map_or(0, u64::from_le_bytes);
            while let Some((_, tickets)) = self.rounds.pop_front_if(|(round, _)| *round <= answered) {
                first.reads.extend(tickets.into_iter().map(|ticket| (ticket, state.index, ReadAuthority::Quorum)));
            }
        }
        self.commit(ready.take_committed_entries(), &mut first);
        let entries = ready.take_entries();
        if let Some(last) = entries.last() {
            let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
            self.lag.appended(last.index, bytes);
            self.node.mut_store().writing(&entries);
        }
        let mut write =
            if ready.snapshot().is_empty() { self.truncation_write() } else { self.install_write(&ready, &mut first) };
        write.entries = entries;
        if ready.must_sync()
            && let Some(hard_state) = ready.hs()
        {
            write.hard_state = Some(hard_state.clone());
        }
        self.ready = Some(ready);
        (messages, write, first)
    }

    /// What makes the cut of the log durable, if there is one to write.
    fn truncation_write(&mut self) -> GroupWrite {
        let cut = self.cut.take();
        let changed = std::mem::take(&mut self.members_changed) || cut.is_some();
        let record = changed.then(|| self.node.store().record.clone());
        GroupWrite { record, truncate_to: cut, ..Default::default() }
    }

    /// What switches the group to the state that was pulled: all of it or, after a crash, nothing.
    fn install_write(&mut self, ready: &Ready, first: &mut ReplicaEffects) -> GroupWrite {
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
        (self.members_changed, self.handed_out) = (false, metadata.index);
        self.node.mut_store().record = record.clone();
        self.cut = None;
        self.lag = LagTracker::default();
        // Whether what this node proposed is among what the snapshot jumps over is not known here.
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.index <= metadata.index) {
            first.unknown.extend(pending.tickets);
        }
        self.node.mut_store().cleared();
        first.installed = Some((keyspace, metadata.index));
        // A clear takes the hard state with it.
        let hard_state = Some(self.node.raft.hard_state());
        GroupWrite { record: Some(record), hard_state, clear: true, ..Default::default() }
    }

    /// Second half, once everything is written: what had to wait for it.
    pub(crate) fn written(&mut self, mut first: ReplicaEffects) -> ReplicaEffects {
        let Some(mut ready) = self.ready.take() else { return first };
        first.messages.append(&mut self.outgoing(ready.take_persisted_messages()));
        let mut light = self.node.advance_append(ready);
        self.broadcast_commit();
        first.messages.append(&mut self.outgoing(light.take_messages()));
        if let Some((_, index)) = first.installed {
            // The state is durable in its place. raft-rs campaigns over what lies above the applied index, and the log
            // begins here.
            self.applied(index);
        }
        let mut entries = light.take_committed_entries();
        let changes = entries.iter().position(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        self.held_back = entries.split_off(changes.unwrap_or(entries.len()));
        self.commit(entries, &mut first);
        let raft = &self.node.raft;
        let role = Role { leader: raft.leader_id, term: raft.term, leads: raft.state == StateRole::Leader };
        if role != self.role {
            if role.leads && !self.role.leads {
                self.voters().iter().for_each(|(voter, matched)| self.lag.wait_for(*voter, *matched, self.now));
            }
            self.role = role;
            first.role = Some(role);
        }
        first
    }

    /// Hands out committed entries with the tickets that wait for them; a ticket whose place went to another term's
    /// entry is lost: its command was never and will never be applied.
    fn commit(&mut self, entries: Vec<Entry>, out: &mut ReplicaEffects) {
        for entry in entries {
            let mut tickets = Vec::new();
            while let Some(first) = self.pending.pop_front_if(|first| first.index <= entry.index) {
                if first.index == entry.index && first.term == entry.term {
                    tickets = first.tickets;
                } else {
                    out.lost.extend(first.tickets);
                }
            }
            let is_command = entry.get_entry_type() == EntryType::EntryNormal;
            if !is_command {
                self.change_members(&entry);
            }
            self.handed_out = entry.index;
            let data = if is_command { entry.data } else { Default::default() };
            out.committed.push(Committed { index: entry.index, data, tickets });
        }
    }

    /// Whether another state than the one here, with `index` applied, can take its place: the log leads on from there.
    pub(crate) fn leads_on_from(&self, index: u64) -> Result<bool, LogTruncated> {
        let truncated_index = self.node.store().record.truncated_index;
        if index < truncated_index {
            return Err(LogTruncated { index, truncated_index });
        }
        let is_idle = self.ready.is_none() && self.cut.is_none() && self.held.is_none() && self.installing.is_none();
        // What is committed and not handed out may change the members.
        Ok(is_idle && index <= self.handed_out)
    }

    /// Ends this member, until it is opened again; returns its record, and the proposals of which it learns nothing more.
    pub(crate) fn close(mut self) -> (GroupRecord, Vec<Ticket>) {
        let mut tickets: Vec<Ticket> = self.pending.drain(..).flat_map(|pending| pending.tickets).collect();
        tickets.append(&mut self.waiting.tickets);
        tickets.append(&mut self.dropped);
        (self.node.store().record.clone(), tickets)
    }

    /// The voters and the index that each is known to hold, as far as this leader can tell.
    fn voters(&self) -> Vec<(u64, u64)> {
        self.node.raft.prs().iter().map(|(voter, progress)| (*voter, progress.matched)).collect()
    }

    /// Where its state is.
    pub fn keyspace(&self) -> u64 {
        self.node.store().record.keyspace
    }

    /// Cuts the log at or below `index`, which is applied durably, as far as nobody who is waited for needs it; not
    /// when that drops fewer than `entries_min`.
    pub(crate) fn truncate_log(&mut self, index: u64, entries_min: u64) -> Result<()> {
        let (log, start) = (&self.node.raft.raft_log, self.node.store().record.truncated_index);
        let held = if self.node.raft.state == StateRole::Leader {
            self.lag.held(&self.voters(), start, log.last_index(), &self.limits)
        } else {
            log.committed
        };
        let offered = self.node.store().standing.as_ref().map_or(u64::MAX, |standing| standing.offer.index);
        let index = index.min(held).min(offered).min(self.kept_from.unwrap_or(u64::MAX)).min(self.applied);
        if index < start + entries_min {
            return Ok(());
        }
        assert!(
            index <= offered && index <= self.applied,
            "INV-C3: {} truncates its log at {index}, above the applied index or a snapshot offer",
            self.group
        );
        let group = self.group;
        let truncated_term = self.node.store().term(index).map_err(|source| Error::Raft { group, source })?;
        let record = &mut self.node.mut_store().record;
        (record.truncated_index, record.truncated_term) = (index, truncated_term);
        self.cut = Some(index);
        self.lag.truncate_log(index);
        Ok(())
    }
}

/// The log does not reach back to where a state ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the Raft log is truncated up to index {truncated_index}, beyond the state's applied index {index}")]
pub struct LogTruncated {
    /// What the state has applied.
    pub index: u64,
    /// Where the log begins.
    pub truncated_index: u64,
}

/// Why a proposal or read was not taken. Nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// Another node leads; 0 when it is not known which.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The leader's node.
        leader: u64,
    },
    /// The leader has no entry of its own term committed yet: try again in a moment.
    #[error("the leader is not ready")]
    NotReady,
    /// Too many bytes wait to be committed.
    #[error("uncommitted proposals exceed the limit of {PROPOSAL_BYTES_MAX} bytes; retry later")]
    Full,
}
