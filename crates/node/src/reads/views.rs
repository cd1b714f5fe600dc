//! The read path: linearizable views of shards, and checksums.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{try_join, try_join_all};
use galoo_cluster::router::Game;
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc, Keyspace, Seq, ShardId, Token, TokenRange, data::GetRequest, limits::CELLS_READ_BYTES_MAX,
    shard_map::ShardRanges, validate,
};
use galoo_storage::{
    engine::Reader,
    key::Selection,
    segment::SegmentFiles,
    shard::{Checksum, applied_in},
    view::{CellQuery, View},
};
use tokio::{sync::watch, time::Instant};
use tracing::debug;

use crate::{
    NodeError, Reads, blocking,
    cluster::replication::{DriverError, OpenShard},
    dispatcher::forward::Barrier,
    node::{DEADLINE, RETRY_DELAY},
    transport::Peer,
};

/// How long a read waits for a connection to any replica of a shard. It is short, because the nodes may be down.
const CONNECT_WAIT: Duration = Duration::from_secs(2);

/// Views of several shards, each of which is linearizable.
#[derive(Default)]
pub(crate) struct ShardViews {
    pub(crate) views: Vec<View>,
    /// Each shard's group and its applied index, in any order.
    pub(crate) positions: Vec<(GroupId, u64)>,
}

impl ShardViews {
    pub(super) fn groups(&self) -> BTreeSet<GroupId> {
        self.positions.iter().map(|(group, _)| *group).collect()
    }
}

/// Converts a request into a storage query.
pub(crate) fn query(request: &GetRequest) -> CellQuery<'_> {
    let family = request.family.as_str();
    let selection = match (&request.qualifiers, request.qualifier.as_str(), request.qualifier_prefix.as_str()) {
        _ if family.is_empty() => Selection::Row,
        (Some(range), _, _) => Selection::Range(family, range.from.as_str()..&range.to),
        (None, "", "") => Selection::Family(family),
        (None, "", prefix) => Selection::Prefix(family, prefix),
        (None, qualifier, _) => Selection::Cell(family, qualifier),
    };
    let as_of = Some(Hlc(request.as_of)).filter(|as_of| as_of.0 > 0);
    CellQuery { selection, as_of, versions: request.versions.max(1) as usize }
}

/// Maximum attempts to get views with no partly applied log entry, as a checksum requires.
const CHECKSUM_ATTEMPTS_MAX: usize = 100;

/// Returns the applied index of a local shard's group. `view` must have been opened from `snapshot`.
pub(crate) fn position(open: &OpenShard, view: &View, snapshot: &dyn Reader) -> Result<u64, NodeError> {
    if open.first == open.keyspace { Ok(view.state().applied) } else { Ok(applied_in(snapshot, open.first)?) }
}

/// Returns whether `barrier` is valid for the shard: it is still in that group and is not frozen for a merge.
pub(super) fn is_barrier_valid(open: &OpenShard, barrier: &Barrier) -> bool {
    open.group == barrier.group && !open.range.is_frozen()
}

/// Returns the error for a shard that is moving to another group.
fn merging_error(shard: ShardId) -> NodeError {
    NodeError::Unavailable { shard, reason: DriverError::NotReady("it is about to join another group") }
}

/// Returns whether a view has no partly applied log entry, so that it is comparable with other replicas.
fn is_at_entry_boundary(view: &View) -> bool {
    view.state().applied_commands == 0
}

/// Returns the error for a shard whose token range differs from the shard map, because a split is still propagating.
fn splitting_error(shard: ShardId) -> NodeError {
    NodeError::Unavailable { shard, reason: DriverError::NotReady("it is being split") }
}

/// Returns whether views in token order own all `tokens`, or cover the ring exactly if none are given.
pub(crate) fn covers(views: &[View], tokens: Option<&[Token]>) -> bool {
    match tokens {
        None => ShardRanges::new(views.iter().map(|view| (view.range(), view.shard())).collect()).is_some(),
        Some(tokens) => tokens.iter().all(|token| views.iter().any(|view| view.range().contains(*token))),
    }
}

/// Returns the shards that own `tokens`, or all shards if none are given.
pub(super) fn shards_of(game: &Game, tokens: Option<&[Token]>) -> BTreeSet<ShardId> {
    match tokens {
        None => game.shards.iter().map(|(shard, _)| shard).collect(),
        Some(tokens) => tokens.iter().map(|token| game.shards.find(*token).0).collect(),
    }
}

/// Rejects a response that exceeds the size limit for cell reads.
pub fn check_response_size(bytes: usize) -> Result<(), NodeError> {
    if bytes <= CELLS_READ_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the cells total {bytes} bytes; the response limit is {CELLS_READ_BYTES_MAX}: request fewer cells, or read \
         pages with a limit"
    );
    Err(NodeError::InvalidRequest(message))
}

impl Reads {
    /// Opens a view of a local shard.
    pub(super) fn open_local_view(
        &self,
        shard: ShardId,
        open: &OpenShard,
        snapshot: Arc<dyn Reader>,
    ) -> Result<View, NodeError> {
        Ok(self.open_view(shard, open.keyspace, snapshot, self.local.files())?.with_sparse(self.sparse.clone()))
    }

    /// Opens a view of a shard whose segments are in `files`.
    pub(crate) fn open_view(
        &self,
        shard: ShardId,
        keyspace: Keyspace,
        snapshot: Arc<dyn Reader>,
        files: &Arc<SegmentFiles>,
    ) -> Result<View, NodeError> {
        let empty = || NodeError::Unavailable { shard, reason: DriverError::NotReady("nothing is applied yet") };
        Ok(self.attach_indexes_and_time(View::open(snapshot, keyspace, files.clone())?.ok_or_else(empty)?))
    }

    /// Attaches this node's chunk indexes and the current time to a view.
    pub(crate) fn attach_indexes_and_time(&self, view: View) -> View {
        view.with_indexes(self.indexes.clone()).at(self.clock.now())
    }

    /// Returns the time by which a read of several shards decides which cells have expired, given their own read times.
    ///
    /// It is the latest of them, because a shard cannot be read before its last command, which may have removed expired
    /// cells. A time in the future is ignored, so that a clock that was once ahead expires no cells of other shards.
    pub(crate) fn common_read_time(&self, times: impl Iterator<Item = Hlc>) -> Hlc {
        times.fold(Hlc(0), |latest, time| if time > latest && !self.clock.is_future(time) { time } else { latest })
    }

    /// Moves views to their [common read time](Self::common_read_time).
    pub(super) fn at_common_read_time(&self, views: Vec<View>) -> Vec<View> {
        let time = self.common_read_time(views.iter().map(View::read_time));
        views.into_iter().map(|view| if view.read_time() < time { view.at(time) } else { view }).collect()
    }

    /// Returns another node that has all of `shards` and responds.
    fn find_peer_with_shards(&self, shards: &[ShardId]) -> Option<Arc<Peer>> {
        let holders: Vec<_> = shards.iter().map(|shard| self.local.voters(GroupId(shard.0))).collect();
        let has_all = |peer: &Arc<Peer>| holders.iter().all(|voters| voters.contains(&peer.id()));
        let is_well =
            |peer: &Arc<Peer>| peer.is_connected() && !self.local.health().read().links.is_impaired(peer.id());
        self.local.transport().peers().into_iter().filter(has_all).rfind(is_well)
    }

    /// Returns a connected node with all shards of a game, if this node lacks any of them and such a node exists.
    pub async fn forward_target_of_game(&self, game: &str) -> Result<Option<Arc<Peer>>, NodeError> {
        let shards: Vec<ShardId> = self.dispatcher.game(game).await?.shards.iter().map(|(shard, _)| shard).collect();
        if shards.iter().all(|shard| self.local.has_local_replica(*shard)) {
            return Ok(None);
        }
        Ok(self.find_peer_with_shards(&shards))
    }

    /// Returns a linearizable view of one shard.
    pub async fn view(&self, shard: ShardId) -> Result<View, NodeError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let barrier = self.dispatcher.wait_for_barrier(shard).await?;
            if let Some(view) = self.open_view_at_barrier(shard, barrier).await? {
                return Ok(view);
            }
            if Instant::now() >= deadline {
                return Err(merging_error(shard));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns a view of a shard that has reached `barrier`, or `None` if the shard is leaving the barrier's group.
    pub(super) async fn open_view_at_barrier(
        &self,
        shard: ShardId,
        barrier: Barrier,
    ) -> Result<Option<View>, NodeError> {
        loop {
            // The location is read before the snapshot is taken: see `open_shard`.
            let open = self.local.open_shard(shard)?;
            let snapshot = self.local.engine().snapshot();
            if !is_barrier_valid(&open, &barrier) {
                return Ok(None);
            }

            let view = self.open_local_view(shard, &open, snapshot.clone())?;
            if position(&open, &view, snapshot.as_ref())? >= barrier.index {
                return Ok(Some(view));
            }
            // The shard had reached the barrier, but a repair then replaced its state with an older one.
            self.dispatcher.wait_until_applied(shard, barrier).await?;
        }
    }

    /// Returns a linearizable view of a player's shard if that needs no waiting, neither for a barrier nor for a lock.
    ///
    /// It also returns `None` after an error, which the general path then reports or retries.
    pub(crate) fn try_player_view(&self, game: &Game, token: Token) -> Option<View> {
        let (shard, _) = game.shards.find(token);
        let open = self.local.open_shard(shard).ok()?;
        let barrier = self.dispatcher.reached_barrier(&open)?;
        let snapshot = self.local.engine().snapshot();
        let view = self.open_local_view(shard, &open, snapshot.clone()).ok()?;
        let is_valid = is_barrier_valid(&open, &barrier)
            && position(&open, &view, snapshot.as_ref()).ok()? >= barrier.index
            && view.range().contains(token)
            && view.locks().ok()?.iter().all(|lock| lock.token != token.0);
        is_valid.then_some(view)
    }

    /// Returns a possibly stale view of a local shard, without contacting other nodes.
    pub fn stale_view(&self, shard: ShardId) -> Result<View, NodeError> {
        metrics::counter!("galoo_stale_views_total").increment(1);
        let open = self.local.open_shard(shard)?;
        self.open_local_view(shard, &open, self.local.engine().snapshot())
    }

    /// Returns the shards of a game that exactly cover `tokens`. Waits for pending splits to complete on this node.
    pub async fn shards_in(&self, game: &str, tokens: TokenRange) -> Result<Vec<(ShardId, TokenRange)>, NodeError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let is_inside = |range: &TokenRange| tokens.contains(Token(range.start)) && tokens.holds_end_of(range);
            let shards = self
                .dispatcher
                .game(game)
                .await?
                .shards
                .iter()
                .filter(|(_, range)| is_inside(range))
                .collect::<Vec<_>>();
            let is_covered = shards.first().is_some_and(|(_, range)| range.start == tokens.start)
                && shards.last().is_some_and(|(_, range)| range.end == tokens.end);
            match shards.iter().find(|(shard, _)| self.local.is_pending_child(*shard)) {
                None if is_covered => return Ok(shards),
                Some((shard, _)) if Instant::now() >= deadline => return Err(splitting_error(*shard)),
                None if Instant::now() >= deadline => return Err(splitting_error(ShardId(0))),
                _ => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Returns a watch of a local shard's last sequence number. It closes when the shard leaves this node.
    pub async fn watch_last_seq(&self, shard: ShardId) -> Result<watch::Receiver<Seq>, NodeError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            match self.local.driver().follow(GroupId(shard.0)).await {
                Ok(followed) => return Ok(followed),
                // A new child shard is readable before its group exists.
                Err(_) if self.local.keyspace(shard).is_some() && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(reason) => return Err(NodeError::Unavailable { shard, reason }),
            }
        }
    }

    /// Returns views of all shards of a game, which include every write acknowledged before the call.
    ///
    /// The views may show different instants, and parts of transactions. [`Self::game_snapshot`] shows neither.
    pub async fn game_views(&self, game: &str) -> Result<Vec<View>, NodeError> {
        Ok(self.open_views(game, None, &BTreeMap::new()).await?.views)
    }

    /// Opens views of a game's shards in token order: all of them, or those that own `tokens`. Retries while shards
    /// move, split or merge.
    ///
    /// `read_indexes` saves the requests for groups whose read index was obtained during this read.
    pub(crate) async fn open_views(
        &self,
        game: &str,
        tokens: Option<&[Token]>,
        read_indexes: &BTreeMap<GroupId, u64>,
    ) -> Result<ShardViews, NodeError> {
        let began = Instant::now();
        loop {
            let routed = self.dispatcher.game(game).await?;
            let shards = shards_of(&routed, tokens);
            let error = match self.open_shard_views(&shards, read_indexes).await {
                Ok(opened) if covers(&opened.views, tokens) => return Ok(opened),
                // A split is applied in the shard but not yet in this node's shard map, or the reverse.
                Ok(opened) => {
                    let differs = |view: &&View| routed.shards.find(Token(view.range().start)).1 != view.range();
                    splitting_error(opened.views.iter().find(differs).map_or(ShardId(0), View::shard))
                }
                Err(error @ NodeError::Unavailable { reason: DriverError::REPLICAS_UNREACHABLE, .. })
                    if began.elapsed() >= CONNECT_WAIT =>
                {
                    return Err(error);
                }
                // A replica has just left this node or another one, or has not applied anything yet.
                Err(error @ (NodeError::NotLocal { .. } | NodeError::Unavailable { .. })) => error,
                Err(error) => return Err(error),
            };

            if began.elapsed() >= DEADLINE {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn open_shard_views(
        &self,
        shards: &BTreeSet<ShardId>,
        read_indexes: &BTreeMap<GroupId, u64>,
    ) -> Result<ShardViews, NodeError> {
        let (here, remote_shards): (Vec<_>, Vec<_>) =
            shards.iter().partition(|shard| self.local.has_local_replica(**shard));
        let (mut opened, remote) =
            try_join(self.local_views(&here, read_indexes), self.remote_views(&remote_shards)).await?;
        opened.views.extend(remote.views);
        opened.positions.extend(remote.positions);
        opened.views.sort_by_key(|view| view.range().start);
        Ok(opened)
    }

    /// Returns views of local shards, from one engine snapshot that includes every acknowledged write to them.
    pub(crate) async fn local_views(
        &self,
        shards: &[ShardId],
        read_indexes: &BTreeMap<GroupId, u64>,
    ) -> Result<ShardViews, NodeError> {
        let open = || shards.iter().map(|shard| self.local.open_shard(*shard)).collect::<Result<Vec<_>, _>>();
        let deadline = Instant::now() + DEADLINE;
        loop {
            // Fail before requesting any read index if a shard is not on this node.
            open()?;
            // One barrier per group covers all its shards.
            let by_group: BTreeMap<GroupId, ShardId> =
                shards.iter().map(|shard| (self.local.group(*shard), *shard)).collect();
            let barriers = by_group.into_iter().map(|(group, shard)| async move {
                let Some(&index) = read_indexes.get(&group) else {
                    return self.dispatcher.wait_for_barrier(shard).await;
                };
                self.dispatcher
                    .wait_until_applied(shard, Barrier { group, index })
                    .await
                    .map(|()| Barrier { group, index })
            });
            let barriers = try_join_all(barriers).await?;
            let barriers = barriers.into_iter().map(|barrier| (barrier.group, barrier)).collect();

            match self.open_views_at_barriers(shards, open, &barriers).await? {
                Ok(views) => return Ok(views),
                Err(shard) if Instant::now() >= deadline => return Err(merging_error(shard)),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Returns views from one engine snapshot in which all `shards` have reached their barriers.
    ///
    /// The inner error names a shard that is leaving its group.
    async fn open_views_at_barriers(
        &self,
        shards: &[ShardId],
        open: impl Fn() -> Result<Vec<OpenShard>, NodeError>,
        barriers: &BTreeMap<GroupId, Barrier>,
    ) -> Result<Result<ShardViews, ShardId>, NodeError> {
        loop {
            let mut views = ShardViews::default();
            let mut lagging = None;
            let open = open()?;
            let snapshot = self.local.engine().snapshot();
            for (shard, open) in shards.iter().zip(&open) {
                let Some(barrier) = barriers.get(&open.group).filter(|barrier| is_barrier_valid(open, barrier)) else {
                    return Ok(Err(*shard));
                };
                let view = self.open_local_view(*shard, open, snapshot.clone())?;
                let applied = position(open, &view, snapshot.as_ref())?;
                if applied < barrier.index {
                    lagging = Some((*shard, *barrier));
                }
                views.views.push(view);
                views.positions.push((open.group, applied));
            }

            // All views must share one snapshot, so all are reopened once the lagging shard has caught up.
            let Some((shard, barrier)) = lagging else { return Ok(Ok(views)) };
            self.dispatcher.wait_until_applied(shard, barrier).await?;
        }
    }

    /// Returns the node to forward to if the shard of a player (or producer group) has no replica on this node.
    pub async fn forward_target_of(&self, game: &str, player: &str) -> Result<Option<Arc<Peer>>, NodeError> {
        let (shard, _) = self.dispatcher.game(game).await?.shards.find(Token::of(player));
        self.dispatcher.forward_target(shard)
    }

    /// Returns a linearizable view of the shard that holds a player.
    pub async fn player_view(self: &Arc<Self>, game: &str, player: &str) -> Result<View, NodeError> {
        validate::player_id(player)?;
        self.activity.count_operations(&*self.dispatcher.game(game).await?, std::iter::once(player));
        self.resolved_view(game, Token::of(player)).await
    }

    /// Returns a linearizable view of the shard that owns `token`.
    pub(super) async fn open_token_view(&self, game: &str, token: Token) -> Result<View, NodeError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let (shard, _) = self.dispatcher.game(game).await?.shards.find(token);
            match self.view(shard).await {
                // During a split, the shard map can name a shard that no longer owns the token.
                Ok(view) if view.range().contains(token) => return Ok(view),
                Ok(_) if Instant::now() >= deadline => return Err(splitting_error(shard)),
                Err(error) if Instant::now() >= deadline || !self.local.is_pending_child(shard) => return Err(error),
                Ok(_) | Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Returns a linearizable view of the shard that owns `token`, in which the time of a read of the past is closed.
    pub(crate) async fn view_as_of(self: &Arc<Self>, game: &str, token: Token, as_of: u64) -> Result<View, NodeError> {
        if as_of == 0 || self.clock.is_future(Hlc(as_of)) {
            return self.resolved_view(game, token).await;
        }
        // Boxed, so that this rare path does not enlarge the future of every read.
        let open = || async { Ok(vec![self.open_token_view(game, token).await?]) };
        Ok(Box::pin(self.closed_at(game, Hlc(as_of), open)).await?.remove(0))
    }

    /// Returns the ids of the registered producers in a producer group.
    pub async fn list_producers(&self, game: &str, group: &str) -> Result<Vec<String>, NodeError> {
        Ok(self.open_token_view(game, Token::of(group)).await?.registered_producers(group)?)
    }

    /// Returns the checksum of each shard of a game, including every write acknowledged before the call.
    pub async fn checksums(&self, game: &str) -> Result<Vec<(ShardId, Checksum)>, NodeError> {
        let mut views = self.game_views(game).await?;
        for _ in 0..CHECKSUM_ATTEMPTS_MAX {
            let Some(shard) = views.iter().find(|view| !is_at_entry_boundary(view)).map(View::shard) else { break };
            debug!(%shard, "a log entry is partly applied; retrying the checksum");
            tokio::time::sleep(RETRY_DELAY).await;
            views = self.game_views(game).await?;
        }
        Self::compute_checksums(views).await
    }

    /// Returns the checksums of this node's replicas of a game, each at its current applied index.
    pub async fn local_checksums(&self, game: &str) -> Result<Vec<(ShardId, Checksum)>, NodeError> {
        Self::compute_checksums(self.open_replica_views(game).await?).await
    }

    async fn compute_checksums(views: Vec<View>) -> Result<Vec<(ShardId, Checksum)>, NodeError> {
        if let Some(shard) = views.iter().find(|view| !is_at_entry_boundary(view)).map(View::shard) {
            return Err(NodeError::Unavailable { shard, reason: DriverError::NotReady("an entry is being applied") });
        }
        let sums = blocking(move || {
            views.iter().map(|view| Ok((view.shard(), Checksum::of(view)?))).collect::<galoo_storage::Result<Vec<_>>>()
        });
        Ok(sums.await??)
    }

    /// Returns the shards of a game that have a replica on this node.
    pub(crate) async fn list_local_shards(&self, game: &str) -> Result<Vec<ShardId>, NodeError> {
        let game = self.dispatcher.game(game).await?;
        Ok(game.shards.iter().map(|(shard, _)| shard).filter(|shard| self.local.keyspace(*shard).is_some()).collect())
    }

    /// Returns possibly stale views of this node's replicas of a game, skipping those that have applied nothing.
    pub(crate) async fn open_replica_views(&self, game: &str) -> Result<Vec<View>, NodeError> {
        let views = self.list_local_shards(game).await?.into_iter().map(|shard| self.stale_view(shard));
        views.filter(|view| !matches!(view, Err(error) if error.is_transient())).collect()
    }
}
