//! Checks a subscription to state changes, and finds its shards and its position in each.

use std::collections::{BTreeMap, BTreeSet};

use galoo_proto::{
    ShardId, Token, TokenRange,
    data::{WatchRequest, watch_request::Start},
};
use galoo_storage::{
    changes::{ChangeFilter, ChangeGap, ChangePosition},
    view::View,
};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::cursor::{Cursor, containing};
use crate::{Node, NodeError, blocking, subscriptions::follower::needs_shard};

/// A shard that a subscription follows, and its position there.
pub(super) struct Part {
    pub(super) shard: ShardId,
    pub(super) range: TokenRange,
    pub(super) position: ChangePosition,
}

/// The start of a subscription.
pub(super) struct Opening {
    /// See [`Cursor::origin`].
    pub(super) origin: u64,
    pub(super) parts: Vec<Part>,
    /// The last sequence number of each part at the time of the call.
    pub(super) ends: BTreeMap<TokenRange, u64>,
}

/// Returns the error for a position after which changes are missing.
pub(super) fn gap_error(gap: &ChangeGap) -> Status {
    Status::out_of_range(format!("the cursor is too old: {gap}; start again with a snapshot"))
}

pub(super) fn filter_of(players: &[String], families: &[String]) -> ChangeFilter {
    ChangeFilter { players: players.iter().cloned().collect(), families: families.iter().cloned().collect() }
}

fn parse_cursor(text: &str, origin: u64) -> Result<Option<Cursor>, Status> {
    match Cursor::parse(text) {
        _ if text.is_empty() => Ok(None),
        None => Err(Status::invalid_argument("the cursor is not from a subscription to state changes")),
        Some(cursor) if cursor.origin != origin => Err(Status::out_of_range(
            "the cursor belongs to another game, or to this one before a restore; start again with a snapshot",
        )),
        cursor => Ok(cursor),
    }
}

/// Opens a subscription. One that another node relays follows only the ranges of its cursor.
pub(super) async fn open(node: &Node, request: &WatchRequest, is_relayed: bool) -> Result<Opening, Status> {
    let history_id = node.dispatcher().game(&request.game).await?.record.history_id();
    let origin = xxh3_64_with_seed(node.identity().cluster_id.as_bytes(), history_id);
    let cursor = parse_cursor(&request.cursor, origin)?;
    let views = match &cursor {
        Some(cursor) if is_relayed => relayed_views(node, request, cursor).await?,
        _ if request.player_ids.is_empty() => node.reads().resolved_game_views(&request.game).await?,
        _ => {
            let tokens: Vec<_> = request.player_ids.iter().map(|player| Token::of(player)).collect();
            node.reads().resolved_views(&request.game, &tokens).await?
        }
    };

    let ends = views.iter().map(|view| (view.range(), view.change_log().last_seq)).collect();
    let filter = filter_of(&request.player_ids, &request.families);
    let start = request.start();
    let is_local = views.iter().all(|view| view.remote_location().is_none());
    let find_parts = move || -> Result<Vec<Part>, Status> {
        check_tracked(&views, &filter)?;
        views.iter().map(|view| part_of(view, &filter, cursor.as_ref(), start)).collect()
    };
    // A remote view blocks on the network.
    let parts = if is_local { find_parts() } else { blocking(find_parts).await? };
    Ok(Opening { origin, parts: parts?, ends })
}

/// Opens the shards within the ranges of `cursor` that the request needs.
async fn relayed_views(node: &Node, request: &WatchRequest, cursor: &Cursor) -> Result<Vec<View>, Status> {
    let mut ranges = Vec::new();
    for range in cursor.positions.keys() {
        let shards = node.reads().shards_in(&request.game, *range).await?;
        ranges.extend(shards.into_iter().map(|(_, range)| range));
    }
    ranges.retain(|range| needs_shard(&request.player_ids, *range));
    let tokens: Vec<_> = ranges.iter().map(|range| Token(range.start)).collect();
    let views = node.reads().resolved_views(&request.game, &tokens).await?;

    // If a shard has split in between, the views lack its child.
    if !views.iter().map(View::range).eq(ranges) {
        return Err(Status::unavailable("a shard is being split"));
    }
    Ok(views)
}

/// Fails if the subscription would wait for changes that no shard logs.
fn check_tracked(views: &[View], filter: &ChangeFilter) -> Result<(), NodeError> {
    const FIX: &str = "run ALTER FAMILY name TRACK CHANGES, or galoo family track";
    for view in views {
        let tracked: BTreeSet<String> = view.tracked_families(filter)?;
        if let Some(family) = filter.families.difference(&tracked).next() {
            return Err(NodeError::InvalidState(format!("family {family:?} is not tracked; {FIX}")));
        }
        if tracked.is_empty() {
            return Err(NodeError::InvalidState(format!("the game has no tracked family; {FIX}")));
        }
    }
    Ok(())
}

fn part_of(view: &View, filter: &ChangeFilter, cursor: Option<&Cursor>, start: Start) -> Result<Part, Status> {
    let last_seq = view.change_log().last_seq;
    let position = match (cursor, start) {
        (Some(cursor), _) => {
            // The view is linearizable, so no genuine cursor is ahead of it.
            let position = containing(&cursor.positions, view.range()).filter(|position| position.seq <= last_seq);
            let foreign = || Status::invalid_argument("the cursor belongs to a subscription with other players");
            position.cloned().ok_or_else(foreign)?
        }
        (None, Start::Now) => ChangePosition::after(last_seq),
        (None, Start::Snapshot) => ChangePosition::SNAPSHOT,
        (None, Start::Oldest) => view.oldest_change_position(filter).map_err(NodeError::from)?,
    };
    match view.change_gap(&position, last_seq, filter).map_err(NodeError::from)? {
        Some(gap) => Err(gap_error(&gap)),
        None => Ok(Part { shard: view.shard(), range: view.range(), position }),
    }
}
