//! Wipe and rejoin: a node with a corrupt engine restarts with a new node id and receives new replicas.
//!
//! A corrupt segment is repaired in place (`background::repair`). The engine holds the state of all shards, so the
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
use tokio::{sync::watch, task::spawn_blocking};
use tracing::{error, info, warn};

use super::{data_dir, data_dir::RejoinMarker};
use crate::{Node, config::Config, transport};

/// Interval between checks of whether the node can be wiped, or whether its former id has been removed.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Timeout of a status request to another node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the running node's engine is reported corrupt, then wipes and rejoins as soon as that is safe.
pub async fn run(node: Arc<Node>, mut stopped: watch::Receiver<bool>) {
    let mut damage = node.engine_corruption();
    let reason = tokio::select! {
        found = damage.wait_for(Option::is_some) => found.ok().and_then(|found| found.clone()).unwrap_or_default(),
        _ = stopped.wait_for(|stopped| *stopped) => return,
    };
    let mut told = None;
    loop {
        let me = node.identity().node();
        let others =
            node.meta().nodes().filter(|other| other.id != me.0).map(|other| other.grpc_addr.clone()).collect();
        let why = begin(node.config(), me, others, &reason).await;
        if told.as_ref() != Some(&why) {
            error!(reason, why, "the engine is corrupt, and the node cannot wipe and rejoin yet");
            told = Some(why);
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
        let why = begin(config, identity.node(), others, &failure.to_string()).await;
        error!(why, "the engine is corrupt, and the node cannot wipe and rejoin");
    }
}

/// Writes the rejoin marker and re-executes the process. Returns only if it cannot, with the reason.
async fn begin(config: &Config, me: NodeId, others: Vec<String>, reason: &str) -> String {
    let Some(status) = status_of_any(&others).await else { return "no other node is reachable".to_owned() };
    if let Err(why) = spared(&status, me) {
        return why;
    }
    let addrs = status.nodes.iter().filter(|other| other.id != me.0).map(|other| other.grpc_addr.clone()).collect();
    let rejoin = RejoinMarker { node: me.0, reason: reason.to_owned(), addrs };
    if let Err(failure) = data_dir::mark_for_rejoin(&config.data_dir, &rejoin) {
        return failure.to_string();
    }
    error!(reason, "the engine is corrupt; restarting to wipe and rejoin");
    let failure = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(failure) => failure,
    };
    // The process supervisor restarts the node.
    error!(%failure, "failed to restart the process; aborting");
    std::process::abort()
}

async fn status_of_any(addrs: &[String]) -> Option<StatusResponse> {
    for addr in addrs {
        let asked = async {
            let client = AdminClient::new(transport::connect(addr).await.ok()?);
            let mut client = client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            Some(client.status(StatusRequest::default()).await.ok()?.into_inner())
        };
        if let Ok(Some(status)) = tokio::time::timeout(ANSWER_TIMEOUT, asked).await {
            return Some(status);
        }
    }
    None
}

/// Checks that each shard of node `me` has a quorum without it and is not moving, and that all other nodes are
/// reachable.
fn spared(status: &StatusResponse, me: NodeId) -> Result<(), String> {
    let holds = |shard: &&ShardStatus| shard.voters.contains(&me.0) || shard.wanted.contains(&me.0);
    let is_safe = |shard: &ShardStatus| {
        let others = shard.voters.iter().filter(|voter| **voter != me.0).count();
        shard.wanted.is_empty() && 2 * others > shard.voters.len()
    };
    if let Some(shard) = status.shards.iter().filter(holds).find(|shard| !is_safe(shard)) {
        return Err(format!("{} has no quorum without this node, or is being moved", ShardId(shard.shard)));
    }
    let is_away = |other: &&NodeStatus| other.id != me.0 && other.state() != NodeState::NodeRemoved && !other.reachable;
    match status.nodes.iter().find(is_away) {
        Some(other) => Err(format!("{} is unreachable", NodeId(other.id))),
        None if status.nodes.len() < 3 => Err("the cluster has no quorum without this node".to_owned()),
        None => Ok(()),
    }
}

/// Marks this node's former ids as removed, and deletes their data once the cluster has replaced their replicas.
pub async fn replace_former_node(node: Arc<Node>) {
    let dir = node.config().data_dir.clone();
    let formers = match data_dir::former_identities(&dir) {
        Ok(formers) => formers,
        Err(failure) => return warn!(%failure, "failed to list the data of former node ids"),
    };
    for (former, path) in formers {
        while node.is_known(former).await {
            if let Err(failure) = node.set_node_state(former, NodeState::NodeRemoved).await {
                warn!(%former, %failure, "failed to mark the former node id as removed; retrying");
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        match spawn_blocking(move || std::fs::remove_dir_all(path)).await {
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
    fn a_node_is_spared_when_the_others_have_all_it_holds() {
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
    }
}
