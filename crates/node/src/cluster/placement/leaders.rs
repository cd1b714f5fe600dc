//! Leadership transfers: requested by an operator or the balancer, or by a node that stops or leads badly.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use galoo_cluster::META_GROUP;
use galoo_consensus::GroupId;
use galoo_proto::{NodeId, ShardId};
use tracing::{info, warn};

use crate::{NodeError, Placement, cluster::replication::DriverError};

/// How long a stopping node waits for new leaders. A leader that finds none steps down after two seconds.
const HANDOVER_WAIT: Duration = Duration::from_secs(2);
/// The pause between two attempts to yield leaderships.
const YIELD_INTERVAL: Duration = Duration::from_secs(1);

impl Placement {
    /// Moves leaderships off this node while its disk is low or it has lost links, for as long as it runs.
    ///
    /// Such a leader rejects writes or is out of reach for some nodes. The node acts itself, because the balancer polls
    /// rarely and may be on the wrong side of the link. The balancer also does not place the meta group's leader.
    pub(crate) async fn yield_leaderships(self: Arc<Self>) {
        for attempt in 0..usize::MAX {
            tokio::time::sleep(YIELD_INTERVAL).await;
            let own = self.local.own_health();
            let groups: Vec<GroupId> = match own.disk_low || !own.lost_links.is_empty() {
                true => self.local.driver().roles().borrow().keys().copied().collect(),
                false => vec![GroupId(META_GROUP)],
            };

            let led = groups.into_iter().filter(|group| self.local.leads(ShardId(group.0)));
            for (index, group) in led.enumerate() {
                let Some((members, _)) = self.local.driver().members(group).await else { continue };
                let mut better = {
                    let evidence = self.local.health().read();
                    let better = evidence.links.better_leaders(&own, group, &members.voters, group.0 == META_GROUP);
                    Vec::from_iter(better.into_iter().filter(|node| !evidence.lags(group, *node)))
                };
                better.retain(|node| !self.clock.has_bad_clock(*node));
                // Rotating spreads the groups, and gets past a voter that does not take over.
                if let Some(to) = better.get((attempt + index) % better.len().max(1)) {
                    self.local.driver().transfer_leader(group, to.0);
                    let (disk_low, lost_links) = (own.disk_low, own.lost_links.len());
                    info!(%group, %to, disk_low, lost_links, "another node would lead better; leadership transfer started");
                }
            }
        }
    }

    /// Gives up leading for good, and waits briefly until other nodes lead this node's groups.
    ///
    /// Their clients then need not wait for an election when the node stops.
    pub async fn hand_over(&self) {
        // A fenced node sends no Raft messages.
        if self.local.transport().lineage().is_fenced() {
            return;
        }
        let (driver, me) = (self.local.driver(), self.local.identity().node().0);
        let mut roles = driver.roles();
        let led: Vec<GroupId> = roles.borrow().iter().filter(|(_, role)| role.leads).map(|(group, _)| *group).collect();
        driver.resign();
        let handed_over = async {
            let can_transfer = join_all(led.iter().map(|group| self.has_connected_voter(*group))).await;
            let awaited: Vec<_> =
                led.iter().zip(can_transfer).filter_map(|(group, has)| has.then_some(group)).collect();
            let changed = roles.wait_for(|roles| {
                awaited.iter().filter_map(|group| roles.get(group)).all(|role| role.leader != 0 && role.leader != me)
            });
            drop(changed.await);
        };
        if tokio::time::timeout(HANDOVER_WAIT, handed_over).await.is_err() {
            warn!(waited = ?HANDOVER_WAIT, "stopping before other nodes have taken over all leaderships");
        }
    }

    /// Returns whether this node is connected to another voter of `group`.
    async fn has_connected_voter(&self, group: GroupId) -> bool {
        let Some((members, _)) = self.local.driver().members(group).await else { return false };
        let mut peers = members.voters.iter().filter_map(|voter| self.local.transport().peer(NodeId(*voter)));
        peers.any(|peer| peer.is_connected())
    }

    /// Starts transferring the leadership of a shard from this node to `to`. Does not wait for the transfer.
    pub async fn transfer_leader(&self, shard: ShardId, to: NodeId) -> Result<(), NodeError> {
        // The local meta state may lack a move or a split that has just completed. Only a rejection needs the current
        // state, so a valid transfer also works while the meta group has no quorum.
        if !self.local.voters(self.local.group(shard)).contains(&to) {
            self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await?;
        }
        let group = self.local.group(shard);
        let voters = self.local.voters(group);
        if !voters.contains(&to) {
            let voters: Vec<_> = voters.iter().map(NodeId::to_string).collect();
            let refused = match voters.as_slice() {
                [] => format!("{shard} does not exist"),
                voters => format!("{to} has no replica of {shard}; its replicas are on {}", voters.join(", ")),
            };
            return Err(NodeError::InvalidRequest(refused));
        }
        if !self.local.leads(shard) {
            let leader = self.local.driver().role(group).map_or(0, |role| role.leader);
            return Err(NodeError::Unavailable { shard, reason: DriverError::NotLeader { leader } });
        }
        self.local.driver().transfer_leader(group, to.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::mpsc};

    use futures::FutureExt;
    use galoo_proto::meta::{CreateGame, meta_command::Body};
    use tokio::sync::{oneshot, watch};

    use super::*;
    use crate::{Config, NodeHandle};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_transfer_is_not_rejected_from_a_stale_meta_state() {
        let directory = tempfile::tempdir().unwrap();
        let (_stop, stopped) = watch::channel(false);
        let node_handle = NodeHandle::open(Config::new(directory.path().into()), stopped).unwrap();
        let node = node_handle.start_node().await.unwrap();
        let meta = GroupId(META_GROUP);

        // Block the meta group's apply thread, so that the new shard is committed but not yet in the local state.
        let ((blocked, is_blocked), (release, released)) = (oneshot::channel::<()>(), mpsc::channel::<()>());
        let blocker = node.clone();
        tokio::spawn(async move {
            let blocking = blocker.local().driver().with_machine(meta, move |_| {
                blocked.send(()).unwrap();
                let _ = released.recv();
            });
            blocking.await;
        });
        is_blocked.await.unwrap();
        let before = node.dispatcher().own_read_index(meta).await.unwrap();
        let creator = node.clone();
        let create = CreateGame { name: "g".to_owned(), shards: 1, replicas: 1, groups: 0 };
        tokio::spawn(async move { creator.dispatcher().propose_meta(Body::CreateGame(create)).await.is_ok() });
        while node.dispatcher().own_read_index(meta).await.unwrap() == before {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }

        let mut transfer = pin!(node.placement().transfer_leader(ShardId(2), NodeId(1)));
        let early = transfer.as_mut().now_or_never();
        assert!(early.is_none(), "decided from the stale state: {early:?}");
        drop(release);
        // The new group may not have a leader yet, which is a transient error.
        let result = transfer.await;
        assert!(result.as_ref().err().is_none_or(NodeError::is_transient), "{result:?}");
        let unknown = node.placement().transfer_leader(ShardId(9), NodeId(1)).await.unwrap_err();
        assert_eq!(unknown.to_string(), "s9 does not exist");
        let stopping = node.clone();
        tokio::task::spawn_blocking(move || stopping.stop()).await.unwrap();
    }
}
