//! The requests that a group's task accepts, and their effect on its copy of the group.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use galoo_node::access::Principal;
use galoo_proto::pipes::Topic;
use kafka_protocol::ResponseError;
use prost::Message;
use tokio::sync::oneshot;

use super::{Coordinator, new_head};
use crate::groups::{
    access::{Subscribed, may_read},
    format::{Offset, OffsetKey, Roster},
    membership::{Description, Identity, Join, Joined, Membership},
    offsets::{OFFSET_BYTES, OffsetTable, Offsets},
    protocols::{self, CONSUMER},
};

/// The estimated memory of a queued request, and of each element of its lists, without their strings.
const REQUEST_BYTES: usize = 512;
const ELEMENT_BYTES: usize = 96;

/// The channel for a response. Dropping it tells the client to look up the coordinator again.
pub(in crate::groups) type Reply<T> = oneshot::Sender<Result<T, ResponseError>>;
/// One result for each element of a request, in order.
type Results = Vec<Result<(), ResponseError>>;
/// The offsets to commit, by topic name and partition index.
pub(in crate::groups) type Commit = Vec<(String, Vec<(i32, Offset)>)>;

pub(in crate::groups) enum Request {
    Join(Join, Reply<Joined>),
    Sync(Identity, BTreeMap<String, Bytes>, Reply<Bytes>),
    Heartbeat(Identity, Reply<()>),
    Leave(Vec<Identity>, Reply<Results>),
    Commit(Identity, Commit, Reply<Results>),
    FetchOffsets(Reply<OffsetTable>),
    DeleteOffsets(Vec<(String, Vec<i32>)>, Reply<Results>),
    Describe(Reply<Description>),
    Delete(Reply<()>),
    /// Deletes the group if its retention has ended. Loading a group also starts the timeouts of its stored members.
    Expire(Reply<()>),
}

impl Request {
    /// Returns the estimated memory in bytes.
    pub(in crate::groups) fn bytes(&self) -> usize {
        let of_sender = |sender: &Identity| sender.member.len() + sender.instance.as_ref().map_or(0, String::len);
        let contents: usize = match self {
            Self::Join(join, _) => join.profile.encoded_len() + join.profile.protocols.len() * ELEMENT_BYTES,
            Self::Sync(sender, assignments, _) => {
                let assignments = assignments.iter().map(|(id, bytes)| ELEMENT_BYTES + id.len() + bytes.len());
                of_sender(sender) + assignments.sum::<usize>()
            }
            Self::Heartbeat(sender, _) => of_sender(sender),
            Self::Leave(members, _) => members.iter().map(|member| ELEMENT_BYTES + of_sender(member)).sum(),
            Self::Commit(sender, topics, _) => {
                let names: usize = topics.iter().map(|(name, _)| ELEMENT_BYTES + name.len()).sum();
                let offsets = topics.iter().flat_map(|(_, offsets)| offsets);
                let offsets: usize = offsets.map(|(_, offset)| OFFSET_BYTES + offset.metadata.len()).sum();
                of_sender(sender) + names + offsets
            }
            Self::DeleteOffsets(topics, _) => {
                topics.iter().map(|(name, partitions)| name.len() + (1 + partitions.len()) * ELEMENT_BYTES).sum()
            }
            Self::FetchOffsets(_) | Self::Describe(_) | Self::Delete(_) | Self::Expire(_) => 0,
        };
        REQUEST_BYTES + contents
    }

    /// Answers with GROUP_AUTHORIZATION_FAILED.
    pub(super) fn deny(self) {
        fn send<T>(reply: Reply<T>) {
            // The client may have disconnected.
            let _ = reply.send(Err(ResponseError::GroupAuthorizationFailed));
        }
        match self {
            Self::Join(_, reply) => send(reply),
            Self::Sync(.., reply) => send(reply),
            Self::Heartbeat(_, reply) | Self::Delete(reply) | Self::Expire(reply) => send(reply),
            Self::Leave(_, reply) | Self::Commit(.., reply) | Self::DeleteOffsets(_, reply) => send(reply),
            Self::FetchOffsets(reply) => send(reply),
            Self::Describe(reply) => send(reply),
        }
    }

    pub(super) fn names_topics(&self) -> bool {
        matches!(self, Self::Commit(..) | Self::FetchOffsets(_) | Self::DeleteOffsets(..))
    }

    /// Returns whether the response must reflect the stored row even if the request changes nothing.
    pub(super) fn is_linearizable(&self) -> bool {
        matches!(self, Self::FetchOffsets(_) | Self::DeleteOffsets(..) | Self::Delete(_))
    }
}

fn key_of(topic: Option<&Topic>, index: i32) -> Result<OffsetKey, ResponseError> {
    let partition = topic.zip(u32::try_from(index).ok()).and_then(|(topic, index)| topic.partition(index));
    partition.map(|id| (id.topic, id.index)).ok_or(ResponseError::UnknownTopicOrPartition)
}

impl Coordinator {
    /// Returns whether a client may send a request to the group in its current state.
    pub(super) fn permits(&mut self, principal: &Principal, request: &Request) -> bool {
        if principal.is_unrestricted() {
            return true;
        }
        let (node, membership) = (&self.groups.node, &self.membership);
        if let Request::Join(join, _) = request
            && !Subscribed::of(&join.protocol_type, std::iter::once(&join.profile)).may_join(node, principal)
        {
            return false;
        }
        let subscribed =
            self.subscribed.get_or_insert_with(|| Subscribed::of(membership.protocol_type(), membership.profiles()));
        subscribed.permit(node, principal, self.offsets.table()).unwrap_or(true)
    }

    pub(super) fn apply(&mut self, now: u64, principal: &Principal, request: Request) {
        if matches!(request, Request::Join(..) | Request::Leave(..)) {
            self.subscribed = None;
        }
        match request {
            Request::Join(join, reply) => match self.check_group_limit() {
                Ok(()) => {
                    self.membership.join(now, join, self.memory.spare(), reply);
                    self.membership_changed();
                }
                Err(error) => self.defer(reply, Err(error)),
            },
            Request::Sync(sender, assignments, reply) => {
                self.membership.sync(now, &sender, assignments, self.memory.spare(), reply);
                self.membership_changed();
            }
            Request::Heartbeat(sender, reply) => {
                let result = self.membership.heartbeat(now, &sender);
                self.defer(reply, result);
            }
            Request::Leave(members, reply) => {
                let leave = |who: &Identity| self.membership.leave(now, &who.member, who.instance.as_deref());
                let results = members.iter().map(leave).collect();
                self.membership_changed();
                self.defer(reply, Ok(results));
            }
            Request::Commit(sender, topics, reply) => {
                let results = self.commit(now, principal, &sender, topics);
                self.defer(reply, results);
            }
            Request::FetchOffsets(reply) => self.fetches.push(reply),
            Request::DeleteOffsets(topics, reply) => {
                let results = self.delete_offsets(principal, &topics);
                self.defer(reply, results);
            }
            Request::Describe(reply) => {
                let dead = Description { state: "Dead", ..Description::default() };
                self.defer(reply, Ok(if self.exists { self.membership.describe() } else { dead }));
            }
            Request::Delete(reply) => {
                let result = self.delete(now);
                self.defer(reply, result);
            }
            Request::Expire(reply) => {
                // The head does not show the changes of this batch yet.
                let is_unchanged = !self.has_commit && self.membership.is_vacant() && self.row.exists();
                if is_unchanged
                    && self.head.has_expired(self.groups.node.clock().expiry_time_ms())
                    && self.delete(now).is_ok()
                {
                    metrics::counter!("galoo_kafka_groups_expired_total").increment(1);
                }
                self.defer(reply, Ok(()));
            }
        }
    }

    fn check_group_limit(&self) -> Result<(), ResponseError> {
        if self.exists { Ok(()) } else { self.groups.registry.check_group_limit() }
    }

    fn commit(
        &mut self,
        now: u64,
        principal: &Principal,
        sender: &Identity,
        topics: Commit,
    ) -> Result<Results, ResponseError> {
        if !self.exists && sender.generation >= 0 {
            return Err(ResponseError::IllegalGeneration);
        }
        self.check_group_limit()?;
        self.membership.check_commit(now, sender)?;
        let (meta, bytes_max) = (self.groups.node.meta(), self.offsets.bytes() + self.memory.spare());
        let (mut results, mut is_pruned) = (Results::new(), false);
        for (name, partitions) in topics {
            if !may_read(&self.groups.node, principal, &name) {
                results.extend(partitions.iter().map(|_| Err(ResponseError::TopicAuthorizationFailed)));
                continue;
            }
            let topic = meta.topic(&name).map(|topic| &**topic);
            for (index, offset) in partitions {
                results.push(key_of(topic, index).and_then(|key| {
                    // Only a new offset can need the capacity that dropped topics still take.
                    if !is_pruned && !self.offsets.table().contains_key(&key) {
                        is_pruned = true;
                        self.remove_dropped_topics();
                    }
                    self.offsets.commit(key, offset, bytes_max)
                }));
            }
        }
        if results.iter().any(Result::is_ok) {
            (self.exists, self.has_commit) = (true, true);
        }
        self.memory.set(self.membership_bytes + self.offsets.bytes());
        Ok(results)
    }

    pub(super) fn remove_dropped_topics(&mut self) {
        let meta = self.groups.node.meta();
        let existing: HashSet<u64> = meta.topics().map(|topic| topic.id).collect();
        self.offsets.remove_topics(|id| meta.knows_stream_id(id) && !existing.contains(&id));
    }

    fn delete_offsets(
        &mut self,
        principal: &Principal,
        topics: &[(String, Vec<i32>)],
    ) -> Result<Results, ResponseError> {
        if !self.exists {
            return Err(ResponseError::GroupIdNotFound);
        }
        if self.membership.has_members() && self.membership.protocol_type() != CONSUMER {
            return Err(ResponseError::NonEmptyGroup);
        }
        // If a subscription is malformed, every topic counts as subscribed.
        let subscriptions: Option<Vec<_>> = self.membership.profiles().map(protocols::subscription).collect();
        let subscribed: Option<BTreeSet<&[u8]>> = subscriptions.map(|all| all.into_iter().flatten().collect());
        let (meta, mut results) = (self.groups.node.meta(), Results::new());
        for (name, partitions) in topics {
            if !may_read(&self.groups.node, principal, name) {
                results.extend(partitions.iter().map(|_| Err(ResponseError::TopicAuthorizationFailed)));
                continue;
            }
            let topic = meta.topic(name).map(|topic| &**topic);
            let is_subscribed = subscribed.as_ref().is_none_or(|subscribed| subscribed.contains(name.as_bytes()));
            for &index in partitions {
                results.push(match key_of(topic, index) {
                    Ok(_) if is_subscribed => Err(ResponseError::GroupSubscribedToTopic),
                    key => key.map(|key| self.offsets.remove(key)),
                });
            }
        }
        Ok(results)
    }

    fn delete(&mut self, now: u64) -> Result<(), ResponseError> {
        if !self.exists {
            return Err(ResponseError::GroupIdNotFound);
        }
        if self.membership.has_members() {
            return Err(ResponseError::NonEmptyGroup);
        }
        (self.membership, self.offsets) = (Membership::new(Roster::default(), now), Offsets::default());
        self.head = new_head(self.head.owner);
        (self.exists, self.has_commit, self.is_row_obsolete) = (false, false, true);
        Ok(())
    }
}
