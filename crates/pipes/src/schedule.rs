//! Schedules: statements, or a query whose rows go to a webhook, that run at given times.
//!
//! A statement's effects and the schedule's checkpoint are in different Raft groups, so they cannot commit together.
//! An occurrence is therefore claimed before it runs and never claimed again. If its node stops before it has recorded
//! the outcome, the next node records that as unknown. It repeats only a report, or a statement that is declared
//! idempotent.
//!
//! A change of leader alone does not interrupt a run. The node that runs it keeps committing heartbeats, and the new
//! leader takes the checkpoint over only when the run has ended or the heartbeats have stopped.
//!
//! | module | responsibility |
//! |---|---|
//! | `cron`, `timetable` | cron expressions; occurrences in a time zone |
//! | `ledger` | the durable state and the history |
//! | `owner` | the principal whose rights a run has |

mod cron;
mod ledger;
mod owner;
mod timetable;

use std::{pin::pin, sync::Arc, time::Duration};

use galoo_node::{
    Node, NodeError,
    access::{Action, Permission},
};
use galoo_proto::{
    Hlc,
    pipes::{Pipe, Schedule, Webhook},
};
use tokio::{
    sync::{Mutex, Notify},
    time::{sleep, timeout},
};
use tracing::warn;

pub(crate) use self::ledger::message_id;
pub use self::{ledger::ScheduleRun, owner::owner_of};
use self::{
    ledger::{Ledger, Running},
    timetable::Timetable,
};
use crate::{
    checkpoint::{Change, Checkpoint},
    error::PipeError,
    host::{FailureKind, Occurrence, QueryLimits, RunFailure, RunOutput},
    runner::{self, Context},
    webhook::{self, Attempt, Endpoint, Sender},
};

/// Maximum `timeout` of a schedule: 24 hours.
const TIMEOUT_MS_MAX: u64 = 86_400_000;
/// Maximum number of overdue occurrences that run with `catch_up = 'all'`. Older ones are missed.
const BACKLOG_MAX: usize = 1_000;
const REPORT_ROWS_MAX: usize = 1_000;
const REPORT_BYTES_MAX: usize = 64 << 10;
/// Interval at which a node commits that its run is still in progress.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a new leader waits for the next heartbeat of another node's run.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delays between the attempts of a run that fails for a transient reason, in seconds.
const RETRY_DELAYS_S: [u64; 5] = [1, 2, 4, 8, 16];
/// Maximum time between two readings of the clock, which may be corrected during a wait.
const CLOCK_INTERVAL_MS: u64 = 1_000;

fn now_ms(node: &Node) -> i64 {
    node.clock().cluster_time_ms().cast_signed()
}

/// Checks a schedule's settings and webhook. The caller checks its statements.
pub(crate) fn check(node: &Node, schedule: &Schedule) -> Result<(), NodeError> {
    let refuse = |message: String| Err(NodeError::InvalidRequest(message));
    if Timetable::new(schedule).map_err(NodeError::InvalidRequest)?.next_after(now_ms(node)).is_none() {
        return refuse("the cron expression matches no time in the next nine years".to_owned());
    }
    if !(1..=TIMEOUT_MS_MAX).contains(&schedule.timeout_ms) {
        return refuse(format!("the timeout is {} ms; it must be 1 ms to 24 hours", schedule.timeout_ms));
    }
    if schedule.current_owner().is_none() {
        return refuse("a schedule needs an owner".to_owned());
    }
    schedule.webhook.as_ref().map_or(Ok(()), |hook| webhook::check(node, hook, Sender::REPORT))
}

/// Returns the time in Unix milliseconds after which occurrences count: that of the creation or the last resumption.
fn start_ms(pipe: &Pipe, schedule: &Schedule) -> i64 {
    Hlc(pipe.created_hlc).millis().max(schedule.resumed_ms).cast_signed()
}

/// Returns the state that a schedule's status shows, and its next occurrence. `state` is that of its checkpoint.
pub(crate) fn status(pipe: &Pipe, schedule: &Schedule, state: &[u8]) -> (&'static str, Option<i64>) {
    match (Ledger::parse(state), Timetable::new(schedule)) {
        _ if schedule.current_owner().is_none() => ("orphaned", None),
        _ if pipe.paused => ("paused", None),
        (Some(ledger), Ok(timetable)) => {
            (ledger.state(), timetable.next_after(ledger.claimed_ms.max(start_ms(pipe, schedule))))
        }
        _ => ("failing", None),
    }
}

/// Claims a schedule's checkpoint, once no other node is running an occurrence.
pub(crate) async fn take_over(node: &Arc<Node>, pipe: &Pipe) -> Result<Checkpoint, PipeError> {
    let me = node.identity().node().0;
    let is_in_use =
        |state: &[u8]| Ledger::parse(state).and_then(|ledger| ledger.running).is_some_and(|run| run.node != me);
    Checkpoint::load_when_free(node, pipe, is_in_use, HEARTBEAT_TIMEOUT).await
}

/// The ledger and the checkpoint that stores it. They are equal whenever the lock is free.
struct Stored<'a> {
    ledger: Ledger,
    checkpoint: &'a mut Checkpoint,
}

/// Runs the occurrences and deliveries of one schedule on this node.
struct Scheduler<'a> {
    context: &'a Context,
    schedule: &'a Schedule,
    /// Occurrences up to this time do not run.
    start_ms: i64,
    stored: Mutex<Stored<'a>>,
    queued: Notify,
}

/// Runs a schedule until an error occurs or the future is dropped. For a paused one, it only ends an interrupted run.
pub(crate) async fn run(context: &Context, checkpoint: &mut Checkpoint) -> Result<(), PipeError> {
    // The runner does not notice a pause that is shorter than its round, so its declaration may lack the resumption.
    let declared = context.node.meta().pipe(&context.pipe.game, &context.pipe.name).cloned();
    let pipe = declared.filter(|pipe| pipe.id == context.pipe.id).ok_or(PipeError::Superseded)?;
    let schedule = pipe.schedule().ok_or(PipeError::Superseded)?;
    let ledger = Ledger::parse(checkpoint.state())
        .ok_or_else(|| PipeError::Failed("the schedule's checkpoint has an unsupported format".to_owned()))?;
    // Clears the error that ended an earlier run. That of a paused schedule may give the reason for the pause.
    if !context.pipe.paused {
        checkpoint.report(ledger.error()).await?;
    }

    let stored = Mutex::new(Stored { ledger, checkpoint });
    let scheduler = Scheduler { context, schedule, start_ms: start_ms(&pipe, schedule), stored, queued: Notify::new() };
    match &schedule.webhook {
        _ if context.pipe.paused => scheduler.recover().await,
        None => scheduler.run_occurrences().await,
        // Whichever fails first ends both at once, so neither acts on a change that was not committed.
        Some(hook) => tokio::select! {
            result = scheduler.run_occurrences() => result,
            result = scheduler.deliver(hook) => result,
        },
    }
}

impl Scheduler<'_> {
    /// Changes the ledger and commits the change, if `change` returns one. Returns whether it did.
    async fn commit(&self, change: impl FnOnce(&mut Ledger) -> Option<Change>) -> Result<bool, PipeError> {
        let mut stored = self.stored.lock().await;
        stored.checkpoint.check_declaration()?;
        let Some(change) = change(&mut stored.ledger) else { return Ok(false) };
        stored.checkpoint.commit(change).await.map(|()| true)
    }

    fn start_of_run(&self) -> Running {
        let node = &self.context.node;
        Running { node: node.identity().node().0, started_ms: now_ms(node), restarts: 0 }
    }

    /// Runs each occurrence when it is due, one at a time.
    async fn run_occurrences(&self) -> Result<(), PipeError> {
        let Context { node, pipe, .. } = self.context;
        let timetable = Timetable::new(self.schedule).map_err(PipeError::Failed)?;
        let backlog_max = if self.schedule.catches_up_all { BACKLOG_MAX } else { 1 };
        self.recover().await?;
        loop {
            let after_ms = self.stored.lock().await.ledger.claimed_ms.max(self.start_ms);
            let Some(next_ms) = timetable.next_after(after_ms) else {
                return Err(PipeError::Failed("the schedule has no occurrence in the next nine years".to_owned()));
            };
            while let Ok(wait_ms @ 1..) = u64::try_from(next_ms - now_ms(node)) {
                sleep(Duration::from_millis(wait_ms.min(CLOCK_INTERVAL_MS))).await;
            }
            // The clock may have been set back just now.
            let Some(due) = timetable.due(after_ms, now_ms(node), backlog_max) else { continue };

            // The runner keeps a busy schedule. In this order, it either sees that, or no occurrence is claimed.
            let _busy = self.context.mark_busy();
            if !runner::is_led_here(node, pipe.id) {
                return Err(PipeError::Superseded);
            }
            let start = self.start_of_run();
            self.commit(|ledger| Some(ledger.claim(due, start))).await?;
            let missed = due.missed.map_or(0, |missed| missed.count);
            metrics::counter!("galoo_schedule_occurrences_total", "outcome" => "missed").increment(missed);
            self.run_claimed(due.at_ms).await?;
        }
    }

    /// Repeats or ends the run that an earlier holder of the checkpoint has left without an outcome, if there is one.
    async fn recover(&self) -> Result<(), PipeError> {
        let (at_ms, running) = {
            let stored = self.stored.lock().await;
            (stored.ledger.claimed_ms, stored.ledger.running)
        };
        if running.is_none() {
            return Ok(());
        }

        let _busy = self.context.mark_busy();
        let is_report = self.schedule.webhook.is_some();
        // A restored schedule is resumed too, and must not repeat what the original has completed since the backup.
        let was_paused = self.context.pipe.paused || at_ms <= self.start_ms;
        let start = self.start_of_run();
        if (is_report || self.schedule.is_idempotent)
            && !was_paused
            && self.commit(|ledger| ledger.restart(start)).await?
        {
            return self.run_claimed(at_ms).await;
        }
        let cause = if was_paused { "a pause or a restore" } else { "a failure or a restart of its node" };
        let (kind, effect) = match is_report {
            true => (FailureKind::Failed, "no report was sent"),
            false => (FailureKind::Unknown, "it may have taken effect, wholly or in part"),
        };
        self.finish(Err(RunFailure::new(kind, format!("the run was interrupted by {cause}; {effect}")))).await
    }

    /// Runs the claimed occurrence with heartbeats, and records its outcome.
    async fn run_claimed(&self, at_ms: i64) -> Result<(), PipeError> {
        let mut work = pin!(self.execute(at_ms));
        loop {
            // A failed heartbeat drops the work, which cancels the statement.
            match timeout(HEARTBEAT_INTERVAL, &mut work).await {
                Ok(result) => return self.finish(result).await,
                Err(_) => self.commit(|ledger| Some(ledger.heartbeat())).await?,
            };
        }
    }

    async fn finish(&self, result: Result<RunOutput, RunFailure>) -> Result<(), PipeError> {
        let pipe = &self.context.pipe;
        self.commit(|ledger| Some(ledger.finish(pipe, &result, galoo_node::unix_ms()))).await?;
        self.queued.notify_one();
        let outcome = ledger::state_of(&result);
        metrics::counter!("galoo_schedule_occurrences_total", "outcome" => outcome).increment(1);
        if result.is_err() {
            // The error may quote the game's data, so only the history has it.
            warn!(game = pipe.game, schedule = pipe.name, outcome, "a scheduled run did not succeed");
        }
        Ok(())
    }

    /// Executes an occurrence, and retries the failures for which that is safe.
    async fn execute(&self, at_ms: i64) -> Result<RunOutput, RunFailure> {
        let mut delays_s = RETRY_DELAYS_S.into_iter();
        let mut may_have_effect = false;
        loop {
            let mut failure = match self.attempt(at_ms).await {
                Ok(output) => return Ok(output),
                Err(failure) => failure,
            };
            // A later attempt that fails cleanly does not undo an earlier one.
            may_have_effect |= failure.kind == FailureKind::Unknown;
            if may_have_effect {
                failure.kind = FailureKind::Unknown;
            }
            match delays_s.next().filter(|_| failure.is_retryable) {
                Some(delay_s) => sleep(Duration::from_secs(delay_s)).await,
                None => return Err(failure),
            }
        }
    }

    async fn attempt(&self, at_ms: i64) -> Result<RunOutput, RunFailure> {
        let Context { node, pipe, host, .. } = self.context;
        // With this, no run starts with rights that were revoked before it was due.
        if let Err(error) = node.catalog().refresh_meta().await {
            return Err(RunFailure { is_retryable: true, ..RunFailure::new(FailureKind::Failed, error.to_string()) });
        }
        let owner = owner::principal(node, pipe).map_err(|reason| RunFailure::new(FailureKind::Denied, reason))?;
        let limits = QueryLimits {
            has_zoned_times: self.schedule.has_zoned_times,
            rows_max: REPORT_ROWS_MAX,
            bytes_max: REPORT_BYTES_MAX,
            timeout: Duration::from_millis(self.schedule.timeout_ms),
            max_staleness: Duration::ZERO,
        };
        let occurrence = Occurrence {
            game: pipe.game.clone(),
            name: pipe.name.clone(),
            schedule: self.schedule.clone(),
            at_ms,
            owner,
            limits,
        };
        host.run_occurrence(occurrence).await
    }

    /// Delivers the outbox in order.
    async fn deliver(&self, hook: &Webhook) -> Result<(), PipeError> {
        let Context { node, pipe, .. } = self.context;
        let mut endpoint =
            Endpoint::new(&node.config().webhook_allow, hook, Sender::REPORT).map_err(PipeError::Failed)?;
        loop {
            let next = self.stored.lock().await.ledger.next_report().cloned();
            let Some(report) = next else {
                self.queued.notified().await;
                continue;
            };
            if endpoint.is_gone() {
                return Err(PipeError::Failed(webhook::pause(node, pipe, &mut endpoint).await));
            }
            let denial = self.delivery_denial(hook).await?;
            self.stored.lock().await.checkpoint.check_declaration()?;
            let attempt = match denial {
                Some(reason) => Attempt::GiveUp { reason },
                None => endpoint.send(&report.id, report.body).await,
            };
            self.commit(|ledger| ledger.attempted(&attempt)).await?;
            if let Attempt::Retry { after, .. } = attempt {
                sleep(after).await;
            }
        }
    }

    /// Returns the reason why the owner may no longer send reports. A report can wait for its webhook for days.
    async fn delivery_denial(&self, hook: &Webhook) -> Result<Option<String>, PipeError> {
        let Context { node, pipe, .. } = self.context;
        node.catalog().refresh_meta().await?;
        let owner = match owner::principal(node, pipe) {
            Ok(owner) => owner,
            Err(reason) => return Ok(Some(reason)),
        };
        for permission in [Permission::Game(&pipe.game, Action::Analyze), Permission::Export(&hook.url)] {
            match node.access().authorize(&owner, permission).await {
                // The error names the URL, whose path may be a secret.
                Err(NodeError::PermissionDenied(_) | NodeError::Unauthenticated(_)) => {
                    return Ok(Some(format!("permission denied: {owner} may no longer send this report")));
                }
                authorized => authorized?,
            }
        }
        Ok(None)
    }
}
