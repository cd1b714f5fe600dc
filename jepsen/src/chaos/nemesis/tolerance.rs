//! Faults that a well-placed cluster must survive: it has to serve every kind of request while the nodes are down.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use galoo_proto::admin::StatusResponse;

use super::Injection;
use crate::chaos::{
    health::{self, eventually},
    nodes::{ZONES, name},
};

/// The time within which the remaining nodes must serve.
const FAILOVER_MAX: Duration = Duration::from_secs(30);

/// Returns an error while an operator who reads the status would wait before stopping a node.
fn check_converged(status: &StatusResponse) -> Result<()> {
    let warnings = status.placement.iter().flat_map(|placement| &placement.warnings);
    ensure!(warnings.clone().count() == 0, "{:?}", warnings.collect::<Vec<_>>());
    let is_reachable = |id: &u64| status.nodes.iter().any(|node| node.id == *id && node.reachable);
    for shard in &status.shards {
        ensure!(shard.wanted.is_empty() && shard.voters.iter().all(is_reachable), "s{} is being repaired", shard.shard);
    }
    Ok(())
}

impl Injection<'_> {
    pub(super) async fn zone_loss(&self) -> Result<String> {
        // The first zone has the founding nodes with the lowest indexes.
        let zone = self.occurrence % ZONES;
        let lost: Vec<_> = self.nodes.members().into_iter().filter(|node| self.nodes.zone(*node) == zone).collect();
        self.survive(&lost).await?;
        Ok(format!("killed zone {zone}: {}", lost.into_iter().map(name).collect::<Vec<_>>().join(", ")))
    }

    /// The former id stays a member until the end, as it does until an operator removes it.
    pub(super) async fn replace_and_stop(&mut self) -> Result<String> {
        let (victim, other) = (self.victim, self.others()[0]);
        self.nodes.kill(&[victim]).await?;
        self.start_empty().await?;
        self.survive(&[other]).await?;
        self.remove_former_ids().await?;
        Ok(format!("wiped {}, and then killed {}", name(victim), name(other)))
    }

    /// Kills `lost` once the balancer has finished, requires the other nodes to serve, and restarts `lost`.
    async fn survive(&self, lost: &[usize]) -> Result<()> {
        let nodes = self.nodes;
        let survivor = nodes.members().into_iter().find(|node| !lost.contains(node)).context("no node survives")?;
        let converged = async || {
            let statuses = health::statuses(nodes).await?;
            statuses.iter().try_for_each(check_converged)
        };
        nodes.while_running(eventually("the balancer", nodes.recovery, converged)).await?;
        nodes.kill(lost).await?;
        let (served, ()) = tokio::join!(self.serve(survivor), self.last(lost));
        for node in lost {
            nodes.start(*node).await?;
        }
        served.with_context(|| format!("an outage without {:?}", lost.iter().copied().map(name).collect::<Vec<_>>()))
    }

    /// Requires writes to all shards, and a new game, which needs the meta group.
    async fn serve(&self, survivor: usize) -> Result<()> {
        self.probes.wait_for_writes(FAILOVER_MAX).await?;
        let client = self.nodes.client(survivor).await?;
        let mut target = self.target.clone();
        target.game += "_new";
        let create = async || {
            client.create_game_if_missing(&target.game).await?;
            target.write_probe(&target.client(survivor).await?).await
        };
        eventually("a write to a new game", FAILOVER_MAX, create).await?;
        Ok(client.drop_game(&target.game).await?)
    }
}
