//! DescribeGroups, ListGroups and DeleteGroups.

use std::{collections::HashSet, sync::Arc};

use futures::{StreamExt, stream};
use kafka_protocol::{
    ResponseError,
    messages::{
        DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, GroupId,
        ListGroupsRequest, ListGroupsResponse,
        delete_groups_response::DeletableGroupResult,
        describe_groups_response::{DescribedGroup, DescribedGroupMember},
        list_groups_response::ListedGroup,
    },
};
use prost::Message;
use tracing::warn;

use super::{code, text};
use crate::groups::{
    Caller, Groups,
    coordinator::Request,
    limits::{DESCRIBED_BYTES_MAX, LOADS_MAX},
    membership::Description,
    ownership,
};

/// The bits of the ACL operations READ, DELETE and DESCRIBE, which are all that a group has.
const ALL_OPERATIONS: i32 = 1 << 3 | 1 << 6 | 1 << 8;

fn distinct(mut groups: Vec<GroupId>) -> Vec<GroupId> {
    let mut seen = HashSet::new();
    groups.retain(|group| seen.insert(group.to_string()));
    groups
}

fn described(version: i16, description: Description) -> DescribedGroup {
    let Description { state, protocol_type, protocol, members } = description;
    let members = members.into_iter().map(|(profile, assignment)| {
        let metadata = protocol.as_ref().and_then(|protocol| profile.metadata(protocol));
        DescribedGroupMember::default()
            .with_member_id(text(&profile.id))
            .with_group_instance_id(profile.instance.as_deref().filter(|_| version >= 4).map(text))
            .with_client_id(text(&profile.client_id))
            .with_client_host(text(&profile.host))
            .with_member_metadata(metadata.cloned().unwrap_or_default())
            .with_member_assignment(assignment)
    });
    DescribedGroup::default()
        .with_members(members.collect())
        .with_group_state(state.into())
        .with_protocol_type(protocol_type.into())
        .with_protocol_data(protocol.unwrap_or_default().into())
}

impl Groups {
    pub(crate) async fn describe_groups(
        self: &Arc<Self>,
        caller: &Caller,
        request: DescribeGroupsRequest,
    ) -> DescribeGroupsResponse {
        let describe = |id: GroupId| async move { (self.call(&caller.principal, &id, Request::Describe).await, id) };
        let mut results = stream::iter(distinct(request.groups)).map(describe).buffered(LOADS_MAX);
        let (mut groups, mut spare_bytes) = (Vec::new(), DESCRIBED_BYTES_MAX);
        while let Some((result, id)) = results.next().await {
            let result = result.and_then(|description| {
                let members = description.members.iter();
                let bytes = members.map(|(profile, assignment)| profile.encoded_len() + assignment.len()).sum();
                spare_bytes = spare_bytes.checked_sub(bytes).ok_or(ResponseError::MessageTooLarge)?;
                Ok(description)
            });
            let error_code = code(&result);
            let mut group = described(caller.version, result.unwrap_or_default());
            if request.include_authorized_operations && error_code == 0 {
                group.authorized_operations = ALL_OPERATIONS;
            }
            groups.push(group.with_group_id(id).with_error_code(error_code));
        }
        DescribeGroupsResponse::default().with_groups(groups)
    }

    /// Lists the client's groups among this broker's share. Clients merge the lists of all brokers.
    pub(crate) async fn list_groups(self: &Arc<Self>, caller: &Caller, _: ListGroupsRequest) -> ListGroupsResponse {
        let listed = async {
            let mut heads = self.heads().await?;
            let (me, live) = (self.node.identity().node().0, ownership::live_nodes(&self.node));
            heads.retain(|(group, head)| ownership::lister(group, head, &live) == Some(me));
            self.visible(&caller.principal, heads).await
        };
        let heads = match listed.await {
            Ok(heads) => heads,
            Err(error) => {
                warn!(%error, "cannot list consumer groups");
                return ListGroupsResponse::default().with_error_code(ResponseError::CoordinatorNotAvailable.code());
            }
        };
        let groups = heads.into_iter().map(|(group, head)| {
            ListedGroup::default().with_group_id(GroupId(group.into())).with_protocol_type(head.protocol_type.into())
        });
        ListGroupsResponse::default().with_groups(groups.collect())
    }

    pub(crate) async fn delete_groups(
        self: &Arc<Self>,
        caller: &Caller,
        request: DeleteGroupsRequest,
    ) -> DeleteGroupsResponse {
        let delete = |id: GroupId| async move {
            let result = self.call(&caller.principal, &id, Request::Delete).await;
            DeletableGroupResult::default().with_group_id(id).with_error_code(code(&result))
        };
        let results = stream::iter(distinct(request.groups_names)).map(delete).buffered(LOADS_MAX).collect().await;
        DeleteGroupsResponse::default().with_results(results)
    }
}
