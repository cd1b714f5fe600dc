//! Alerts: a query that is evaluated periodically, and a webhook that is notified when an incident starts and ends.
//!
//! [`machine`] decides the transitions and [`ledger`] turns them into checkpoints. This module supplies the clock, the
//! queries and the requests. Evaluation and delivery are concurrent, so a slow webhook does not delay evaluations.

mod ledger;
mod machine;

use std::{sync::Arc, time::Duration};

use galoo_node::{Node, NodeError};
use galoo_proto::{
    limits::STALENESS_MS_MAX,
    pipes::{Alert, Pipe, pipe::Definition},
};
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep, sleep_until},
};

pub use self::ledger::AlertTransition;
use self::{
    ledger::Ledger,
    machine::{Machine, Outcome, Timing},
};
use crate::{
    checkpoint::Checkpoint,
    error::PipeError,
    host::{Host, QueryLimits, QueryRows},
    webhook::{self, Attempt, Endpoint, Sender},
};

const EVERY_MS_DEFAULT: u64 = 60_000;
const EVERY_MS_MIN: u64 = 100;
/// Maximum interval, hold time and recovery time: 7 days.
const DURATION_MS_MAX: u64 = 7 * 86_400_000;
/// The limits of an evaluation. With its rows, a notification still fits a dead letter.
const QUERY_LIMITS: QueryLimits = QueryLimits {
    rows_max: 100,
    bytes_max: 12 << 10,
    timeout: Duration::from_secs(60),
    max_staleness: Duration::ZERO,
    has_zoned_times: true,
};

/// Checks an alert's settings and webhook. The caller checks its query.
pub(crate) fn check(node: &Node, alert: &Alert) -> Result<(), NodeError> {
    let refuse = |message: String| Err(NodeError::InvalidRequest(message));
    if (1..EVERY_MS_MIN).contains(&alert.every_ms) {
        return refuse(format!("the interval is {} ms, and the minimum is {EVERY_MS_MIN} ms", alert.every_ms));
    }
    for (name, ms) in [("interval", alert.every_ms), ("hold time", alert.hold_ms), ("recovery time", alert.recover_ms)]
    {
        if ms > DURATION_MS_MAX {
            return refuse(format!("the {name} is {ms} ms, and the limit is 7 days"));
        }
    }
    if alert.max_staleness_ms > STALENESS_MS_MAX {
        return refuse(format!(
            "max_staleness is {} ms, and the limit is {STALENESS_MS_MAX} ms",
            alert.max_staleness_ms
        ));
    }
    match &alert.webhook {
        Some(hook) => webhook::check(node, hook, Sender::ALERT),
        None => refuse("an alert needs a webhook".to_owned()),
    }
}

/// Returns `ok`, `pending`, `firing` or `failing` for the state of an alert's checkpoint.
pub(crate) fn state(state: &[u8]) -> &'static str {
    Ledger::parse(state).map_or("failing", |ledger| ledger.state())
}

/// The ledger and the checkpoint that stores it. They are equal whenever the lock is free.
struct Stored<'a> {
    ledger: Ledger,
    checkpoint: &'a mut Checkpoint,
}

/// Runs an alert until an error occurs or the future is dropped.
pub(crate) async fn run(
    node: &Arc<Node>,
    host: &Arc<dyn Host>,
    pipe: &Pipe,
    checkpoint: &mut Checkpoint,
) -> Result<(), PipeError> {
    let Some(Definition::Alert(alert @ Alert { webhook: Some(hook), .. })) = &pipe.definition else {
        return Err(PipeError::Failed("the pipe is not an alert with a webhook".to_owned()));
    };
    let endpoint = Endpoint::new(&node.config().webhook_allow, hook, Sender::ALERT).map_err(PipeError::Failed)?;
    let ledger = Ledger::parse(checkpoint.state())
        .ok_or_else(|| PipeError::Failed("the alert's checkpoint has an unsupported format".to_owned()))?;
    // Clears the error that ended an earlier run.
    checkpoint.report(ledger.error()).await?;
    let stored = Mutex::new(Stored { ledger, checkpoint });
    let queued = Notify::new();
    // Whichever fails first ends both at once, so neither acts on a change that was not committed.
    tokio::select! {
        result = evaluate(host.as_ref(), pipe, alert, &stored, &queued) => result,
        result = deliver(node, pipe, endpoint, &stored, &queued) => result,
    }
}

/// Evaluates the query periodically and commits the transitions. A slow evaluation postpones the next one.
async fn evaluate(
    host: &dyn Host,
    pipe: &Pipe,
    alert: &Alert,
    stored: &Mutex<Stored<'_>>,
    queued: &Notify,
) -> Result<(), PipeError> {
    let every = Duration::from_millis(if alert.every_ms == 0 { EVERY_MS_DEFAULT } else { alert.every_ms });
    let timing = Timing { hold_ms: alert.hold_ms, recover_ms: alert.recover_ms };
    let mut machine = Machine::resume(stored.lock().await.ledger.phase());
    let limits = QueryLimits {
        max_staleness: Duration::from_millis(alert.max_staleness_ms),
        has_zoned_times: alert.has_zoned_times,
        ..QUERY_LIMITS
    };
    let start = Instant::now();
    let mut due = start;
    loop {
        let result = host.query(&pipe.game, &alert.query, limits).await;
        // With planned times, a hold of five intervals ends at the sixth evaluation despite small delays. A query that
        // stalled may have read its snapshot only just now, so the stall must not count towards a new wait.
        let at = (due - start).max(start.elapsed().saturating_sub(every));
        machine = machine.step(timing, outcome(&result), u64::try_from(at.as_millis()).unwrap_or(u64::MAX));
        let mut locked = stored.lock().await;
        if let Some(change) = locked.ledger.evaluated(pipe, &result, machine.phase, galoo_node::unix_ms()) {
            locked.checkpoint.commit(change).await?;
            queued.notify_one();
        }
        drop(locked);
        due = (due + every).max(Instant::now());
        sleep_until(due).await;
    }
}

fn outcome(result: &Result<QueryRows, String>) -> Outcome {
    match result {
        Err(_) => Outcome::Failed,
        Ok(result) if result.sole_boolean.unwrap_or(!result.rows.is_empty() || result.is_truncated) => Outcome::Breach,
        Ok(_) => Outcome::Clear,
    }
}

/// Delivers the outbox in order.
async fn deliver(
    node: &Arc<Node>,
    pipe: &Pipe,
    mut endpoint: Endpoint,
    stored: &Mutex<Stored<'_>>,
    queued: &Notify,
) -> Result<(), PipeError> {
    loop {
        let locked = stored.lock().await;
        locked.checkpoint.check_declaration()?;
        let next = locked.ledger.next_notification().cloned();
        drop(locked);
        let Some(notification) = next else {
            queued.notified().await;
            continue;
        };
        if endpoint.is_gone() {
            return Err(PipeError::Failed(webhook::pause(node, pipe, &mut endpoint).await));
        }
        let attempt = endpoint.send(&notification.id, notification.body).await;
        let mut locked = stored.lock().await;
        if let Some(change) = locked.ledger.attempted(&attempt) {
            locked.checkpoint.commit(change).await?;
        }
        drop(locked);
        if let Attempt::Retry { after, .. } = attempt {
            sleep(after).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_row_is_a_breach_except_a_sole_false() {
        let of = |rows: usize, is_truncated, sole_boolean| {
            outcome(&Ok(QueryRows { rows: vec!["{}".to_owned(); rows], is_truncated, sole_boolean }))
        };
        assert_eq!([of(0, false, None), of(1, false, Some(false))], [Outcome::Clear; 2]);
        assert_eq!([of(1, false, None), of(0, true, None), of(1, false, Some(true))], [Outcome::Breach; 3]);
        assert_eq!(outcome(&Err(String::new())), Outcome::Failed);
    }
}
