//! The peer and the errors of a subscription that another node serves, because this one lacks the shard.

use std::{error::Error, sync::Arc};

use galoo_proto::ShardId;
use tonic::{Code, Status};

use crate::{Node, NodeError, cluster::replication::DriverError, transport::Peer};

/// Returns a node with a replica of `shard`. A subscription that `is_relayed` already fails instead, to prevent loops.
pub(crate) fn relay_peer(node: &Node, shard: ShardId, is_relayed: bool) -> Result<Arc<Peer>, NodeError> {
    let peer = node.dispatcher().forward_target(shard)?.filter(|_| !is_relayed);
    peer.ok_or(NodeError::Unavailable { shard, reason: DriverError::NotReady("it has left this node") })
}

/// Returns the error for a relay that has failed with `status`, or has ended early.
///
/// The other node's verdict on the request is passed on. After anything else, the client resumes from its position.
pub(crate) fn lost_relay(shard: ShardId, status: Option<Status>) -> Status {
    let is_verdict = |status: &Status| {
        status.source().is_none()
            && matches!(
                status.code(),
                Code::OutOfRange | Code::FailedPrecondition | Code::ResourceExhausted | Code::DataLoss
            )
    };
    let reason = DriverError::NotReady("the connection to the node that streams it was lost");
    status.filter(is_verdict).unwrap_or_else(|| NodeError::Unavailable { shard, reason }.into())
}
