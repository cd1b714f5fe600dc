//! A member of the run's consumer group. An assignment is opaque to the coordinator, and has one byte per partition.

use anyhow::Context;
use bytes::Bytes;
use kafka_protocol::{
    ResponseError,
    messages::{
        ConsumerProtocolSubscription, DeleteGroupsRequest, FindCoordinatorRequest, GroupId, HeartbeatRequest,
        JoinGroupRequest, LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest,
        join_group_request::JoinGroupRequestProtocol,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::OffsetFetchRequestTopic,
        sync_group_request::SyncGroupRequestAssignment,
    },
    protocol::{Encodable, Request, StrBytes},
};

use super::{PARTITIONS, broker::Broker};
use crate::{Failure, Target};

const SESSION_TIMEOUT_MS: i32 = 6_000;
/// The time after which a rebalance evicts a stalled member. It is below the timeout of an operation.
const REBALANCE_TIMEOUT_MS: i32 = 1_500;

/// A consumer's connection to the coordinator, and its identity in the group.
pub(super) struct Member {
    coordinator: Broker,
    group: GroupId,
    id: StrBytes,
    generation: i32,
}

impl Member {
    pub(super) fn new(target: &Target, first: usize) -> Self {
        let group = GroupId(target.game.clone().into());
        Self { coordinator: Broker::new(target, first), group, id: StrBytes::new(), generation: -1 }
    }

    async fn send<R: Request>(&mut self, version: i16, request: R) -> Result<R::Response, Failure> {
        if !self.coordinator.is_connected() {
            let find = FindCoordinatorRequest::default().with_key(self.group.0.clone());
            let found = self.coordinator.send(2, find).await?;
            self.coordinator.check(found.error_code)?;
            self.coordinator.connect(format!("{}:{}", found.host, found.port)).await?;
        }
        self.coordinator.send(version, request).await
    }

    fn check(&mut self, code: i16) -> Result<(), Failure> {
        if code == ResponseError::UnknownMemberId.code() {
            self.id = StrBytes::new();
        }
        self.coordinator.check(code)
    }

    /// Joins a new generation, which fences this member's pending commits. Returns it and the assigned partitions.
    pub(super) async fn join(&mut self) -> Result<(i32, Vec<u8>), Failure> {
        // The metadata starts with its version. Changed user data forces a rebalance.
        let mut metadata = vec![0_u8; 2];
        ConsumerProtocolSubscription::default()
            .with_topics(vec![self.coordinator.topic.0.clone()])
            .with_user_data(Some(self.generation.to_string().into()))
            .encode(&mut metadata, 0)?;
        let protocol = JoinGroupRequestProtocol::default().with_name("rotate".into()).with_metadata(metadata.into());
        let join = JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(SESSION_TIMEOUT_MS)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
        let joined = self.send(3, join).await?;
        self.check(joined.error_code)?;
        (self.id, self.generation) = (joined.member_id, joined.generation_id);

        // Only the leader receives the members.
        let (count, mut assignments) = (joined.members.len(), Vec::new());
        for (index, member) in joined.members.into_iter().enumerate() {
            let owns = |partition: &u8| (usize::from(*partition) + self.generation as usize) % count == index;
            let assignment = SyncGroupRequestAssignment::default().with_member_id(member.member_id);
            assignments.push(assignment.with_assignment((0..PARTITIONS).filter(owns).collect::<Bytes>()));
        }
        let sync = SyncGroupRequest::default().with_group_id(self.group.clone()).with_member_id(self.id.clone());
        let synced = self.send(3, sync.with_generation_id(self.generation).with_assignments(assignments)).await?;
        self.check(synced.error_code)?;
        Ok((self.generation, synced.assignment.to_vec()))
    }

    pub(super) async fn heartbeat(&mut self) -> Result<(), Failure> {
        let request = HeartbeatRequest::default().with_group_id(self.group.clone()).with_member_id(self.id.clone());
        let response = self.send(3, request.with_generation_id(self.generation)).await?;
        self.check(response.error_code)
    }

    pub(super) async fn commit(&mut self, partition: u8, offset: u64) -> Result<(), Failure> {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(partition.into());
        let topic = OffsetCommitRequestTopic::default()
            .with_name(self.coordinator.topic.clone())
            .with_partitions(vec![partition.with_committed_offset(offset.cast_signed())]);
        let request = OffsetCommitRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(vec![topic]);
        let response = self.send(7, request).await?;
        let result = response.topics.first().and_then(|topic| topic.partitions.first());
        self.check(result.context("the response has no partition")?.error_code)
    }

    /// Returns each partition with its committed offset, or with 0 if it has none.
    pub(super) async fn committed(&mut self) -> Result<Vec<(u8, u64)>, Failure> {
        let topic = OffsetFetchRequestTopic::default().with_name(self.coordinator.topic.clone());
        let topic = topic.with_partition_indexes((0..i32::from(PARTITIONS)).collect());
        let request = OffsetFetchRequest::default().with_group_id(self.group.clone()).with_topics(Some(vec![topic]));
        let response = self.send(5, request).await?;
        self.check(response.error_code)?;
        let mut offsets = Vec::new();
        for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
            self.check(result.error_code)?;
            offsets.push((u8::try_from(result.partition_index)?, result.committed_offset.max(0).cast_unsigned()));
        }
        Ok(offsets)
    }

    pub(super) async fn leave(&mut self) -> Result<(), Failure> {
        let request = LeaveGroupRequest::default().with_group_id(self.group.clone()).with_member_id(self.id.clone());
        let response = self.send(2, request).await?;
        self.check(response.error_code)
    }

    pub(super) async fn delete_group(&mut self) -> Result<(), Failure> {
        let response = self.send(1, DeleteGroupsRequest::default().with_groups_names(vec![self.group.clone()])).await?;
        self.check(response.results.first().context("the response has no group")?.error_code)
    }
}
