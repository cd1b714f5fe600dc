//! Sends commands and read index requests to the leader of their Raft group.
//!
//! The leader timestamps commands with its own clock. An attempt that definitely failed (the leader changed, is unknown
//! or is unreachable) is retried until the deadline. If a connection breaks while a command is in flight, the caller
//! gets an unknown outcome. A read requests only an index from the leader, waits until the local replica has
//! applied it and reads locally, so any replica serves linearizable reads.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use galoo_cluster::{META_GROUP, machine::ApplyOutcome};
use galoo_consensus::{GroupId, raft_loop::Role};
use galoo_proto::{
    ClusterVersion, GameId, NodeId, ShardId,
    command::{Command, Outcome, command::Body},
    limits::PLAYER_ID_BYTES_MAX,
    meta::{MetaCommand, MetaOutcome},
};
use galoo_storage::shard::{address, addressee};
use prost::Message;
use tokio::time::{Instant, error::Elapsed};

use super::admission::AdmissionPermit;
use crate::{
    Dispatcher, NodeError,
    cluster::replication::{DriverError, OpenShard},
    node::{ADMISSION_WAIT, DEADLINE, RETRY_DELAY, WAITING_BYTES_MAX},
    runtime::resources::capacity::CapacityError,
    trace::{Phase, Span, Trace, log_if_slow},
    transport::{NotSent, Peer},
};

/// Timeout of one read index request. Raft may lose the request in a leader change, and a retry is cheap.
pub(crate) const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// The attempts that a command may need to find a leader that exists: a cached one, a follower, and then its leader.
const ROUTING_ATTEMPTS: usize = 2;

/// The protobuf tag of a command's `hlc` field (field 2, fixed64). The last value of a field wins, so a timestamp can
/// be appended to an encoded command.
const HLC_FIELD: u8 = (2 << 3) | 1;

/// Maximum bytes of the field that addresses a command to a shard.
const ADDRESS_BYTES_MAX: usize = 11;

/// Whether a command needs free capacity on the disk and in the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CapacityCheck {
    /// The command adds data and is rejected when there is no capacity.
    Required,
    /// The command frees space or keeps the cluster running, and may use the reserve.
    FromReserve,
}

impl CapacityCheck {
    pub(crate) fn of(body: &Body) -> Self {
        match body {
            // Compaction writes the remaining records before the space of the old ones is free.
            Body::TrimPartition(trim) if trim.stores_batches() => Self::Required,
            Body::Seal(_)
            | Body::DropRollup(_)
            | Body::MoveGcTime(_)
            | Body::DropFamily(_)
            | Body::DropBuckets(_)
            | Body::DropEventsBefore(_)
            | Body::SetEventIdWindow(_)
            // These complete decisions that are already committed, and are small.
            | Body::Split(_)
            | Body::Freeze(_)
            | Body::Thaw(_)
            | Body::Join(_)
            | Body::ResolveTransaction(_)
            | Body::RecoverTransaction(_)
            | Body::CollectTransactions(_)
            | Body::TrimPartition(_)
            | Body::MaintainChanges(_)
            | Body::ExpireMoves(_)
            | Body::ForgetPlayer(_) => Self::FromReserve,
            // Only rows add data, so a job can be cancelled and dropped on a full disk.
            Body::ChangeJob(change) if !matches!(change.step, Some(galoo_proto::job::change_job::Step::Store(_))) => {
                Self::FromReserve
            }
            // Only blocks add data, so tables can be dropped on a full disk.
            Body::ChangeTablePart(change)
                if !matches!(change.step, Some(galoo_proto::large_table::change_table_part::Step::Store(_))) =>
            {
                Self::FromReserve
            }
            Body::Append(_)
            | Body::ChangeJob(_)
            | Body::ChangeTablePart(_)
            | Body::AppendParts(_)
            | Body::AppendRecords(_)
            | Body::AttributeColumns(_)
            | Body::Recount(_)
            | Body::RetireCells(_)
            | Body::CloseSource(_)
            | Body::DeclareIndexes(_)
            | Body::MaintainIndex(_)
            | Body::DeleteEvents(_)
            | Body::Mutate(_)
            | Body::PrepareTransaction(_)
            | Body::CommitTransaction(_)
            | Body::RecordRejection(_)
            | Body::DeclareInvariants(_)
            | Body::RegisterProducer(_)
            | Body::DefineRollup(_)
            | Body::DeclareLeaderboards(_)
            | Body::MaintainLeaderboard(_)
            | Body::RemoveLeaderboardEntries(_)
            | Body::DeclareProperties(_)
            | Body::DefineFamily(_) => Self::Required,
        }
    }
}

/// The one field of a [`Command`] that [`resolves_transaction`] decodes.
#[derive(Message)]
struct ResolveField {
    #[prost(message, optional, tag = "31")]
    resolve_transaction: Option<()>,
}

/// Returns whether an encoded shard command is a `ResolveTransaction`, without decoding its body.
fn resolves_transaction(command: &[u8]) -> bool {
    ResolveField::decode(command).is_ok_and(|field| field.resolve_transaction.is_some())
}

/// Maximum bytes of a command that frees space: a player id, a token range, a timestamp and their tags.
const SMALL_BYTES_MAX: usize = PLAYER_ID_BYTES_MAX + 75;

/// Decodes an encoded shard command, unless it is larger than those that free space.
fn small_body(command: &[u8]) -> Option<Body> {
    Some(command)
        .filter(|command| command.len() <= SMALL_BYTES_MAX)
        .and_then(|command| Command::decode(command).ok()?.body)
}

/// Returns whether an encoded shard command adds data. A large one does, unless it resolves a transaction.
pub(crate) fn needs_capacity(command: &[u8]) -> bool {
    small_body(command).as_ref().map(CapacityCheck::of) != Some(CapacityCheck::FromReserve)
        && !resolves_transaction(command)
}

/// A command to replicate in a group's log.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// The target shard. A multi-shard command names its first shard; its shards share a group and never leave it.
    pub(crate) shard: ShardId,
    /// The command, from [`Dispatcher::encode_command`].
    pub(crate) command: Bytes,
    pub(crate) capacity: CapacityCheck,
}

/// The reason why a proposal has no outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProposeFailure {
    /// Admission timed out because too many bytes are waiting on this node.
    Busy,
    /// The error of the last attempt on this shard's group.
    Failed(ShardId, DriverError),
}

impl From<ProposeFailure> for NodeError {
    fn from(failure: ProposeFailure) -> Self {
        match failure {
            ProposeFailure::Busy => Self::Busy { retry_after: ADMISSION_WAIT },
            ProposeFailure::Failed(_, DriverError::ResourceExhausted(full)) => full.into(),
            ProposeFailure::Failed(shard, DriverError::OutcomeUnknown) => Self::OutcomeUnknown { shard },
            ProposeFailure::Failed(shard, reason) => Self::Unavailable { shard, reason },
        }
    }
}

/// Extracts a shard's outcome. A meta group outcome is an error.
pub(crate) fn outcome_of(shard: ShardId, applied: ApplyOutcome) -> Result<Outcome, ProposeFailure> {
    match applied {
        ApplyOutcome::Shard(outcome) => Ok(outcome),
        ApplyOutcome::Meta(_) => Err(ProposeFailure::Failed(shard, DriverError::OutcomeUnknown)),
    }
}

/// The destination of a request to a group.
pub(crate) enum Leader {
    /// This node.
    Local,
    /// Another node.
    Remote(Arc<Peer>),
    /// No leader is known, for the given reason. Retry shortly.
    Unknown(DriverError),
}

/// A read barrier: the index that a group must apply before a read sees every previously acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Barrier {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
}

/// Waits before the retry of an attempt that has failed for `reason`.
async fn pause_after(reason: DriverError) {
    let _span = Span::begin(if reason.is_leaderless() { Phase::Election } else { Phase::Admission });
    tokio::time::sleep(RETRY_DELAY).await;
}

fn count_refused(full: &CapacityError) {
    let reason = match full {
        CapacityError::Disk(_) => "disk",
        CapacityError::Memtables(_) => "memtables",
        CapacityError::Stalled(_) => "stall",
    };
    metrics::counter!("galoo_refused_total", "reason" => reason).increment(1);
}

impl Dispatcher {
    /// Appends a timestamp to an encoded command. This node's timestamps are strictly increasing.
    pub(super) fn append_timestamp(&self, command: &[u8]) -> Vec<u8> {
        [command, &[HLC_FIELD], &self.clock.stamp().0.to_le_bytes()].concat()
    }

    /// Replicates a shard's command and returns its outcome.
    pub async fn propose(self: &Arc<Self>, shard: ShardId, body: Body) -> Result<Outcome, NodeError> {
        let capacity = CapacityCheck::of(&body);
        self.propose_encoded(shard, Self::encode_command(self.local.cluster_version(), shard, body), capacity).await
    }

    /// Encodes a shard's command in the format of `version`, without its timestamp.
    pub(crate) fn encode_command(version: ClusterVersion, shard: ShardId, body: Body) -> Bytes {
        let command = Command { version: version.shard_format(), hlc: 0, body: Some(body) };
        let mut encoded = Vec::with_capacity(command.encoded_len() + ADDRESS_BYTES_MAX);
        command.encode_raw(&mut encoded);
        address(&mut encoded, shard);
        encoded.into()
    }

    /// Like [`Self::propose`], for a command that is already [encoded](Self::encode_command).
    pub(crate) async fn propose_encoded(
        self: &Arc<Self>,
        shard: ShardId,
        command: Bytes,
        capacity: CapacityCheck,
    ) -> Result<Outcome, NodeError> {
        Ok(outcome_of(shard, self.replicate_proposal(Proposal { shard, command, capacity }).await?.await?)?)
    }

    pub(crate) async fn propose_meta(
        self: &Arc<Self>,
        body: galoo_proto::meta::meta_command::Body,
    ) -> Result<MetaOutcome, NodeError> {
        self.propose_meta_at(self.local.cluster_version(), body).await
    }

    /// Replicates a meta command in the format of `version`, which every member must support.
    pub(crate) async fn propose_meta_at(
        self: &Arc<Self>,
        version: ClusterVersion,
        body: galoo_proto::meta::meta_command::Body,
    ) -> Result<MetaOutcome, NodeError> {
        let command = MetaCommand { version: version.meta_format(), hlc: 0, body: Some(body) };
        let shard = ShardId(META_GROUP);
        let command = command.encode_to_vec().into();
        match self.replicate_proposal(Proposal { shard, command, capacity: CapacityCheck::FromReserve }).await?.await? {
            ApplyOutcome::Meta(outcome) => Ok(*outcome),
            ApplyOutcome::Shard(_) => Err(NodeError::OutcomeUnknown { shard }),
        }
    }

    /// Waits until admission control admits a command of `bytes`.
    async fn admit_command(&self, shard: ShardId, bytes: usize) -> Result<AdmissionPermit, ProposeFailure> {
        // Meta group commands are charged to game id 0.
        let game = GameId(self.local.meta_watch().borrow().shard(shard).map_or(0, |shard| shard.game));

        // A command above the limit is charged the limit, or it could never be admitted.
        let admitted = self.admission.admit(game, bytes.min(WAITING_BYTES_MAX));
        let _span = Span::begin(Phase::Admission);
        tokio::time::timeout(ADMISSION_WAIT, admitted).await.map_err(|_| {
            metrics::counter!("galoo_refused_total", "reason" => "busy").increment(1);
            ProposeFailure::Busy
        })
    }

    /// Submits a proposal and returns a future of its outcome.
    ///
    /// An attempt that definitely failed is retried until the deadline. A retry may be ordered after later proposals,
    /// which [`galoo_cluster::pipeline`] accounts for.
    pub(crate) async fn replicate_proposal(
        self: &Arc<Self>,
        proposal: Proposal,
    ) -> Result<impl Future<Output = Result<ApplyOutcome, ProposeFailure>> + use<>, ProposeFailure> {
        let admitted = self.admit_command(proposal.shard, proposal.command.len()).await?;
        let first = self.submit_to_leader(&proposal, 0);
        let dispatcher = self.clone();
        Ok(async move {
            // The bytes count against admission control until the outcome is known.
            let _admitted = admitted;
            let deadline = Instant::now() + DEADLINE;
            match tokio::time::timeout_at(deadline, first).await {
                Ok(Ok(response)) => Ok(response),
                // Boxed, so that this rare path does not enlarge the future of every command.
                failed => Box::pin(dispatcher.retry_proposal(&proposal, failed, deadline)).await,
            }
        })
    }

    /// Retries a proposal until the deadline, as long as each attempt definitely failed for a transient reason.
    async fn retry_proposal(
        &self,
        proposal: &Proposal,
        mut response: Result<Result<ApplyOutcome, DriverError>, Elapsed>,
        deadline: Instant,
    ) -> Result<ApplyOutcome, ProposeFailure> {
        let mut attempt = 0;
        let mut allowance = None;
        loop {
            let group = self.local.group(proposal.shard);
            // An attempt that timed out may still commit, so it is not retried.
            let reason = match response.unwrap_or(Err(DriverError::OutcomeUnknown)) {
                Ok(response) => {
                    self.outages.end(group);
                    return Ok(response);
                }
                Err(reason) => reason,
            };
            let is_transient = matches!(reason, DriverError::NotLeader { .. } | DriverError::NotReady(_));
            if !is_transient || self.is_gone(proposal.shard, reason) || Instant::now() + RETRY_DELAY >= deadline {
                return Err(ProposeFailure::Failed(proposal.shard, reason));
            }

            self.update_cached_leader(group, reason);
            // The first attempts may only have followed an outdated leader, after the outage has ended.
            if reason.is_leaderless()
                && self.outages.record(group)
                && attempt >= ROUTING_ATTEMPTS
                && allowance.is_none()
            {
                let Some(permit) = self.outages.allow(proposal.command.len()) else {
                    return Err(ProposeFailure::Failed(proposal.shard, reason));
                };
                allowance = Some(permit);
            }
            pause_after(reason).await;
            attempt += 1;
            response = tokio::time::timeout_at(deadline, self.submit_to_leader(proposal, attempt)).await;
        }
    }

    /// Proposes a command to a group that this node leads, and reports its latency to the throttle.
    fn propose_locally(
        &self,
        group: GroupId,
        command: &[u8],
    ) -> impl Future<Output = Result<ApplyOutcome, DriverError>> + use<> {
        let began = Instant::now();
        let throttle = self.local.throttle().clone();
        let response = self.propose_unless_paused(group, command);
        async move {
            let response = response.await;
            if response.is_ok() {
                throttle.record_write(began.elapsed());
            }
            response
        }
    }

    /// Queues a proposal for its group's leader before returning, so that consecutive calls keep their order.
    fn submit_to_leader(
        &self,
        proposal: &Proposal,
        attempt: usize,
    ) -> BoxFuture<'static, Result<ApplyOutcome, DriverError>> {
        let group = self.local.group(proposal.shard);
        let peer = match self.find_leader(group, attempt) {
            Leader::Local => match self.local.check_capacity() {
                Err(full) if proposal.capacity == CapacityCheck::Required => {
                    count_refused(&full);
                    return std::future::ready(Err(DriverError::ResourceExhausted(full))).boxed();
                }
                _ => return self.propose_locally(group, &proposal.command).boxed(),
            },
            Leader::Remote(peer) => peer,
            Leader::Unknown(reason) => return std::future::ready(Err(reason)).boxed(),
        };

        metrics::counter!("galoo_forwarded_commands_total").increment(1);

        // The leader checks its own capacity when it receives the command.
        match peer.propose(group, proposal.command.clone()) {
            Err(NotSent(_)) => std::future::ready(Err(DriverError::LEADER_UNREACHABLE)).boxed(),
            Ok(response) => async move {
                let bytes = response.await?;
                let response = match group {
                    GroupId(META_GROUP) => MetaOutcome::decode(&*bytes).map(Box::new).map(ApplyOutcome::Meta),
                    _ => Outcome::decode(&*bytes).map(ApplyOutcome::Shard),
                };
                response.map_err(|_| DriverError::OutcomeUnknown)
            }
            .boxed(),
        }
    }

    /// Returns the presumed leader of a group. Without a local replica or a cached leader, `attempt` selects one of the
    /// group's voters in turn.
    pub(crate) fn find_leader(&self, group: GroupId, attempt: usize) -> Leader {
        let me = self.local.identity().node();
        let role = self.current_role(group);

        let presumed = self.leader_by(group, role);
        if presumed == Some(me) {
            return Leader::Local;
        }
        // A cached leader that hangs would never say that it has been replaced. If it does lead, a voter names it again.
        let is_doubtful = |leader: &NodeId| role.is_none() && attempt == 0 && self.is_impaired(*leader);
        if let Some(peer) =
            presumed.filter(|leader| !is_doubtful(leader)).and_then(|id| self.local.transport().peer(id))
        {
            return Leader::Remote(peer);
        }

        if self.local.driver().has_failed(group) && role.is_some() {
            // The replica rejects the request, and its error says whether waiting for a leader is worthwhile.
            return Leader::Local;
        }
        if role.is_some() {
            return Leader::Unknown(DriverError::NO_LEADER);
        }

        // Any voter either leads or names the leader in its rejection.
        let mut peers = self.connected_peers(self.local.voters(group));
        if peers.iter().any(|peer| !self.is_impaired(peer.id())) {
            peers.retain(|peer| !self.is_impaired(peer.id()));
        }
        match peers.len() {
            0 => Leader::Unknown(DriverError::REPLICAS_UNREACHABLE),
            count => Leader::Remote(peers[attempt % count].clone()),
        }
    }

    /// Returns whether an attempt has failed because its shard no longer exists, as after the drop of its game.
    fn is_gone(&self, shard: ShardId, reason: DriverError) -> bool {
        let meta = self.local.meta_watch().borrow();
        // A higher id belongs to a shard of which this node has yet to learn.
        let has_existed = shard != ShardId(META_GROUP) && shard.0 < meta.next_ids().shard;
        reason == DriverError::REPLICAS_UNREACHABLE && has_existed && meta.shard(shard).is_none()
    }

    fn is_impaired(&self, node: NodeId) -> bool {
        self.local.health().read().links.is_impaired(node)
    }

    fn connected_peers(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<Arc<Peer>> {
        let peers = nodes.into_iter().filter_map(|node| self.local.transport().peer(node));
        peers.filter(|peer| peer.is_connected()).collect()
    }

    /// Returns the role of this node's replica, unless a hung disk has frozen it while other replicas have moved on.
    fn current_role(&self, group: GroupId) -> Option<Role> {
        let is_hung = self.local.health().read().is_disk_hung;
        self.local.driver().role(group).filter(|_| !is_hung || self.local.voters(group).len() <= 1)
    }

    /// Returns the node that leads a group as far as this node knows.
    pub(crate) fn presumed_leader(&self, group: GroupId) -> Option<NodeId> {
        self.leader_by(group, self.current_role(group))
    }

    fn leader_by(&self, group: GroupId, role: Option<Role>) -> Option<NodeId> {
        // A local replica's view takes precedence. The cache is only for groups without one.
        match role {
            Some(role) => (role.leader != 0).then_some(NodeId(role.leader)),
            None => self.lock_leaders().get(&group).copied(),
        }
    }

    /// Updates the cached leader of a remote group after a failed attempt.
    fn update_cached_leader(&self, group: GroupId, reason: DriverError) {
        let mut leaders = self.lock_leaders();
        match reason {
            DriverError::NotLeader { leader } if leader != 0 => leaders.insert(group, NodeId(leader)),
            _ => leaders.remove(&group),
        };
    }

    pub(crate) fn lock_leaders(&self) -> std::sync::MutexGuard<'_, std::collections::HashMap<GroupId, NodeId>> {
        self.leaders.lock().expect("leader cache lock poisoned")
    }

    /// Proposes a command that another node forwarded, and returns a future of the encoded outcome.
    ///
    /// The command is queued before this returns. It fails unless this node leads the group. `check_erasure` decides
    /// whether a shard can take the erasure of another player.
    pub(crate) async fn begin_forwarded(
        self: &Arc<Self>,
        group: GroupId,
        command: &[u8],
        check_erasure: &(dyn Fn(ShardId, &str) -> Result<(), DriverError> + Sync),
    ) -> Result<impl Future<Output = Result<Vec<u8>, DriverError>> + use<>, DriverError> {
        if group != GroupId(META_GROUP) {
            if needs_capacity(command) {
                self.local.check_capacity().inspect_err(count_refused).map_err(DriverError::ResourceExhausted)?;
            }

            // The sender may have no replica of the shard, so the leader enforces the limits on pending erasures.
            if let Some(Body::ForgetPlayer(forget)) = small_body(command) {
                let shard = addressee(command).unwrap_or(ShardId(group.0));
                check_erasure(shard, &forget.player_id)?;
            }
        }
        // The sender sees only the time of forwarding, so the leader logs a slow command too.
        let (trace, began) = (Trace::default(), Instant::now());
        let admitted = trace.clone().scope(self.admit_command(ShardId(group.0), command.len())).await;
        let admitted = admitted.map_err(|_| DriverError::NotReady("its leader is busy"))?;

        let response = self.propose_locally(group, command);
        Ok(trace.scope(async move {
            let _admitted = admitted;
            let response = tokio::time::timeout(DEADLINE, response).await.unwrap_or(Err(DriverError::OutcomeUnknown));
            log_if_slow("peer", "Propose", if response.is_ok() { "ok" } else { "error" }, began.elapsed());
            Ok(match response? {
                ApplyOutcome::Shard(outcome) => outcome.encode_to_vec(),
                ApplyOutcome::Meta(outcome) => outcome.encode_to_vec(),
            })
        }))
    }

    /// Returns the read index of a group that this node leads.
    pub async fn own_read_index(&self, group: GroupId) -> Result<u64, DriverError> {
        let response = tokio::time::timeout(READ_INDEX_TIMEOUT, self.local.driver().read_index(group)).await;
        response.unwrap_or(Err(DriverError::NotReady("no quorum responded in time")))
    }

    /// Returns the barrier for a linearizable read of a shard, which covers every write acknowledged before the call.
    pub(crate) async fn read_index(&self, shard: ShardId) -> Result<Barrier, NodeError> {
        let deadline = Instant::now() + DEADLINE;
        let mut attempt = 0;
        loop {
            let group = self.local.group(shard);
            let read_index_result = match self.find_leader(group, attempt) {
                Leader::Local => self.own_read_index(group).await,
                Leader::Remote(peer) => peer.read_index(group).await,
                Leader::Unknown(reason) => Err(reason),
            };
            let reason = match read_index_result {
                Ok(index) => return Ok(Barrier { group, index }),
                Err(reason) => reason,
            };
            let is_final = reason == DriverError::ApplyFailed || self.is_gone(shard, reason);
            if is_final || Instant::now() + RETRY_DELAY >= deadline {
                return Err(NodeError::Unavailable { shard, reason });
            }
            self.update_cached_leader(group, reason);
            attempt += 1;
            pause_after(reason).await;
        }
    }

    /// Returns the barrier of a local shard if it needs no waiting: this node has the lease and has applied the index.
    pub(crate) fn reached_barrier(&self, open: &OpenShard) -> Option<Barrier> {
        let group = open.group;
        let index = self.local.driver().leased_read_index(group, |index| open.has_applied(group, index))?;
        Some(Barrier { group, index })
    }

    /// Waits until this node's replica of a shard has applied every write acknowledged before the call.
    pub(crate) async fn wait_for_barrier(&self, shard: ShardId) -> Result<Barrier, NodeError> {
        loop {
            let barrier = self.read_index(shard).await?;
            match self.wait_until_applied(shard, barrier).await {
                Ok(()) => return Ok(barrier),
                // The shard has joined another group, so it needs a read index of that group.
                Err(_) if self.local.group(shard) != barrier.group => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until this node's replica of a shard has reached `barrier`.
    pub(crate) async fn wait_until_applied(&self, shard: ShardId, barrier: Barrier) -> Result<(), NodeError> {
        // A replica that has already applied the index needs no round trip to its apply thread.
        if self.local.lock_open().get(&shard).is_some_and(|open| open.has_applied(barrier.group, barrier.index)) {
            return Ok(());
        }
        let unavailable = |reason| NodeError::Unavailable { shard, reason };
        match tokio::time::timeout(DEADLINE, self.local.driver().applied(barrier.group, barrier.index)).await {
            Ok(applied) => applied.map_err(unavailable),
            Err(_) => Err(unavailable(DriverError::NotReady("this node's replica is far behind"))),
        }
    }

    /// Returns a connected node with a replica of `shard`, or `None` if the shard is local. It prefers a replica that
    /// works, and among those the leader.
    pub fn forward_target(&self, shard: ShardId) -> Result<Option<Arc<Peer>>, NodeError> {
        if self.local.has_local_replica(shard) {
            return Ok(None);
        }
        let group = self.local.group(shard);
        let leader = self.presumed_leader(group).filter(|leader| *leader != self.local.identity().node());
        if leader.is_none() && self.local.driver().has_failed(group) {
            return Err(NodeError::Unavailable { shard, reason: DriverError::ApplyFailed });
        }

        let peers = self.connected_peers(self.local.voters(group).into_iter().chain(leader));
        let evidence = self.local.health().read();
        // Ties are broken at random, so that a retry finds another replica.
        let rank = |peer: &Arc<Peer>| {
            let is_leader = Some(peer.id()) == leader;
            let serves = is_leader || !evidence.links.is_stalled(peer.id(), group);
            (!evidence.links.is_impaired(peer.id()), serves, is_leader, rand::random::<u8>())
        };
        let best = peers.into_iter().max_by_key(rank);
        best.map(Some).ok_or(NodeError::Unavailable { shard, reason: DriverError::REPLICAS_UNREACHABLE })
    }

    /// Forgets that `node` leads any group without a local replica, after a request to it has failed.
    pub(crate) fn forget_leader(&self, node: NodeId) {
        self.lock_leaders().retain(|_, leader| *leader != node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resolve_is_recognized_by_its_field_number() {
        let encoded = |body| Dispatcher::encode_command(ClusterVersion::NEWEST, ShardId(2), body);
        assert!(resolves_transaction(&encoded(Body::ResolveTransaction(Default::default()))));
        assert!(!resolves_transaction(&encoded(Body::CommitTransaction(Default::default()))));
    }

    /// A timestamp appended to an encoded command overrides the command's own.
    #[test]
    fn an_appended_timestamp_overrides_the_encoded_one() {
        let with_stamp = |mut bytes: Vec<u8>| {
            bytes.push(HLC_FIELD);
            bytes.extend_from_slice(&77u64.to_le_bytes());
            bytes
        };
        let command = Command { version: 1, hlc: 5, body: Some(Body::Seal(Default::default())) };
        let stamped = Command::decode(&*with_stamp(command.encode_to_vec())).expect("decodes");
        assert_eq!(stamped, Command { hlc: 77, ..command });
        let command = MetaCommand { version: 1, hlc: 0, body: None };
        let stamped = MetaCommand::decode(&*with_stamp(command.encode_to_vec())).expect("decodes");
        assert_eq!(stamped, MetaCommand { hlc: 77, ..command });
    }
}
