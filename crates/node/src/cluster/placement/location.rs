//! Node addresses: reads them from the meta state, updates this node's address after it has changed, and drops the
//! connections to removed nodes.

use std::{
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId,
    meta::{NodeRecord, UpdateNode, meta_command::Body, meta_outcome},
};
use tokio::net::UdpSocket;
use tracing::{info, warn};

use crate::Placement;

/// Delay between attempts to register this node's address.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(1);
/// Interval between checks for peers that have left the cluster.
const REMOVED_PEERS_INTERVAL: Duration = Duration::from_secs(5);

/// Returns every node's address.
pub(crate) fn addrs(meta: &MetaState) -> Vec<(NodeId, String)> {
    meta.nodes().map(|node| (NodeId(node.id), node.grpc_addr.clone())).collect()
}

/// Returns whether `addr` is a wildcard such as `0.0.0.0:7400`, which other machines cannot connect to.
pub(crate) fn is_wildcard(addr: &str) -> bool {
    addr.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_unspecified())
}

/// Returns `addr`, with `ip` as its host if it is a wildcard.
pub(crate) fn replace_wildcard(addr: &str, ip: IpAddr) -> String {
    match addr.parse::<SocketAddr>() {
        Ok(addr) if addr.ip().is_unspecified() => SocketAddr::new(ip.to_canonical(), addr.port()).to_string(),
        _ => addr.to_owned(),
    }
}

/// Returns the listen address `served`. A wildcard is replaced by the local IP address of the route to `peer`, if there
/// is such a route.
pub(crate) async fn addr_towards(served: SocketAddr, peer: &str) -> String {
    let addr = served.to_string();
    if !served.ip().is_unspecified() || is_wildcard(peer) {
        return addr;
    }
    let route = async {
        let socket = UdpSocket::bind(SocketAddr::new(served.ip(), 0)).await?;
        // Connecting a UDP socket selects a route and sends nothing.
        socket.connect(peer).await?;
        socket.local_addr()
    };
    match route.await {
        Ok(local) => replace_wildcard(&addr, local.ip()),
        Err(_) => addr,
    }
}

/// Returns the address to advertise. It is a wildcard only if there is no route to any other node.
pub(crate) async fn own_addr(meta: &MetaState, me: NodeId, served: SocketAddr) -> String {
    let mut addr = registered_addr(meta, me, served).await;
    for (node, peer) in addrs(meta) {
        if node != me && is_wildcard(&addr) {
            addr = addr_towards(served, &peer).await;
        }
    }
    addr
}

/// Returns this node's registered address, unless it no longer matches the listen address `served`.
///
/// The registered address may be a host name, and the listen address may be a wildcard.
async fn registered_addr(meta: &MetaState, me: NodeId, served: SocketAddr) -> String {
    let Some(record) = meta.node(me) else { return served.to_string() };
    let recorded = record.grpc_addr.clone();
    let Some((host, port)) = recorded.rsplit_once(':') else { return served.to_string() };
    if served.ip().is_unspecified() {
        // A node that joined has registered one of its own IP addresses, which a restarted container no longer has. A
        // founder's address comes from `--join` and may be translated, so it need not be local.
        if record.instance != 0
            && let Ok(addr) = recorded.parse::<SocketAddr>()
            && UdpSocket::bind((addr.ip(), 0)).await.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
        {
            return served.to_string();
        }
        return if port.parse() == Ok(served.port()) { recorded } else { format!("{host}:{}", served.port()) };
    }
    let leads_here = match tokio::net::lookup_host(&recorded).await {
        Ok(mut addrs) => addrs.any(|addr| addr == served),
        Err(_) => port.parse() == Ok(served.port()),
    };
    if leads_here { recorded } else { served.to_string() }
}

impl Placement {
    /// Drops the peers that have left both the meta state and the meta group, for as long as the node runs.
    ///
    /// A removed node leaves the meta state first, and the meta group may need its vote until it has left that too.
    pub(crate) async fn drop_removed_peers(self: Arc<Self>) {
        loop {
            tokio::time::sleep(REMOVED_PEERS_INTERVAL).await;
            // A peer can also be missing from the meta state because it has joined since.
            let meta = self.local.meta();
            let has_left = |node: &NodeId| meta.node(*node).is_none() && meta.was_removed(*node);
            let peers = self.local.transport().peers();
            for node in peers.iter().map(|peer| peer.id()).filter(has_left).collect::<Vec<_>>() {
                let members = self.local.driver().members(GroupId(META_GROUP)).await;
                if members.is_some_and(|(members, _)| !members.contains(node.0)) {
                    self.local.transport().remove(node);
                    info!(peer = %node, "dropped the connections to a removed node");
                }
            }
        }
    }

    /// Updates this node's address and zone in the meta group if they have changed.
    pub(crate) async fn announce_address(self: Arc<Self>) {
        let me = self.local.identity().node().0;
        loop {
            let recorded = self.local.meta_watch().borrow().nodes().find(|node| node.id == me).cloned();
            let grpc_addr = self.local.transport().addr().to_owned();
            let zone = self.local.config().zone.clone();
            if recorded.as_ref().is_some_and(|recorded| (&recorded.grpc_addr, &recorded.zone) == (&grpc_addr, &zone)) {
                return;
            }
            let node = NodeRecord { id: me, grpc_addr, zone, ..Default::default() };
            match self
                .dispatcher
                .propose_meta(Body::UpdateNode(UpdateNode { node: Some(node) }))
                .await
                .map(|outcome| outcome.result)
            {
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
    async fn a_node_keeps_an_address_that_resolves_to_it() {
        let of = async |recorded: &str, served: &str| {
            let node = NodeRecord { id: 1, grpc_addr: recorded.to_owned(), ..Default::default() };
            let records: Vec<_> = MetaState::initial_records([node]);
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

    #[tokio::test]
    async fn a_joined_node_replaces_an_address_that_it_no_longer_has() {
        // 192.0.2.0/24 is reserved for documentation, so no interface has it.
        for (recorded, expected) in [("192.0.2.1:8", "127.0.0.1:8"), ("127.0.0.2:8", "127.0.0.2:8")] {
            let founder = NodeRecord { id: 1, grpc_addr: "127.0.0.1:7".to_owned(), ..Default::default() };
            let joined = NodeRecord { id: 2, grpc_addr: recorded.to_owned(), instance: 5, ..Default::default() };
            let records = MetaState::initial_records([founder, joined]);
            let pairs = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
            let meta = MetaState::load(pairs).expect("loads");
            assert_eq!(own_addr(&meta, NodeId(2), "0.0.0.0:8".parse().expect("an address")).await, expected);
        }
    }

    #[tokio::test]
    async fn a_joined_node_does_not_advertise_a_wildcard() {
        let peer = UdpSocket::bind("127.0.0.1:0").await.expect("binds");
        let grpc_addr = peer.local_addr().expect("bound").to_string();
        let records: Vec<_> = MetaState::initial_records([NodeRecord { id: 1, grpc_addr, ..Default::default() }]);
        let pairs = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        let meta = MetaState::load(pairs).expect("loads");
        assert_eq!(own_addr(&meta, NodeId(2), "0.0.0.0:8".parse().expect("an address")).await, "127.0.0.1:8");
    }
}
