//! A [tail](super::tail) of chosen players. It follows only their shards, and is woken only for their events.

use std::sync::Arc;

use futures::{TryStreamExt, stream::FuturesUnordered};
use galoo_proto::{
    Seq, Token,
    data::{ScanResponse, ShardPosition, TailRequest},
    validate,
    value::StoredEvent,
};
use galoo_storage::{alias::Attribution, changes::PageLimits, scan::EventFilter, view::View};
use tokio::sync::{Mutex, watch};
use tonic::Status;

use super::{
    Pages,
    tail::{Relay, TailRange, event_filter, start_positions, stretches},
};
use crate::{
    Node, NodeError,
    subscriptions::{
        fanout::ShardLog,
        follower::{Follower, Location, needs_shard},
        limits::Outbox,
    },
};

/// Starts streaming the events of the request's players.
pub(super) async fn tail(
    node: Arc<Node>,
    request: TailRequest,
    was_forwarded: bool,
    stopping: watch::Receiver<bool>,
) -> Result<Pages, NodeError> {
    let stretches = player_stretches(&node, &request).await?;
    let (outbox, pages) = node.reads().admit_subscription(request.player_ids.len())?;
    let tail = PlayerTail { node, request, was_forwarded, outbox, reading: Mutex::new(()) };
    tokio::spawn(async move { tail.outbox.run(tail.follow_all(stretches), stopping).await });
    Ok(pages)
}

/// Returns the requested events in the shards of the request's players.
async fn player_stretches(node: &Node, request: &TailRequest) -> Result<Vec<TailRange>, NodeError> {
    let tokens: Vec<_> = request.player_ids.iter().map(|player| Token::of(player)).collect();
    let views = node.reads().open_views(&request.game, Some(&tokens), &Default::default()).await?.views;

    // A shard that the positions omit inherits its position from an ancestor, which needs the views of other shards.
    let mut own = request.clone();
    let mut needs_ancestors = false;
    for positions in [&mut own.after, &mut own.through] {
        let is_given = !positions.is_empty();
        positions.retain(|position| views.iter().any(|view| view.shard().0 == position.shard));
        let is_listed = |view: &View| positions.iter().any(|position| position.shard == view.shard().0);
        needs_ancestors |= is_given && !views.iter().all(is_listed);
    }
    if !needs_ancestors {
        return stretches(&own, &views);
    }
    let mut all = stretches(request, &node.reads().game_views(&request.game).await?)?;
    all.retain(|stretch| needs_shard(&request.player_ids, stretch.range));
    Ok(all)
}

/// Returns the first page of the events in `(after, through]`, and the sequence number up to which it is complete.
fn read_page(
    view: &View,
    filter: EventFilter,
    (after, through): (Seq, Seq),
    limits: PageLimits,
) -> galoo_storage::Result<(Vec<StoredEvent>, Seq)> {
    let filter = EventFilter { seqs: 0..=through.0, ..filter };
    let mut page = Vec::new();
    let mut bytes = 0;
    for stored in view.attributed(Attribution::AsSent).events_after(after, filter) {
        let stored = stored?;
        let seq = Seq(stored.seq);
        bytes += stored.event.as_ref().map_or(0, validate::event_bytes);
        page.push(stored);
        if limits.are_reached(page.len(), bytes) {
            return Ok((page, seq));
        }
    }
    Ok((page, through))
}

/// The state of one tail.
struct PlayerTail {
    node: Arc<Node>,
    request: TailRequest,
    was_forwarded: bool,
    outbox: Outbox<ScanResponse>,
    /// Allows one shard to be read at a time, so that memory does not grow with the number of shards.
    reading: Mutex<()>,
}

impl PlayerTail {
    async fn follow_all(&self, mut stretches: Vec<TailRange>) -> Result<(), Status> {
        let mut following = FuturesUnordered::new();
        self.outbox.send(start_positions(&stretches)).await?;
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

    /// Streams the requested events of one shard. Returns the shards that continue it after a split.
    async fn follow(&self, wanted: TailRange) -> Result<Vec<TailRange>, Status> {
        let TailRange { shard, range, through, after: Seq(mut after) } = wanted;
        let reads = self.node.reads();
        let mut follower = Follower::new(reads, ShardLog::Events, shard, range, &self.request.player_ids);
        let mut reported = after;
        let mut is_at_end = false;
        while after < through.0 {
            if is_at_end && !follower.wait(&mut after).await {
                let seq = after.min(through.0);
                if seq > reported {
                    reported = seq;
                    let positions = vec![ShardPosition { shard: shard.0, seq }];
                    self.outbox.send(ScanResponse { positions, ..ScanResponse::default() }).await?;
                }
                continue;
            }

            let guard = self.reading.lock().await;
            let limits = self.outbox.next_page_limits().await;
            let view = match follower.locate(&self.request.game, &mut after).await? {
                Location::Local(view) => view,
                Location::Split(shards) => {
                    let after = Seq(after.min(through.0));
                    let parts: Vec<_> =
                        shards.into_iter().map(|(shard, range)| TailRange { shard, range, after, through }).collect();
                    self.outbox.send(start_positions(&parts)).await?;
                    return Ok(parts);
                }
                Location::Remote => {
                    drop(guard);
                    Box::pin(self.relay(TailRange { after: Seq(after), ..wanted })).await?;
                    break;
                }
            };

            // After a repair, the replica may temporarily be behind the subscriber's position.
            let last_seq = view.state().last_seq;
            let until = last_seq.min(through.0).max(after);
            let filter = EventFilter { players: Some(follower.players().to_vec()), ..event_filter(&self.request) };
            let bounds = (Seq(after), Seq(until));
            let read = move || read_page(&view, filter, bounds, limits);
            let (events, reached) = reads.read_for_subscriber(until - after, read).await?;
            after = reached.0;
            is_at_end = after >= last_seq;
            if !events.is_empty() {
                self.outbox.send(ScanResponse { events, ..ScanResponse::default() }).await?;
            }
        }
        Ok(Vec::new())
    }

    async fn relay(&self, wanted: TailRange) -> Result<(), Status> {
        let mut relay = Relay::open(&self.node, &self.request, wanted, self.was_forwarded).await?;
        while let Some(page) = relay.next_page().await? {
            self.outbox.send(page).await?;
        }
        Ok(())
    }
}
