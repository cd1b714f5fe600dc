//! Subscriptions to the changes of player state ([`galoo_storage::changes`]).
//!
//! A subscription follows each of its shards independently: on the local replica, or through a subscription on a node
//! that has one. Every response carries the positions in all shards, so it can be resumed on any node.

mod cursor;
mod start;

use std::{collections::BTreeMap, sync::Arc};

use futures::{TryStreamExt, stream::FuturesUnordered};
use galoo_proto::{
    TokenRange,
    data::{StateChange, WatchRequest, WatchResponse},
    validate,
};
use galoo_storage::changes::{ChangePosition, PageLimits};
use tokio::{
    sync::{Mutex, MutexGuard},
    time::Instant,
};
use tonic::Status;

use self::{
    cursor::{Cursor, Positions, containing},
    start::{Opening, Part, filter_of, gap_error},
};
use crate::{
    Node, NodeError,
    service::{
        RequestContext, Service,
        relay::{lost_relay, relay_peer},
        routing::data_client,
    },
    subscriptions::{
        fanout::ShardLog,
        follower::{Follower, HEARTBEAT_INTERVAL, Location, players_in},
        limits::{Outbox, Responses},
    },
};

impl Service {
    /// Streams the changes of player state in tracked families.
    pub async fn watch(
        &self,
        context: RequestContext,
        request: WatchRequest,
    ) -> Result<Responses<WatchResponse>, Status> {
        let node = self.node()?.clone();
        validate::watch(&request).map_err(NodeError::from)?;
        let Opening { origin, parts, ends } = start::open(&node, &request, context.is_forwarded).await?;
        let (outbox, responses) = node.reads().admit_subscription(parts.len().max(request.player_ids.len()))?;

        let positions = parts.iter().map(|part| (part.range, part.position.clone())).collect();
        let progress = Mutex::new(Progress {
            cursor: Cursor { origin, positions },
            ends,
            is_caught_up: false,
            changes_left: if request.limit == 0 { usize::MAX } else { request.limit as usize },
            last_sent: None,
        });
        let is_relayed = context.is_forwarded;
        let snapshot_lock = Mutex::new(());
        let subscription = Subscription { node, request, origin, is_relayed, outbox, progress, snapshot_lock };
        let stopping = self.node_handle().stopping();
        tokio::spawn(async move { subscription.outbox.run(subscription.follow_all(parts), stopping).await });
        Ok(responses)
    }
}

/// What a subscription has sent.
struct Progress {
    cursor: Cursor,
    /// See [`Opening::ends`].
    ends: BTreeMap<TokenRange, u64>,
    is_caught_up: bool,
    changes_left: usize,
    /// The time and the cursor of the last response.
    last_sent: Option<(Instant, String)>,
}

impl Progress {
    fn has_reached_ends(&self) -> bool {
        self.cursor.positions.iter().all(|(range, position)| {
            position.snapshot.is_none() && containing(&self.ends, *range).is_none_or(|end| position.seq >= *end)
        })
    }

    /// Returns the response for a page that the cursor has passed, unless it has no news for the client.
    fn response(&mut self, changes: Vec<StateChange>) -> Option<WatchResponse> {
        let catches_up = !self.is_caught_up && self.has_reached_ends();
        self.is_caught_up |= catches_up;
        self.changes_left -= changes.len();

        // A heartbeat that arrives a little early must not be dropped.
        let is_heartbeat = changes.is_empty() && !catches_up;
        let last_sent = self.last_sent.as_ref().filter(|_| is_heartbeat);
        if last_sent.is_some_and(|(at, _)| at.elapsed() < HEARTBEAT_INTERVAL / 2) {
            return None;
        }
        let cursor = self.cursor.encode();
        if last_sent.is_some_and(|(_, sent)| *sent == cursor) {
            return None;
        }
        self.last_sent = Some((Instant::now(), cursor.clone()));
        Some(WatchResponse { changes, cursor, caught_up: self.is_caught_up })
    }
}

/// The state of one subscription.
struct Subscription {
    node: Arc<Node>,
    request: WatchRequest,
    /// See [`Cursor::origin`].
    origin: u64,
    /// Another node relays the subscription, so it must not be relayed again.
    is_relayed: bool,
    outbox: Outbox<WatchResponse>,
    /// A shard holds the lock from reading a page to sending it, so memory does not grow with the number of shards.
    progress: Mutex<Progress>,
    /// Shards send their snapshots one after another, so that the cursor has few cell keys.
    snapshot_lock: Mutex<()>,
}

/// The shards in which a subscription continues after a split, or `None` if it is complete.
type Continuation = Option<Vec<Part>>;

impl Subscription {
    /// Returns when the request is complete.
    async fn follow_all(&self, mut parts: Vec<Part>) -> Result<(), Status> {
        if self.send(self.progress.lock().await, Vec::new()).await? {
            return Ok(());
        }

        // A client that polls with a limit must not always get the same shards. A snapshot that has begun goes first.
        let first = rand::random_range(0..parts.len().max(1));
        parts.rotate_left(first);
        parts.sort_by_key(|part| part.position.snapshot.as_ref().is_none_or(Vec::is_empty));

        let mut following = FuturesUnordered::new();
        loop {
            for part in parts {
                following.push(Box::pin(self.follow(part)));
            }
            match following.try_next().await?.flatten() {
                Some(successors) => parts = successors,
                None => return Ok(()),
            }
        }
    }

    /// Sends a page that the cursor has passed. Returns whether the request is complete.
    async fn send(&self, mut progress: MutexGuard<'_, Progress>, changes: Vec<StateChange>) -> Result<bool, Status> {
        if let Some(response) = progress.response(changes) {
            self.outbox.send(response).await?;
        }
        Ok(progress.changes_left == 0 || (self.request.until_now && progress.is_caught_up))
    }

    /// Follows one shard until it splits or the request is complete.
    async fn follow(&self, Part { shard, range, mut position }: Part) -> Result<Continuation, Status> {
        let reads = self.node.reads();
        let mut follower = Follower::new(reads, ShardLog::Changes, shard, range, &self.request.player_ids);
        let filter = Arc::new(filter_of(follower.players(), &self.request.families));
        let mut snapshot_guard = if position.snapshot.is_some() { Some(self.snapshot_lock.lock().await) } else { None };
        let mut is_at_end = false;
        loop {
            let must_read = !is_at_end || follower.wait(&mut position.seq).await;
            let mut progress = self.progress.lock().await;
            let mut changes = Vec::new();
            if must_read {
                // The view is opened only now, so that a stalled client pins no engine snapshot.
                let limits = self.outbox.next_page_limits().await;
                let limits = PageLimits { items: limits.items.min(progress.changes_left), ..limits };
                let view = match follower.locate(&self.request.game, &mut position.seq).await? {
                    Location::Local(view) => view,
                    Location::Split(shards) => {
                        let positions = shards.iter().map(|(_, range)| (*range, position.clone())).collect();
                        progress.cursor.replace(range, positions);
                        let parts =
                            shards.into_iter().map(|(shard, range)| Part { shard, range, position: position.clone() });
                        return Ok(Some(parts.collect()));
                    }
                    Location::Remote => {
                        drop(progress);
                        return Box::pin(self.relay(Part { shard, range, position }, snapshot_guard)).await;
                    }
                };

                let last_seq = view.change_log().last_seq;
                let seqs = if position.snapshot.is_some() { u64::MAX } else { last_seq.saturating_sub(position.seq) };
                let filter = filter.clone();
                let read = move || match view.change_gap(&position, last_seq, &filter)? {
                    Some(gap) => Ok(Err(gap)),
                    None => view.change_page(&position, &filter, limits).map(Ok),
                };
                let page = reads.read_for_subscriber(seqs, read).await?.map_err(|gap| gap_error(&gap))?;
                position = page.next;
                changes = page.changes;
                is_at_end = position.snapshot.is_none() && position.seq >= last_seq;
            }

            progress.cursor.positions.insert(range, position.clone());
            if self.send(progress, changes).await? {
                return Ok(None);
            }
            snapshot_guard = snapshot_guard.filter(|_| position.snapshot.is_some());
        }
    }

    /// Follows a range, with any later splits, through a node that has its shard.
    async fn relay(&self, part: Part, mut snapshot_guard: Option<MutexGuard<'_, ()>>) -> Result<Continuation, Status> {
        let Part { shard, range, position } = part;
        let peer = relay_peer(&self.node, shard, self.is_relayed)?;
        let request = WatchRequest {
            player_ids: players_in(&self.request.player_ids, range),
            cursor: Cursor { origin: self.origin, positions: Positions::from([(range, position)]) }.encode(),
            until_now: false,
            ..self.request.clone()
        };
        let opened = data_client(&peer)?.watch(peer.request(request)).await;
        let mut responses = opened.map_err(|status| lost_relay(shard, Some(status)))?.into_inner();
        loop {
            let response = responses.message().await.map_err(|status| lost_relay(shard, Some(status)))?;
            let WatchResponse { changes, cursor, .. } = response.ok_or_else(|| lost_relay(shard, None))?;
            let positions = Cursor::parse(&cursor).ok_or_else(|| lost_relay(shard, None))?.positions;
            let is_in_snapshot = positions.values().any(|position: &ChangePosition| position.snapshot.is_some());

            let mut progress = self.progress.lock().await;
            // The page has one cursor, so it cannot be shortened. The client gets it when it resumes.
            if changes.len() > progress.changes_left {
                return Ok(None);
            }
            progress.cursor.replace(range, positions);
            if self.send(progress, changes).await? {
                return Ok(None);
            }
            snapshot_guard = snapshot_guard.filter(|_| is_in_snapshot);
        }
    }
}
