//! Runs each pipe on the leader of the system shard that holds its checkpoint.
//!
//! The choice of node only avoids duplicate work. Correctness comes from the checkpoint, which fences all runs but the
//! latest, so a run may be cancelled at any point. A schedule would lose the outcome of its statement, though, so it
//! stays on its node until that has ended.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use galoo_node::{Node, unix_ms};
use galoo_proto::{
    Token,
    pipes::{Pipe, PipeKind, pipe::Definition, sink::Destination},
};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};
use tracing::{debug, warn};

use crate::{
    Host, alert, backoff,
    budget::Budget,
    checkpoint::{self, Checkpoint, run_key},
    cleanup,
    error::{PipeError, catch_panic},
    files::FileSink,
    manage, schedule,
    sink::{self, TopicSink},
    source,
    webhook::WebhookSink,
};

/// Interval at which the node compares its runs with its copy of the declarations and leaders. This needs no I/O.
const ROUND: Duration = Duration::from_millis(100);
/// Maximum delay before a failed run restarts.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5);
/// A run that lasts this long resets the backoff.
const HEALTHY_AFTER: Duration = Duration::from_secs(30);

/// The resources of one pipe's runs.
pub(crate) struct Context {
    pub(crate) node: Arc<Node>,
    pub(crate) pipe: Arc<Pipe>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) host: Arc<dyn Host>,
    /// When the oldest record or event of the current batch was stored, in Unix milliseconds. `u64::MAX` if idle.
    oldest_ms: AtomicU64,
    /// Whether the run should continue even if this node loses the leadership.
    is_busy: AtomicBool,
}

/// Marks a run as busy until it is dropped.
pub(crate) struct BusyGuard<'a>(&'a AtomicBool);

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Context {
    /// Records for the lag metric when the oldest data in progress was stored.
    pub(crate) fn set_oldest(&self, oldest_ms: Option<u64>) {
        self.oldest_ms.store(oldest_ms.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Keeps the run on this node while the guard lives, unless its pipe is paused or dropped.
    pub(crate) fn mark_busy(&self) -> BusyGuard<'_> {
        self.is_busy.store(true, Ordering::SeqCst);
        BusyGuard(&self.is_busy)
    }
}

/// Runs the pipes that belong to this node. Returns once `stopped` is true and all runs have ended.
pub async fn run(node: Arc<Node>, host: Arc<dyn Host>, mut stopped: watch::Receiver<bool>) {
    let budget = Arc::new(Budget::new(node.local().memory_budget()));
    let mut tasks = JoinSet::new();
    tasks.spawn(node.local().supervisor().watch("pipe_cleanup", cleanup::run(node.clone())));
    let mut running: HashMap<_, (Arc<Context>, AbortHandle)> = HashMap::new();
    loop {
        while tasks.try_join_next().is_some() {}
        let meta = node.meta();
        // A paused source runs until it has completed its open batch, which the game could otherwise forget.
        // A paused schedule runs until it has recorded the occurrence that the pause interrupted.
        let has_work = |pipe: &Pipe| !pipe.paused || matches!(pipe.kind(), PipeKind::Source | PipeKind::Schedule);
        let is_busy = |pipe: &Pipe| {
            running.get(&run_key(pipe)).is_some_and(|(context, _)| context.is_busy.load(Ordering::SeqCst))
        };
        let wanted = meta.pipes().filter(|pipe| has_work(pipe) && (is_led_here(&node, pipe.id) || is_busy(pipe)));
        let wanted: HashMap<_, _> = wanted.map(|pipe| (run_key(pipe), pipe.clone())).collect();
        running.retain(|key, (context, task)| {
            let is_retained = wanted.contains_key(key) && (context.pipe.paused || !task.is_finished());
            if !is_retained {
                task.abort();
            }
            is_retained
        });
        for (key, pipe) in wanted {
            running.entry(key).or_insert_with(|| {
                let node = node.clone();
                let budget = budget.clone();
                let host = host.clone();
                let oldest_ms = AtomicU64::new(u64::MAX);
                let is_busy = AtomicBool::new(false);
                let context = Arc::new(Context { node, pipe, budget, host, oldest_ms, is_busy });
                (context.clone(), tasks.spawn(supervise(context)))
            });
        }
        for kind in [PipeKind::Source, PipeKind::Sink] {
            let of_kind = running.values().map(|(context, _)| context).filter(|context| context.pipe.is(kind));
            let oldest_ms = of_kind.map(|context| context.oldest_ms.load(Ordering::Relaxed)).min().unwrap_or(u64::MAX);
            let lag = Duration::from_millis(unix_ms().saturating_sub(oldest_ms));
            metrics::gauge!("galoo_pipe_lag_seconds", "kind" => kind.noun()).set(lag);
        }
        drop(meta);
        tokio::select! {
            () = sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => break,
        }
    }
    tasks.shutdown().await;
}

/// Returns whether this node leads the shard of a pipe's checkpoint.
pub(crate) fn is_led_here(node: &Node, pipe: u64) -> bool {
    node.writes().system_placement(Token::of(&checkpoint::row(pipe))).leader == Some(node.identity().node())
}

/// Restarts a pipe's run until it completes, which only that of a paused source or schedule does.
async fn supervise(context: Arc<Context>) {
    let (Pipe { game, name, .. }, mut failures) = (&*context.pipe, 0_u32);
    loop {
        let began = Instant::now();
        match run_once(&context).await {
            Ok(()) => return context.set_oldest(None),
            Err(PipeError::Superseded) => debug!(game, pipe = name, "pipe run was fenced"),
            Err(error) => {
                metrics::counter!("galoo_pipe_failures_total", "kind" => context.pipe.kind().noun()).increment(1);
                warn!(game, pipe = name, %error, "pipe failed; restarting it from its checkpoint");
            }
        }
        failures = if began.elapsed() >= HEALTHY_AFTER { 1 } else { failures.saturating_add(1) };
        sleep(backoff::delay(failures).min(RESTART_DELAY_MAX)).await;
    }
}

async fn run_once(context: &Context) -> Result<(), PipeError> {
    let Context { node, pipe, .. } = context;
    // A pause has fenced the earlier run already, so there is no need to wait for it.
    let mut checkpoint = match pipe.is(PipeKind::Schedule) && !pipe.paused {
        true => schedule::take_over(node, pipe).await?,
        false => Checkpoint::load(node, pipe).await?,
    };
    let result = catch_panic(Box::pin(drive(context, &mut checkpoint))).await;
    if let Err(error @ (PipeError::Node(_) | PipeError::Behind | PipeError::Failed(_))) = &result {
        // This is safe after a commit with an unknown outcome: the precondition lets at most one of the two succeed.
        let _ = checkpoint.report(&error.to_string()).await;
    }
    result
}

async fn drive(context: &Context, checkpoint: &mut Checkpoint) -> Result<(), PipeError> {
    let Context { node, pipe, host, .. } = context;
    manage::check_loop(node, pipe)?;
    let unsupported = || PipeError::Failed("this version of Galoo does not support the definition".to_owned());
    match pipe.definition.as_ref().ok_or_else(unsupported)? {
        Definition::Source(source) => source::run(context, source, checkpoint).await,
        Definition::Alert(_) => alert::run(node, host, pipe, checkpoint).await,
        Definition::Schedule(_) => schedule::run(context, checkpoint).await,
        Definition::Sink(sink) => {
            let mut destination: Box<dyn sink::Destination> = match sink.destination.as_ref().ok_or_else(unsupported)? {
                Destination::Topic(topic) => Box::new(TopicSink::new(node, pipe, topic)),
                Destination::Webhook(hook) => Box::new(WebhookSink::new(node, pipe, hook)?),
                Destination::Files(files) => Box::new(FileSink::new(host.clone(), pipe, files)),
            };
            sink::run(context, sink, destination.as_mut(), checkpoint).await
        }
    }
}
