//! Gets each command and read index request to the leader of its Raft group, on this node or on another.

pub(crate) mod admission;
pub(crate) mod forward;
mod outages;
pub(crate) mod retry;
pub(crate) mod write_pause;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use futures::future::join_all;
use galoo_cluster::{
    META_GROUP,
    router::Game,
    transaction::{Request, Response},
};
use galoo_consensus::GroupId;
use galoo_proto::{NodeId, ShardId};

use self::{admission::Admission, outages::Outages, write_pause::Pauses};
use crate::{
    Clock, LocalNode, NodeError, ObjectKind,
    node::{DEADLINE, WAITING_BYTES_MAX},
};

/// Routes requests to shards, and proposes commands and read barriers to their leaders.
pub struct Dispatcher {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    /// The last known leaders of groups that have no replica on this node.
    leaders: Mutex<HashMap<GroupId, NodeId>>,
    /// The groups whose writes this node defers for snapshot reads.
    pauses: Pauses,
    /// Admission control for uncommitted commands.
    admission: Admission,
    /// The groups in which writes wait for a leader.
    outages: Outages,
}

impl Dispatcher {
    pub(crate) fn new(local: &Arc<LocalNode>, clock: &Arc<Clock>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            leaders: Mutex::default(),
            pauses: Pauses::default(),
            admission: Admission::new(WAITING_BYTES_MAX),
            outages: Outages::default(),
        })
    }

    /// Returns a game's routing information, after catching up with the meta group if the game is unknown.
    pub async fn game(&self, name: &str) -> Result<Arc<Game>, NodeError> {
        if let Some(game) = self.local.router().game(name).cloned() {
            return Ok(game);
        }
        // Boxed, so that this rare path does not enlarge the future of every call.
        Box::pin(self.unknown_game(name)).await
    }

    /// Catches up with the meta group, then waits until the router has the game.
    async fn unknown_game(&self, name: &str) -> Result<Arc<Game>, NodeError> {
        let unknown = || NodeError::NotFound(ObjectKind::Game, name.to_owned());
        self.wait_for_barrier(ShardId(META_GROUP)).await?;
        if self.local.meta_watch().borrow().game(name).is_none() {
            return Err(unknown());
        }
        let mut router = self.local.router_watch().subscribe();
        let routed = tokio::time::timeout(DEADLINE, router.wait_for(|router| router.game(name).is_some())).await;
        routed.ok().and_then(|routed| routed.ok()?.game(name).cloned()).ok_or_else(unknown)
    }

    /// Sends commands concurrently. Stores the error of one that definitely failed in `failure`.
    pub(super) async fn send_requests(
        self: &Arc<Self>,
        requests: Vec<Request>,
        failure: &mut Option<NodeError>,
    ) -> Vec<Response> {
        let outcomes = join_all(requests.into_iter().map(|Request { shard, body }| self.propose(shard, body))).await;
        let response = |outcome| match outcome {
            Ok(outcome) => Response::Applied(outcome),
            Err(NodeError::OutcomeUnknown { .. }) => Response::Unknown,
            Err(error) => {
                *failure = Some(error);
                Response::Failed
            }
        };
        outcomes.into_iter().map(response).collect()
    }
}
