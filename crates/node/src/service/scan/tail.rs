//! The tail of a game: its events as they are committed, in sequence order within each shard. [`super::player_tail`]
//! serves a request that names players.
//!
//! Each shard is read independently from the local replica. Applied events are committed, so no read barrier is needed.
//! A reader that has caught up waits for a notification from the apply thread. The events of a shard that is on another
//! node, or moves there, are relayed from that node. A subscriber that resumes from its position, on any node, receives
//! every event once (P6, ordered).
//!
//! After a split, the stream continues in both shards from the parent's position. The subscriber receives the child's
//! start position before any of its events.

use std::sync::Arc;

use futures::{TryStreamExt, stream::FuturesUnordered};
use galoo_proto::{
    Seq, ShardId, Token, TokenRange,
    data::{ScanResponse, ShardPosition, TailRequest},
};
use galoo_storage::{
    alias::Attribution,
    engine::Direction,
    scan::{Column, EventFilter},
    view::View,
};
use tokio::{
    sync::{Mutex, mpsc, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{PAGES_AHEAD_MAX, Pager, Pages, Sink, scan_shard};
use crate::{
    Node, NodeError, blocking,
    service::{
        relay::{lost_relay, relay_peer},
        routing::data_client,
    },
    subscriptions::follower::{HEARTBEAT_INTERVAL, players_in},
};

/// The requested events of one shard: sequence numbers above `after`, up to and including `through`.
#[derive(Clone, Copy)]
pub(super) struct TailRange {
    pub(super) shard: ShardId,
    /// The shard's expected token range.
    pub(super) range: TokenRange,
    pub(super) after: Seq,
    pub(super) through: Seq,
}

/// The value of `through` for an unbounded stream, and of `after` for a shard that a [`Relay`] omits.
const ENDLESS: Seq = Seq(u64::MAX);

/// Converts a request into one range per requested shard.
pub(super) fn stretches(request: &TailRequest, views: &[View]) -> Result<Vec<TailRange>, NodeError> {
    let all = request.after.iter().chain(&request.through);
    let mut unknown = all.filter(|position| !views.iter().any(|view| view.shard().0 == position.shard));
    if let Some(position) = unknown.next() {
        return Err(NodeError::ObjectMissing(format!(
            "game {:?} has no shard {}",
            request.game,
            ShardId(position.shard)
        )));
    }
    let wanted = |view: &View| {
        let named = |positions: &[ShardPosition]| named(positions, view, views);
        let last = Seq(view.state().last_seq);
        let through = named(&request.through);
        if through.is_none() && !request.through.is_empty() {
            return None;
        }
        let start = if request.from_start { Seq(0) } else { last };
        let end = if request.until_now { last } else { ENDLESS };
        let after = named(&request.after).unwrap_or(start);
        let through = through.unwrap_or(end).min(end);
        Some(TailRange { shard: view.shard(), range: view.range(), after, through })
    };
    Ok(views.iter().filter_map(wanted).collect())
}

/// Returns a shard's position in `positions`. An unlisted child shard inherits its parent's position, capped at the
/// split point.
fn named(positions: &[ShardPosition], view: &View, views: &[View]) -> Option<Seq> {
    if let Some(position) = positions.iter().find(|position| position.shard == view.shard().0) {
        return Some(Seq(position.seq));
    }
    let split = view.state().split.filter(|split| split.parent != 0)?;
    let parent = views.iter().find(|view| view.shard().0 == split.parent)?;
    // An unbounded stream is also unbounded in every child.
    named(positions, parent, views).map(|seq| if seq == ENDLESS { seq } else { seq.min(Seq(split.parent_seq)) })
}

/// Returns the response that announces the positions after which the events of `stretches` follow.
pub(super) fn start_positions(stretches: &[TailRange]) -> ScanResponse {
    let positions = stretches.iter().map(|stretch| ShardPosition { shard: stretch.shard.0, seq: stretch.after.0 });
    ScanResponse { positions: positions.collect(), ..Default::default() }
}

/// Returns the filter of a request's event types.
pub(super) fn event_filter(request: &TailRequest) -> EventFilter {
    let event_types = (!request.event_types.is_empty()).then(|| request.event_types.clone());
    EventFilter { event_types, ..EventFilter::default() }
}

/// Starts streaming a game's events. The stream ends when the request is complete, the client disconnects or the node
/// stops.
pub(super) async fn tail(
    node: Arc<Node>,
    request: TailRequest,
    was_forwarded: bool,
    mut stopping: watch::Receiver<bool>,
) -> Result<Pages, NodeError> {
    let stretches = stretches(&request, &node.reads().game_views(&request.game).await?)?;
    let (sink, pages) = mpsc::channel(PAGES_AHEAD_MAX);
    tokio::spawn(async move {
        let _ = sink.send(Ok(start_positions(&stretches))).await;
        let reading = Mutex::new(());
        let tail = Tail { node: &node, request: &request, was_forwarded, reading: &reading, sink: &sink };
        let ended: Result<(), Status> = tokio::select! {
            ended = tail.follow_all(stretches) => ended,
            () = sink.closed() => return,
            _ = stopping.wait_for(|stopping| *stopping) => Err(NodeError::Stopping.into()),
        };
        if let Err(status) = ended {
            let _ = sink.send(Err(status)).await;
        }
    });
    Ok(Box::pin(ReceiverStream::new(pages)))
}

/// The state of one tail.
#[derive(Clone, Copy)]
struct Tail<'t> {
    node: &'t Node,
    request: &'t TailRequest,
    /// Another node is relaying this stream, so it must not be forwarded again.
    was_forwarded: bool,
    /// Allows one shard to be read at a time, so that the stream's memory does not grow with the number of shards.
    reading: &'t Mutex<()>,
    sink: &'t Sink,
}

impl Tail<'_> {
    /// Follows all shards until they are complete, or one of them fails.
    async fn follow_all(self, mut stretches: Vec<TailRange>) -> Result<(), Status> {
        let mut following = FuturesUnordered::new();
        loop {
            for stretch in stretches {
                following.push(Box::pin(self.follow(stretch)));
            }
            match following.try_next().await? {
                Some(successors) => stretches = successors,
                None => return Ok(()),
            }
        }
    }

    /// Streams the requested events of one shard as they are applied. Returns what remains after a split or a move.
    async fn follow(self, wanted: TailRange) -> Result<Vec<TailRange>, Status> {
        let TailRange { shard, range, mut after, through } = wanted;
        if after >= through {
            return Ok(Vec::new());
        }
        if !self.node.local().has_local_replica(shard) {
            self.pass_on(wanted).await?;
            return Ok(Vec::new());
        }
        let mut last = self.node.reads().watch_last_seq(shard).await?;
        let mut reported_at = Instant::now();
        while after < through {
            let is_behind = *last.borrow_and_update() > after;
            if is_behind || self.node.local().range(shard) != Some(range) {
                let guard = self.reading.lock().await;
                let view = self.node.reads().stale_view(shard)?;
                if view.range() != range {
                    drop(guard);
                    return self.announce_parts(TailRange { after, ..wanted }, view.range()).await;
                }
                // After a repair, the replica may temporarily be behind the subscriber's position.
                let until = Seq(view.state().last_seq).min(through).max(after);
                let from = after;
                let filter = EventFilter { seqs: 0..=until.0, ..event_filter(self.request) };
                let to = self.sink.clone();
                let sent = blocking(move || send(&view, from, &filter, &to));
                if !sent.await?? {
                    break;
                }
                after = until;

                // A subscriber whose filter matches nothing must not have to read all of that again when it resumes.
                if !self.request.event_types.is_empty() && reported_at.elapsed() >= HEARTBEAT_INTERVAL {
                    reported_at = Instant::now();
                    let _ = self.sink.send(Ok(start_positions(&[TailRange { after, ..wanted }]))).await;
                }
            }
            if after < through && last.changed().await.is_err() {
                // The shard has left this node or joined another group.
                return Ok(vec![TailRange { after, ..wanted }]);
            }
        }
        Ok(Vec::new())
    }

    /// Relays the requested events of a shard from a node that has a replica.
    async fn pass_on(self, wanted: TailRange) -> Result<(), Status> {
        let mut relay = Relay::open(self.node, self.request, wanted, self.was_forwarded).await?;
        while let Some(page) = relay.next_page().await? {
            if self.sink.send(Ok(page)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the parts after a split: the parent, which now owns only `range`, and the shards that own the rest.
    async fn announce_parts(self, parent: TailRange, range: TokenRange) -> Result<Vec<TailRange>, Status> {
        let others = TokenRange { start: range.end, end: parent.range.end };
        let others = self.node.reads().shards_in(&self.request.game, others).await?;
        let mut parts: Vec<_> = others.into_iter().map(|(shard, range)| TailRange { shard, range, ..parent }).collect();
        let _ = self.sink.send(Ok(start_positions(&parts))).await;
        parts.push(TailRange { range, ..parent });
        Ok(parts)
    }
}

/// The events of one shard, and of its later children, from a node that has a replica.
pub(super) struct Relay {
    shard: ShardId,
    pages: Streaming<ScanResponse>,
}

impl Relay {
    pub(super) async fn open(
        node: &Node,
        request: &TailRequest,
        wanted: TailRange,
        was_forwarded: bool,
    ) -> Result<Self, Status> {
        let TailRange { shard, range, after, through } = wanted;
        let peer = relay_peer(node, shard, was_forwarded)?;
        let at = |seq: Seq| vec![ShardPosition { shard: shard.0, seq: seq.0 }];
        let mut after = at(after);
        if request.player_ids.is_empty() {
            // The peer would also stream the shard's earlier children, which the caller follows separately. It has
            // nothing to send for a shard that starts at the end.
            let routed = node.dispatcher().game(&request.game).await?;
            let others = routed.shards.iter().filter(|(_, other)| !range.contains(Token(other.start)));
            after.extend(others.map(|(other, _)| ShardPosition { shard: other.0, seq: ENDLESS.0 }));
        }
        let request = TailRequest {
            game: request.game.clone(),
            after,
            through: at(through),
            player_ids: players_in(&request.player_ids, range),
            event_types: request.event_types.clone(),
            ..Default::default()
        };
        let opened = data_client(&peer)?.tail(peer.request(request)).await;
        Ok(Self { shard, pages: opened.map_err(|_| lost_relay(shard, None))?.into_inner() })
    }

    pub(super) async fn next_page(&mut self) -> Result<Option<ScanResponse>, Status> {
        let shard = self.shard;
        while let Some(mut page) = self.pages.message().await.map_err(|_| lost_relay(shard, None))? {
            page.positions.retain(|position| position.seq != ENDLESS.0);
            if !page.events.is_empty() || !page.positions.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}

/// Sends the events above `after` that pass `filter`. Returns false if the client has disconnected.
fn send(view: &View, after: Seq, filter: &EventFilter, sink: &Sink) -> Result<bool, NodeError> {
    let mut pager = Pager::new(sink, 0);
    let (columns, no_cursor) = (Column::event(None), |_| Vec::new());
    let view = &view.attributed(Attribution::AsSent);
    let wanted = scan_shard(&mut pager, view, Some(after), filter, &columns, Direction::Forward, no_cursor)?;
    Ok(wanted && (pager.page.is_empty() || pager.flush(Vec::new())))
}
