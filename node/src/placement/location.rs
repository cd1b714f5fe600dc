//! Node addresses: reads them from the meta state, and updates this node's address after it has changed.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    NodeId,
    meta::{NodeRecord, UpdateNode, meta_command::Body, meta_outcome},
};
use tracing::{info, warn};

use crate::Node;

/// Delay between attempts to register this node's address.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(1);

/// Returns every node's address.
pub(crate) fn addrs(meta: &MetaState) -> Vec<(NodeId, String)> {
    meta.nodes().map(|node| (NodeId(node.id), node.grpc_addr.clone())).collect()
}

/// Returns the address to advertise: the registered one, unless it no longer matches the listen address `served`.
///
/// The registered address may be a host name, and the listen address may be a wildcard.
pub(crate) async fn own_addr(meta: &MetaState, me: NodeId, served: SocketAddr) -> String {
    let known = meta.nodes().find(|node| node.id == me.0).map(|node| node.grpc_addr.clone());
    let Some(known) = known else { return served.to_string() };
    let Some((host, port)) = known.rsplit_once(':') else { return served.to_string() };
    if served.ip().is_unspecified() {
        return if port.parse() == Ok(served.port()) { known } else { format!("{host}:{}", served.port()) };
    }
    let leads_here = match tokio::net::lookup_host(&known).await {
        Ok(mut addrs) => addrs.any(|addr| addr == served),
        Err(_) => port.parse() == Ok(served.port()),
    };
    if leads_here { known } else { served.to_string() }
}

impl Node {
    /// Updates this node's address and zone in the meta group if they have changed.
    pub(crate) async fn announce(self: Arc<Self>) {
        let me = self.identity.node().0;
        loop {
            let known = self.meta.borrow().nodes().find(|node| node.id == me).cloned();
            let grpc_addr = self.transport.addr().to_owned();
            let zone = self.config.zone.clone();
            if known.as_ref().is_some_and(|known| (&known.grpc_addr, &known.zone) == (&grpc_addr, &zone)) {
                return;
            }
            let node = NodeRecord { id: me, grpc_addr, zone, ..Default::default() };
            match self.propose_meta(Body::UpdateNode(UpdateNode { node: Some(node) })).await.map(|told| told.result) {
                Ok(Some(meta_outcome::Result::Node(node))) => {
                    info!(addr = node.grpc_addr, zone = node.zone, "node address registered");
                    return;
                }
                Ok(_) => {
                    warn!("this node is not a member of the cluster");
                    return;
                }
                Err(failure) => warn!(%failure, "failed to register the node address; retrying"),
            }
            tokio::time::sleep(ANNOUNCE_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_keeps_the_address_that_leads_to_it() {
        let of = async |known: &str, served: &str| {
            let node = NodeRecord { id: 1, grpc_addr: known.to_owned(), ..Default::default() };
            let records: Vec<_> = MetaState::formed([node]);
            let pairs = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
            let meta = MetaState::load(pairs).expect("loads");
            own_addr(&meta, NodeId(1), served.parse().expect("an address")).await
        };
        assert_eq!(of("127.0.0.1:7", "127.0.0.1:7").await, "127.0.0.1:7");
        assert_eq!(of("127.0.0.1:7", "127.0.0.1:8").await, "127.0.0.1:8", "it was moved");
        assert_eq!(of("localhost:7", "127.0.0.1:7").await, "localhost:7", "the name leads here");
        assert_eq!(of("10.0.0.1:7", "0.0.0.0:7").await, "10.0.0.1:7", "every interface is served");
        assert_eq!(of("10.0.0.1:7", "0.0.0.0:8").await, "10.0.0.1:8");
    }
}
