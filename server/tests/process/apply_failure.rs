//! Replicas that must not lead. The servers run in the test's process, so that it can corrupt a row on one of them.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use galoo_consensus::GroupId;
use galoo_harness::free_addresses;
use galoo_node::{
    ErrorKind, Node,
    service::{RequestContext, Service},
};
use galoo_proto::{ShardId, data::GetRequest};
use galoo_server::{
    Server, Threads,
    config::{Config, File, Overrides},
};
use galoo_storage::{
    engine::{Family, WriteBatch},
    key,
};

const WAIT_MAX: Duration = Duration::from_secs(30);
const SOURCE: &str = "source:corrupt";

/// Running servers with the game `g`, whose only shard has a replica on each of them.
struct Cluster {
    nodes: Vec<Arc<Node>>,
    services: Vec<Service>,
    shard: ShardId,
}

async fn until(description: &str, holds: impl Fn() -> bool) {
    let polled = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(WAIT_MAX, polled).await.is_ok(), "timed out waiting until {description}");
}

fn with_cluster(count: usize, test: impl AsyncFnOnce(&Cluster)) {
    let (directory, addresses) =
        (tempfile::tempdir().expect("a directory"), free_addresses(3 * count).expect("free ports"));
    let join = (count > 1).then(|| addresses.iter().step_by(3).map(ToString::to_string).collect::<Vec<_>>());
    let threads = Threads::new().expect("thread pools");
    threads.block_on(async {
        let mut servers = Vec::new();
        for (at, own) in addresses.chunks(3).enumerate() {
            let given = Overrides {
                data_dir: Some(directory.path().join(at.to_string())),
                grpc: Some(own[0]),
                pg: Some(own[1]),
                http: Some(own[2]),
                join: join.clone(),
                ..Overrides::default()
            };
            let mut config = Config::new(File::default(), given).expect("a valid configuration");
            config.node.balance = false;
            servers.push(Server::open(config, &threads).await.expect("opens"));
        }
        if count > 1 {
            servers[0].node_handle().init_cluster().await.expect("bootstraps");
        }
        try_join_all(servers.iter_mut().map(|server| server.start())).await.expect("starts");
        let nodes: Vec<Arc<Node>> =
            servers.iter().map(|server| server.node_handle().node().expect("serves").clone()).collect();
        let services = servers.iter().map(|server| Service::new(server.node_handle().clone())).collect();
        nodes[0]
            .catalog()
            .create_game("g", 1, u32::try_from(count).expect("small"), 0)
            .await
            .expect("creates the game");
        until("every node has the shard", || nodes.iter().all(|node| node.local().open_shard_count() == 1)).await;
        let shard = nodes[0].local().open_shards()[0].0;
        test(&Cluster { nodes, services, shard }).await;
        try_join_all(servers.into_iter().map(Server::stop)).await.expect("stops");
    });
}

impl Cluster {
    /// Returns the shard's leader, after a write through node `at` has succeeded.
    async fn leader_after_write(&self, at: usize) -> usize {
        self.nodes[at].writes().register_producer("g", "healthy").await.expect("the write succeeds");
        let leaders =
            || (0..self.nodes.len()).filter(|at| self.nodes[*at].local().leads(self.shard)).collect::<Vec<_>>();
        until("there is one leader", || leaders().len() == 1).await;
        leaders()[0]
    }

    /// Corrupts a named source's row on node `at`, and commits a command that reads it.
    async fn fail(&self, at: usize) {
        let (node, mut batch) = (&self.nodes[at], WriteBatch::default());
        batch.put(
            Family::Producers,
            key::source(node.local().open_shards()[0].1, galoo_proto::ids::producer_group(SOURCE), SOURCE),
            vec![u8::MAX],
        );
        node.local().engine().write(batch).expect("writes");
        // The outcome is unknown to a leader that fails, because the other replicas apply the command.
        let _ = node.writes().register_producer("g", SOURCE).await;
        until("the replica has failed", || node.local().driver().has_failed(GroupId(self.shard.0))).await;
    }

    async fn read(&self, at: usize) -> Result<(), String> {
        let get = GetRequest { game: "g".into(), player_id: "ann".into(), ..GetRequest::default() };
        let response = self.services[at].get(RequestContext::default(), get).await;
        response.map(drop).map_err(|status| status.message().to_owned())
    }
}

#[test]
fn a_failed_or_barred_leader_is_replaced_and_its_node_forwards_requests() {
    with_cluster(3, async |cluster: &Cluster| {
        let failed = cluster.leader_after_write(0).await;
        cluster.fail(failed).await;
        let second = cluster.leader_after_write(failed).await;
        assert_ne!(second, failed);
        assert_eq!(cluster.read(failed).await, Ok(()));
        let mut status = cluster.nodes[second].status().own_status().await.unwrap();
        cluster.nodes[second].status().complete_status(&mut status).await;
        let reported = status.nodes.iter().filter(|node| node.failed_replicas > 0).map(|node| node.id);
        assert_eq!(reported.collect::<Vec<_>>(), [cluster.nodes[failed].identity().node().0]);

        cluster.nodes[second].local().driver().set_may_lead(false);
        let third = 3 - failed - second;
        until("the third node leads", || cluster.nodes[third].local().leads(cluster.shard)).await;
        assert_eq!(cluster.leader_after_write(second).await, third);
    });
}

#[test]
fn a_failed_sole_replica_rejects_requests_with_the_cause() {
    with_cluster(1, async |cluster: &Cluster| {
        let node = &cluster.nodes[0];
        node.local().driver().set_may_lead(false);
        cluster.leader_after_write(0).await;
        cluster.fail(0).await;
        let rejected = node.writes().register_producer("g", "healthy").await.unwrap_err();
        assert_eq!(rejected.kind(), ErrorKind::Unavailable);
        for message in [rejected.to_string(), cluster.read(0).await.unwrap_err()] {
            assert!(message.contains("failed to apply its log"), "{message}");
        }
        let failures = node.status().own_status().await.unwrap().failed_replicas;
        assert!(failures.len() == 1 && failures[0].contains("source registration"), "{failures:?}");
    });
}
