//! Wipe and rejoin: a node with a corrupt engine or a restored data directory restarts with a new node id and receives
//! new replicas.
//!
//! A corrupt segment is repaired in place (`maintenance::repair`). The engine holds the state of all shards, so the
//! extent of its corruption is unknown. The node wipes itself only if each of its shards has a quorum without it and
//! all other nodes are reachable. It requests that status from another node, because it may be unable to start. The old
//! data is moved aside (for example to `damaged-n3`) and deleted once the cluster has removed the old node id.

use std::{os::unix::process::CommandExt, process::Command, sync::Arc, time::Duration};

use galoo_cluster::machine::MachineError;
use galoo_proto::{
    NodeId, ShardId,
    admin::{NodeStatus, ShardStatus, StatusRequest, StatusResponse, admin_client::AdminClient},
    limits::GRPC_MESSAGE_BYTES_MAX,
    meta::NodeState,
};
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::{
    DuplicateNode, data_dir,
    data_dir::{Identity, RejoinMarker},
};
use crate::{blocking, config::Config, runtime::components, transport};

components!(local: LocalNode, placement: Placement);

/// Interval between checks of whether the node can be wiped, or whether its former id has been removed.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Interval between checks of whether a restored node can rejoin.
const RESTORED_LOOK_EVERY: Duration = Duration::from_secs(1);
/// Timeout of a status request to another node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const UNREACHABLE: &str = "no other node is reachable";
/// Advice to the operator of a restored node that the cluster cannot spare.
const RESTORED_ADVICE: &str = "start the other nodes, or see \"Restored data directories\" in docs/operating/cluster.md if \
    several nodes were restored or this node holds the only replica of a shard";

/// Waits until the running node's engine is reported corrupt, then wipes and rejoins as soon as that is safe.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut corruption = node.local.engine_corruption();
    let reason = tokio::select! {
        found = corruption.wait_for(Option::is_some) => found.ok().and_then(|found| found.clone()).unwrap_or_default(),
        _ = stopped.wait_for(|stopped| *stopped) => return,
    };
    let mut logged_reason = None;
    loop {
        let me = node.local.identity().node();
        let others =
            node.local.meta().nodes().filter(|other| other.id != me.0).map(|other| other.grpc_addr.clone()).collect();
        let why = begin(node.local.config(), node.local.identity(), others, &reason).await;
        if logged_reason.as_ref() != Some(&why) {
            error!(reason, why, "the engine is corrupt, and the node cannot wipe and rejoin yet");
            logged_reason = Some(why);
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Wipes and rejoins if engine corruption caused the startup `failure`.
///
/// Returns only if the failure has another cause or the wipe is not possible.
pub async fn after(failure: &anyhow::Error, config: &Config) {
    let is_corruption = |cause: &(dyn std::error::Error + 'static)| {
        matches!(cause.downcast_ref(), Some(galoo_storage::Error::CorruptEngine(_)))
            || cause.downcast_ref().is_some_and(MachineError::is_corruption)
    };
    let Ok(Some(identity)) = data_dir::identity(&config.data_dir) else { return };
    if failure.chain().any(is_corruption) {
        let own = config.grpc.to_string();
        let others = config.join.iter().chain(&identity.addrs).filter(|addr| **addr != own).cloned().collect();
        let why = begin(config, &identity, others, &failure.to_string()).await;
        error!(why, "the engine is corrupt, and the node cannot wipe and rejoin");
    }
}

/// Waits until the cluster can spare a restored node, then wipes and rejoins.
///
/// Returns only if another process is running with this node's id, because rejoining would remove that node.
pub(super) async fn after_restore(config: &Config, identity: &Identity, marker: &RejoinMarker) -> DuplicateNode {
    let me = identity.node();
    let reason = marker.reason.as_str();
    let others: Vec<String> = config.join.iter().chain(&marker.addrs).cloned().collect();
    let mut was_spared = false;
    let mut logged = None;
    loop {
        let status = status_of_any(config, &others, identity).await;
        // This process responds to no status request, so a reachable node with its id is another process.
        let mut nodes = status.iter().flat_map(|status| &status.nodes);
        if let Some(other) = nodes.find(|node| node.id == me.0 && node.reachable) {
            return DuplicateNode { node: me, addr: other.grpc_addr.clone() };
        }
        let checked =
            status.ok_or_else(|| UNREACHABLE.to_owned()).and_then(|status| spared(&status, me).map(|()| status));
        // Two checks in a row must pass, because another restored node is reachable until its first Raft handshake.
        let why = match (std::mem::replace(&mut was_spared, checked.is_ok()), checked) {
            (true, Ok(status)) => Some(wipe(config, me, &status, reason)),
            (false, Ok(_)) => None,
            (_, Err(why)) => Some(why),
        };
        if why.is_some() && why != logged {
            error!(reason, why = why.as_deref(), "the node cannot rejoin yet and keeps its data; {RESTORED_ADVICE}");
            logged = why;
        }
        tokio::time::sleep(RESTORED_LOOK_EVERY).await;
    }
}

/// Wipes and rejoins if the cluster can spare this node. Returns only if it cannot, with the reason.
async fn begin(config: &Config, identity: &Identity, others: Vec<String>, reason: &str) -> String {
    let Some(status) = status_of_any(config, &others, identity).await else { return UNREACHABLE.to_owned() };
    match spared(&status, identity.node()) {
        Ok(()) => wipe(config, identity.node(), &status, reason),
        Err(why) => why,
    }
}

/// Writes the rejoin marker and restarts the process. Returns only if the write fails, with the error.
fn wipe(config: &Config, me: NodeId, status: &StatusResponse, reason: &str) -> String {
    let addrs = status.nodes.iter().filter(|other| other.id != me.0).map(|other| other.grpc_addr.clone()).collect();
    let rejoin = RejoinMarker { node: me.0, reason: reason.to_owned(), addrs };
    if let Err(failure) = data_dir::mark_for_rejoin(&config.data_dir, &rejoin) {
        return failure.to_string();
    }
    error!(reason, "restarting to wipe and rejoin");
    restart()
}

/// Replaces this process with a new one that has the same arguments.
pub(super) fn restart() -> ! {
    let failure = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(failure) => failure,
    };
    // The process supervisor restarts the node.
    error!(%failure, "failed to restart the process; aborting");
    std::process::abort()
}

/// Returns the status from the first of `addrs` at which a member of this node's cluster is running.
async fn status_of_any(config: &Config, addrs: &[String], identity: &Identity) -> Option<StatusResponse> {
    for addr in addrs {
        let call = async {
            let client = AdminClient::new(transport::connect(addr, &config.security).await.ok()?);
            let mut client = client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            Some(client.status(StatusRequest::default()).await.ok()?.into_inner())
        };
        if let Ok(Some(status)) = tokio::time::timeout(RESPONSE_TIMEOUT, call).await
            && status.cluster_id == identity.cluster_id
            && !status.nodes.is_empty()
        {
            return Some(status);
        }
    }
    None
}

/// Checks that each shard of node `me` has a quorum without it and is not moving, and that all other nodes are
/// reachable.
fn spared(status: &StatusResponse, me: NodeId) -> Result<(), String> {
    let holds = |shard: &&ShardStatus| shard.voters.contains(&me.0) || shard.wanted.contains(&me.0);
    // A removed node stays listed as a voter until another node can take its replica.
    let members: Vec<_> = status.nodes.iter().filter(|node| node.state() != NodeState::NodeRemoved).collect();
    let is_other_member = |voter: &&u64| **voter != me.0 && members.iter().any(|node| node.id == **voter);
    let is_safe = |shard: &ShardStatus| {
        let others = shard.voters.iter().filter(is_other_member).count();
        shard.wanted.is_empty() && 2 * others > shard.voters.len()
    };
    if let Some(shard) = status.shards.iter().filter(holds).find(|shard| !is_safe(shard)) {
        return Err(format!("{} has no quorum without this node, or is being moved", ShardId(shard.shard)));
    }
    let is_away = |other: &&NodeStatus| other.id != me.0 && other.state() != NodeState::NodeRemoved && !other.reachable;
    match status.nodes.iter().find(is_away) {
        Some(other) => Err(format!("{} is unreachable", NodeId(other.id))),
        None if members.iter().filter(|node| node.id != me.0).count() < 2 => {
            Err("the cluster has no quorum without this node".to_owned())
        }
        None => Ok(()),
    }
}

/// Marks this node's former ids as removed, and deletes their data once the cluster has replaced their replicas.
pub(crate) async fn replace_former_node(node: Arc<Components>) {
    let dir = node.local.config().data_dir.clone();
    let formers = match data_dir::former_identities(&dir) {
        Ok(formers) => formers,
        Err(failure) => return warn!(%failure, "failed to list the data of former node ids"),
    };
    for (former, path) in formers {
        while node.placement.is_known(former).await {
            if let Err(failure) = node.placement.set_node_state(former, NodeState::NodeRemoved).await {
                warn!(%former, %failure, "failed to mark the former node id as removed; retrying");
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        match blocking(move || std::fs::remove_dir_all(path)).await {
            Ok(Ok(())) => info!(%former, "removed the data of a former node id"),
            Ok(Err(failure)) => warn!(%former, %failure, "failed to remove the data of a former node id"),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_expendable_when_other_nodes_replicate_all_its_data() {
        let node = |id| NodeStatus { id, reachable: true, ..NodeStatus::default() };
        let shard = |voters: &[u64]| ShardStatus { shard: 2, voters: voters.to_vec(), ..ShardStatus::default() };
        let status = |shard, nodes: &[NodeStatus]| StatusResponse {
            shards: vec![shard],
            nodes: nodes.to_vec(),
            ..StatusResponse::default()
        };
        let three = [node(1), node(2), node(3)];
        let of = |status: &StatusResponse| spared(status, NodeId(3));
        assert_eq!(of(&status(shard(&[1, 2, 3]), &three)), Ok(()));
        assert_eq!(of(&status(shard(&[1, 2]), &three)), Ok(()), "it is elsewhere");
        let moves = ShardStatus { wanted: vec![1, 2, 3], ..shard(&[1, 2]) };
        for needed in [shard(&[2, 3]), shard(&[3]), moves] {
            assert!(of(&status(needed, &three)).is_err());
        }
        let away = NodeStatus { reachable: false, ..node(2) };
        assert!(of(&status(shard(&[1, 2, 3]), &[node(1), away, node(3)])).is_err());
        assert!(of(&status(shard(&[1]), &three[1..])).is_err(), "one of two nodes");
        let removed = NodeStatus { reachable: false, state: NodeState::NodeRemoved.into(), ..node(2) };
        assert!(of(&status(shard(&[1]), &[node(1), removed.clone(), node(3)])).is_err(), "the meta group needs it");
        assert!(of(&status(shard(&[1, 2, 3]), &[node(1), removed, node(3), node(4)])).is_err(), "the shard needs it");
    }
}
