//! Runs the workers that propose commands to the shards that this node leads.
//!
//! A worker implements one [visit](ShardWorker::visit). The driver decides when to visit, limits the time and the
//! concurrency, stops the worker, backs off after failures and reports them.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use galoo_proto::{
    ShardId,
    command::{Outcome, outcome},
};
use galoo_storage::view::View;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{debug, warn};

use crate::{NodeError, ObjectKind, runtime::components};

components!(local: LocalNode, reads: Reads, maintenance: Maintenance);

/// Maximum number of shards that one worker visits concurrently.
const CONCURRENT_SHARDS_MAX: usize = 4;
/// The time after which a visit is abandoned and repeated, so that one shard does not hold up the others.
const VISIT_TIME_MAX: Duration = Duration::from_secs(60);
/// The longest delay after a failure. The first is the worker's round, and each further failure doubles it.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The number of consecutive failures from which the node's status lists the work.
const FAILURES_REPORTED_MIN: u32 = 3;
/// Maximum number of entries in the status.
const REPORTED_MAX: usize = 20;
/// Interval at which the state of shards that have left this node is dropped.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// When a shard needs its next visit, unless it changes earlier.
pub(crate) enum NextVisit {
    /// Without a pause.
    Now,
    NextRound,
    After(Duration),
    /// Only after a change of the shard, of its leader or of its game's definitions.
    AfterChange,
}

/// Background work that a shard's leader performs.
pub(crate) trait ShardWorker: Send + Sync + 'static {
    /// Names the work in the log, the metrics and the status.
    const NAME: &'static str;
    /// The minimum interval between visits of a shard, unless a visit returns [`NextVisit::Now`].
    const ROUND: Duration;
    /// The worker's memory of one shard. It is lost with the leadership, so it may only save work.
    type State: Default + Send;

    /// Performs the work that is due. The view may be outdated, and the future may be dropped at any `await`.
    fn visit(&self, view: View, state: &mut Self::State) -> impl Future<Output = Result<NextVisit, NodeError>> + Send;
}

/// Returns whether a step of maintenance had an effect. It has none if its view was outdated, if it waits for a locked
/// player, or if the shard is frozen for a merge.
pub(crate) fn has_changed(outcome: &Outcome) -> bool {
    matches!(outcome.result, Some(outcome::Result::Done(done)) if done.changed)
}

/// The workers and shards whose visits keep failing.
#[derive(Default)]
pub(crate) struct FailingWork(Mutex<BTreeSet<(&'static str, ShardId)>>);

impl FailingWork {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<(&'static str, ShardId)>> {
        self.0.lock().expect("failing work lock poisoned")
    }

    /// Describes each entry for the status. The causes may quote user data, so only the log has them.
    pub(crate) fn describe(&self) -> Vec<String> {
        let describe = |(name, shard): &(&str, ShardId)| {
            format!("the background work {name} keeps failing for {shard}; the node's log has the cause")
        };
        self.lock().iter().take(REPORTED_MAX).map(describe).collect()
    }
}

/// The driver's record of a shard that this node leads.
#[derive(Default)]
struct LedShard<S> {
    state: S,
    /// The number of failures since the last success, and the end of the delay after the last one.
    failures: Option<(u32, Instant)>,
}

impl<S> LedShard<S> {
    /// Updates the failures with the result of a visit, and returns the time of the next one.
    fn record<W: ShardWorker>(
        &mut self,
        failing: &FailingWork,
        shard: ShardId,
        result: Result<NextVisit, NodeError>,
    ) -> NextVisit {
        let failure = match result {
            Ok(next) => {
                if self.failures.take().is_some() {
                    failing.lock().remove(&(W::NAME, shard));
                }
                return next;
            }
            Err(failure) => failure,
        };
        // An outage, a full disk and a shutdown are reported elsewhere, and a dropped game has no work left.
        if failure.is_retryable()
            || matches!(
                failure,
                NodeError::ResourceExhausted(_) | NodeError::Stopping | NodeError::NotFound(ObjectKind::Game, _)
            )
        {
            debug!(worker = W::NAME, %shard, %failure, "background work was interrupted; retrying");
            return NextVisit::NextRound;
        }

        warn!(worker = W::NAME, %shard, %failure, "background work failed; retrying");
        metrics::counter!("galoo_worker_failures_total", "worker" => W::NAME).increment(1);
        let earlier = self.failures.map_or(0, |(count, _)| count);
        let delay = W::ROUND.saturating_mul(2_u32.saturating_pow(earlier)).min(BACKOFF_MAX);
        self.failures = Some((earlier + 1, Instant::now() + delay));
        if earlier + 1 >= FAILURES_REPORTED_MIN {
            failing.lock().insert((W::NAME, shard));
        }
        NextVisit::After(delay)
    }
}

/// Runs a worker until `stopped` becomes true.
pub(crate) async fn run<W: ShardWorker>(node: Arc<Components>, worker: Arc<W>, mut stopped: watch::Receiver<bool>) {
    metrics::counter!("galoo_worker_failures_total", "worker" => W::NAME).increment(0);
    tokio::select! {
        () = run_rounds(&node, worker.as_ref()) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn run_rounds<W: ShardWorker>(node: &Components, worker: &W) {
    let failing = &node.maintenance.failing_work;
    let mut scheduler = node.local.new_scheduler(W::ROUND);
    let mut shards: HashMap<ShardId, LedShard<W::State>> = HashMap::new();
    let mut pruned_at = Instant::now();
    loop {
        let mut visits = Vec::new();
        for (shard, _) in node.local.take_due_shards(&mut scheduler) {
            let led = shards.remove(&shard);
            if node.local.leads(shard) {
                visits.push(visit(node, worker, shard, led.unwrap_or_default()));
            } else {
                // A leader change counts as a change of the shard.
                failing.lock().remove(&(W::NAME, shard));
                scheduler.postpone_until_change(shard, Instant::now());
            }
        }

        let mut pause = W::ROUND;
        let mut visited = stream::iter(visits).buffer_unordered(CONCURRENT_SHARDS_MAX);
        while let Some((shard, led, next)) = visited.next().await {
            shards.insert(shard, led);
            match next {
                NextVisit::Now => {
                    pause = Duration::ZERO;
                    scheduler.reschedule_now(shard, Instant::now());
                }
                NextVisit::NextRound => scheduler.reschedule_now(shard, Instant::now()),
                NextVisit::After(delay) => scheduler.reschedule_after(shard, Instant::now(), delay),
                NextVisit::AfterChange => scheduler.postpone_until_change(shard, Instant::now()),
            }
        }

        if pruned_at.elapsed() >= PRUNE_INTERVAL {
            pruned_at = Instant::now();
            shards.retain(|shard, _| node.local.keyspace(*shard).is_some());
            failing.lock().retain(|(name, shard)| *name != W::NAME || shards.contains_key(shard));
        }
        sleep(pause).await;
    }
}

async fn visit<W: ShardWorker>(
    node: &Components,
    worker: &W,
    shard: ShardId,
    mut led: LedShard<W::State>,
) -> (ShardId, LedShard<W::State>, NextVisit) {
    // A busy shard is due in every round, which must not shorten the delay after a failure.
    if let Some(delay) = led.failures.and_then(|(_, until)| until.checked_duration_since(Instant::now())) {
        return (shard, led, NextVisit::After(delay));
    }
    let result = match node.reads.stale_view(shard) {
        Ok(view) => {
            timeout(VISIT_TIME_MAX, worker.visit(view, &mut led.state)).await.unwrap_or(Ok(NextVisit::NextRound))
        }
        // The replica has applied nothing yet, or has just left.
        Err(failure) if failure.is_transient() || matches!(failure, NodeError::NotLocal { .. }) => {
            Ok(NextVisit::AfterChange)
        }
        Err(failure) => Err(failure),
    };
    let next = led.record::<W>(&node.maintenance.failing_work, shard, result);
    (shard, led, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Idle;

    impl ShardWorker for Idle {
        const NAME: &'static str = "idle";
        const ROUND: Duration = Duration::from_secs(1);
        type State = ();

        async fn visit(&self, _: View, (): &mut ()) -> Result<NextVisit, NodeError> {
            Ok(NextVisit::AfterChange)
        }
    }

    #[test]
    fn repeated_failures_are_delayed_and_reported_until_a_success() {
        let failing = FailingWork::default();
        let shard = ShardId(7);
        let mut led = LedShard::<()>::default();
        let mut record = |result| {
            let next = led.record::<Idle>(&failing, shard, result);
            (if let NextVisit::After(delay) = next { delay.as_secs() } else { 0 }, failing.describe().len())
        };

        assert_eq!(record(Err(NodeError::OutcomeUnknown { shard })), (0, 0));
        let found: Vec<_> = (0..40).map(|_| record(Err(NodeError::Internal("secret".to_owned())))).collect();
        assert_eq!((&found[..4], found[39]), ([(1, 0), (2, 0), (4, 1), (8, 1)].as_slice(), (30, 1)));
        assert_eq!(failing.describe(), ["the background work idle keeps failing for s7; the node's log has the cause"]);
        assert_eq!(record(Ok(NextVisit::AfterChange)), (0, 0));
    }
}
