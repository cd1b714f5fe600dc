//! Cluster status and topology: the state of this node's shards, combined with the reports of the other nodes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use galoo_cluster::{
    META_GROUP,
    balance::slow,
    health::{Working, stop_risks},
    meta,
    placement::health,
};
use galoo_consensus::GroupId;
use galoo_proto::{
    NodeId, ShardId,
    admin::{
        GameTopology, NodeAddr, NodeStatus, ReplicaStatus, ShardStatus, ShardTopology, StalledReplica, StatusRequest,
        StatusResponse, StatusScope, TopologyResponse, admin_client::AdminClient,
    },
    limits::GRPC_MESSAGE_BYTES_MAX,
};
use galoo_storage::view::Source;

use crate::{
    Catalog, Clock, Dispatcher, LocalNode, Maintenance, NodeError, Reads, blocking, config::Config,
    lifecycle::identify, maintenance::scrubber::LOG_ADVICE, transport::Peer,
};

/// A node that does not report its status within this time is shown as unreachable.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the node at an address to identify itself.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the question whether this node may stop waits for the status. The Raft thread of a hung disk delays it.
const STOP_CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// The age at which the statistics of an unchanged shard are recomputed, because the engine compacts its rows.
const STATS_AGE_MAX: Duration = Duration::from_secs(60);
/// The most unchanged shards that one request recomputes.
const REFRESHED_MAX: usize = 128;

/// Storage statistics of the local shards as of the last status request.
#[derive(Debug, Default)]
pub(crate) struct StorageStatsCache {
    /// The latest change number that the cache reflects.
    change: u64,
    /// The storage fields of each shard's status, and when they were computed. Placement fields are not set.
    shards: BTreeMap<ShardId, (Instant, ShardStatus)>,
}

/// Describes this node and the cluster.
pub struct StatusReporter {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    dispatcher: Arc<Dispatcher>,
    reads: Arc<Reads>,
    catalog: Arc<Catalog>,
    maintenance: Arc<Maintenance>,
    /// Cached storage statistics of each shard.
    stored: Mutex<StorageStatsCache>,
    /// Admits one check of whether the node may stop at a time, because it asks every node and needs no credentials.
    stop_check: tokio::sync::Mutex<()>,
}

impl StatusReporter {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        clock: &Arc<Clock>,
        dispatcher: &Arc<Dispatcher>,
        reads: &Arc<Reads>,
        catalog: &Arc<Catalog>,
        maintenance: &Arc<Maintenance>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            dispatcher: dispatcher.clone(),
            reads: reads.clone(),
            catalog: catalog.clone(),
            maintenance: maintenance.clone(),
            stored: Mutex::default(),
            stop_check: tokio::sync::Mutex::default(),
        })
    }

    /// Returns this node's part of the status. [`crate::StatusReporter::complete_status`] adds the other nodes' parts.
    pub async fn own_status(self: &Arc<Self>) -> Result<StatusResponse, NodeError> {
        self.own_status_of(StatusScope::StatusAllShards).await
    }

    /// Like [`Self::own_status`], with only some shards.
    pub async fn own_status_of(self: &Arc<Self>, scope: StatusScope) -> Result<StatusResponse, NodeError> {
        let Config { grpc, pg, http, .. } = self.local.config();
        let log = self.local.log().corrupt_file().map(|file| format!("Raft log: {file}; {LOG_ADVICE}"));
        let engine =
            self.local.engine_corruption().borrow().as_ref().map(|failure| format!("storage engine: {failure}"));
        let local = self.clone();
        let shards = blocking(move || local.shard_status(scope)).await;
        let meta_members = self.local.driver().members(GroupId(META_GROUP)).await;
        // During a change, the group also depends on the votes of its former members.
        let meta_voters: BTreeSet<u64> =
            meta_members.into_iter().flat_map(|(members, _)| [members.voters, members.outgoing].concat()).collect();
        Ok(StatusResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: self.local.identity().cluster_id.clone(),
            node_id: self.local.identity().node().0,
            grpc_addr: grpc.to_string(),
            pg_addr: pg.to_string(),
            http_addr: http.to_string(),
            damaged: self
                .maintenance
                .list_corrupt_segments()
                .iter()
                .map(ToString::to_string)
                .chain(log)
                .chain(engine)
                .collect(),
            failed_replicas: self
                .local
                .driver()
                .failures()
                .iter()
                .map(|(group, cause)| format!("{group}: {cause}"))
                .collect(),
            diverged: self.maintenance.describe_divergence(),
            games: match scope {
                StatusScope::StatusAllShards => self.catalog.games().into_iter().map(Into::into).collect(),
                StatusScope::StatusOwnShards | StatusScope::StatusNoShards => Vec::new(),
            },
            shards: shards??,
            // Row files and the copies of property indexes give way to other data, so they must not keep a replica from
            // moving here.
            bytes_free: match self.local.disk().bytes_free() {
                0 => 0,
                free => {
                    let files = self.local.files();
                    free.saturating_add(files.rows().bytes() + files.property_indexes().copy_bytes())
                }
            },
            log_write_us: self
                .local
                .driver()
                .log_write()
                .map_or(0, |took| took.as_micros().try_into().unwrap_or(u64::MAX)),
            nodes: Vec::new(),
            meta_voters: meta_voters.into_iter().collect(),
            placement: None,
            cluster_version: self.local.cluster_version().number(),
            cluster_version_max: galoo_proto::ClusterVersion::NEWEST.number(),
            clock_problem: self.clock.clock_problem().unwrap_or_default(),
            backlog_problem: self.local.compaction_backlog().problem().unwrap_or_default(),
            failing_work: [
                self.maintenance.derived.describe(&self.local.meta()),
                self.maintenance.failing_work.describe(),
            ]
            .concat(),
            stalled: self.local.stalled_replicas().into_iter().map(stalled_replica).collect(),
            health: Some(self.local.own_health()),
        })
    }

    /// Returns why this node must not stop now, or nothing if every group keeps a working majority without it.
    pub async fn stop_risks(self: &Arc<Self>) -> Vec<String> {
        let check = async {
            let _one = self.stop_check.lock().await;
            let mut status = self.own_status().await.ok()?;
            self.complete_status(&mut status).await;
            Some(stop_risks(&status, status.node_id))
        };
        let risks = tokio::time::timeout(STOP_CHECK_TIMEOUT, check).await.ok().flatten();
        risks.unwrap_or_else(|| vec!["the status of the cluster is not available on this node".to_owned()])
    }

    /// Returns the state of the shards in `scope` as this node knows it, by id.
    fn shard_status(&self, scope: StatusScope) -> Result<Vec<ShardStatus>, NodeError> {
        if scope == StatusScope::StatusNoShards {
            return Ok(Vec::new());
        }
        let roles = self.local.driver().roles().borrow().clone();
        let state = self.local.meta_watch().borrow().clone();
        let names: HashMap<u64, &str> = state.games().map(|game| (game.id, game.name.as_str())).collect();
        let mut stored = self.stored.lock().expect("storage statistics lock poisoned");
        self.describe_changed(&mut stored)?;
        let mut all = Vec::new();
        let records: Vec<_> = match scope {
            StatusScope::StatusAllShards => state.shards().collect(),
            _ => stored.shards.keys().filter_map(|shard| state.shard(*shard)).collect(),
        };
        for record in records {
            let shard = ShardId(record.id);
            let group = meta::group(record).0;
            let role = roles.get(&GroupId(group)).copied().unwrap_or_default();
            let here =
                stored.shards.get(&shard).map(|(_, status)| status).filter(|_| self.local.keyspace(shard).is_some());
            let mut status = ShardStatus {
                shard: shard.0,
                game: names.get(&record.game).map(ToString::to_string).unwrap_or_default(),
                leader: role.leader,
                term: role.term,
                voters: record.voters.clone(),
                wanted: record.wanted.clone(),
                start: record.start,
                end: record.end,
                splitting_off: record.planned.map_or(0, |planned| planned.shard),
                group,
                merging_into: meta::merging(record).map_or(0, |merge| merge.into),
                ..here.cloned().unwrap_or_default()
            };
            if here.is_some() {
                status.replicas = vec![ReplicaStatus { node: self.local.identity().node().0, applied: status.applied }];
            }
            all.push(status);
        }
        Ok(all)
    }

    /// Recomputes the statistics of the shards that changed, and the oldest of the others.
    fn describe_changed(&self, stored: &mut StorageStatsCache) -> Result<(), NodeError> {
        let mut change = stored.change;
        let is_here = |shard: &ShardId| self.local.keyspace(*shard).is_some();
        let changed = self.local.store().changes.since(&mut change).into_iter().map(|(shard, _)| shard);
        let mut aged: Vec<_> = stored.shards.iter().map(|(shard, (computed_at, _))| (*computed_at, *shard)).collect();
        aged.retain(|(computed_at, _)| computed_at.elapsed() > STATS_AGE_MAX);
        aged.sort_unstable();
        let aged = aged.into_iter().take(REFRESHED_MAX).map(|(_, shard)| shard);

        for shard in changed.chain(aged).filter(is_here) {
            let status = match self.compute_storage_stats(shard) {
                Err(error) if error.is_transient() => ShardStatus::default(),
                status => status?,
            };
            stored.shards.insert(shard, (Instant::now(), status));
        }
        stored.change = change;
        stored.shards.retain(|shard, _| is_here(shard));
        Ok(())
    }

    /// Computes the storage statistics of a local shard.
    fn compute_storage_stats(&self, shard: ShardId) -> Result<ShardStatus, NodeError> {
        let view = self.reads.stale_view(shard)?;
        let applied = view.state().applied;
        let events = view.state().events;
        let state_bytes = view.state_bytes(self.local.engine().as_ref());
        let mut status = ShardStatus { applied, events, state_bytes, ..Default::default() };
        for source in view.sources()? {
            match source {
                Source::Chunk(chunk) => {
                    status.chunks += 1;
                    status.chunk_bytes += chunk.bytes;
                }
                Source::Segment(_) if source.rows() == 0 => {}
                Source::Segment(segment) => {
                    status.segments += 1;
                    status.segment_bytes += segment.file_bytes;
                }
            }
        }
        Ok(status)
    }

    /// Adds the other nodes' reports: their reachability, the progress of their replicas and the leaders of remote
    /// shards.
    pub async fn complete_status(&self, status: &mut StatusResponse) {
        let peers = self.local.transport().peers();
        let query = |peer: &Arc<Peer>| {
            let peer = peer.clone();
            async move {
                let began = Instant::now();
                let report = status_of(&peer, StatusScope::StatusOwnShards).await;
                // A replacement rejects the request at once. After a timeout, nothing responds at the address.
                let is_rejected = report.is_none() && began.elapsed() < STATUS_TIMEOUT;
                let responder = if is_rejected { responder_at(&self.local, &peer.addr()).await } else { None };
                (peer.id().0, report, responder.filter(|responder| *responder > peer.id()))
            }
        };
        let mut reports: BTreeMap<u64, StatusResponse> = BTreeMap::new();
        let mut replacements: BTreeMap<u64, NodeId> = BTreeMap::new();
        for (node, report, replacement) in futures::future::join_all(peers.iter().map(query)).await {
            reports.extend(report.map(|report| (node, report)));
            replacements.extend(replacement.map(|replacement| (node, replacement)));
        }

        // A leader and its follower may report the same replica. Those of a node that is down need no entries.
        let stalled = status.stalled.iter().chain(reports.values().flat_map(|report| &report.stalled));
        let stalled = stalled.filter(|replica| replica.node == status.node_id || reports.contains_key(&replica.node));
        let stalled: BTreeSet<_> = stalled.map(|replica| (GroupId(replica.group), NodeId(replica.node))).collect();
        status.stalled = stalled.into_iter().map(stalled_replica).collect();
        status.diverged.extend(reports.values().flat_map(|report| report.diverged.iter().cloned()));
        let mut others: HashMap<u64, Vec<ShardStatus>> = HashMap::new();
        for shard in reports.values_mut().flat_map(|report| std::mem::take(&mut report.shards)) {
            others.entry(shard.shard).or_default().push(shard);
        }
        for shard in &mut status.shards {
            for other in others.remove(&shard.shard).unwrap_or_default() {
                if other.term > shard.term || (other.term == shard.term && shard.leader == 0) {
                    (shard.term, shard.leader) = (other.term, other.leader);
                }
                shard.replicas.extend(&other.replicas);
                if !shard.voters.contains(&status.node_id) && other.applied > shard.applied {
                    // This node has no replica, so use the statistics of the most advanced one.
                    let ShardStatus { replicas, voters, wanted, term, leader, start, end, group, merging_into, .. } =
                        std::mem::take(shard);
                    *shard = ShardStatus {
                        replicas,
                        voters,
                        wanted,
                        term,
                        leader,
                        start,
                        end,
                        group,
                        merging_into,
                        ..other
                    };
                }
            }
            shard.replicas.sort_by_key(|replica| replica.node);
        }
        let meta = self.local.meta_watch().borrow().clone();
        status.nodes = meta.nodes().map(|node| self.node_status(node.id, status, reports.get(&node.id))).collect();
        for (node, record) in status.nodes.iter_mut().zip(meta.nodes()) {
            (node.zone, node.state) = (record.zone.clone(), record.state);
            node.replaced_by = replacements.get(&node.id).map_or(0, |replacement| replacement.0);
            if self.local.is_removed() && node.id == self.local.identity().node().0 {
                node.set_state(galoo_proto::meta::NodeState::NodeRemoved);
            }
            node.grpc_addr = self
                .local
                .transport()
                .peer(NodeId(node.id))
                .map_or_else(|| self.local.transport().addr().to_owned(), |peer| peer.addr());
        }
        let writes = status.nodes.iter().filter(|node| node.log_write_us > 0);
        let slow = slow(&writes.map(|node| (NodeId(node.id), Duration::from_micros(node.log_write_us))).collect());
        status.nodes.iter_mut().for_each(|node| node.slow = slow.contains(&NodeId(node.id)));
        let working = Working::of(status);
        for node in status.nodes.iter_mut().filter(|node| node.reachable) {
            let groups =
                status.shards.iter().filter(|shard| shard.group == shard.shard && shard.voters.contains(&node.id));
            node.stalled_replicas = groups.filter(|shard| !working.contains(shard.group, node.id)).count() as u64;
        }
        status.placement = Some(health::assess(status));
    }

    fn node_status(&self, id: u64, all: &StatusResponse, report: Option<&StatusResponse>) -> NodeStatus {
        let own = (id == all.node_id).then_some(all);
        let mut node = NodeStatus { id, reachable: own.or(report).is_some(), ..Default::default() };
        if let Some(report) = own.or(report) {
            (node.pg_addr, node.http_addr) = (report.pg_addr.clone(), report.http_addr.clone());
            (node.bytes_free, node.log_write_us) = (report.bytes_free, report.log_write_us);
            node.clock_problem.clone_from(&report.clock_problem);
            node.backlog_problem.clone_from(&report.backlog_problem);
            node.failing_work.clone_from(&report.failing_work);
            node.failed_replicas = report.failed_replicas.len() as u64;
            node.health.clone_from(&report.health);
        }
        for shard in &all.shards {
            let furthest = shard.replicas.iter().map(|replica| replica.applied).max().unwrap_or(0);
            node.replicas += u64::from(shard.voters.contains(&id));
            node.leads += u64::from(shard.leader == id);
            let own = shard.replicas.iter().find(|replica| replica.node == id);
            node.lag += own.map_or(0, |replica| furthest.saturating_sub(replica.applied));
        }
        node
    }

    /// Returns the node addresses and the shard placement known to this node.
    pub fn topology(&self) -> TopologyResponse {
        let (state, roles) = (self.local.meta_watch().borrow().clone(), self.local.driver().roles().borrow().clone());
        // The transport keeps a removed node for a few seconds. A node that has no meta state yet lists every peer.
        let is_member = |peer: &Arc<Peer>| state.node(peer.id()).is_some() || state.nodes().next().is_none();
        let members = self.local.transport().peers().into_iter().filter(is_member);
        let mut nodes: Vec<_> = members.map(|peer| NodeAddr { id: peer.id().0, addr: peer.addr() }).collect();
        nodes.push(NodeAddr { id: self.local.identity().node().0, addr: self.local.transport().addr().to_owned() });
        nodes.sort_by_key(|node| node.id);
        let shards = |game: u64| {
            state.shards().filter(move |shard| shard.game == game).map(|shard| {
                let group = GroupId(meta::group(shard).0);
                let cached_leader = self.dispatcher.lock_leaders().get(&group).map_or(0, |node| node.0);
                let leader = roles.get(&group).map_or(cached_leader, |role| role.leader);
                let start = shard.start;
                let end = shard.end;
                let voters = shard.voters.clone();
                ShardTopology { shard: shard.id, start, end, leader, voters }
            })
        };
        let games =
            state.games().map(|game| GameTopology { name: game.name.clone(), shards: shards(game.id).collect() });
        let cluster_version = state.cluster_version().number();
        let pg_addr = self.local.config().pg.to_string();
        TopologyResponse { version: state.version(), nodes, games: games.collect(), cluster_version, pg_addr }
    }
}

fn stalled_replica((group, node): (GroupId, NodeId)) -> StalledReplica {
    StalledReplica { group: group.0, node: node.0 }
}

/// Returns the member of this cluster that responds at an address, which may be a name or an IP address.
pub(crate) async fn responder_at(local: &LocalNode, addr: &str) -> Option<NodeId> {
    let who = tokio::time::timeout(IDENTIFY_TIMEOUT, identify(addr, &local.config().security)).await.ok()?.ok()?;
    (who.cluster_id == local.identity().cluster_id).then_some(NodeId(who.node_id))
}

/// Requests a peer's local status. Returns `None` on failure or timeout.
pub(crate) async fn status_of(peer: &Peer, scope: StatusScope) -> Option<StatusResponse> {
    let mut client = AdminClient::new(peer.channel().ok()?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let call = client.status(peer.request(StatusRequest { local: true, scope: scope.into() }));
    let status = tokio::time::timeout(peer.extend_timeout(STATUS_TIMEOUT), call).await.ok()?.ok()?.into_inner();
    // The node that has replaced the peer at its address responds too, and must not make the peer look alive.
    (status.node_id == peer.id().0).then_some(status)
}
