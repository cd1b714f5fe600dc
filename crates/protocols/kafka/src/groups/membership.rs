//! The membership of one group under Kafka's classic protocol, as a state machine without a clock or I/O.
//!
//! ```text
//!          join                     all have joined, or timeout                     the leader syncs
//! Empty --------> PreparingRebalance --------------------------> CompletingRebalance ---------------> Stable
//!   ^                 |      ^                                            |                             |
//!   +-- no members ---+      +--- a member joins, changes or leaves ------+-----------------------------+
//! ```
//!
//! Times are milliseconds on any monotonic clock. JoinGroup and SyncGroup requests can wait, so each comes with a
//! waiter of type `J` or `S`, which appears exactly once in [`Membership::take_responses`].
//!
//! The caller must store the result of [`Membership::take_roster`] before it sends any response. A generation is then
//! never announced twice, and a member never receives an assignment that the next coordinator does not know.

mod join;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use prost::Message;

pub(super) use self::join::{Join, Joined};
use super::{
    format::{Profile, Roster, StoredMember},
    limits::ASSIGNMENTS_BYTES_MAX,
};

/// The estimated memory of a member, apart from its profile and its assignment.
const MEMBER_BYTES: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Empty,
    /// Waits until all members have joined, but at least until `not_before` and at most until `deadline`.
    Preparing {
        not_before: Option<u64>,
        deadline: u64,
    },
    /// Waits for the leader's assignments.
    Completing,
    Stable,
}

/// The sender of a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Identity {
    pub(super) member: String,
    pub(super) instance: Option<String>,
    pub(super) generation: i32,
}

/// The responses that became ready.
pub(super) struct Responses<J, S> {
    pub(super) joins: Vec<(J, Result<Joined, ResponseError>)>,
    pub(super) syncs: Vec<(S, Result<Bytes, ResponseError>)>,
}

/// A group as DescribeGroups reports it.
#[derive(Debug, Default)]
pub(super) struct Description {
    pub(super) state: &'static str,
    pub(super) protocol_type: String,
    /// The selected protocol, if the group is stable.
    pub(super) protocol: Option<String>,
    /// The members with their assignments, which are empty unless the group is stable.
    pub(super) members: Vec<(Arc<Profile>, Bytes)>,
}

struct Member<J, S> {
    profile: Arc<Profile>,
    assignment: Bytes,
    /// The time of the last request. The session does not expire while a request waits.
    heard_at: u64,
    /// The member is not part of a generation yet, so it is not stored.
    is_new: bool,
    /// The time by which the member must send SyncGroup, if it has not done so in this generation.
    sync_by: Option<u64>,
    join: Option<J>,
    sync: Option<S>,
}

impl<J, S> Member<J, S> {
    fn new(profile: Profile, now: u64) -> Self {
        let (profile, assignment) = (Arc::new(profile), Bytes::new());
        Self { profile, assignment, heard_at: now, is_new: true, sync_by: None, join: None, sync: None }
    }

    /// Returns the time at which the member is removed unless it sends a request.
    fn deadline(&self) -> Option<u64> {
        let session_end = self.heard_at + u64::from(self.profile.session_timeout_ms);
        (self.join.is_none() && self.sync.is_none()).then(|| session_end.min(self.sync_by.unwrap_or(u64::MAX)))
    }
}

pub(super) struct Membership<J, S> {
    phase: Phase,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member<J, S>>,
    /// The ids that were sent with MEMBER_ID_REQUIRED, and the time until which each can be used to join.
    invited: BTreeMap<String, u64>,
    is_roster_changed: bool,
    responses: Responses<J, S>,
}

impl<J, S> Membership<J, S> {
    /// Resumes a stored group, with a full session for each member. The default roster is that of a new group.
    pub(super) fn new(roster: Roster, now: u64) -> Self {
        let Roster { generation, is_stable, protocol_type, protocol, leader, members } = roster;
        let members = members.into_iter().map(|StoredMember { profile, assignment }| {
            (profile.id.clone(), Member { assignment, is_new: false, ..Member::new(profile, now) })
        });
        let mut group = Self {
            phase: Phase::Empty,
            generation,
            protocol_type,
            protocol,
            leader,
            members: members.collect(),
            invited: BTreeMap::new(),
            is_roster_changed: false,
            responses: Responses { joins: Vec::new(), syncs: Vec::new() },
        };
        if group.has_members() {
            group.phase = Phase::Stable;
            if !is_stable {
                group.start_rebalance(now);
            }
        }
        group
    }

    pub(super) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Returns whether the group has no members and expects none.
    pub(super) fn is_vacant(&self) -> bool {
        self.members.is_empty() && self.invited.is_empty()
    }

    pub(super) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    pub(super) fn profiles(&self) -> impl Iterator<Item = &Profile> {
        self.members.values().map(|member| &*member.profile)
    }

    /// Returns the estimated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        let members = self.members.values().map(|member| member.profile.encoded_len() + member.assignment.len());
        members.sum::<usize>() + (self.members.len() + self.invited.len()) * MEMBER_BYTES
    }

    pub(super) fn describe(&self) -> Description {
        let state = match self.phase {
            Phase::Empty => "Empty",
            Phase::Preparing { .. } => "PreparingRebalance",
            Phase::Completing => "CompletingRebalance",
            Phase::Stable => "Stable",
        };
        let is_stable = self.phase == Phase::Stable;
        let members = self.members.values().map(|member| {
            (Arc::clone(&member.profile), if is_stable { member.assignment.clone() } else { Bytes::new() })
        });
        let (protocol_type, protocol) = (self.protocol_type.clone(), is_stable.then(|| self.protocol.clone()));
        Description { state, protocol_type, protocol, members: members.collect() }
    }

    pub(super) fn take_responses(&mut self) -> Responses<J, S> {
        Responses { joins: mem::take(&mut self.responses.joins), syncs: mem::take(&mut self.responses.syncs) }
    }

    /// Returns the roster if it has changed since the last call.
    pub(super) fn take_roster(&mut self) -> Option<Roster> {
        let stored = |member: &Member<J, S>| StoredMember {
            profile: Profile::clone(&member.profile),
            assignment: member.assignment.clone(),
        };
        mem::take(&mut self.is_roster_changed).then(|| Roster {
            generation: self.generation,
            is_stable: self.phase == Phase::Stable,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: self.members.values().filter(|member| !member.is_new).map(stored).collect(),
        })
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        let rebalance = match self.phase {
            Phase::Preparing { not_before, deadline } => Some(not_before.unwrap_or(deadline)),
            _ => None,
        };
        self.members.values().filter_map(Member::deadline).chain(self.invited.values().copied()).chain(rebalance).min()
    }

    /// Applies the timeouts that are due, and returns the number of members whose session expired.
    pub(super) fn tick(&mut self, now: u64) -> usize {
        self.invited.retain(|_, until| *until > now);
        let expired = self.ids_where(|member| member.deadline().is_some_and(|deadline| deadline <= now));
        for id in &expired {
            self.remove(id, now);
        }
        self.try_complete_join(now);
        expired.len()
    }

    /// Handles SyncGroup. Only the leader's assignments count, and they may add at most `spare_bytes` of memory.
    pub(super) fn sync(
        &mut self,
        now: u64,
        sender: &Identity,
        mut assignments: BTreeMap<String, Bytes>,
        spare_bytes: usize,
        waiter: S,
    ) {
        let phase = self.phase;
        let member = match self.current_member(now, sender) {
            Ok(member) if matches!(phase, Phase::Completing | Phase::Stable) => member,
            refused => {
                let error = refused.err().unwrap_or(ResponseError::RebalanceInProgress);
                return self.responses.syncs.push((waiter, Err(error)));
            }
        };
        member.sync_by = None;
        if phase == Phase::Stable {
            let assignment = member.assignment.clone();
            return self.responses.syncs.push((waiter, Ok(assignment)));
        }
        let superseded = member.sync.replace(waiter);
        self.responses.syncs.extend(superseded.map(|waiter| (waiter, Err(ResponseError::RebalanceInProgress))));
        if sender.member != self.leader {
            return;
        }

        assignments.retain(|id, _| self.members.contains_key(id));
        let bytes: usize = assignments.values().map(Bytes::len).sum();
        if bytes > ASSIGNMENTS_BYTES_MAX.min(spare_bytes) {
            let is_too_large = bytes > ASSIGNMENTS_BYTES_MAX;
            let error =
                if is_too_large { ResponseError::MessageTooLarge } else { ResponseError::CoordinatorNotAvailable };
            let waiter = self.members.get_mut(&sender.member).and_then(|leader| leader.sync.take());
            self.responses.syncs.extend(waiter.map(|waiter| (waiter, Err(error))));
            return self.start_rebalance(now);
        }
        for (id, member) in &mut self.members {
            member.assignment = assignments.remove(id).unwrap_or_default();
            if let Some(waiter) = member.sync.take() {
                member.heard_at = now;
                self.responses.syncs.push((waiter, Ok(member.assignment.clone())));
            }
        }
        (self.phase, self.is_roster_changed) = (Phase::Stable, true);
    }

    /// Handles Heartbeat.
    pub(super) fn heartbeat(&mut self, now: u64, sender: &Identity) -> Result<(), ResponseError> {
        self.current_member(now, sender)?;
        if matches!(self.phase, Phase::Preparing { .. }) { Err(ResponseError::RebalanceInProgress) } else { Ok(()) }
    }

    /// Checks that the sender may commit offsets now. A client outside the group may do so while it has no members.
    pub(super) fn check_commit(&mut self, now: u64, sender: &Identity) -> Result<(), ResponseError> {
        if sender.generation < 0 && self.phase == Phase::Empty {
            return Ok(());
        }
        self.current_member(now, sender)?;
        // Members commit before they rejoin, so only the wait for new assignments excludes commits.
        if self.phase == Phase::Completing { Err(ResponseError::RebalanceInProgress) } else { Ok(()) }
    }

    /// Handles one member of LeaveGroup. An administrator names a static member by its instance id alone.
    pub(super) fn leave(&mut self, now: u64, member: &str, instance: Option<&str>) -> Result<(), ResponseError> {
        if self.invited.remove(member).is_none() {
            let by_instance = instance.filter(|_| member.is_empty()).and_then(|instance| self.holder(instance));
            let id = by_instance.unwrap_or(member).to_owned();
            self.member(&id, instance)?;
            self.remove(&id, now);
        }
        self.try_complete_join(now);
        Ok(())
    }

    /// Returns the id of the member that holds an instance id.
    fn holder(&self, instance: &str) -> Option<&str> {
        self.profiles().find(|profile| profile.instance.as_deref() == Some(instance)).map(|profile| profile.id.as_str())
    }

    fn member(&mut self, id: &str, instance: Option<&str>) -> Result<&mut Member<J, S>, ResponseError> {
        if let Some(instance) = instance
            && self.holder(instance).ok_or(ResponseError::UnknownMemberId)? != id
        {
            return Err(ResponseError::FencedInstanceId);
        }
        self.members.get_mut(id).ok_or(ResponseError::UnknownMemberId)
    }

    /// Returns the sender if it is a member in the current generation, and extends its session.
    fn current_member(&mut self, now: u64, sender: &Identity) -> Result<&mut Member<J, S>, ResponseError> {
        let generation = self.generation;
        let member = self.member(&sender.member, sender.instance.as_deref())?;
        if sender.generation != generation {
            return Err(ResponseError::IllegalGeneration);
        }
        member.heard_at = now;
        Ok(member)
    }

    fn ids_where(&self, condition: impl Fn(&Member<J, S>) -> bool) -> Vec<String> {
        self.members.iter().filter(|(_, member)| condition(member)).map(|(id, _)| id.clone()).collect()
    }

    fn fail_requests(&mut self, member: &mut Member<J, S>, error: ResponseError) {
        self.responses.joins.extend(member.join.take().map(|waiter| (waiter, Err(error))));
        self.responses.syncs.extend(member.sync.take().map(|waiter| (waiter, Err(error))));
    }

    fn remove(&mut self, id: &str, now: u64) {
        if let Some(mut member) = self.members.remove(id) {
            self.fail_requests(&mut member, ResponseError::UnknownMemberId);
            self.is_roster_changed = true;
            self.start_rebalance(now);
        }
    }

    fn rebalance_deadline(&self, now: u64) -> u64 {
        now + self.profiles().map(|profile| profile.rebalance_timeout_ms).max().map_or(0, u64::from)
    }

    /// Enters PreparingRebalance, unless the group is already in it.
    fn start_rebalance(&mut self, now: u64) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            return;
        }
        for member in self.members.values_mut() {
            member.sync_by = None;
            if let Some(waiter) = member.sync.take() {
                member.heard_at = now;
                self.responses.syncs.push((waiter, Err(ResponseError::RebalanceInProgress)));
            }
        }
        self.phase = Phase::Preparing { not_before: None, deadline: self.rebalance_deadline(now) };
    }
}
