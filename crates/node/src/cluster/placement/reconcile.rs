//! Opens and destroys this node's replicas until they match the placement in the meta group's state.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use galoo_cluster::{
    META_GROUP,
    machine::Machine,
    meta::first_range,
    replicas::{self, ReplicaAction},
    router::Router,
};
use galoo_consensus::{
    GroupId,
    log_store::{GroupRecord, LogStore},
};
use galoo_proto::{GameId, Keyspace, ShardId, meta::ShardRecord};
use galoo_storage::shard::Shard;
use tracing::{error, info};

use super::location;
use crate::{Placement, cluster::replication::StateEvent, node::RETRY_DELAY};

/// Delay before a failed or incomplete reconciliation is retried.
const RECONCILE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum replicas that are opened concurrently.
const OPENING_MAX: usize = 256;

impl Placement {
    /// Reconciles this node's replicas after every change to the meta state.
    pub(crate) async fn follow_meta(self: Arc<Self>) {
        let mut meta = self.local.meta_watch().clone();
        let mut again = false;
        let mut is_current = false;
        // The meta state of which the background workers were last notified.
        let mut previous = self.local.meta_watch().borrow().clone();
        let placement = self.clone();
        let heard = async move {
            while placement.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::pin!(heard);
        loop {
            tokio::select! {
                changed = meta.changed() => if changed.is_err() { return },
                () = &mut heard, if !is_current => is_current = true,
                () = tokio::time::sleep(RECONCILE_RETRY_DELAY), if again => {}
            }
            self.local.transport().set_nodes(location::addrs(&meta.borrow_and_update()));
            let reconciled = self.reconcile(is_current).await;
            let state = self.local.meta_watch().borrow().clone();
            for game in state.games().filter(|game| !state.defines_as(&previous, game)) {
                state
                    .shards()
                    .filter(|shard| shard.game == game.id)
                    .for_each(|shard| self.local.store().changes.notify_major_change(ShardId(shard.id)));
            }
            previous = state;
            again = *reconciled.as_ref().unwrap_or(&true);
            if let Err(failure) = reconciled {
                error!(%failure, "replica reconciliation failed; retrying");
            }
        }
    }

    /// Opens, joins and destroys replicas to match the meta state; see [`replicas::todo`].
    ///
    /// Returns whether another pass is needed even if the meta state does not change.
    pub(crate) async fn reconcile(self: &Arc<Self>, is_current: bool) -> anyhow::Result<bool> {
        let state = self.local.meta_watch().borrow().clone();
        let records = self.local.log().groups()?.into_iter().collect();
        let todo =
            replicas::todo(&state, self.local.identity().node(), &records, self.local.engine().as_ref(), is_current)?;
        let is_pending = todo.iter().any(|(_, todo)| todo.needs_another_pass());
        let (mine, left): (Vec<_>, Vec<_>) = todo.into_iter().partition(|(_, todo)| todo.opens());
        let closed = mine.into_iter().filter(|(shard, _)| self.local.keyspace(*shard).is_none());
        let opening = closed.filter_map(|(shard, todo)| {
            let placement = self.clone();
            let shard = state.shard(shard)?.clone();
            // One task per replica, so that opening uses all cores.
            Some(async move { tokio::spawn(async move { placement.open_replica(&shard, todo).await }).await? })
        });
        // Run every open to completion even if another fails. One that is cancelled halfway would count as open.
        let opened: Vec<_> = stream::iter(opening).buffer_unordered(OPENING_MAX).collect().await;
        opened.into_iter().collect::<anyhow::Result<()>>()?;
        self.local.router_watch().send_replace(Arc::new(Router::new(&state)));
        for (shard, todo) in left {
            match todo {
                // A later pass destroys it.
                ReplicaAction::Destroy(_)
                    if self.backups.archive_needs_replica(GroupId(shard.0), !state.was_dropped(shard)) => {}
                ReplicaAction::Destroy(record) => {
                    self.destroy_replica(shard, &record, state.was_dropped(shard)).await?
                }
                ReplicaAction::ReportRemoved => self.report_replica_removed(state.shard(shard)).await?,
                ReplicaAction::Open(_) | ReplicaAction::Create(_) | ReplicaAction::Join | ReplicaAction::Wait => {}
            }
        }
        Ok(is_pending)
    }

    async fn open_replica(&self, shard: &ShardRecord, todo: ReplicaAction) -> anyhow::Result<()> {
        let id = ShardId(shard.id);
        let group = GroupId(shard.id);
        let (keyspace, record) = todo.into_opening(|| self.local.reserve_keyspaces());
        // A replica that waits for a snapshot receives its co-located shards in that snapshot.
        if record.as_ref().is_some_and(GroupRecord::has_state) {
            replicas::record_colocated(&self.local.meta_watch().borrow(), id, keyspace, self.local.engine().as_ref())?;
        }
        let engine = self.local.engine().clone();
        let files = self.local.files().clone();
        let range = first_range(shard);
        let machine = Shard::open(engine, files, keyspace, id, GameId(shard.game), range)?;
        if machine.has_joined() {
            // The shard has joined another group, whose primary shard opens it. This node's meta state lags.
            return Ok(());
        }
        match self.local.driver().open(group, record, Machine::Shard(Box::new(machine))).await {
            // It has joined since that check. Groups open concurrently, and the other one replays the merge.
            Err(failure) if matches!(failure.downcast_ref(), Some(galoo_consensus::Error::Destroyed(_))) => {
                return Ok(());
            }
            opened => opened?,
        }
        // Wait until the apply thread has opened the group's co-located shards.
        self.local.driver().with_machine(group, |_| ()).await;
        Ok(())
    }

    async fn destroy_replica(
        self: &Arc<Self>,
        shard: ShardId,
        record: &GroupRecord,
        was_dropped: bool,
    ) -> anyhow::Result<()> {
        let group = GroupId(shard.0);
        let mut keyspaces = BTreeSet::from([Keyspace(record.keyspace)]);
        keyspaces.extend(self.local.keyspace(shard));
        self.local.driver().destroy(group).await?;
        // Wait for the queued apply work, which may install a snapshot in another keyspace.
        self.local.driver().with_machine(group, |_| ()).await;
        keyspaces.extend(self.local.store().closed(group).map(|open| open.keyspace));
        info!(%shard, "replica destroyed");
        for keyspace in keyspaces {
            if was_dropped {
                self.transfers.remove_keyspace(keyspace);
            } else {
                // The shard has moved to other nodes, and reads of it may still be running here.
                let _ = self.local.store().moves.send(StateEvent::Left(keyspace));
            }
        }
        Ok(())
    }
}
