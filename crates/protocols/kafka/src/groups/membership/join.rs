//! JoinGroup: admits members, and starts a generation once all have joined.

use std::{mem, sync::Arc};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use prost::Message;

use super::{MEMBER_BYTES, Member, Membership, Phase};
use crate::groups::{
    format::Profile,
    limits::{
        INITIAL_DELAY_MS, MEMBERS_MAX, NAME_BYTES_MAX, PROFILES_BYTES_MAX, PROTOCOLS_MAX, SESSION_TIMEOUT_MS_MAX,
        SESSION_TIMEOUT_MS_MIN,
    },
    protocols::{self, CONSUMER},
};

/// A JoinGroup request.
#[derive(Clone, Debug)]
pub(in crate::groups) struct Join {
    /// If the client sent no member id, `profile.id` is a new, unique one.
    pub(in crate::groups) profile: Profile,
    pub(in crate::groups) is_id_new: bool,
    /// The client understands MEMBER_ID_REQUIRED, which keeps a retried first request from adding a second member.
    pub(in crate::groups) can_repeat_with_id: bool,
    pub(in crate::groups) protocol_type: String,
}

/// A successful JoinGroup response.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::groups) struct Joined {
    pub(in crate::groups) generation: i32,
    pub(in crate::groups) protocol: String,
    pub(in crate::groups) leader: String,
    /// All members if the recipient is the leader, and otherwise none.
    pub(in crate::groups) members: Vec<Arc<Profile>>,
}

impl Join {
    /// Checks the rules that do not depend on the group.
    pub(in crate::groups) fn check(&self) -> Result<(), ResponseError> {
        let Profile { session_timeout_ms, protocols, instance, .. } = &self.profile;
        if !(SESSION_TIMEOUT_MS_MIN..=SESSION_TIMEOUT_MS_MAX).contains(session_timeout_ms) {
            return Err(ResponseError::InvalidSessionTimeout);
        }
        if !(1..=NAME_BYTES_MAX).contains(&self.protocol_type.len())
            || !(1..=PROTOCOLS_MAX).contains(&protocols.len())
            || protocols.iter().any(|protocol| protocol.name.len() > NAME_BYTES_MAX)
        {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        if instance.as_ref().is_some_and(|instance| instance.len() > NAME_BYTES_MAX) {
            return Err(ResponseError::InvalidRequest);
        }
        Ok(())
    }
}

impl<J, S> Membership<J, S> {
    /// Handles a request that passed [`Join::check`]. It may add at most `spare_bytes` of memory.
    pub(in crate::groups) fn join(&mut self, now: u64, join: Join, spare_bytes: usize, waiter: J) {
        let predecessor = match self.admit(&join, spare_bytes) {
            Ok(predecessor) => predecessor,
            Err(error) => return self.responses.joins.push((waiter, Err(error))),
        };
        let Join { mut profile, is_id_new, can_repeat_with_id, protocol_type } = join;
        let id = profile.id.clone();
        if is_id_new && can_repeat_with_id && profile.instance.is_none() {
            self.invited.insert(id, now + u64::from(profile.session_timeout_ms));
            return self.responses.joins.push((waiter, Err(ResponseError::MemberIdRequired)));
        }
        self.invited.remove(&id);
        let is_same_type = mem::replace(&mut self.protocol_type, protocol_type) == self.protocol_type;

        let Some(mut member) = predecessor.and_then(|predecessor| self.members.remove(&predecessor)) else {
            return self.add(now, Member { join: Some(waiter), ..Member::new(profile, now) });
        };
        // A member keeps its instance id, even if it rejoins with a version that cannot send one.
        profile.instance.clone_from(&member.profile.instance);
        let old = mem::replace(&mut member.profile, Arc::new(profile));
        let (new, is_restart) = (Arc::clone(&member.profile), old.id != id);
        let error = if is_restart { ResponseError::FencedInstanceId } else { ResponseError::RebalanceInProgress };
        self.fail_requests(&mut member, error);
        member.heard_at = now;
        self.members.insert(id.clone(), member);
        self.is_roster_changed |= is_restart;

        let keeps_generation = is_same_type
            && match self.phase {
                // The metadata also lists owned partitions, which a restart loses, so only the topics are compared.
                Phase::Stable if is_restart => {
                    self.select_protocol() == Some(&self.protocol)
                        && (self.protocol_type != CONSUMER
                            || protocols::subscription(&old) == protocols::subscription(&new))
                }
                // The leader rejoins to request a rebalance, for example because a topic has appeared.
                Phase::Stable => id != self.leader && old.protocols == new.protocols,
                // The leader may already have computed assignments for the id from before a restart.
                Phase::Completing => !is_restart && old.protocols == new.protocols,
                Phase::Empty | Phase::Preparing { .. } => false,
            };
        // A restarted leader is told its old id as the leader, so that it does not compute assignments.
        let current = keeps_generation.then(|| self.joined(&id));
        if self.leader == old.id {
            self.leader.clone_from(&id);
        }
        if let Some(current) = current {
            return self.responses.joins.push((waiter, Ok(current)));
        }
        self.start_rebalance(now);
        if let Some(member) = self.members.get_mut(&id) {
            member.join = Some(waiter);
        }
        self.try_complete_join(now);
    }

    /// Checks a request against the group, and returns the id of the member that it updates or replaces.
    fn admit(&mut self, join: &Join, spare_bytes: usize) -> Result<Option<String>, ResponseError> {
        let Profile { id, instance, .. } = &join.profile;
        let is_invited = instance.is_none() && self.invited.contains_key(id);
        let predecessor = if join.is_id_new || is_invited {
            instance.as_deref().and_then(|instance| self.holder(instance)).map(str::to_owned)
        } else {
            Some(self.member(id, instance.as_deref())?.profile.id.clone())
        };

        let mut after = vec![&join.profile];
        after.extend(self.profiles().filter(|profile| Some(&profile.id) != predecessor.as_ref()));
        if after.len() > 1 && (join.protocol_type != self.protocol_type || protocols::select(&after).is_none()) {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        let is_additional = predecessor.is_none() && !is_invited;
        let bytes: usize = after.iter().map(|profile| profile.encoded_len()).sum();
        if (is_additional && self.members.len() + self.invited.len() >= MEMBERS_MAX) || bytes > PROFILES_BYTES_MAX {
            return Err(ResponseError::GroupMaxSizeReached);
        }
        let growth = bytes.saturating_sub(self.profiles().map(Message::encoded_len).sum());
        if growth + usize::from(is_additional) * MEMBER_BYTES > spare_bytes {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        Ok(predecessor)
    }

    fn add(&mut self, now: u64, member: Member<J, S>) {
        let is_initial = matches!(self.phase, Phase::Empty | Phase::Preparing { not_before: Some(_), .. });
        if self.members.is_empty() {
            self.leader.clone_from(&member.profile.id);
        }
        self.members.insert(member.profile.id.clone(), member);
        self.start_rebalance(now);
        if is_initial && let Phase::Preparing { not_before, deadline } = &mut self.phase {
            *not_before = Some((now + INITIAL_DELAY_MS).min(*deadline));
        }
        self.try_complete_join(now);
    }

    fn select_protocol(&self) -> Option<&str> {
        let mut profiles: Vec<_> = self.profiles().collect();
        profiles.sort_by_key(|profile| profile.id != self.leader);
        protocols::select(&profiles)
    }

    fn joined(&self, recipient: &str) -> Joined {
        let mut members = Vec::new();
        if recipient == self.leader {
            members.extend(self.members.values().map(|member| Arc::clone(&member.profile)));
        }
        Joined { generation: self.generation, protocol: self.protocol.clone(), leader: self.leader.clone(), members }
    }

    /// Starts the next generation if the group is preparing one and need not wait any longer.
    pub(super) fn try_complete_join(&mut self, now: u64) {
        let Phase::Preparing { not_before, deadline } = self.phase else { return };
        if self.has_members() && now < deadline {
            if not_before.is_some_and(|not_before| now < not_before) {
                return;
            }
            self.phase = Phase::Preparing { not_before: None, deadline };
            if !self.invited.is_empty() || self.members.values().any(|member| member.join.is_none()) {
                return;
            }
        }
        // A static member that has not rejoined may be restarting, so it stays until its session expires.
        for id in self.ids_where(|member| member.join.is_none() && member.profile.instance.is_none()) {
            self.remove(&id, now);
        }
        let (joined, deadline) = (self.ids_where(|member| member.join.is_some()), self.rebalance_deadline(now));
        if joined.is_empty() && self.has_members() {
            self.phase = Phase::Preparing { not_before: None, deadline: deadline.max(now + INITIAL_DELAY_MS) };
            return;
        }

        if !joined.contains(&self.leader) {
            self.leader = joined.first().cloned().unwrap_or_default();
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.select_protocol().unwrap_or_default().to_owned();
        self.phase = if joined.is_empty() { Phase::Empty } else { Phase::Completing };
        self.is_roster_changed = true;
        let mut waiters = Vec::new();
        for member in self.members.values_mut() {
            (member.assignment, member.is_new) = (Bytes::new(), false);
            member.sync_by = Some(deadline.max(now + u64::from(SESSION_TIMEOUT_MS_MIN)));
            if let Some(waiter) = member.join.take() {
                member.heard_at = now;
                waiters.push(waiter);
            }
        }
        for (id, waiter) in joined.iter().zip(waiters) {
            let response = self.joined(id);
            self.responses.joins.push((waiter, Ok(response)));
        }
    }
}
