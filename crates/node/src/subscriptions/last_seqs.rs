//! Follows the last sequence number of each shard of a game, wherever it is, so that a reader of new events or
//! changes opens only the shards that have any. An idle game causes no messages.
//!
//! The numbers come from any replica and may lag. They only tell a reader where to look.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    StreamExt, TryStreamExt,
    future::{select_all, try_join_all},
    stream::{self, BoxStream},
};
use galoo_proto::{
    NodeId, ShardId, Token, TokenRange,
    data::ShardPosition,
    peer::{LastSeqs, WatchLastSeqsRequest},
};
use galoo_storage::view::View;
use tokio::{sync::watch, task::JoinSet, time::sleep};
use tonic::Status;

use super::fanout::ShardLog;
use crate::{NodeError, Reads};

/// The shortest interval between two reports of a node.
const REPORT_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between two checks of the shard map and of the reporting nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The last sequence numbers of a game's shards. It ends when a shard splits or leaves the node that reports it, or
/// when that node fails.
pub struct LastSeqWatch {
    reads: Arc<Reads>,
    game: String,
    ranges: BTreeMap<u64, TokenRange>,
    has_remote_shards: bool,
    seqs: watch::Receiver<BTreeMap<u64, u64>>,
    _task: JoinSet<()>,
}

impl LastSeqWatch {
    /// Returns whether the watch has ended.
    pub fn has_ended(&self) -> bool {
        self.seqs.has_changed().is_err()
    }

    /// Waits until a shard has events after `position`. Returns false if the watch ends first.
    pub async fn wait_for_events(&mut self, position: &[ShardPosition]) -> bool {
        let is_ahead = |seqs: &BTreeMap<u64, u64>| position.iter().any(|at| seqs.get(&at.shard) > Some(&at.seq));
        self.seqs.wait_for(is_ahead).await.is_ok()
    }

    /// Returns the position after the latest known events.
    pub fn ends(&self) -> Vec<ShardPosition> {
        self.seqs.borrow().iter().map(|(&shard, &seq)| ShardPosition { shard, seq }).collect()
    }

    /// Opens views of only the shards in which `through` is ahead of `after`.
    ///
    /// Returns `None` if the caller should open all shards: because that needs no other node, or because the shards are
    /// not those of the positions any more.
    pub async fn views_between(
        &self,
        after: &[ShardPosition],
        through: &[ShardPosition],
    ) -> Result<Option<Vec<View>>, NodeError> {
        let by_shard = |position: &[ShardPosition]| BTreeMap::from_iter(position.iter().map(|at| (at.shard, at.seq)));
        let (after, through) = (by_shard(after), by_shard(through));
        let are_complete = after.keys().eq(self.ranges.keys()) && through.keys().eq(self.ranges.keys());
        if !self.has_remote_shards || !are_complete || self.has_ended() {
            return Ok(None);
        }
        let ahead = self.ranges.iter().filter(|(shard, _)| through[*shard] > after[*shard]);
        let tokens: Vec<_> = ahead.map(|(_, range)| Token(range.start)).collect();
        let views = self.reads.open_views(&self.game, Some(&tokens), &BTreeMap::new()).await?.views;

        // A reader that passed a split in the parent alone would skip the child's earlier events.
        let is_unchanged = |view: &View| self.ranges.get(&view.shard().0) == Some(&view.range());
        Ok(views.iter().all(is_unchanged).then_some(views))
    }
}

impl Reads {
    /// Starts following a log in the shards of `views`, which are all shards of `game`, on the nodes that served them.
    pub fn watch_last_seqs(self: &Arc<Self>, game: &str, views: &[View], log: ShardLog) -> LastSeqWatch {
        let mut by_node = BTreeMap::<Option<NodeId>, Vec<u64>>::new();
        for view in views {
            by_node.entry(view.remote_location().map(|location| location.node)).or_default().push(view.shard().0);
        }
        let has_remote_shards = by_node.keys().any(Option::is_some);
        let ranges: BTreeMap<_, _> = views.iter().map(|view| (view.shard().0, view.range())).collect();
        let (sender, seqs) = watch::channel(views.iter().map(|view| (view.shard().0, log.last_seq(view))).collect());

        let mut task = JoinSet::new();
        let reads = self.clone();
        let name = game.to_owned();
        let count = views.len();
        task.spawn(async move {
            let remote_nodes: Vec<_> = by_node.keys().flatten().copied().collect();
            let follow = by_node.into_iter().map(|(node, shards)| {
                let request = WatchLastSeqsRequest { shards, changes: log == ShardLog::Changes };
                Box::pin(reads.follow_node(node, request, &sender))
            });
            // A node that hangs does not end its reports.
            let is_valid = || {
                reads.local.router().game(&name).is_some_and(|game| game.shards.iter().count() == count)
                    && remote_nodes.iter().all(|node| reads.clock.is_reachable(*node))
            };
            let invalidated = async {
                while is_valid() {
                    sleep(CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                _ = select_all(follow) => {}
                () = invalidated => {}
            }
        });
        LastSeqWatch { reads: self.clone(), game: game.to_owned(), ranges, has_remote_shards, seqs, _task: task }
    }

    /// Copies a node's reports into `seqs` until they end. `None` is this node.
    async fn follow_node(
        self: &Arc<Self>,
        node: Option<NodeId>,
        request: WatchLastSeqsRequest,
        seqs: &watch::Sender<BTreeMap<u64, u64>>,
    ) -> Result<(), Status> {
        let mut reports = match node {
            None => self.report_last_seqs(request).await?,
            Some(node) => {
                let peer = self.local.transport().peer(node).ok_or_else(|| Status::unavailable("not a member"))?;
                peer.watch_last_seqs(request).await?.boxed()
            }
        };
        while let Some(report) = reports.try_next().await? {
            seqs.send_modify(|seqs| seqs.extend(report.seqs));
        }
        Ok(())
    }

    /// Reports the last sequence numbers of local shards, until one of them leaves this node.
    pub(crate) async fn report_last_seqs(
        self: &Arc<Self>,
        request: WatchLastSeqsRequest,
    ) -> Result<BoxStream<'static, Result<LastSeqs, Status>>, NodeError> {
        let watch = |shard: u64| async move {
            let mut watched = self.watch_last_seq(ShardId(shard)).await?;
            watched.mark_changed();
            Ok::<_, NodeError>((shard, watched, None))
        };
        let WatchLastSeqsRequest { shards, changes: is_of_changes } = request;
        let watches = try_join_all(shards.into_iter().map(watch)).await?;
        let reports = stream::unfold((self.clone(), watches), move |(reads, mut watches)| async move {
            let mut report = LastSeqs::default();
            while report.seqs.is_empty() {
                sleep(REPORT_INTERVAL).await;
                let changes: Vec<_> = watches.iter_mut().map(|(_, watched, _)| Box::pin(watched.changed())).collect();
                if changes.is_empty() {
                    return None;
                }
                let (changed, first, _) = select_all(changes).await;
                changed.ok()?;
                for (index, (shard, watched, reported)) in watches.iter_mut().enumerate() {
                    if index != first && !watched.has_changed().ok()? {
                        continue;
                    }
                    let mut seq = watched.borrow_and_update().0;
                    if is_of_changes {
                        seq = reads.stale_view(ShardId(*shard)).ok()?.change_log().last_seq;
                    }
                    report.seqs.extend((reported.replace(seq) != Some(seq)).then_some((*shard, seq)));
                }
            }
            Some((Ok(report), (reads, watches)))
        });
        Ok(reports.boxed())
    }
}
