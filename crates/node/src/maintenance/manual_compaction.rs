//! Manual compaction: converts all events stored at the time of the request into as few segments as possible,
//! and rewrites the state without its dead rows.
//!
//! A request covers only this node's replicas of one game. This module tracks it; the compactor and the merger do the
//! work.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use futures::future::join_all;
use galoo_proto::{Seq, ShardId, admin::CompactResponse};
use galoo_storage::view::Source;
use tokio::time::timeout;
use tracing::warn;

use crate::{Maintenance, NodeError, node::DEADLINE};

/// The manual compactions that are running, or have failed, on this node.
#[derive(Debug, Default)]
pub struct ManualCompactions(Mutex<BTreeMap<ShardId, State>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Compacting up to and including this sequence number.
    Through(Seq),
    /// The last requested compaction failed.
    Failed,
}

impl ManualCompactions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardId, State>> {
        self.0.lock().expect("manual compaction lock poisoned")
    }

    /// Requests compaction of a shard up to and including `through`.
    pub fn begin(&self, shard: ShardId, through: Seq) {
        self.lock().insert(shard, State::Through(through));
    }

    /// Returns the sequence number up to which the shard must be compacted, if a request is pending.
    pub fn through(&self, shard: ShardId) -> Option<Seq> {
        match self.lock().get(&shard) {
            Some(State::Through(through)) => Some(*through),
            Some(State::Failed) | None => None,
        }
    }

    /// Marks the shard as compacted up to `through`. A newer request stays pending.
    pub fn done(&self, shard: ShardId, through: Seq) {
        let mut shards = self.lock();
        if shards.get(&shard) == Some(&State::Through(through)) {
            shards.remove(&shard);
        }
    }

    /// Marks the shard's manual compaction as failed. Does nothing if none was requested.
    pub fn failed(&self, shard: ShardId) {
        self.lock().entry(shard).and_modify(|state| *state = State::Failed);
    }

    fn has_failed(&self, shard: ShardId) -> bool {
        self.lock().get(&shard) == Some(&State::Failed)
    }
}

impl Maintenance {
    /// Starts compacting this node's replicas of a game, with every write that was acknowledged before the call.
    ///
    /// A replica that does not catch up in time counts as failed, and does not keep the others from being compacted.
    pub async fn begin_manual_compaction(&self, game: &str) -> Result<(), NodeError> {
        let catch_up = |shard| async move {
            let barrier = timeout(DEADLINE, self.reads.dispatcher.wait_for_barrier(shard)).await;
            (!matches!(barrier, Ok(Ok(_)))).then_some(shard)
        };
        let lagging = join_all(self.reads.list_local_shards(game).await?.into_iter().map(catch_up)).await;
        let lagging: BTreeSet<_> = lagging.into_iter().flatten().collect();

        self.log_renewals.request();
        for view in self.reads.open_replica_views(game).await? {
            self.manual_compactions.begin(view.shard(), Seq(view.state().last_seq));
            if lagging.contains(&view.shard()) {
                warn!(shard = %view.shard(), "not compacting a replica that has no leader or is far behind");
                self.manual_compactions.failed(view.shard());
                continue;
            }
            self.purges.begin(&view);
            self.local.store().changes.notify_major_change(view.shard());
        }
        Ok(())
    }

    /// Returns the progress of a game's manual compaction on this node.
    pub async fn manual_compaction_progress(&self, game: &str) -> Result<CompactResponse, NodeError> {
        let mut response = CompactResponse::default();
        for view in self.reads.open_replica_views(game).await? {
            response.shards_failed += u64::from(self.manual_compactions.has_failed(view.shard()));
            response.shards_left += u64::from(self.manual_compactions.through(view.shard()).is_some());
            for source in view.sources()? {
                if let Source::Segment(segment) = source
                    && source.rows() > 0
                {
                    response.segments += 1;
                    response.segment_bytes += segment.file_bytes;
                }
            }
        }
        Ok(response)
    }

    /// Returns the pending manual compactions.
    pub fn manual_compactions(&self) -> &ManualCompactions {
        &self.manual_compactions
    }
}
