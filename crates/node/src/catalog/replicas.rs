//! A game's number of replicas, and the nodes of a new game.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::placement::spread::{Candidates, REPLICAS_DEFAULT};
use galoo_proto::{
    NodeId,
    meta::{CreateGame, CreatePlacedGame, GameRecord, GroupNodes, SetGameReplicas, meta_command::Body},
    topic::SYSTEM_GAME,
    validate::Invalid,
};

use super::games::game;
use crate::{Catalog, NodeError, node::RETRY_DELAY};

/// Longer than the interval between probes.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(3);

/// Checks a game's number of replicas. An even number survives no more failures than the odd one below it.
pub(super) fn check_replicas(replicas: u32) -> Result<(), Invalid> {
    match replicas {
        1 | 3 | 5 => Ok(()),
        _ => Err(Invalid::Pattern { field: "replicas", value: replicas.to_string(), pattern: "1, 3 or 5" }),
    }
}

impl Catalog {
    /// Returns the number of replicas that a new game gets by default.
    pub(super) fn default_replicas(&self) -> u32 {
        if self.active_nodes() >= REPLICAS_DEFAULT { 3 } else { 1 }
    }

    /// Returns the number of nodes that are not being drained.
    pub(super) fn active_nodes(&self) -> usize {
        Candidates::new(&self.local.meta(), &self.clock.unreachable_nodes()).active().len()
    }

    /// Waits until each node that has no connection to this one has connected or missed a probe.
    pub(super) async fn wait_for_probes(&self) {
        let is_undecided = || {
            let (meta, unreachable) = (self.local.meta(), self.clock.unreachable_nodes());
            Candidates::new(&meta, &unreachable).live().into_iter().any(|node| !self.clock.is_reachable(NodeId(node)))
        };
        let deadline = Instant::now() + PROBE_WAIT_MAX;
        while is_undecided() && Instant::now() < deadline {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the command that creates a game on live nodes and across zones. If it `grows`, it gets the default
    /// number of replicas once the cluster has enough nodes.
    pub(super) fn with_placement(&self, create: CreateGame, grows: bool) -> Result<Body, NodeError> {
        let meta = self.local.meta();
        let unreachable = self.clock.unreachable_nodes();
        let candidates = Candidates::new(&meta, &unreachable);
        let replicas = create.replicas as usize;
        // The meta group reports a cluster with too few nodes.
        if candidates.active().len() < replicas {
            return Ok(Body::CreateGame(create));
        }

        let live = candidates.live().len();
        if 2 * live <= replicas {
            let reason = format!("replicas is {replicas}, but only {live} active nodes are reachable");
            return Err(NodeError::InvalidState(reason));
        }
        // The choice repeats after one group for each live node.
        let groups = (0..live.min(create.groups as usize)).map(|group| candidates.of_new_group(group, replicas));
        let groups = groups.map(|nodes| GroupNodes { nodes }).collect();
        let wanted_replicas = if grows { 3 } else { 0 };
        Ok(Body::CreatePlacedGame(CreatePlacedGame { game: Some(create), groups, wanted_replicas }))
    }

    /// Changes a game's number of replicas. Its shards follow in the background.
    ///
    /// Also returns a warning if the cluster has too few reachable nodes for now.
    pub async fn set_game_replicas(
        self: &Arc<Self>,
        name: &str,
        replicas: u32,
    ) -> Result<(GameRecord, Option<String>), NodeError> {
        check_replicas(replicas)?;
        let (meta, _) = self.read_latest_meta(name).await?;
        let unreachable = self.clock.unreachable_nodes();
        let candidates = Candidates::new(&meta, &unreachable);
        let (nodes, live) = (candidates.active().len(), candidates.live().len());
        let shortage = format!("replicas is {replicas}; the cluster has {nodes} nodes");
        if nodes < replicas as usize {
            return Err(NodeError::InvalidState(shortage));
        }
        let warning = (live < replicas as usize).then(|| format!("{shortage}, of which {live} are reachable"));

        let set = SetGameReplicas { game: name.to_owned(), replicas, is_default: false };
        let record = game(name, self.dispatcher.propose_meta(Body::SetGameReplicas(set)).await?)?;
        // The change is committed, so a lagging local replica is no reason to report a failure.
        let _lags = self.refresh_meta().await;
        Ok((record, warning))
    }

    /// Compares the replication factor that a client requests for a topic with the system game's, which applies.
    /// Fails if the topic would have fewer replicas.
    pub fn check_topic_replicas(&self, topic: &str, factor: u32) -> Result<(), NodeError> {
        let actual = self.local.meta().game(SYSTEM_GAME).map_or_else(|| self.default_replicas(), |game| game.replicas);
        if actual >= factor {
            return Ok(());
        }
        Err(NodeError::InvalidState(format!(
            "topic {topic:?} requests {factor} replicas, but topics have {actual}; add nodes, or run `galoo game alter \
             {SYSTEM_GAME} --replicas N`"
        )))
    }
}
