//! Storms of splits, merges and moves, on the shards of all games, including those of topics and Redis keys.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use galoo_proto::admin::{ShardStatus, StatusResponse};
use tokio::time::{Instant, sleep};

use super::Injection;
use crate::chaos::fault::shuffled;

/// The number of shards at which splits stop.
const SHARDS_MAX: usize = 64;
const PAUSE: Duration = Duration::from_millis(300);
/// How long the storm waits for one change. The cluster must still complete or cancel it before the round ends.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

impl Injection<'_> {
    /// Applies `change` to random shards until the fault ends. Errors are expected, because the balancer and other
    /// faults interfere.
    pub(super) async fn storm(
        &mut self,
        verb: &str,
        change: impl AsyncFn(&Self, &ShardStatus, &StatusResponse) -> Result<()>,
    ) -> Option<String> {
        let (deadline, mut changed) = (Instant::now() + self.hold, Vec::new());
        while Instant::now() < deadline {
            let mut status = self.nodes.status(*self.rng.pick(&self.nodes.members())).await.unwrap_or_default();
            status.shards = shuffled(status.shards, &mut self.rng);
            status.nodes = shuffled(status.nodes, &mut self.rng);
            if let Some(shard) = status.shards.first()
                && change(self, shard, &status).await.is_ok()
            {
                changed.push(format!("s{}", shard.shard));
            }
            sleep(PAUSE).await;
        }
        (!changed.is_empty()).then(|| format!("{verb} {}", changed.join(", ")))
    }

    pub(super) async fn split(&self, shard: &ShardStatus, status: &StatusResponse) -> Result<()> {
        ensure!(status.shards.len() < SHARDS_MAX, "too many shards");
        self.command(&format!("shard split s{}", shard.shard), CHANGE_TIMEOUT).await
    }

    pub(super) async fn merge(&self, shard: &ShardStatus, status: &StatusResponse) -> Result<()> {
        // Only a shard with its own group can merge, and a split creates such a shard.
        let is_alone =
            |shard: &ShardStatus| status.shards.iter().filter(|other| other.group == shard.group).count() == 1;
        let into = status.shards.iter().find(|other| other.game == shard.game && other.group != shard.group);
        let (from, into) = match into.filter(|_| is_alone(shard)) {
            Some(into) => (shard.shard, into.shard),
            None => {
                self.split(shard, status).await?;
                let shards = self.nodes.status(self.victim).await?.shards;
                let child = shards.iter().find(|child| child.game == shard.game && child.end == shard.end);
                (child.context("the split left no new shard")?.shard, shard.shard)
            }
        };
        self.command(&format!("shard merge s{from} --into s{into}"), CHANGE_TIMEOUT).await
    }

    pub(super) async fn move_replica(&self, shard: &ShardStatus, status: &StatusResponse) -> Result<()> {
        let node = |is_voter| status.nodes.iter().map(|node| node.id).find(|id| shard.voters.contains(id) == is_voter);
        let (id, (from, to)) = (shard.shard, node(true).zip(node(false)).context("every node has a replica")?);
        self.command(&format!("shard move s{id} --from n{from} --to n{to}"), CHANGE_TIMEOUT).await?;
        let _transferred = self.command(&format!("shard transfer-leader s{id} --to n{to}"), CHANGE_TIMEOUT).await;
        Ok(())
    }
}
