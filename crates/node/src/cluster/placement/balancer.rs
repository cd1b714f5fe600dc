//! Runs the balancer: the meta group's leader polls the cluster's status every 5 to 60 seconds and runs the next steps.
//!
//! The rules are in `galoo_cluster::balance`. The in-memory state only prevents needless moves. A step is either stored
//! in the meta state, where it survives a leader change, or is computed again.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::{
    META_GROUP,
    balance::{self, Change, Hysteresis, Limits, Neighbour, Step, View, balance, group_split, groups_to_fill, merges},
    meta::{MetaState, merging, range},
};
use galoo_proto::{
    GameId, NodeId, ShardId, Token, TokenRange,
    admin::{
        NodeStatus, PlanDrainResponse, PlannedStep, ShardStatus, StatusResponse, TransferLeaderRequest,
        admin_client::AdminClient,
    },
    meta::{NodeRecord, NodeState},
};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::{NodeError, Placement, blocking, runtime::components};

components!(local: LocalNode, clock: Clock, status: StatusReporter, placement: Placement);

/// Minimum interval between polls of the cluster.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// After a poll, the balancer pauses for this multiple of its working time (0.1% of a core), up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 1_000;
/// The same while replicas or leaders move (5% of a core). A poll starts only a few moves per node, so the pause
/// determines how long a drain or a repair takes.
const BUSY_PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A node is given no leaders for this long after it was last seen to be slow or distant.
const SLOW_FOR: Duration = Duration::from_secs(60);
/// Two groups merge only if their total size is at most the split threshold divided by this.
const MERGED_PART: u64 = 4;
/// Weight of a new sample in a shard's moving average load, in percent.
const NEW_PERCENT: u64 = 30;

/// The state that the meta group's leader keeps between polls.
#[derive(Default)]
struct BalancerState {
    /// When each node was last reachable.
    reached: BTreeMap<u64, Instant>,
    /// When each node was last seen to be slow.
    slow: BTreeMap<NodeId, Instant>,
    /// When each node was last seen to be distant.
    distant: BTreeMap<NodeId, Instant>,
    /// Each shard's last applied index and its smoothed load in entries per second.
    loads: BTreeMap<u64, (u64, u64)>,
    looked: Option<Instant>,
    hysteresis: Hysteresis,
    /// When each pair of a shard and its merge target became eligible to merge.
    cold: BTreeMap<(ShardId, ShardId), Instant>,
}

impl BalancerState {
    fn view(&mut self, status: &StatusResponse, replace_after: Duration) -> View {
        let now = Instant::now();
        for node in &status.nodes {
            let reached = self.reached.entry(node.id).or_insert(now);
            if node.reachable {
                *reached = now;
            }
        }
        let is_dead = |node: &NodeStatus| self.reached[&node.id] + replace_after <= now;
        let mut view = balance::view(status, is_dead);
        for (id, node) in &mut view.nodes {
            for (flag, seen) in [(&mut node.slow, &mut self.slow), (&mut node.is_distant, &mut self.distant)] {
                if *flag {
                    seen.insert(*id, now);
                }
                *flag = seen.get(id).is_some_and(|seen| *seen + SLOW_FOR > now);
            }
        }
        let seconds = self.looked.replace(now).map_or(0, |looked| (now - looked).as_secs());
        let before = std::mem::take(&mut self.loads);
        for shard in &status.shards {
            let (applied, load) = before.get(&shard.shard).copied().unwrap_or((shard.applied, 0));
            let new = shard.applied.saturating_sub(applied).checked_div(seconds).unwrap_or(0);
            let load = (load * (100 - NEW_PERCENT) + new * NEW_PERCENT) / 100;
            self.loads.insert(shard.shard, (shard.applied, load));
            if let Some(shard) = view.shards.get_mut(&ShardId(shard.shard)) {
                shard.load = load;
            }
        }
        view
    }
}

impl BalancerState {
    /// Returns the shards of each game in token order, or no game while a merge is in progress.
    fn games(&self, status: &StatusResponse, state: &MetaState) -> Vec<Vec<Neighbour>> {
        if state.shards().any(|shard| merging(shard).is_some()) {
            return Vec::new();
        }
        let mut shards: Vec<_> = status.shards.iter().collect();
        shards.sort_by_key(|shard| (&shard.game, shard.start));
        // A merge moves a shard to its neighbour's nodes, and needs every replica of both.
        let is_up = |voter: &u64| status.nodes.iter().any(|node| node.id == *voter && node.reachable);
        let neighbour = |shard: &&ShardStatus| {
            let record = state.shard(ShardId(shard.shard));
            Neighbour {
                shard: ShardId(shard.shard),
                group: ShardId(shard.group),
                range: record.map_or(TokenRange::FULL, range),
                bytes: shard.bytes(),
                load: self.loads.get(&shard.shard).map_or(0, |(_, load)| *load),
                was_split_off: record.is_some_and(|record| record.parent != 0),
                is_busy: !shard.voters.iter().all(is_up)
                    || record.is_none_or(|record| record.planned.is_some() || !record.wanted.is_empty()),
            }
        };
        let games = shards.chunk_by(|left, right| left.game == right.game);
        games.map(|game| game.iter().map(neighbour).collect()).collect()
    }

    /// Returns the next merge as `(shard, into)`, if one is due.
    fn merge(&mut self, games: &[Vec<Neighbour>], node: &Components) -> Option<(ShardId, ShardId)> {
        let bytes_max = node.local.config().split_bytes / MERGED_PART;
        let found: Vec<_> = games.iter().flat_map(|game| merges(game, bytes_max)).collect();
        let now = Instant::now();
        let before = std::mem::take(&mut self.cold);
        self.cold = found.iter().map(|pair| (*pair, before.get(pair).copied().unwrap_or(now))).collect();
        let is_due = |(_, since): &(&(ShardId, ShardId), &Instant)| now - **since >= node.local.config().merge_after;
        self.cold.iter().find(is_due).map(|(pair, _)| *pair)
    }
}

/// Returns the next split that lets a game use more of the cluster's nodes, if one is due.
fn split(games: &[Vec<Neighbour>], state: &MetaState, small_bytes: u64) -> Option<(ShardId, Token)> {
    let nodes = state.nodes().filter(|node| node.state() == NodeState::NodeActive).count();
    games.iter().find_map(|shards| {
        let game = state.game_with_id(GameId(state.shard(shards.first()?.shard)?.game))?;
        let replicas = game.replicas.max(game.wanted_replicas) as usize;
        group_split(shards, groups_to_fill(nodes, replicas), small_bytes)
    })
}

/// Returns the pause after a poll that took `worked`.
fn pause(worked: Duration, is_busy: bool) -> Duration {
    (worked * if is_busy { BUSY_PAUSE_FACTOR } else { PAUSE_FACTOR }).clamp(LOOK_EVERY, PAUSE_MAX)
}

/// Returns whether a replica is moving or a node is being drained.
fn has_pending_moves(meta: &MetaState) -> bool {
    let is_draining = |node: &NodeRecord| node.state() == NodeState::NodeDraining;
    meta.nodes().any(is_draining) || meta.shards().any(|shard| !shard.wanted.is_empty())
}

/// Balances the cluster while this node leads the meta group, until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut watch = BalancerState::default();
    // A poll can be stalled once, by a slow disk or a busy processor. The faster of the last two shows its real cost.
    let mut worked = Duration::ZERO;
    let mut worked_before = Duration::ZERO;
    let mut paused = Duration::ZERO;
    let mut had_steps = false;
    while node.local.config().balance {
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        if !node.local.leads(ShardId(META_GROUP)) {
            watch = BalancerState::default();
            continue;
        }
        // The pause is taken in parts, so that a drain that starts during a long one does not wait for its end.
        paused += LOOK_EVERY;
        if paused < pause(worked.min(worked_before), had_steps || has_pending_moves(&node.local.meta())) {
            continue;
        }
        paused = Duration::ZERO;

        let began = Instant::now();
        let Ok(mut status) = node.status.own_status().await else { continue };
        worked_before = std::mem::replace(&mut worked, began.elapsed());
        node.status.complete_status(&mut status).await;
        let began = Instant::now();
        let mut view = watch.view(&status, node.local.config().replace_after);
        for (id, load) in &mut view.nodes {
            load.slow |= node.clock.has_bad_clock(*id);
        }
        let limits = Limits::for_split_bytes(node.local.config().split_bytes);
        let steps = balance(&view, &limits, &mut watch.hysteresis);
        let state = node.local.meta();
        let games = watch.games(&status, &state);
        let merge = watch.merge(&games, &node).filter(|_| steps.is_empty());
        let small_bytes = node.local.config().split_bytes / MERGED_PART;
        let split = split(&games, &state, small_bytes).filter(|_| steps.is_empty() && merge.is_none());
        worked += began.elapsed();
        had_steps = !steps.is_empty() || split.is_some();

        if let Some((shard, start)) = split {
            match node.placement.plan_split(shard, start).await {
                Ok(_) => info!(%shard, "split planned, because the shard's Raft group is too large for the nodes"),
                Err(failure) => warn!(%shard, %failure, "failed to plan a shard split"),
            }
        }
        if let Some((shard, into)) = merge {
            // If the merge is cancelled, it is retried only after another full idle period.
            watch.cold.remove(&(shard, into));
            match node.placement.plan_merge(shard, into).await {
                Ok(_) => info!(%shard, %into, "merge of small idle shards planned"),
                Err(failure) => warn!(%shard, %into, %failure, "failed to plan a shard merge"),
            }
        }
        for mut step in steps {
            if step.change == Change::Leader && node.clock.has_bad_clock(step.from) {
                step.reason = format!("the clock of {} is wrong", step.from);
            }
            let Step { change, shard, from, to, reason } = &step;
            match take(&node, &view, &step).await {
                Ok(()) => info!(%shard, %from, %to, ?change, reason, "balancer step started"),
                Err(failure) => warn!(%shard, %from, %to, ?change, %failure, "balancer step failed"),
            }
        }
    }
}

impl Placement {
    /// Returns the steps that would drain `node`. Unreachable nodes count as dead.
    pub async fn plan_drain(self: &Arc<Self>, node: NodeId) -> Result<PlanDrainResponse, NodeError> {
        let mut status = self.status.own_status().await?;
        self.status.complete_status(&mut status).await;
        let limits = Limits::for_split_bytes(self.local.config().split_bytes);
        let forecast = blocking(move || balance::drain(&balance::view(&status, |node| !node.reachable), node, &limits));
        let forecast = forecast.await?;
        let forecast = forecast.map_err(|refusal| NodeError::InvalidState(refusal.to_string()))?;
        let steps = forecast.steps.into_iter().map(|Step { change, shard, from, to, reason }| PlannedStep {
            shard: shard.0,
            leader_only: change == Change::Leader,
            from: from.0,
            to: to.0,
            reason,
        });
        Ok(PlanDrainResponse { steps: steps.collect(), bytes: forecast.bytes })
    }
}

async fn take(node: &Arc<Components>, view: &View, step: &Step) -> Result<(), NodeError> {
    let Step { change, shard, from, to, .. } = step;
    match change {
        Change::Replica => {
            let nodes = view.shards[shard].wanted.iter().map(|node| if node == from { to.0 } else { node.0 });
            node.placement.set_replicas(*shard, nodes.collect()).await.map(drop)
        }
        Change::Leader if node.local.leads(*shard) => node.placement.transfer_leader(*shard, *to).await,
        Change::Leader => {
            let unreachable = || NodeError::InvalidState(format!("{from} cannot be reached"));
            let peer = node.local.transport().peer(*from).ok_or_else(unreachable)?;
            let mut client = AdminClient::new(peer.channel().map_err(|_| unreachable())?);
            let call = client.transfer_leader(peer.request(TransferLeaderRequest { shard: shard.0, to: to.0 }));
            let call = tokio::time::timeout(LOOK_EVERY, call).await.map_err(|_| unreachable())?;
            call.map(drop).map_err(|status| NodeError::InvalidState(status.message().to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expensive_poll_slows_an_idle_balancer_but_not_a_drain() {
        let seconds = |worked_ms, is_busy| pause(Duration::from_millis(worked_ms), is_busy).as_secs();
        assert_eq!([1, 30, 1_000].map(|worked_ms| seconds(worked_ms, false)), [5, 30, 60]);
        assert_eq!([1, 30, 1_000].map(|worked_ms| seconds(worked_ms, true)), [5, 5, 20]);
    }
}
