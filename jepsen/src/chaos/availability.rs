//! The availability checker: a lasting fault of some nodes must not cost the clients of the others anything.
//!
//! Once a fault has lasted [`ADAPTATION_TIME`], every node outside it must be ready and serve reads, writes and SQL. A faulty
//! node may be unready, but if it is ready, it must serve reads. Every fault that is checked leaves each shard a
//! working majority. Requests go to one node, without the client's retries, as they do behind a load balancer.

use std::{sync::Mutex, time::Duration};

use anyhow::{Context, Result, ensure};
use futures::future::{join_all, try_join_all};
use galoo_chaos_workloads::{PROBE_FAMILY, Target};
use galoo_checkers::Anomaly;
use galoo_proto::data::{GetRequest, data_client::DataClient, mutate_response};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    nodes::{Nodes, name},
    probes,
};

/// The time that the cluster has to adapt to a fault.
pub(super) const ADAPTATION_TIME: Duration = Duration::from_secs(30);
/// The time limit of all requests of one check of a node.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

/// The violations of a run.
#[derive(Default)]
pub(super) struct Availability(Mutex<Vec<Anomaly>>);

impl Availability {
    /// Waits for `hold`, while a fault affects the nodes `faulty`, and checks the cluster after [`ADAPTATION_TIME`].
    pub(super) async fn hold(&self, nodes: &Nodes, target: &Target, fault: &str, faulty: &[usize], hold: Duration) {
        let (checked_from, until) = (Instant::now() + ADAPTATION_TIME, Instant::now() + hold);
        sleep_until(checked_from.min(until)).await;
        let mut is_due = hold > ADAPTATION_TIME;
        while is_due {
            let check = async |node| check(nodes, target, node, faulty.contains(&node)).await.context(name(node));
            let failures = join_all(nodes.members().into_iter().map(check)).await.into_iter().filter_map(Result::err);
            let failures: Vec<_> = failures.map(|error| format!("during {fault}, {error:#}")).collect();
            is_due = failures.is_empty() && Instant::now() + PAUSE < until;
            let anomalies = failures.into_iter().map(|message| Anomaly::new("unavailable", message, []));
            self.0.lock().expect("violations lock poisoned").extend(anomalies);
            sleep(PAUSE).await;
        }
        sleep_until(until).await;
    }

    pub(super) fn into_anomalies(self) -> Vec<Anomaly> {
        self.0.into_inner().expect("violations lock poisoned")
    }
}

async fn check(nodes: &Nodes, target: &Target, node: usize, is_faulty: bool) -> Result<()> {
    if !nodes.is_ready(node).await {
        ensure!(is_faulty, "it has no fault, but is not ready");
        return Ok(());
    }
    let requests = async {
        let client = DataClient::new(target.connect(&nodes.settings(node).grpc.to_string()).await?.channel()?);
        let serve = |player: String| {
            let mut client = client.clone();
            async move {
                let (game, family) = (target.game.clone(), PROBE_FAMILY.to_owned());
                let read = GetRequest { game, player_id: player.clone(), family, ..Default::default() };
                client.get(read).await.context("it is ready, but a read failed")?;
                if !is_faulty {
                    let written =
                        client.mutate(probes::write(&target.game, &player)).await.context("a write failed")?;
                    ensure!(
                        matches!(written.into_inner().result, Some(mutate_response::Result::Mutated(_))),
                        "rejected"
                    );
                }
                Ok(())
            }
        };
        try_join_all(probes::players().map(serve)).await?;
        // The spare node is not among the workload's.
        if node < target.nodes.len() {
            let session = target.sql(node, &target.game).await?;
            session.simple_query("SELECT count(*) FROM events").await.context("it is ready, but a query failed")?;
        }
        Ok(())
    };
    timeout(REQUESTS_TIMEOUT, requests).await.context("it is ready, but its requests hang")?
}
