//! The checks that apply to every workload: the cluster recovers from each fault, and its replicas agree at the end.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use galoo_checkers::Anomaly;
use galoo_proto::{admin::StatusResponse, meta::NodeState};
use tokio::time::{Instant, sleep, timeout_at};

use super::nodes::{Nodes, name};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it succeeds. After `limit`, returns its last error.
pub(super) async fn eventually<T>(
    description: &str,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let (deadline, mut last) = (Instant::now() + limit, anyhow!("no response"));
    while Instant::now() < deadline {
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last = error,
            Err(_) => break,
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(last.context(format!("timed out after {limit:?} waiting for {description}")))
}

/// Returns the status of each member.
pub(super) async fn statuses(nodes: &Nodes) -> Result<Vec<StatusResponse>> {
    let mut statuses = Vec::new();
    for node in nodes.members() {
        statuses.push(nodes.status(node).await?);
    }
    Ok(statuses)
}

/// Waits until every node reports a cluster that can tolerate the next fault, and returns that status.
pub(super) async fn wait_until_healthy(nodes: &Nodes) -> Result<StatusResponse> {
    let healthy = async || check_all(statuses(nodes).await?);
    nodes.while_running(eventually("a healthy cluster", nodes.recovery, healthy)).await
}

/// Checks the status of each member, in order, and returns the last one.
fn check_all(mut statuses: Vec<StatusResponse>) -> Result<StatusResponse> {
    let shards = |status: &StatusResponse| status.shards.iter().map(|shard| shard.shard).collect::<BTreeSet<_>>();
    for (node, status) in statuses.iter().enumerate() {
        check(status, statuses.len()).map_err(|problem| anyhow!("{} reports that {problem}", name(node)))?;
        // A node that has just joined lists no shards, and therefore no problems, until it receives the catalog.
        ensure!(shards(status) == shards(&statuses[0]), "{} and {} list different shards", name(0), name(node));
    }
    statuses.pop().ok_or_else(|| anyhow!("the cluster has no nodes"))
}

fn check(status: &StatusResponse, members: usize) -> Result<()> {
    ensure!(status.nodes.len() == members, "the cluster has {} nodes instead of {members}", status.nodes.len());
    ensure!(status.damaged.is_empty(), "data is corrupt: {:?}", status.damaged);
    ensure!(status.diverged.is_empty(), "replicas have diverged: {:?}", status.diverged);
    ensure!(status.failed_replicas.is_empty(), "replicas have failed: {:?}", status.failed_replicas);
    ensure!(status.clock_problem.is_empty(), "{}", status.clock_problem);
    ensure!(status.stalled.is_empty(), "replicas lag: {:?}", status.stalled);
    for node in &status.nodes {
        ensure!(node.reachable && node.state() == NodeState::NodeActive, "n{} is unreachable or leaving", node.id);
    }
    for shard in &status.shards {
        let id = shard.shard;
        ensure!(shard.leader != 0, "s{id} has no leader");
        ensure!(shard.wanted.is_empty(), "s{id} is moving from {:?} to {:?}", shard.voters, shard.wanted);
        ensure!(shard.splitting_off == 0, "s{id} is splitting");
        ensure!(shard.merging_into == 0, "s{id} is merging into s{}", shard.merging_into);
        for voter in &shard.voters {
            ensure!(shard.replicas.iter().any(|replica| replica.node == *voter), "s{id} has no replica on n{voter}");
        }
    }
    Ok(())
}

/// Waits until the replicas of each shard report one applied index, and compares their checksums.
pub(super) async fn compare_replicas(nodes: &Nodes) -> Option<Anomaly> {
    // Background commands keep advancing the logs, so each shard is done at the first attempt that finds it level.
    let mut compared = BTreeSet::new();
    let compare = async || {
        let status = nodes.status(0).await?;
        let games: BTreeSet<_> =
            status.shards.iter().map(|shard| &shard.game).filter(|game| !game.is_empty()).collect();
        let mut shards = BTreeMap::<_, Vec<_>>::new();
        for game in games {
            let read = async |node| anyhow::Ok(nodes.client(node).await?.local_checksum(game).await?);
            for replica in futures::future::try_join_all(nodes.members().into_iter().map(read)).await?.concat() {
                shards.entry(replica.shard).or_default().push(replica);
            }
        }
        for (shard, replicas) in &shards {
            if replicas.iter().all(|replica| replica.applied == replicas[0].applied) {
                if replicas.iter().any(|replica| replica.checksum != replicas[0].checksum) {
                    return Ok(Some(Anomaly::new("diverged-replicas", format!("{replicas:?}"), [])));
                }
                compared.insert(*shard);
            }
        }
        shards.retain(|shard, _| !compared.contains(shard));
        ensure!(shards.is_empty(), "{shards:?}");
        Ok(None)
    };
    let compared = eventually("all replicas to catch up", nodes.recovery, compare).await;
    compared.unwrap_or_else(|error| Some(Anomaly::new("no-recovery", format!("{error:#}"), [])))
}

#[cfg(test)]
mod tests {
    use galoo_proto::admin::{NodeStatus, ShardStatus};

    use super::*;

    #[test]
    fn a_cluster_is_not_healthy_until_a_new_node_has_the_catalog() {
        let nodes = [1, 2].map(|id| NodeStatus { id, reachable: true, ..Default::default() }).to_vec();
        let new = StatusResponse { nodes, ..Default::default() };
        let old =
            StatusResponse { shards: vec![ShardStatus { shard: 2, leader: 1, ..Default::default() }], ..new.clone() };
        assert_eq!(check_all(vec![old.clone(), old.clone()]).unwrap(), old);
        assert_eq!(check_all(vec![old, new]).unwrap_err().to_string(), "node1 and node2 list different shards");
    }
}
