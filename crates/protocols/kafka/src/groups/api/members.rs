//! FindCoordinator, JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::sync::Arc;

use bytes::Bytes;
use galoo_proto::pipes::Broker;
use kafka_protocol::{
    ResponseError,
    messages::{
        BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse,
        JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
        SyncGroupResponse, join_group_response::JoinGroupResponseMember, leave_group_response::MemberResponse,
    },
    protocol::StrBytes,
};

use super::{code, codes, identity, text};
use crate::groups::{
    Caller, Groups, check_group_id,
    coordinator::{Reply, Request},
    format::{Profile, Protocol},
    limits::{GROUP_ID_BYTES_MAX, MEMBERS_MAX, PROTOCOLS_MAX},
    membership::Join,
    ownership::Situation,
    row::Opened,
};

/// How many characters of the client id a member id starts with.
const MEMBER_ID_PREFIX_CHARS_MAX: usize = 64;

fn join_of(caller: &Caller, request: &JoinGroupRequest) -> Join {
    let is_id_new = request.member_id.is_empty();
    let id = if is_id_new {
        let prefix = request.group_instance_id.as_deref().unwrap_or(&caller.client_id);
        format!("{prefix:.MEMBER_ID_PREFIX_CHARS_MAX$}-{:032x}", rand::random::<u128>())
    } else {
        request.member_id.to_string()
    };
    // One protocol above the limit suffices to fail the check.
    let protocols = request.protocols.iter().take(PROTOCOLS_MAX + 1).map(|protocol| Protocol {
        name: protocol.name.to_string(),
        metadata: Bytes::copy_from_slice(&protocol.metadata),
    });
    let session_timeout_ms = u32::try_from(request.session_timeout_ms).unwrap_or(0);
    let profile = Profile {
        id,
        instance: request.group_instance_id.as_ref().map(StrBytes::to_string),
        client_id: caller.client_id.clone(),
        host: caller.host.clone(),
        session_timeout_ms,
        // Version 0 has no rebalance timeout, which is decoded as -1.
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout_ms),
        protocols: protocols.collect(),
    };
    let protocol_type = request.protocol_type.to_string();
    Join { profile, is_id_new, can_repeat_with_id: caller.version >= 4, protocol_type }
}

impl Groups {
    /// Like [`Self::call`], but refuses the empty group id, which as in Kafka can only store offsets.
    async fn call_as_member<T>(
        self: &Arc<Self>,
        caller: &Caller,
        group: &str,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<T, ResponseError> {
        if group.is_empty() {
            Err(ResponseError::InvalidGroupId)
        } else {
            self.call(&caller.principal, group, request).await
        }
    }

    async fn coordinator_of(&self, request: &FindCoordinatorRequest) -> Result<Broker, (ResponseError, String)> {
        if request.key_type != 0 {
            return Err((ResponseError::InvalidRequest, "only consumer groups have a coordinator".to_owned()));
        }
        check_group_id(&request.key).map_err(|error| {
            (error, format!("the group id has {} bytes; the limit is {GROUP_ID_BYTES_MAX}", request.key.len()))
        })?;
        let unavailable = |message: String| (ResponseError::CoordinatorNotAvailable, message);
        let opened = Opened::new(&self.node, &request.key).await.map_err(|error| unavailable(error.to_string()))?;
        let chosen = Situation::new(&self.node, &opened).coordinator();
        let (live, meta) = (self.node.catalog().live_brokers(), self.node.meta());
        let broker = live.iter().chain(meta.brokers()).find(|broker| Some(broker.node) == chosen).cloned();
        broker.ok_or_else(|| unavailable("the group's coordinator has no Kafka listener".to_owned()))
    }

    pub(crate) async fn find_coordinator(
        self: &Arc<Self>,
        _caller: &Caller,
        request: FindCoordinatorRequest,
    ) -> FindCoordinatorResponse {
        let response = FindCoordinatorResponse::default();
        match self.coordinator_of(&request).await {
            Ok(broker) => response
                .with_error_message(None)
                .with_node_id(BrokerId(i32::try_from(broker.node).unwrap_or(-1)))
                .with_host(broker.host.into())
                .with_port(broker.port.cast_signed()),
            Err((error, message)) => response
                .with_error_code(error.code())
                .with_error_message(Some(message.into()))
                .with_node_id(BrokerId(-1))
                .with_port(-1),
        }
    }

    pub(crate) async fn join_group(self: &Arc<Self>, caller: &Caller, request: JoinGroupRequest) -> JoinGroupResponse {
        let join = join_of(caller, &request);
        let (group, sent_id, id) = (request.group_id.to_string(), text(&request.member_id), text(&join.profile.id));
        // The wait can last as long as the rebalance timeout.
        drop(request);
        let result = match join.check() {
            Ok(()) => self.call_as_member(caller, &group, |reply| Request::Join(join, reply)).await,
            Err(error) => Err(error),
        };
        let response = JoinGroupResponse::default().with_error_code(code(&result));
        let joined = match result {
            Ok(joined) => joined,
            Err(error) => {
                let id = if error == ResponseError::MemberIdRequired { id } else { sent_id };
                return response.with_protocol_name(Some(StrBytes::new())).with_member_id(id);
            }
        };
        let members = joined.members.iter().map(|member| {
            JoinGroupResponseMember::default()
                .with_member_id(text(&member.id))
                .with_group_instance_id(member.instance.as_deref().filter(|_| caller.version >= 5).map(text))
                .with_metadata(member.metadata(&joined.protocol).cloned().unwrap_or_default())
        });
        response
            .with_members(members.collect())
            .with_generation_id(joined.generation)
            .with_protocol_name(Some(joined.protocol.into()))
            .with_leader(joined.leader.into())
            .with_member_id(id)
    }

    pub(crate) async fn sync_group(self: &Arc<Self>, caller: &Caller, request: SyncGroupRequest) -> SyncGroupResponse {
        let sender = identity(&request.member_id, request.group_instance_id.as_ref(), request.generation_id);
        let assignments = request.assignments.iter();
        let assignments =
            assignments.map(|each| (each.member_id.to_string(), Bytes::copy_from_slice(&each.assignment))).collect();
        let group = request.group_id.to_string();
        drop(request);
        let result = self.call_as_member(caller, &group, |reply| Request::Sync(sender, assignments, reply)).await;
        SyncGroupResponse::default().with_error_code(code(&result)).with_assignment(result.unwrap_or_default())
    }

    pub(crate) async fn heartbeat(self: &Arc<Self>, caller: &Caller, request: HeartbeatRequest) -> HeartbeatResponse {
        let sender = identity(&request.member_id, request.group_instance_id.as_ref(), request.generation_id);
        let result = self.call_as_member(caller, &request.group_id, |reply| Request::Heartbeat(sender, reply)).await;
        HeartbeatResponse::default().with_error_code(code(&result))
    }

    pub(crate) async fn leave_group(
        self: &Arc<Self>,
        caller: &Caller,
        request: LeaveGroupRequest,
    ) -> LeaveGroupResponse {
        let response = LeaveGroupResponse::default();
        if request.members.len() > MEMBERS_MAX {
            return response.with_error_code(ResponseError::InvalidRequest.code());
        }
        let members = if caller.version >= 3 {
            request.members.iter().map(|each| identity(&each.member_id, each.group_instance_id.as_ref(), -1)).collect()
        } else {
            vec![identity(&request.member_id, None, -1)]
        };
        let results = self.call_as_member(caller, &request.group_id, |reply| Request::Leave(members, reply)).await;
        let (has_failed, mut next_code) = (results.is_err(), codes(results));
        if has_failed || caller.version < 3 {
            return response.with_error_code(next_code());
        }
        let members = request.members.into_iter().map(|member| {
            MemberResponse::default()
                .with_member_id(member.member_id)
                .with_group_instance_id(member.group_instance_id)
                .with_error_code(next_code())
        });
        response.with_members(members.collect())
    }
}
