//! The scrubber of derived data: compares this node's rollups, indexes and leaderboards with their sources once a day
//! ([`galoo_storage::scrub`]).
//!
//! A rollup that differs is rebuilt from its events, on all replicas. Whatever cannot be repaired is listed in the
//! status, until the next pass finds it right or it is dropped.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use galoo_cluster::meta::MetaState;
use galoo_proto::{ClusterVersion, GameId, RollupId, ShardId};
use galoo_storage::{
    rollup::maintain::undone,
    scrub::{Derived, Difference, Scrub, rebuild_drops_forgotten},
    view::View,
};
use tokio::{sync::watch, time::sleep};
use tracing::{debug, error, warn};

use super::scrubber::{PASS_INTERVAL, START_DELAY};
use crate::{
    Consumer, Node, NodeError, blocking,
    runtime::{components, throttle},
};

components!(local: LocalNode, reads: Reads, catalog: Catalog, maintenance: Maintenance);

/// The pause after a step as a multiple of its duration, which keeps the scrubber at about 1% of a core.
pub const SCRUB_PAUSE_FACTOR: u32 = 100;
/// The interval before the next pass if a repair had to wait.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// The maximum number of findings in the status.
const REPORTED_MAX: usize = 10;

/// The descriptions of the derived data that is wrong, or may be, and has not been repaired.
type Found = BTreeMap<(GameId, Derived), String>;

/// What the last passes have found.
#[derive(Default)]
pub(crate) struct Findings(Mutex<Found>);

impl Findings {
    fn lock(&self) -> MutexGuard<'_, Found> {
        self.0.lock().expect("scrub findings lock poisoned")
    }

    /// Describes the findings whose data still exists.
    pub(crate) fn describe(&self, meta: &MetaState) -> Vec<String> {
        let exists = |game: GameId, derived: Derived| match derived {
            Derived::Rollup(id) => meta.rollups(game).any(|rollup| rollup.id == id.0),
            Derived::Index(id) => {
                let declared = meta.game_with_id(game).and_then(|record| record.indexes.as_ref());
                declared.is_some_and(|declared| declared.indexes.iter().any(|index| index.id == id))
            }
            Derived::Leaderboard(id) => {
                meta.leaderboards(game).is_some_and(|declared| declared.leaderboards.iter().any(|board| board.id == id))
            }
        };
        let found = self.lock();
        let current = found.iter().filter(|((game, derived), _)| exists(*game, *derived));
        current.map(|(_, description)| description.clone()).take(REPORTED_MAX).collect()
    }
}

/// What a pass does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubMode {
    /// It only compares.
    Verify,
    /// It also repairs, and lists the rest in the status.
    Repair,
}

/// One pass over the node's replicas.
struct Pass<'p> {
    node: &'p Components,
    mode: ScrubMode,
    /// Set for the background task, which pauses after each step and ends with the node.
    stopped: Option<&'p watch::Receiver<bool>>,
    found: Found,
    has_failed: bool,
}

/// Scrubs until `stopped` becomes true. Returns at once if scrubbing is disabled.
pub(crate) async fn run(node: Arc<Components>, mut stopped: watch::Receiver<bool>) {
    if node.local.config().scrub_bytes_per_second == 0 {
        return;
    }
    let stopping = stopped.clone();
    let passes = async {
        sleep(START_DELAY).await;
        loop {
            let began = Instant::now();
            let version = node.local.cluster_version();
            let has_failed = Pass::new(&node, ScrubMode::Repair, Some(&stopping)).run().await.has_failed;
            debug!(took = ?began.elapsed(), has_failed, "scrub pass of derived data completed");

            // A higher version may allow further repairs.
            let pause = if has_failed { RETRY_INTERVAL } else { PASS_INTERVAL.saturating_sub(began.elapsed()) };
            let mut meta = node.local.meta_watch().clone();
            let _raised = tokio::time::timeout(pause, async {
                meta.wait_for(|meta| meta.cluster_version() > version).await.is_ok()
            })
            .await;
        }
    };
    tokio::select! {
        () = passes => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

impl Node {
    /// Runs one pass without pauses. Returns the differences that it has not repaired, or `None` if there are none but
    /// it could not compare everything.
    pub async fn scrub_derived(&self, mode: ScrubMode) -> Option<Vec<String>> {
        let node = Components::of(self);
        let pass = Pass::new(&node, mode, None).run().await;
        (!pass.has_failed || !pass.found.is_empty()).then(|| pass.found.into_values().collect())
    }
}

impl<'p> Pass<'p> {
    fn new(node: &'p Components, mode: ScrubMode, stopped: Option<&'p watch::Receiver<bool>>) -> Self {
        Self { node, mode, stopped, found: Found::new(), has_failed: false }
    }

    async fn run(mut self) -> Self {
        // This finds most damage at once, so it precedes the slow comparison of any shard.
        let shards = self.node.local.open_shards();
        if self.mode == ScrubMode::Repair {
            for (shard, _) in &shards {
                let checked = self.check_undone_imports(*shard).await;
                self.note_failure(*shard, checked);
            }
        }
        for (shard, _) in shards {
            let compared = self.compare(shard).await;
            self.note_failure(shard, compared);
        }
        if self.mode == ScrubMode::Repair {
            let mut findings = self.node.maintenance.derived.lock();
            findings.retain(|_, _| self.has_failed);
            findings.extend(self.found.clone());
        }
        self
    }

    fn note_failure(&mut self, shard: ShardId, result: Result<(), NodeError>) {
        // A shard may leave the node, or its game may be dropped.
        if let Err(failure) = result
            && self.node.local.keyspace(shard).is_some()
        {
            debug!(%shard, %failure, "derived data could not be scrubbed");
            self.has_failed = true;
        }
    }

    /// Returns a view of a local shard with the name of its game, unless that is hidden or gone.
    fn open(&self, shard: ShardId) -> Result<Option<(View, String)>, NodeError> {
        let view = self.node.reads.stale_view(shard)?;
        let game = self.node.local.meta().game_with_id(GameId(view.state().game)).map(|record| record.name.clone());
        Ok(game.map(|game| (view, game)))
    }

    async fn check_undone_imports(&mut self, shard: ShardId) -> Result<(), NodeError> {
        let Some((view, game)) = self.open(shard)? else { return Ok(()) };
        let id = GameId(view.state().game);
        for suspect in blocking(move || undone::suspects(&view)).await?? {
            let keeps = !suspect.is_replaced && self.keeps_forgotten(&game, suspect.id).await?;
            // Below version 5, the new version would be a suspect again.
            if !suspect.is_replaced && !keeps && self.node.local.cluster_version() >= ClusterVersion::V5 {
                self.rebuild(&game, suspect.id).await;
            }
            if keeps || suspect.is_beyond_repair {
                let description = format!(
                    "rollup {:?} of game {game:?} may still count an undone import, in buckets that cannot be rebuilt",
                    suspect.name
                );
                self.report(id, Derived::Rollup(suspect.id), description);
            }
        }
        Ok(())
    }

    /// Compares a shard. The replicas of a game's first shard also compare what spans several shards.
    async fn compare(&mut self, shard: ShardId) -> Result<(), NodeError> {
        let Some((view, game)) = self.open(shard)? else { return Ok(()) };
        let id = GameId(view.state().game);
        let is_first = view.range().start == 0;
        let scrub = blocking(move || Scrub::of_shard(&view)).await??;
        let reads = self.node.reads.clone();
        self.take_steps((&game, id), scrub, || async { Ok(vec![reads.stale_view(shard)?]) }).await?;

        let meta = self.node.local.meta();
        if is_first && meta.rollups(id).next().is_some() && meta.shards().filter(|shard| shard.game == id.0).count() > 1
        {
            let views = reads.game_views(&game).await?;
            let scrub = blocking(move || Scrub::of_game(&views)).await??;
            self.take_steps((&game, id), scrub, || reads.game_views(&game)).await?;
        }
        Ok(())
    }

    async fn take_steps<F: Future<Output = Result<Vec<View>, NodeError>>>(
        &mut self,
        (game, id): (&str, GameId),
        mut scrub: Scrub,
        open: impl Fn() -> F,
    ) -> Result<(), NodeError> {
        let budget = self.node.local.memory_budget();
        while !scrub.is_done() {
            // The stored cells and the folded ones share the memory.
            let bytes = budget.task_bytes();
            let memory = budget.reserve_background(Consumer::Fold, bytes).await;
            let began = Instant::now();
            let mut views = open().await?;
            if let Some(stopped) = self.stopped {
                views = views.into_iter().map(|view| view.with_cancel_check(throttle::until(stopped))).collect();
            }
            let stepped;
            (stepped, scrub) = blocking(move || (scrub.step(&views, bytes / 2), scrub)).await?;
            drop(memory);
            let took = began.elapsed();

            match stepped {
                Ok(Some(difference)) => self.repair(game, id, difference).await?,
                // One bucket may be too large to compare, which no retry changes.
                Ok(None) | Err(galoo_storage::Error::TooManyCells { .. }) => {}
                Err(failure) => {
                    debug!(game, %failure, "a step of the scrub of derived data failed");
                    self.has_failed = true;
                }
            }
            if self.stopped.is_some() {
                sleep(took * SCRUB_PAUSE_FACTOR).await;
            }
        }
        Ok(())
    }

    async fn repair(&mut self, game: &str, id: GameId, difference: Difference) -> Result<(), NodeError> {
        let Difference { derived, description } = difference;
        if self.mode == ScrubMode::Repair {
            metrics::counter!("galoo_derived_differences_total").increment(1);
            error!(game, description, "derived data differs from its source");
            if let Derived::Rollup(rollup) = derived
                && !self.keeps_forgotten(game, rollup).await?
                && self.rebuild(game, rollup).await
            {
                return Ok(());
            }
        }
        self.report(id, derived, format!("in game {game:?}, {description}"));
        Ok(())
    }

    /// Returns whether a rollup keeps forgotten players in any shard, because a rebuild covers all of them.
    async fn keeps_forgotten(&self, game: &str, rollup: RollupId) -> Result<bool, NodeError> {
        let views = self.node.reads.game_views(game).await?;
        Ok(blocking(move || rebuild_drops_forgotten(&views, rollup)).await??)
    }

    /// Returns whether the rebuild has started.
    async fn rebuild(&mut self, game: &str, rollup: RollupId) -> bool {
        let rebuilt = self.node.catalog.rebuild_rollup(game, rollup).await;
        if let Err(failure) = &rebuilt {
            warn!(game, rollup = rollup.0, %failure, "rollup rebuild failed; retrying");
            self.has_failed = true;
        }
        rebuilt.is_ok()
    }

    fn report(&mut self, game: GameId, derived: Derived, description: String) {
        // A pass can take a day, so the status does not wait for its end.
        if self.mode == ScrubMode::Repair {
            self.node.maintenance.derived.lock().insert((game, derived), description.clone());
        }
        self.found.insert((game, derived), description);
    }
}
