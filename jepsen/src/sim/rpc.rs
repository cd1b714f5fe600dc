//! The calls that a [workload](super::workload) makes to shard leaders, and the leaders' side of them.
//!
//! A call crosses the simulated network and is resent until a leader responds or the workload cancels it. Each call is
//! retried on its own, so concurrent calls arrive in any order and possibly more than once. A command that is not
//! idempotent is [submitted](World::submit) instead, which delivers it at most once.

use std::collections::{BTreeMap, BTreeSet};

use galoo_cluster::{
    machine::ApplyOutcome,
    snapshot_read::{PAUSE_MS_MAX, PauseScope},
};
use galoo_consensus::{
    GroupId,
    raft_loop::{HoldRequest, Mark},
};
use galoo_proto::command::{Command, Outcome, command::Body};
use prost::Message;

use super::{
    World,
    drive::addressed,
    network::{Endpoint, Packet},
    node::{Node, Requester, Response},
};

/// The client id of all calls.
pub(super) const CLIENT: u64 = u64::MAX;
/// The minimum time after which a call without a response is resent.
const TIMEOUT_MS: u64 = 400;
/// The time after which a refused call is resent.
const RETRY_MS: u64 = 100;

/// A request to the leader of a shard or group.
#[derive(Clone)]
pub(crate) enum Call {
    /// Timestamps and proposes a command, at once or when its group resumes.
    Propose { shard: GroupId, body: Box<Body> },
    /// Like [`Self::Propose`], but a copy that the network makes is ignored.
    Submit { shard: GroupId, body: Box<Body> },
    /// Returns a group's read index, after pausing its commits of transactions for the reader `pause` if that is set.
    ReadIndex { group: GroupId, pause: Option<u64> },
    /// Holds a group.
    Mark { group: GroupId, request: HoldRequest },
    /// Ends a hold. The response is a read index if the hold has lasted.
    Confirm { group: GroupId, reader: u64, mark: Mark },
}

/// A command that waits for its group's write pause to end.
pub(crate) struct DeferredCommand {
    requester: Requester,
    shard: GroupId,
    body: Body,
}

/// The calls in flight and the responses that the workload has not taken yet, by call number.
#[derive(Default)]
pub(super) struct Calls {
    started: u64,
    /// Each call with the time of its next attempt.
    pending: BTreeMap<u64, (Call, u64)>,
    outcomes: BTreeMap<u64, Outcome>,
    read_indexes: BTreeMap<u64, u64>,
    hold_responses: BTreeMap<u64, Response>,
    /// For each [`Call::Confirm`] that found its hold, the highest index that any replica had applied.
    pub(super) applied_at_release: BTreeMap<u64, u64>,
    /// A confirmed hold under which a replica had applied a later entry. The next delivery reports it.
    pub(super) broken_hold: Option<super::Violation>,
    /// The submitted commands, each with its response once that has arrived.
    submitted: BTreeMap<u64, Option<Response>>,
    /// The submitted commands that no node has received.
    undelivered: BTreeSet<u64>,
}

impl Calls {
    /// Starts a call and returns its number.
    pub(super) fn start(&mut self, call: Call) -> u64 {
        self.started += 1;
        self.pending.insert(self.started, (call, 0));
        self.started
    }

    /// Stops resending a call and discards its response. An attempt in flight may still take effect.
    pub(super) fn cancel(&mut self, number: u64) {
        self.pending.remove(&number);
        self.outcomes.remove(&number);
        self.read_indexes.remove(&number);
        self.hold_responses.remove(&number);
        self.applied_at_release.remove(&number);
    }

    /// Takes the response to a [`Call::Mark`], or the failure of a [`Call::Confirm`], if it has arrived.
    pub(super) fn take_hold_response(&mut self, number: u64) -> Option<Response> {
        self.hold_responses.remove(&number)
    }

    /// Takes the response to a [`Call::Propose`], if it has arrived.
    pub(super) fn take_outcome(&mut self, number: u64) -> Option<Outcome> {
        self.outcomes.remove(&number)
    }

    /// Takes the response to a [`Call::ReadIndex`], if it has arrived.
    pub(super) fn take_read_index(&mut self, number: u64) -> Option<u64> {
        self.read_indexes.remove(&number)
    }

    /// Takes the response to a [`Call::Submit`], if it has arrived. A refusal means that the command had no effect.
    pub(super) fn take_submitted(&mut self, number: u64) -> Option<Response> {
        self.submitted.get_mut(&number)?.take()
    }

    /// Handles a node's response to any attempt of a call.
    pub(super) fn handle_response(&mut self, now: u64, number: u64, response: Response) {
        if let Some(slot) = self.submitted.get_mut(&number) {
            *slot = Some(response);
            return;
        }
        let Some((_, retry_at)) = self.pending.get_mut(&number) else { return };
        match response {
            Response::Refused { .. } | Response::Read(_) => *retry_at = (now + RETRY_MS).min(*retry_at),
            Response::Done(outcome) => {
                if let ApplyOutcome::Shard(outcome) = *outcome {
                    self.pending.remove(&number);
                    self.outcomes.insert(number, outcome);
                }
            }
            Response::Marked(_) | Response::Lapsed => {
                self.pending.remove(&number);
                self.hold_responses.insert(number, response);
            }
            Response::ReadIndex(index) => {
                self.pending.remove(&number);
                self.read_indexes.insert(number, index);
            }
        }
    }
}

impl Node {
    /// Returns whether this node considers itself the leader of a shard's group.
    pub(super) fn leads_shard(&self, shard: GroupId) -> bool {
        let role = self.process.as_ref().and_then(|process| process.raft.role(process.group_of(shard)));
        role.is_some_and(|role| role.leads)
    }

    /// Timestamps a command and proposes it to a shard's group. Returns whether Raft accepted the proposal.
    pub(super) fn propose(&mut self, now: u64, shard: GroupId, body: Body, requester: Option<Requester>) -> bool {
        let command =
            Command { version: galoo_storage::shard::FORMAT_VERSION, hlc: self.clock(now).0, body: Some(body) };
        let Some(process) = &mut self.process else { return false };
        let group = process.group_of(shard);
        let ticket = process.ticket();
        let mut command = command.encode_to_vec();
        let is_accepted = process.raft.propose(group, ticket, addressed(&mut command, shard, group)).is_ok();
        if let Some(requester) = requester.filter(|_| is_accepted) {
            process.proposals.insert(ticket, requester);
        }
        is_accepted
    }
}

impl World {
    /// Sends the calls that are due, each to a node that considers itself the leader, although it may be stale.
    pub(super) fn send_calls(&mut self) {
        let now = self.now;
        let mut pending = std::mem::take(&mut self.calls.pending);
        for (number, (call, retry_at)) in pending.iter_mut().filter(|(_, (_, retry_at))| *retry_at <= now) {
            let target = match call {
                Call::Propose { shard, .. } | Call::Submit { shard, .. } => *shard,
                Call::ReadIndex { group, .. } | Call::Mark { group, .. } | Call::Confirm { group, .. } => *group,
            };
            let leaders = self.leaders_of(target);
            let to = if leaders.is_empty() { self.some_node() } else { *self.rng.of(&leaders) };
            *retry_at = now + TIMEOUT_MS + self.rng.next_below(TIMEOUT_MS);
            let packet = Packet::Call { number: *number, call: call.clone() };
            self.network.send(now, Endpoint::Client(CLIENT), Endpoint::Node(to), packet, &mut self.rng);
        }
        self.calls.pending = pending;
    }

    /// Returns the nodes that consider themselves the leader of a shard's group.
    fn leaders_of(&self, shard: GroupId) -> Vec<u64> {
        self.nodes.iter().filter(|node| node.leads_shard(shard)).map(|node| node.id).collect()
    }

    /// Sends a command once, from the node at index `at` to a leader. Returns the call's number, or `None` if the shard
    /// has no leader.
    pub(super) fn submit(&mut self, at: usize, shard: GroupId, body: &Body) -> Option<u64> {
        let leaders = Some(self.leaders_of(shard)).filter(|leaders| !leaders.is_empty())?;
        let (from, to) = (Endpoint::Node(self.nodes[at].id), Endpoint::Node(*self.rng.of(&leaders)));
        self.calls.started += 1;
        let number = self.calls.started;
        self.calls.submitted.insert(number, None);
        self.calls.undelivered.insert(number);
        let packet = Packet::Call { number, call: Call::Submit { shard, body: Box::new(body.clone()) } };
        self.network.send(self.now, from, to, packet, &mut self.rng);
        Some(number)
    }

    /// Handles a call on the node at index `at`.
    pub(super) fn called(&mut self, at: usize, number: u64, call: Call) {
        if matches!(call, Call::Submit { .. }) && !self.calls.undelivered.remove(&number) {
            return;
        }
        let (requester, boot_time) = ((CLIENT, number), self.nodes[at].boot_time(self.now));
        let Some(process) = &mut self.nodes[at].process else { return };
        match call {
            Call::Propose { shard, body } | Call::Submit { shard, body } => {
                let scope = PauseScope::of(&body);
                let (group, command) = (process.group_of(shard), DeferredCommand { requester, shard, body: *body });
                match process.pauses.deferred(group, || scope) {
                    Some(deferred) => deferred.push(command),
                    None => self.propose_or_refuse(at, command),
                }
            }
            Call::Mark { group, request } => self.mark(at, requester, group, request),
            Call::Confirm { group, reader, mark } => self.confirm(at, requester, group, reader, mark),
            Call::ReadIndex { group, pause } => {
                if let Some(pause) = pause {
                    process.pauses.pause(group, pause, PauseScope::Commits, boot_time.0, PAUSE_MS_MAX);
                }
                let (ticket, leased) = (process.ticket(), process.raft.leases().read_index(group, boot_time));
                if let Some(index) = leased {
                    self.send_response(at, requester, Response::ReadIndex(index));
                } else if process.raft.read(group, ticket).is_ok() {
                    process.reads.insert(ticket, (group, requester, 0));
                } else {
                    self.send_response(at, requester, Response::Refused { leader: 0 });
                }
            }
        }
    }

    fn propose_or_refuse(&mut self, at: usize, DeferredCommand { requester, shard, body }: DeferredCommand) {
        if !self.nodes[at].propose(self.now, shard, body, Some(requester)) {
            self.send_response(at, requester, Response::Refused { leader: 0 });
        }
    }

    /// Asks every node to end a reader's write pause. If the request is lost, the pause expires.
    pub(super) fn resume_writes(&mut self, pause: u64) {
        for node in &self.nodes {
            let (from, to) = (Endpoint::Client(CLIENT), Endpoint::Node(node.id));
            self.network.send(self.now, from, to, Packet::ResumeWrites { pause }, &mut self.rng);
        }
    }

    /// Proposes the deferred commands of the groups whose pauses have ended or expired.
    pub(super) fn propose_resumed(&mut self) {
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            let (runs, boot_time) = (node.runs(self.now), node.boot_time(self.now));
            let Some(process) = node.process.as_mut().filter(|_| runs) else { continue };
            let resumed = process.pauses.take_resumed(boot_time.0);
            for command in resumed.into_iter().flat_map(|(_, commands)| commands) {
                self.propose_or_refuse(at, command);
            }
        }
    }
}
