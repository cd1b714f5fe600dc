//! The change stream of a game: its events as they are stored, in order of seq within each shard.
//!
//! Each shard is read for itself, from the replica here: what is applied is committed, so that nobody need be asked. Whoever has
//! read all of it waits until the apply thread tells of a later event. What comes of a shard that is elsewhere, or goes there, is passed on
//! from a node that has it. A subscriber that goes on from where it was, here or on another node, gets every event once (P6).
//!
//! When a shard is split, its players' events go on in both parts, each from where the shard was: the subscriber is told where the new one
//! begins, before anything of it comes.

use std::sync::Arc;

use futures::future::try_join_all;
use galoo_proto::{
    Seq, ShardId, TokenRange,
    data::{ScanResponse, ShardPosition, TailRequest},
};
use galoo_storage::{
    engine::Direction,
    scan::{Column, EventFilter},
    view::View,
};
use tokio::sync::{Mutex, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::{PAGES_AHEAD_MAX, Pager, Pages, Sink, scan_shard};
use crate::{Node, NodeError, replication::DriverError};

/// What is wanted of a shard: the events above `after`, up to `through`.
#[derive(Clone, Copy)]
struct TailRange {
    shard: ShardId,
    /// Of these players.
    range: TokenRange,
    after: Seq,
    through: Seq,
}

/// Through whatever comes.
const ENDLESS: Seq = Seq(u64::MAX);

/// Cuts what is asked for by shard.
fn stretches(request: &TailRequest, views: &[View]) -> Result<Vec<TailRange>, NodeError> {
    let all = request.after.iter().chain(&request.through);
    let mut unknown = all.filter(|position| !views.iter().any(|view| view.shard().0 == position.shard));
    if let Some(position) = unknown.next() {
        return Err(NodeError::Refused(format!("game {:?} has no shard {}", request.game, ShardId(position.shard))));
    }
    let wanted = |view: &View| {
        let named = |positions: &[ShardPosition]| named(positions, view, views);
        let (last, through) = (Seq(view.state().last_seq), named(&request.through));
        if through.is_none() && !request.through.is_empty() {
            return None;
        }
        let start = if request.from_start { Seq(0) } else { last };
        let end = if request.until_now { last } else { ENDLESS };
        let (after, through) = (named(&request.after).unwrap_or(start), through.unwrap_or(end).min(end));
        Some(TailRange { shard: view.shard(), range: view.range(), after, through })
    };
    Ok(views.iter().filter_map(wanted).collect())
}

/// Where a shard is among some positions; one that was split off since they were told is where its parent was.
fn named(positions: &[ShardPosition], view: &View, views: &[View]) -> Option<Seq> {
    if let Some(position) = positions.iter().find(|position| position.shard == view.shard().0) {
        return Some(Seq(position.seq));
    }
    let split = view.state().split.filter(|split| split.parent != 0)?;
    let parent = views.iter().find(|view| view.shard().0 == split.parent)?;
    // What has no end has none in any part.
    named(positions, parent, views).map(|seq| if seq == ENDLESS { seq } else { seq.min(Seq(split.parent_seq)) })
}

/// Begins to send a game's events, until all that is wanted is sent, nobody wants more, or the node stops.
pub(super) async fn tail(
    node: Arc<Node>,
    request: TailRequest,
    was_forwarded: bool,
    mut stopping: watch::Receiver<bool>,
) -> Result<Pages, NodeError> {
    let stretches = stretches(&request, &node.game_views(&request.game).await?)?;
    let (sink, pages) = mpsc::channel(PAGES_AHEAD_MAX);
    tokio::spawn(async move {
        let begin = |stretch: &TailRange| ShardPosition { shard: stretch.shard.0, seq: stretch.after.0 };
        let positions = stretches.iter().map(begin).collect();
        let _ = sink.send(Ok(ScanResponse { positions, ..Default::default() })).await;
        let reading = Mutex::new(());
        let tail = Tail { node: &node, game: &request.game, was_forwarded, reading: &reading, sink: &sink };
        let all = try_join_all(stretches.into_iter().map(|stretch| tail.follow(stretch)));
        let ended = tokio::select! {
            ended = all => ended.map(drop),
            () = sink.closed() => return,
            _ = stopping.wait_for(|stopping| *stopping) => Err(NodeError::Stopping),
        };
        if let Err(error) = ended {
            let _ = sink.send(Err(error.into())).await;
        }
    });
    Ok(Box::pin(ReceiverStream::new(pages)))
}

/// One tail of a game.
#[derive(Clone, Copy)]
struct Tail<'t> {
    node: &'t Node,
    game: &'t str,
    /// Another node passes on what it sends.
    was_forwarded: bool,
    /// Whoever holds it reads: what a tail has in memory does not grow with its shards.
    reading: &'t Mutex<()>,
    sink: &'t Sink,
}

impl Tail<'_> {
    /// Sends what is wanted of a shard as it comes.
    async fn follow(self, wanted: TailRange) -> Result<(), NodeError> {
        let TailRange { shard, range, mut after, through } = wanted;
        if !self.node.is_here(shard) {
            return self.pass_on(wanted).await;
        }
        let mut last = self.node.follow(shard).await?;
        while after < through {
            let is_behind = *last.borrow_and_update() > after;
            if is_behind || self.node.range(shard) != Some(range) {
                let one = self.reading.lock().await;
                let view = self.node.stale_view(shard)?;
                if view.range() != range {
                    drop(one);
                    return Box::pin(self.follow_parts(TailRange { after, ..wanted }, view.range())).await;
                }
                // A state that took the place of a damaged one may be older for a while.
                let until = Seq(view.state().last_seq).min(through).max(after);
                let (from, to) = (after, self.sink.clone());
                let sent = tokio::task::spawn_blocking(move || send(&view, from, until, &to));
                if !sent.await.map_err(|_| NodeError::Stopping)?? {
                    return Ok(());
                }
                after = until;
            }
            if after < through && last.changed().await.is_err() {
                // It has left this node, or is in another group.
                return Box::pin(self.follow(TailRange { after, ..wanted })).await;
            }
        }
        Ok(())
    }

    /// Sends what is wanted of a shard as it comes from a node that has it.
    async fn pass_on(self, TailRange { shard, after, through, .. }: TailRange) -> Result<(), NodeError> {
        let ended = |why| NodeError::Unavailable { shard, reason: DriverError::NotReady(why) };
        let peer = self.node.forward_target(shard)?.filter(|_| !self.was_forwarded);
        let peer = peer.ok_or_else(|| ended("it has left this node"))?;
        let at = |seq: Seq| vec![ShardPosition { shard: shard.0, seq: seq.0 }];
        let request =
            TailRequest { game: self.game.to_owned(), after: at(after), through: at(through), ..Default::default() };
        let lost = || ended("the connection to the node that streams its events was lost");
        let mut client = peer.data().map_err(|_| lost())?;
        let mut pages = client.tail(peer.request(request)).await.map_err(|_| lost())?.into_inner();
        while let Some(page) = pages.message().await.map_err(|_| lost())? {
            if self.sink.send(Ok(page)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Goes on with a shard that has the players of `range` alone now, and with those that have the others.
    async fn follow_parts(self, whole: TailRange, range: TokenRange) -> Result<(), NodeError> {
        let others = TokenRange { start: range.end, end: whole.range.end };
        let others = self.node.shards_in(self.game, others).await?;
        let of = |(shard, range)| TailRange { shard, range, ..whole };
        let parts: Vec<_> = std::iter::once((whole.shard, range)).chain(others).map(of).collect();
        let begin = |part: &TailRange| ShardPosition { shard: part.shard.0, seq: part.after.0 };
        let positions = parts.iter().skip(1).map(begin).collect();
        if self.sink.send(Ok(ScanResponse { positions, ..Default::default() })).await.is_err() {
            return Ok(());
        }
        try_join_all(parts.into_iter().map(|part| self.follow(part))).await.map(drop)
    }
}

/// Sends the events above `after`, up to `through`; returns false when nobody wants more.
fn send(view: &View, after: Seq, through: Seq, sink: &Sink) -> Result<bool, NodeError> {
    let filter = EventFilter { seqs: 0..=through.0, ..EventFilter::default() };
    let mut pager = Pager::new(sink, 0);
    let (columns, no_cursor) = (Column::event(None), |_| Vec::new());
    let wanted = scan_shard(&mut pager, view, Some(after), &filter, &columns, Direction::Forward, no_cursor)?;
    Ok(wanted && (pager.page.is_empty() || pager.flush(Vec::new())))
}
