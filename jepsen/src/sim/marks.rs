//! Snapshots by marks, with the protocol of [`galoo_cluster::snapshot_read`]: the reader, the leaders and the captures.
//!
//! Besides the checks of the workloads, a confirmed hold must have kept every later entry from all replicas (INV-C4).

use std::collections::BTreeMap;

use galoo_cluster::{apply::ReadState, router::Game, snapshot_read::is_in_term};
use galoo_consensus::{
    GroupId, StateMachine,
    log_store::LogStore,
    raft_loop::{HOLD_MS_MAX, HoldRequest, Mark},
};
use galoo_storage::view::View;
use raft::eraftpb::{Message, MessageType};

use super::{
    Bug, Violation, World,
    node::{Node, Requester, Response},
    rpc::Call,
    workload::covers,
};

/// The time after which an attempt is abandoned, for example because a group has no leader.
const ATTEMPT_TIMEOUT_MS: u64 = 2_000;
/// The choices for the longest gap between the marks of an attempt. With the medium gap, writes commit under holds that
/// are still confirmed. With the long one, holds expire.
const GAPS_MS_MAX: [u64; 4] = [0, 0, 100, 600];

/// A request for views of a group's shards at its mark, on one replica.
pub(crate) struct Capture {
    reader: u64,
    group: GroupId,
    mark: Mark,
    shards: Vec<GroupId>,
    views: Option<Vec<View>>,
}

/// One group's part in an attempt.
struct Target {
    shards: Vec<GroupId>,
    /// The time before which the mark is not requested.
    mark_at: u64,
    /// The pending request for the mark or for its confirmation.
    call: Option<u64>,
    /// The mark, and the index of the node that captures it.
    marked: Option<(Mark, usize)>,
    is_confirmed: bool,
}

/// The outcome of a step of an attempt.
pub(super) enum Progress {
    Pending,
    Failed,
    /// Views of one instant in token order. They pin engine snapshots, so they must not outlive the step.
    Done(Vec<View>),
}

/// One attempt to open a snapshot of a whole game.
pub(super) struct MarkedRead {
    reader: u64,
    /// The start of the read that this attempt belongs to.
    began_at: u64,
    deadline: u64,
    targets: BTreeMap<GroupId, Target>,
    is_released: bool,
}

impl MarkedRead {
    pub(super) fn begin(world: &mut World, game: &Game, began_at: u64) -> Self {
        let gap_ms_max = *world.rng.of(&GAPS_MS_MAX);
        let mut mark_at = world.now;
        let mut targets = BTreeMap::new();
        for ((shard, _), group) in game.shards.iter().zip(&game.groups) {
            let new = || {
                mark_at += world.rng.next_below(gap_ms_max + 1);
                Target { shards: Vec::new(), mark_at, call: None, marked: None, is_confirmed: false }
            };
            targets.entry(GroupId(group.0)).or_insert_with(new).shards.push(GroupId(shard.0));
        }
        let reader = world.rng.next_below(u64::MAX);
        Self { reader, began_at, deadline: mark_at + ATTEMPT_TIMEOUT_MS, targets, is_released: false }
    }

    /// Takes the next step. After any result but [`Progress::Pending`], the attempt has ended.
    pub(super) fn advance(&mut self, world: &mut World) -> Progress {
        let progress = match self.is_released {
            _ if world.now >= self.deadline => None,
            false => self.mark(world),
            true => self.collect(world),
        };
        let progress = progress.unwrap_or(Progress::Failed);
        if !matches!(progress, Progress::Pending) {
            self.end(world);
        }
        progress
    }

    /// Requests the marks and begins their captures. Releases the holds once all groups are marked.
    fn mark(&mut self, world: &mut World) -> Option<Progress> {
        let reader = self.reader;
        for (&group, target) in self.targets.iter_mut().filter(|(_, target)| target.marked.is_none()) {
            if world.now < target.mark_at {
                continue;
            }
            let request = HoldRequest { reader, duration_ms: HOLD_MS_MAX, waited_ms: world.now - self.began_at };
            let call = *target.call.get_or_insert_with(|| world.calls.start(Call::Mark { group, request }));
            let Some(Response::Marked(mark)) = world.calls.take_hold_response(call) else { continue };

            let has_replica = |at: &usize| world.nodes[*at].applied().contains_key(&group);
            let replicas: Vec<_> = (0..world.nodes.len()).filter(has_replica).collect();
            let at = *world.rng.of(Some(&replicas).filter(|replicas| !replicas.is_empty())?);
            let capture = Capture { reader, group, mark, shards: target.shards.clone(), views: None };
            world.nodes[at].process.as_mut()?.captures.push(capture);
            world.nodes[at].serve_captures();
            target.marked = Some((mark, at));
        }

        if self.targets.values().all(|target| target.marked.is_some()) {
            for (&group, target) in &mut self.targets {
                target.call = Some(world.calls.start(Call::Confirm { group, reader, mark: target.marked?.0 }));
            }
            self.is_released = true;
        }
        Some(Progress::Pending)
    }

    /// Waits for the confirmations and the captures.
    fn collect(&mut self, world: &mut World) -> Option<Progress> {
        let mut views = Vec::new();
        let mut is_complete = true;
        for (group, target) in &mut self.targets {
            let call = target.call?;
            let (mark, at) = target.marked?;
            if world.calls.take_read_index(call).is_some() {
                let applied = world.calls.applied_at_release.remove(&call).unwrap_or_default();
                if applied > mark.index {
                    let reason = format!("INV-C4: {group} applied entry {applied} under a hold at {mark:?}");
                    world.calls.broken_hold = Some(Violation(reason));
                }
                target.is_confirmed = true;
            } else if world.calls.take_hold_response(call).is_some() {
                target.is_confirmed = (world.bug == Bug::HoldIsNotConfirmed).then_some(true)?;
            }

            let node = &world.nodes[at];
            let captures = &node.process.as_ref()?.captures;
            let capture = captures.iter().find(|capture| (capture.reader, capture.group) == (self.reader, *group))?;
            match &capture.views {
                Some(_) if world.bug == Bug::CaptureIsLate => views.extend(node.views_in(*group, &target.shards)?),
                Some(captured) => views.extend(captured.iter().cloned()),
                None => is_complete = false,
            }
            is_complete &= target.is_confirmed;
        }
        views.sort_by_key(|view| view.range().start);
        if is_complete { covers(&views).then_some(Progress::Done(views)) } else { Some(Progress::Pending) }
    }

    /// Abandons the attempt. Its holds expire.
    pub(super) fn end(&self, world: &mut World) {
        self.targets.values().filter_map(|target| target.call).for_each(|call| world.calls.cancel(call));
        for process in world.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
            process.captures.retain(|capture| capture.reader != self.reader);
        }
    }
}

impl Node {
    /// Returns views of shards, unless one is not in `group` or is frozen for a merge.
    fn views_in(&self, group: GroupId, shards: &[GroupId]) -> Option<Vec<View>> {
        let process = self.process.as_ref()?;
        let is_valid = |shard: GroupId| process.group_of(shard) == group && !self.is_frozen(shard);
        shards.iter().map(|shard| self.view(*shard).filter(|_| is_valid(*shard))).collect()
    }

    /// Opens the views of the captures that are due, and removes the captures that have failed.
    pub(super) fn serve_captures(&mut self) {
        let Some(mut captures) = self.process.as_mut().map(|process| std::mem::take(&mut process.captures)) else {
            return;
        };
        captures.retain_mut(|Capture { group, mark, shards, views, .. }| {
            let Some(process) = self.process.as_mut().filter(|_| views.is_none()) else { return true };
            match process.apply.exact_read_state(&process.machines, *group, mark.index) {
                ReadState::Waiting => return true,
                ReadState::Ready if is_in_term(*mark, process.raft.role(*group)) => {
                    *views = self.views_in(*group, shards)
                }
                ReadState::Ready | ReadState::Failed | ReadState::Gone => {}
            }
            views.is_some()
        });
        if let Some(process) = &mut self.process {
            process.captures = captures;
        }
    }
}

impl World {
    /// Handles a [`Call::Mark`] on the node at index `at`.
    pub(super) fn mark(&mut self, at: usize, requester: Requester, group: GroupId, request: HoldRequest) {
        let boot_time = self.nodes[at].boot_time(self.now);
        let Some(process) = &mut self.nodes[at].process else { return };
        let marked = process.raft.mark(group, request, boot_time);
        let response = marked.map_or(Response::Refused { leader: 0 }, |(mark, _)| Response::Marked(mark));
        self.send_response(at, requester, response);
    }

    /// Handles a [`Call::Confirm`] on the node at index `at`.
    pub(super) fn confirm(&mut self, at: usize, requester: Requester, group: GroupId, reader: u64, mark: Mark) {
        let boot_time = self.nodes[at].boot_time(self.now);
        let machines = self.nodes.iter().filter_map(|node| node.process.as_ref()?.machines.get(&group));
        let applied = machines.filter(|machine| !machine.is_colocated()).map(StateMachine::applied).max();
        let Some(process) = &mut self.nodes[at].process else { return };
        let ticket = process.ticket();
        if process.raft.confirm(group, reader, mark, ticket, boot_time).is_ok() {
            process.reads.insert(ticket, (group, requester, 0));
            self.calls.applied_at_release.entry(requester.1).or_insert(applied.unwrap_or_default());
        } else {
            self.send_response(at, requester, Response::Lapsed);
        }
    }

    /// Injects [`Bug::HoldRevealsCommit`]: an append carries the commit index that its sender has stored.
    pub(super) fn reveal_commit(&self, group: GroupId, message: &mut Message) {
        let sender = self.nodes.iter().find(|node| node.id == message.from);
        if let Some(sender) = sender.filter(|_| message.get_msg_type() == MessageType::MsgAppend) {
            let stored = sender.disk.log.hard_state(group).expect("log read succeeds");
            message.commit = message.commit.max(stored.map_or(0, |stored| stored.commit));
        }
    }
}
