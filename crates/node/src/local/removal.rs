//! Detects that this node was removed from its cluster.
//!
//! The meta group stops replicating to a removed node, possibly before the node has received its own removal, and a
//! node that was down receives nothing. Each node therefore also queries its peers. Removal is permanent, so the
//! response of one peer is conclusive even if that peer lags.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use galoo_proto::{
    NodeId,
    meta::NodeState,
    peer::{WasRemovedRequest, peer_client::PeerClient},
};
use tracing::error;

use crate::{LocalNode, NodeError, transport};

/// Interval between requests. Each request goes to the next peer in turn.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one request, including the connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl LocalNode {
    /// Returns whether this node knows that it was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Returns the message for the operator and the clients of a removed node.
    pub(crate) fn removal_message(&self) -> String {
        let me = self.identity.node();
        format!("{me} was removed from the cluster; stop it, or restart it with an empty data directory and --join")
    }

    /// Answers another node's question whether it was removed.
    pub(crate) fn peer_was_removed(&self, request: &WasRemovedRequest) -> Result<bool, NodeError> {
        let theirs = &request.cluster_id;
        let ours = &self.identity.cluster_id;
        if theirs != ours {
            return Err(NodeError::InvalidRequest(format!(
                "the caller belongs to cluster {theirs}; this is cluster {ours}"
            )));
        }
        Ok(self.meta().was_removed(NodeId(request.node_id)))
    }

    /// Polls the local meta state and the peers until this node is found to be removed.
    pub(crate) async fn watch_for_removal(self: Arc<Self>) {
        let me = self.identity.node();
        for round in 0_usize.. {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = self.meta();
            let others = state.nodes().filter(|node| node.id != me.0 && node.state() != NodeState::NodeRemoved);
            let others: Vec<NodeId> = others.map(|node| NodeId(node.id)).collect();
            let is_removed = state.was_removed(me)
                || (!others.is_empty() && self.is_removed_according_to(others[round % others.len()]).await);
            if is_removed {
                self.removed.store(true, Ordering::Relaxed);
                error!("{}", self.removal_message());
                return;
            }
        }
    }

    /// Queries one peer. Returns false if the peer is unreachable, or too old to implement the request.
    async fn is_removed_according_to(&self, other: NodeId) -> bool {
        let Some(peer) = self.transport.peer(other) else { return false };
        let request =
            WasRemovedRequest { cluster_id: self.identity.cluster_id.clone(), node_id: self.identity.node().0 };
        let call = async {
            let channel = match peer.channel() {
                Ok(channel) => channel,
                // A peer that no longer knows this node rejects its regular connection.
                Err(_) => transport::connect(&peer.addr(), &self.config.security).await.ok()?,
            };
            let response = PeerClient::new(channel).was_removed(request).await.ok()?;
            Some(response.into_inner().removed)
        };
        matches!(tokio::time::timeout(REQUEST_TIMEOUT, call).await, Ok(Some(true)))
    }
}
