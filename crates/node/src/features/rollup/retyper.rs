//! The retyper: starts the rollup rebuilds that changes of property types require ([`crate::Catalog::retype_rollups`]).
//!
//! Every replica watches its own property catalog and rollup definitions, and checks the game when they change, so idle
//! shards are not woken. Reads are correct without this task, but slow, and only while the events are retained.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{ClusterVersion, ShardId};
use galoo_storage::{rollup::Definition, view::View};
use tokio::sync::watch;
use tracing::warn;

use crate::{NodeError, runtime::components};

components!(local: LocalNode, reads: Reads, catalog: Catalog);

/// Interval between checks of a shard, and between attempts to start a rebuild.
const ROUND: Duration = Duration::from_secs(1);

/// The inputs of a check: the cluster version, the shard's property revision and the ids of its rollups.
type Inputs = (ClusterVersion, u64, Vec<u64>);

/// Returns a shard's inputs, or `None` if they equal `checked` or no rollup reads a property.
fn changed(version: ClusterVersion, view: &View, checked: Option<&Inputs>) -> Option<Inputs> {
    // The materializer reports shards that cannot be read.
    let rollups = view.rollups().ok()?;
    let inputs = (version, view.state().properties_revision, rollups.iter().map(|rollup| rollup.id).collect());
    let mut definitions = rollups.iter().filter_map(|rollup| Definition::parse(rollup).ok());
    (checked != Some(&inputs) && definitions.any(|definition| definition.properties().next().is_some()))
        .then_some(inputs)
}

/// Runs the retyper until `stopped` becomes true.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    let mut scheduler = node.local.new_scheduler(ROUND);
    let mut checked: HashMap<ShardId, Inputs> = HashMap::new();
    let mut version = node.local.cluster_version();
    loop {
        tokio::select! {
            () = tokio::time::sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        if version != node.local.cluster_version() {
            version = node.local.cluster_version();
            checked.keys().for_each(|shard| scheduler.reschedule_now(*shard, Instant::now()));
        }
        let mut due: BTreeMap<u64, Vec<(ShardId, Inputs)>> = BTreeMap::new();
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            let Ok(view) = node.reads.stale_view(shard) else { continue };
            match changed(version, &view, checked.get(&shard)) {
                Some(inputs) => {
                    scheduler.reschedule_now(shard, Instant::now());
                    due.entry(view.state().game).or_default().push((shard, inputs));
                }
                None => scheduler.postpone_until_change(shard, Instant::now()),
            }
        }
        for (game, shards) in due {
            let Some(game) = node.catalog.games().into_iter().find(|record| record.id == game) else { continue };
            let outcome = tokio::select! {
                outcome = node.catalog.retype_rollups(&game.name) => outcome,
                _ = stopped.wait_for(|stopped| *stopped) => return,
            };
            checked.retain(|shard, _| node.local.range(*shard).is_some());
            match outcome {
                Ok(true) => checked.extend(shards),
                // Another node was first, or the game has too many rollups. Either ends with a change of the rollups.
                Err(failure @ NodeError::InvalidState(_)) => {
                    warn!(game = %game.name, %failure, "rollup rebuild after a type change was refused");
                    checked.extend(shards);
                }
                Err(failure) if !failure.is_transient() => {
                    warn!(game = %game.name, %failure, "rollup rebuild after a type change failed; retrying");
                }
                _ => {}
            }
        }
    }
}
