//! Gives distributed queries access to the other nodes of the cluster.

use std::sync::Arc;

use datafusion::error::{DataFusionError, Result};
use datafusion_distributed::grpc::BoxCloneSyncChannel;
use galoo_node::Node;
use galoo_proto::{Keyspace, NodeId};
use galoo_query::distributed::Cluster;
use galoo_storage::view::View;

/// The [`Cluster`] implementation of a node.
pub struct NodeCluster(pub Arc<Node>);

impl Cluster for NodeCluster {
    fn here(&self) -> NodeId {
        self.0.identity().node()
    }

    fn channel(&self, node: NodeId) -> Result<BoxCloneSyncChannel> {
        let peer = self.0.local().transport().peer(node);
        let channel = peer.and_then(|peer| peer.query_channel().ok());
        channel.ok_or_else(|| {
            let unreachable =
                galoo_storage::Error::Remote(format!("cannot reach {node}, which serves shards of this query"));
            DataFusionError::External(Box::new(unreachable))
        })
    }

    fn served(&self, snapshot_id: u64, keyspaces: &[Keyspace]) -> galoo_storage::Result<Vec<View>> {
        self.0.reads().served_views(snapshot_id, keyspaces)
    }
}
