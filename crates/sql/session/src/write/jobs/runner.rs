//! Runs the jobs of the games whose home shard this node leads.
//!
//! A run keeps no progress of its own: the shards delete each row when it is finished. It may therefore be cancelled at
//! any point, and two nodes may run the same job during a change of leader.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, try_join_all},
};
use galoo_node::{GameJobs, JobDuty, JobPage, JobWatch, Node, NodeError, PreviewedClaims, RowOutcome};
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    Token, TokenRange,
    job::{Job, Row, State, verdict::Outcome},
};
use galoo_storage::view::JobCursor;
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};
use tracing::warn;

use super::{
    evaluate::{Decision, Evaluator},
    failed, is_transient,
};
use crate::{Activity, NodeSql, PgLimits, Shared, SqlBackend, SqlError};

/// Interval at which the node compares its tasks with its duties, and between passes over rows that were left pending.
const ROUND: Duration = Duration::from_millis(100);
/// The delay before a duty that has failed is taken up again.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The number of parts of the token ring that a job works on concurrently.
const SLICES: u32 = 4;
/// Maximum number of rows that one query evaluates.
const PAGE_ROWS_MAX: u32 = 1_024;
/// A slow job has small pages, so that each slice takes about this many per second.
const PAGES_PER_SECOND: u32 = 4;
/// How often the rows of a page that conflict with the game's writes are retried before the pass moves on.
const RETRIES_MAX: usize = 4;

/// Runs this node's share of the work on jobs. Returns once `stopped` is true and all tasks have ended.
pub fn run_jobs(
    sql: Arc<NodeSql>,
    activity: Arc<Activity>,
    limits: PgLimits,
    stopped: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    supervise(sql.clone(), Shared::new(sql, activity, limits), stopped).boxed()
}

async fn supervise(sql: Arc<NodeSql>, shared: Shared, mut stopped: watch::Receiver<bool>) {
    let Some(node) = sql.node().cloned() else { return };
    let mut job_watch = JobWatch::default();
    let mut tasks = JoinSet::new();
    let mut running: HashMap<(String, u64, JobDuty), AbortHandle> = HashMap::new();
    loop {
        // The conversion reports a panic. The duty starts again below.
        while let Some(ended) = tasks.try_join_next() {
            drop(ended.map_err(NodeError::from));
        }
        let mut earlier = std::mem::take(&mut running);
        for (jobs, job, duty) in job_watch.duties(node.writes()) {
            let key = (jobs.game().to_owned(), job.id, duty);
            let task = earlier.remove(&key).filter(|task| !task.is_finished()).unwrap_or_else(|| {
                let work = perform(node.clone(), shared.clone(), jobs, job, duty).boxed();
                tasks.spawn(sql.share().run(None, work))
            });
            running.insert(key, task);
        }
        earlier.values().for_each(AbortHandle::abort);

        tokio::select! {
            () = sleep(ROUND) => {}
            _ = stopped.wait_for(|stopped| *stopped) => break,
        }
    }
    tasks.shutdown().await;
}

async fn perform(node: Arc<Node>, shared: Shared, jobs: GameJobs, job: Arc<Job>, duty: JobDuty) {
    let result = match duty {
        JobDuty::Abandon => jobs.transition(job.id, State::Selecting, State::Abandoned).await.map_err(failed),
        JobDuty::Run => run(&node, &shared, &jobs, &job).await,
        JobDuty::Close => jobs.close(&job).await.map_err(failed),
        JobDuty::Remove => jobs.remove(&job).await.map_err(failed),
    };
    if let Err(error) = result {
        warn!(game = jobs.game(), job = job.name, %error, "job was interrupted; resuming it");
        sleep(RESTART_DELAY).await;
    }
}

async fn load(shared: &Shared, jobs: &GameJobs, job: &Job) -> Result<Evaluator, SqlError> {
    let program = job.decode_program().map_err(|error| SqlError::new(sqlstate::DATA_CORRUPTED, error.to_string()))?;
    let evaluator = Evaluator::new(shared, jobs.game(), job.id, program)?;
    evaluator.check().await?;
    Ok(evaluator)
}

/// Finishes all pending rows of a job, and then the job.
async fn run(node: &Node, shared: &Shared, jobs: &GameJobs, job: &Job) -> Result<(), SqlError> {
    let evaluator = match load(shared, jobs, job).await {
        Ok(evaluator) => evaluator,
        Err(error) if is_transient(&error) => return Err(error),
        // The submitter has run the same check, so another release must have changed the meaning of the query.
        Err(error) => return jobs.finish(job.id, Some(&error.message)).await.map_err(failed),
    };
    jobs.seal(job).await.map_err(failed)?;

    let runner = Runner { node, jobs, job, evaluator: &evaluator, claimed: PreviewedClaims::default() };
    let mut slices = Vec::new();
    for tokens in TokenRange::cut(SLICES) {
        slices.push(runner.finish_slice(tokens));
    }
    try_join_all(slices).await?;
    jobs.finish(job.id, None).await.map_err(failed)
}

/// One run of a job.
struct Runner<'a> {
    node: &'a Node,
    jobs: &'a GameJobs,
    job: &'a Job,
    evaluator: &'a Evaluator,
    claimed: PreviewedClaims,
}

impl Runner<'_> {
    /// Makes passes over the pending rows in `tokens`, until one leaves none behind.
    async fn finish_slice(&self, tokens: TokenRange) -> Result<(), SqlError> {
        while !self.pass(tokens).await? {
            sleep(ROUND).await;
        }
        Ok(())
    }

    async fn read(&self, tokens: TokenRange, from: &JobCursor, rows_max: usize) -> Result<JobPage, NodeError> {
        let mut page = self.jobs.pending(self.job.id, &self.evaluator.program.columns, from, rows_max).await?;
        let count = page.rows.partition_point(|row| tokens.contains(Token::of(&row.player_id)));
        page.rows.truncate(count);
        page.cells.truncate(count);
        page.next.take_if(|next| !tokens.contains(next.token()));
        Ok(page)
    }

    /// Visits each pending row in `tokens`. Returns whether all were finished at the first attempt.
    async fn pass(&self, tokens: TokenRange) -> Result<bool, SqlError> {
        let rate = self.evaluator.program.rows_per_second.max(1);
        let page_rows = (rate / SLICES / PAGES_PER_SECOND).clamp(1, PAGE_ROWS_MAX) as usize;
        let mut is_complete = true;
        let mut next = Some(JobCursor::at(Token(tokens.start)));
        while let Some(from) = next {
            let began = Instant::now();
            let mut page = self.read(tokens, &from, page_rows).await.map_err(failed)?;
            let rows = page.rows.len();
            next = page.next.take();

            // Only the rows that are left are read again. A small page is quick, so it rarely conflicts again.
            for retries in 0..=RETRIES_MAX {
                let left = self.finish_page(page).await?;
                is_complete &= left == 0;
                if left == 0 || retries == RETRIES_MAX {
                    break;
                }
                page = self.read(tokens, &from, left).await.map_err(failed)?;
            }

            if next.is_some() {
                sleep(pause(began.elapsed(), rows, rate, self.node.local().job_time_percent())).await;
            }
        }
        Ok(is_complete)
    }

    /// Finishes the rows of a page, and returns how many may still be pending.
    async fn finish_page(&self, page: JobPage) -> Result<usize, SqlError> {
        if page.rows.is_empty() {
            return Ok(0);
        }
        let decisions = self.evaluator.decide(&page.rows, &page.cells).await?;
        let mut verdicts = Vec::new();
        let mut written: Vec<&Row> = Vec::new();
        let mut writes = Vec::new();
        let mut left = 0;
        for (row, decision) in page.rows.iter().zip(decisions) {
            match decision {
                // Unlike a write, a verdict has no preconditions that would notice outdated cells.
                Decision::Verdict(..) if page.is_locked(row) => left += 1,
                Decision::Verdict(outcome, reason) => verdicts.push(row.verdict(outcome, &reason)),
                Decision::Write(write) => {
                    written.push(row);
                    writes.push(write);
                }
            }
        }

        let program = &self.evaluator.program;
        let outcomes = if self.job.is_dry_run {
            self.jobs.preview(&page, program, writes, &self.claimed).await
        } else {
            self.jobs.write(&page, program, writes).await
        };
        for (row, outcome) in written.into_iter().zip(outcomes.map_err(failed)?) {
            match outcome {
                RowOutcome::Changed if self.job.is_dry_run => verdicts.push(row.verdict(Outcome::Changed, "")),
                RowOutcome::Changed => {}
                RowOutcome::Retry => left += 1,
                RowOutcome::Rejected(reason) => verdicts.push(row.verdict(Outcome::Rejected, &reason)),
            }
        }

        let decided = verdicts.len();
        if !self.jobs.decide(self.job.id, verdicts).await.map_err(failed)? {
            left += decided;
        }
        metrics::counter!("galoo_job_rows_total").increment((page.rows.len() - left) as u64);
        metrics::counter!("galoo_job_retries_total").increment(left as u64);
        Ok(left)
    }
}

/// Returns how long a slice pauses after a page of `rows` that took `took`: long enough to keep the job's `rate`, and
/// to work only for `percent` of the time, which falls below 100 while the node's writes are slow.
fn pause(took: Duration, rows: usize, rate: u32, percent: u32) -> Duration {
    let at_rate = Duration::from_secs(rows as u64) * SLICES / rate;
    // A page that waited for an election says nothing about the job's load.
    let yielding = took.min(Duration::from_secs(1)) * 100_u32.saturating_sub(percent) / percent.max(1);
    at_rate.saturating_sub(took).max(yielding)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_its_rate_and_yields_to_slow_writes() {
        for (took_ms, rows, rate, percent, expected_ms) in [
            (30, 1_000, 50_000, 100, 50),
            (100, 1_000, 50_000, 100, 0),
            (100, 1_000, 50_000, 10, 900),
            (5, 1, 1, 100, 3_995),
            (20_000, 1_000, 50_000, 50, 1_000),
        ] {
            assert_eq!(pause(Duration::from_millis(took_ms), rows, rate, percent).as_millis(), expected_ms);
        }
    }
}
