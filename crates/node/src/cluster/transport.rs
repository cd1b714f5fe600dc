//! Connections from this node to every other node, with automatic reconnection.
//!
//! Each peer has two connections. One carries Raft messages ([`frames`]). The other is gRPC, and carries one stream of
//! forwarded commands and unary calls. Both state the cluster id, the sender, the recipient and the sender's address.
//! The Raft listener and the peer service reject a wrong cluster or recipient, except in bootstrap and join calls. This
//! catches misconfiguration. Authentication is by mutual TLS, in secure mode ([`dial`]).
//!
//! Relayed client requests, query stages and [`links`] use further connections, which are opened on demand ([`Peer`]).
//!
//! Raft messages may be lost: if the bounded queue is full or there is no connection, they are dropped, counted and
//! reported to Raft. When a connection breaks, a command has either definitely not been sent or has an unknown outcome.
//!
//! A node whose address changed is found automatically, because its calls carry the new address before the meta group
//! has it. The address is used only after the Raft handshake has shown that the caller is not a copy of that node
//! (`lifecycle::lineage`). A member that is newer than the local meta state is dialled at its stated address at once.

mod dial;
pub mod frames;
mod incoming;
pub mod links;
pub mod listener;
mod outbox;
mod peer;
mod service;
#[cfg(test)]
mod tls_tests;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, RwLock},
};

use galoo_cluster::meta::MetaState;
use galoo_consensus::{GroupId, wire};
use galoo_proto::{
    NodeId,
    limits::NODES_MAX,
    peer::{Caller, RaftMessage},
};
use tokio::{sync::Semaphore, task::AbortHandle};
use tonic::{
    Request, Status,
    metadata::{AsciiMetadataValue, MetadataMap},
};

pub use self::{
    dial::connect,
    incoming::taken_out,
    peer::{NotSent, Peer},
    service::peer_service,
};
use crate::{
    Supervisor,
    access::Security,
    cluster::placement::location,
    lifecycle::lineage::{Fence, Lineage},
};

/// Maximum bytes of incoming messages that wait for the Raft thread. At the limit, connections are not read.
pub const INCOMING_BYTES_MAX: usize = 64 << 20;

/// Maximum size of a peer's response. A snapshot block or a page of a remote read holds entire rows, and a rollup cell
/// with an exact count of players takes 8 bytes for each.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Number of peers at which callers are no longer added. A stale meta state may name as many former members as the
/// cluster has current ones.
const PEERS_MAX: usize = 2 * NODES_MAX;

const CLUSTER: &str = "galoo-cluster";
const FROM: &str = "galoo-from";
const TO: &str = "galoo-to";
const ADDR: &str = "galoo-addr";
const RUN: &str = "galoo-run";

/// The connections to all other nodes.
pub struct Transport {
    stated: Arc<CallerIdentity>,
    peers: RwLock<HashMap<NodeId, Arc<Peer>>>,
    tasks: Mutex<HashMap<NodeId, AbortHandle>>,
    incoming: Arc<Semaphore>,
    link_listeners: links::LinkListeners,
    supervisor: Supervisor,
}

/// The identity that this node sends with every call.
pub(crate) struct CallerIdentity {
    cluster_id: String,
    node: NodeId,
    addr: String,
    lineage: Arc<Lineage>,
    security: Security,
}

impl CallerIdentity {
    fn caller(&self, to: NodeId) -> Caller {
        let cluster_id = self.cluster_id.clone();
        let addr = self.addr.clone();
        let run_id = self.lineage.run_id();
        Caller { cluster_id, from: self.node.0, to: to.0, addr, run_id, ..Caller::default() }
    }

    fn request<T>(&self, to: NodeId, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        for (key, value) in [(CLUSTER, self.cluster_id.as_str()), (ADDR, self.addr.as_str())] {
            if let Ok(value) = AsciiMetadataValue::try_from(value) {
                metadata.insert(key, value);
            }
        }
        metadata.insert(FROM, AsciiMetadataValue::from(self.node.0));
        metadata.insert(TO, AsciiMetadataValue::from(to.0));
        metadata.insert(RUN, AsciiMetadataValue::from(self.lineage.run_id()));
        request
    }
}

/// Parses the caller's identity from the metadata of a peer request.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` if the cluster id, the sender or the recipient is missing.
pub fn caller(metadata: &MetadataMap) -> Result<Caller, Status> {
    let text = |key| metadata.get(key).and_then(|value| value.to_str().ok());
    let number = |key| text(key).and_then(|text| text.parse().ok());
    let (Some(cluster), Some(from), Some(to)) = (text(CLUSTER), number(FROM), number(TO)) else {
        return Err(Status::invalid_argument(format!(
            "a peer request must have the metadata {CLUSTER}, {FROM} and {TO}"
        )));
    };
    let addr = text(ADDR).unwrap_or_default().to_owned();
    let run_id = number(RUN).unwrap_or(0);
    Ok(Caller { cluster_id: cluster.to_owned(), from, to, addr, run_id, ..Caller::default() })
}

/// Returns whether another node forwarded the request. A request is forwarded at most once.
pub fn was_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FROM)
}

impl Transport {
    /// Creates the transport of a node without certificates that advertises `addr`.
    pub fn new(cluster_id: String, node: NodeId, addr: String) -> Self {
        let supervisor = Supervisor::new(tokio::sync::watch::channel(false).1);
        Self::with_lineage(cluster_id, node, addr, Arc::default(), Security::Insecure, supervisor)
    }

    /// Like [`Transport::new`], for a node that reports its runs and checks those of its peers.
    pub(crate) fn with_lineage(
        cluster_id: String,
        node: NodeId,
        addr: String,
        lineage: Arc<Lineage>,
        security: Security,
        supervisor: Supervisor,
    ) -> Self {
        let stated = Arc::new(CallerIdentity { cluster_id, node, addr, lineage, security });
        let incoming = Arc::new(Semaphore::new(INCOMING_BYTES_MAX));
        let link_listeners = links::LinkListeners::default();
        Self { stated, peers: RwLock::default(), tasks: Mutex::default(), incoming, link_listeners, supervisor }
    }

    /// Returns the address that this node advertises.
    pub fn addr(&self) -> &str {
        &self.stated.addr
    }

    /// Returns this node's runs and the recorded states of its peers.
    pub(crate) fn lineage(&self) -> &Lineage {
        &self.stated.lineage
    }

    /// Fences this node, because `evidence` shows that its log lacks entries that it has acknowledged.
    pub(crate) fn report_lost_log(&self, evidence: String) {
        self.lineage().set_fence(Fence::Restored(evidence));
    }

    /// Updates peer addresses from the meta state. New and moved peers are connected in the background.
    pub fn set_nodes(&self, nodes: impl IntoIterator<Item = (NodeId, String)>) {
        for (node, addr) in nodes {
            if node == self.stated.node {
                continue;
            }
            let mut peers = self.peers.write().expect("peer map lock poisoned");
            if let Some(peer) = peers.get(&node) {
                peer.set_registered_addr(addr);
            } else {
                let (peer, task) = Peer::start(node, addr, self.stated.clone(), &self.supervisor);
                peers.insert(node, peer);
                self.tasks.lock().expect("peer task list lock poisoned").insert(node, task);
            }
        }
    }

    /// Adds `caller` as a peer if it has joined this cluster after the local meta state `meta`.
    ///
    /// This node cannot wait until its meta state names the caller, because the caller may lead the meta group.
    pub(crate) fn add_newer_member(&self, caller: &Caller, meta: &MetaState) {
        let from = NodeId(caller.from);
        let is_for_this_node = caller.cluster_id == self.stated.cluster_id && caller.to == self.stated.node.0;
        let has_addr = !caller.addr.is_empty() && !location::is_wildcard(&caller.addr);
        if self.peer(from).is_some() || !is_for_this_node || !has_addr {
            return;
        }
        let has_capacity = self.peers.read().expect("peer map lock poisoned").len() < PEERS_MAX;
        if has_capacity && !meta.was_removed(from) {
            self.set_nodes([(from, caller.addr.clone())]);
        }
    }

    /// Closes the connections to a node that has left the cluster, and forgets it.
    pub(crate) fn remove(&self, node: NodeId) {
        let mut peers = self.peers.write().expect("peer map lock poisoned");
        peers.remove(&node);
        if let Some(task) = self.tasks.lock().expect("peer task list lock poisoned").remove(&node) {
            task.abort();
        }
    }

    /// Sets peer addresses that were observed directly. They override those from the meta state.
    pub fn found(&self, nodes: impl IntoIterator<Item = (NodeId, String)>) {
        for (node, addr) in nodes {
            if let Some(peer) = self.peer(node) {
                peer.seen_at(&addr);
            }
        }
    }

    /// Returns a peer by id, or `None` for an unknown node or this node.
    pub fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().expect("peer map lock poisoned").get(&node).cloned()
    }

    /// Returns all peers, sorted by id.
    pub fn peers(&self) -> Vec<Arc<Peer>> {
        let peers = self.peers.read().expect("peer map lock poisoned");
        let mut peers: Vec<_> = peers.values().cloned().collect();
        peers.sort_by_key(|peer| peer.id());
        peers
    }

    /// Queues Raft messages, batched by destination. Returns the group and destination of each dropped message.
    pub fn send(&self, messages: Vec<(GroupId, wire::Message)>) -> Vec<(GroupId, NodeId)> {
        if self.lineage().is_fenced() {
            return Vec::new();
        }
        let mut by_node: BTreeMap<NodeId, Vec<RaftMessage>> = BTreeMap::new();
        for (group, message) in messages {
            let encoded = RaftMessage { group: group.0, message: wire::encode(&message).into() };
            by_node.entry(NodeId(message.to)).or_default().push(encoded);
        }
        let mut dropped = Vec::new();
        for (node, messages) in by_node {
            let of_node = match self.peer(node) {
                Some(peer) => peer.send(messages),
                None => messages.iter().map(|message| GroupId(message.group)).collect(),
            };
            dropped.extend(of_node.into_iter().map(|group| (group, node)));
        }
        dropped
    }

    /// Verifies a caller's identity and returns its node id. Records its address if its run has been accepted.
    ///
    /// # Errors
    /// Returns `FAILED_PRECONDITION` if the caller is not a member of this cluster or addresses another node.
    pub fn check(&self, caller: &Caller) -> Result<NodeId, Status> {
        let Caller { cluster_id: cluster, from, to, addr, run_id, .. } = caller;
        let from = NodeId(*from);
        let to = NodeId(*to);
        let CallerIdentity { cluster_id, node, .. } = &*self.stated;
        if cluster != cluster_id {
            let refused = format!("{from} belongs to cluster {cluster}; this is {node} of cluster {cluster_id}");
            return Err(Status::failed_precondition(refused));
        }
        if to != *node {
            return Err(Status::failed_precondition(format!("{from} addressed {to}; this is {node}")));
        }
        let peer = self.peer(from);
        let peer = peer.ok_or_else(|| Status::failed_precondition(format!("this cluster has no node {from}")))?;
        if !addr.is_empty() && !location::is_wildcard(addr) && self.lineage().is_accepted(from, *run_id) {
            peer.seen_at(addr);
        }
        Ok(from)
    }

    /// Returns the semaphore that limits the bytes of incoming Raft messages.
    pub fn incoming(&self) -> &Arc<Semaphore> {
        &self.incoming
    }

    /// Returns the listeners for the links that other nodes open.
    pub fn link_listeners(&self) -> &links::LinkListeners {
        &self.link_listeners
    }

    /// Closes all outgoing connections, and saves the recorded states of the peers.
    pub fn stop(&self) {
        self.tasks.lock().expect("peer task list lock poisoned").drain().for_each(|(_, task)| task.abort());
        self.lineage().sync();
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{MetaCommand, NodeRecord, NodeState, SetNodeState, meta_command::Body};
    use prost::Message;

    use super::*;

    #[tokio::test]
    async fn calls_of_another_cluster_or_for_another_node_are_refused() {
        let of = |cluster: &str, node| Transport::new(cluster.to_owned(), NodeId(node), format!("127.0.0.1:{node}"));
        let here = of("aa", 1);
        let there = of("aa", 2);
        let stranger = of("bb", 2);
        here.set_nodes([(NodeId(1), "127.0.0.1:1".to_owned()), (NodeId(2), "127.0.0.1:9".to_owned())]);
        let check = |from: &Transport, to| {
            let stated = caller(from.stated.request(NodeId(to), ()).metadata())?;
            assert_eq!(stated, from.stated.caller(NodeId(to)), "calls and connections state the same");
            here.check(&stated)
        };
        assert_eq!(check(&there, 1).expect("let in"), NodeId(2));
        let addr = || here.peer(NodeId(2)).expect("known").addr();
        assert_eq!(addr(), "127.0.0.1:2", "a caller tells where it is");
        here.set_nodes([(NodeId(2), "127.0.0.1:9".to_owned())]);
        assert_eq!(addr(), "127.0.0.1:2", "the cluster has not heard of it yet");
        here.set_nodes([(NodeId(2), "127.0.0.1:3".to_owned())]);
        assert_eq!(addr(), "127.0.0.1:3", "the cluster was told of another place");
        here.found([(NodeId(2), "127.0.0.1:4".to_owned())]);
        assert_eq!(addr(), "127.0.0.1:4", "it was found elsewhere");
        // The meta state may be older than the peer's own report, so a failed connection tries the other address.
        for (tried, next) in
            [("127.0.0.1:4", "127.0.0.1:3"), ("127.0.0.1:3", "127.0.0.1:4"), ("127.0.0.1:9", "127.0.0.1:4")]
        {
            here.peer(NodeId(2)).expect("known").try_other_address(tried);
            assert_eq!(addr(), next, "after {tried}");
        }
        let refused = |result: Result<NodeId, Status>| result.expect_err("refused").message().to_owned();
        assert!(refused(check(&stranger, 1)).contains("n2 belongs to cluster bb; this is n1 of cluster aa"));
        assert!(refused(check(&there, 3)).contains("n2 addressed n3; this is n1"));
        assert!(refused(check(&of("aa", 7), 1)).contains("no node n7"));
        assert!(
            refused(caller(Request::new(()).metadata()).and_then(|caller| here.check(&caller)))
                .contains("galoo-cluster")
        );
        here.stop();
    }

    #[tokio::test]
    async fn only_a_newer_member_of_this_cluster_is_added_as_a_peer() {
        let founders = [1, 2].map(|id| NodeRecord { id, grpc_addr: format!("127.0.0.1:{id}"), ..Default::default() });
        let records: Vec<_> = MetaState::initial_records(founders);
        let pairs = records.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        let mut meta = MetaState::load(pairs).expect("loads");
        let removal = Body::SetNodeState(SetNodeState { node: 2, state: NodeState::NodeRemoved.into() });
        meta.apply(&MetaCommand { body: Some(removal), ..Default::default() }.encode_to_vec()).expect("applies");

        let here = Transport::new("aa".to_owned(), NodeId(1), "127.0.0.1:1".to_owned());
        for (cluster, from, to, addr, is_added) in [
            ("aa", 2, 1, "127.0.0.1:2", false),
            ("bb", 3, 1, "127.0.0.1:3", false),
            ("aa", 3, 2, "127.0.0.1:3", false),
            ("aa", 3, 1, "0.0.0.0:3", false),
            ("aa", 3, 1, "", false),
            ("aa", 3, 1, "127.0.0.1:3", true),
        ] {
            let caller =
                Caller { cluster_id: cluster.to_owned(), from, to, addr: addr.to_owned(), ..Caller::default() };
            here.add_newer_member(&caller, &meta);
            assert_eq!(here.peer(NodeId(from)).is_some(), is_added, "{caller:?}");
        }
        // The peer's task is stopped before it first runs, so the test opens no connection.
        here.stop();
    }

    #[tokio::test]
    async fn an_unaccepted_run_or_a_wildcard_does_not_move_a_peer() {
        let here = Transport::new("aa".to_owned(), NodeId(1), "127.0.0.1:1".to_owned());
        here.set_nodes([(NodeId(2), "127.0.0.1:2".to_owned())]);
        // The peer's task is stopped before it first runs, so the test opens no connection.
        here.stop();
        let caller = |addr: &str, run_id| Caller {
            cluster_id: "aa".to_owned(),
            from: 2,
            to: 1,
            addr: addr.to_owned(),
            run_id,
            ..Caller::default()
        };
        for caller in [caller("127.0.0.1:3", 7), caller("0.0.0.0:3", 0)] {
            here.check(&caller).expect("a member");
            assert_eq!(here.peer(NodeId(2)).expect("known").addr(), "127.0.0.1:2");
        }
        here.remove(NodeId(2));
        assert!(here.peers().is_empty() && here.check(&caller("", 0)).is_err());
    }
}
