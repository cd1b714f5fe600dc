//! The lifecycle of jobs, which change each of many selected rows once. `storage/src/features/job/apply.rs` describes the
//! protocol. The SQL layer selects the rows and computes their writes.
//!
//! Every step is idempotent, so it is retried after an unknown outcome, and any node may take any step.

pub(crate) mod duties;
pub(crate) mod rows;

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use galoo_cluster::router::Game;
use galoo_proto::{
    GameId, Token, TokenRange,
    command::{command::Body, outcome, rejection::Reason},
    job::{
        ChangeJob, Counts, Job, Phase, Program, Row, State, Verdict,
        change_job::{Decide, Step, Store, Transition},
        truncated,
    },
};
use galoo_storage::view::View;
use prost::Message;

use crate::{NodeError, Writes, blocking, dispatcher::retry::Retry};

/// A token of the shard that stores the records of jobs. A split never moves it.
const HOME: Token = Token(0);
/// Maximum number of shards that take a step concurrently.
const CONCURRENT_SHARDS_MAX: usize = 32;

/// The jobs of one game. Operations fail once the game has been dropped, even if another one takes its name.
#[derive(Clone)]
pub struct GameJobs {
    writes: Arc<Writes>,
    game: String,
    id: GameId,
}

/// Runs a read of views on the blocking thread pool, because a view may be remote.
async fn read_views<T: Send + 'static>(
    read: impl FnOnce() -> galoo_storage::Result<T> + Send + 'static,
) -> Result<T, NodeError> {
    Ok(blocking(read).await??)
}

impl Writes {
    /// Returns the jobs of a game.
    pub async fn jobs(self: &Arc<Self>, game: &str) -> Result<GameJobs, NodeError> {
        let id = GameId(self.dispatcher.game(game).await?.record.id);
        Ok(GameJobs { writes: self.clone(), game: game.to_owned(), id })
    }
}

impl GameJobs {
    /// Returns the game's name.
    pub fn game(&self) -> &str {
        &self.game
    }

    async fn routed(&self) -> Result<Arc<Game>, NodeError> {
        self.writes.dispatcher.same_game(&self.game, self.id).await
    }

    /// Opens a linearizable view of the shard that owns `token`.
    async fn view(&self, token: Token) -> Result<View, NodeError> {
        self.routed().await?;
        let opened = self.writes.reads.open_views(&self.game, Some(&[token]), &Default::default()).await?;
        opened.views.into_iter().next().ok_or_else(|| NodeError::Internal("no shard owns the token".to_owned()))
    }

    /// Returns the records of all jobs that have not been abandoned, oldest first.
    pub async fn list(&self) -> Result<Vec<Job>, NodeError> {
        let view = self.view(HOME).await?;
        let mut jobs = read_views(move || view.jobs()).await?;
        jobs.retain(|job| job.state() != State::Abandoned);
        jobs.sort_unstable_by_key(|job| job.created_hlc);
        Ok(jobs)
    }

    /// Returns a job's record, or `None` if it has been removed. Waits for a new leader if necessary.
    pub async fn get(&self, job: u64) -> Result<Option<Job>, NodeError> {
        let retry = Retry::start();
        loop {
            let read = match self.view(HOME).await {
                Ok(view) => read_views(move || view.job(job)).await,
                Err(error) => Err(error),
            };
            match read {
                Err(error) => retry.pause_after(error).await?,
                read => return read,
            }
        }
    }

    /// Returns the counts of each of `jobs` over all shards, and an HLC after every change that they include.
    pub async fn counts(&self, jobs: Vec<u64>) -> Result<(Vec<Counts>, u64), NodeError> {
        self.routed().await?;
        let views = self.writes.reads.resolved_game_views(&self.game).await?;
        read_views(move || {
            let mut totals = vec![Counts::default(); jobs.len()];
            for view in views.iter().filter(|view| view.state().jobs_hlc != 0) {
                totals.iter_mut().zip(view.job_counts(&jobs)?).for_each(|(total, counts)| total.include(&counts));
            }
            Ok((totals, views.iter().map(|view| view.hlc().0).max().unwrap_or(0)))
        })
        .await
    }

    /// Applies a step in the shard that owns `token`, and returns that shard's range and whether the step reported a
    /// change. `step` builds the step for a range, which a split can change between attempts.
    async fn step_in(
        &self,
        token: Token,
        job: u64,
        after_hlc: u64,
        step: &(dyn Fn(TokenRange) -> Step + Sync),
    ) -> Result<(TokenRange, bool), NodeError> {
        let command = |range: TokenRange| {
            let step = Some(step(range));
            Some(Body::ChangeJob(ChangeJob { range_start: range.start, range_end: range.end, job, after_hlc, step }))
        };
        let (shard, range, outcome) =
            self.writes.dispatcher.propose_to_range((&self.game, self.id), token, &command).await?;
        match outcome.and_then(|outcome| outcome.result) {
            Some(outcome::Result::Done(done)) => Ok((range, done.changed)),
            Some(outcome::Result::Rejected(rejection)) => Err(match rejection.reason() {
                Reason::KeyConflict => NodeError::ObjectExists(rejection.detail),
                Reason::TooManySources => NodeError::InvalidRequest(rejection.detail),
                _ => NodeError::InvalidState(rejection.detail),
            }),
            _ => Err(NodeError::OutcomeUnknown { shard }),
        }
    }

    /// Applies a step in every shard of `tokens`, which was one shard before any splits.
    async fn step_in_range(&self, tokens: TokenRange, job: u64, after_hlc: u64, step: &Step) -> Result<(), NodeError> {
        let mut next = tokens.start;
        loop {
            let (range, _) = self.step_in(Token(next), job, after_hlc, &|_| step.clone()).await?;
            if range.end == tokens.end || range.end == 0 {
                return Ok(());
            }
            next = range.end;
        }
    }

    /// Applies a step in every shard. The home shard is last, so its state shows that the others have taken the step.
    async fn step_everywhere(&self, job: u64, after_hlc: u64, step: Step) -> Result<(), NodeError> {
        let mut taken_from = 0;
        loop {
            // If the home shard splits meanwhile, its child has not taken the step, and needs another round.
            let ranges: Vec<TokenRange> = self.routed().await?.shards.iter().map(|(_, range)| range).collect();
            let home = ranges[0];
            let mut steps = Vec::new();
            for range in ranges.into_iter().skip(1).filter(|range| taken_from == 0 || range.start < taken_from) {
                steps.push(self.step_in_range(range, job, after_hlc, &step));
            }
            stream::iter(steps).buffer_unordered(CONCURRENT_SHARDS_MAX).try_collect::<Vec<()>>().await?;
            taken_from = home.end;

            let no_op = || Step::Decide(Decide::default());
            let home_step = |range: TokenRange| if range == home { step.clone() } else { no_op() };
            if self.step_in(HOME, job, after_hlc, &home_step).await?.0 == home {
                return Ok(());
            }
        }
    }

    /// Returns the names of the game's conserved invariants.
    pub async fn conserved_invariants(&self) -> Result<Vec<String>, NodeError> {
        let view = self.view(HOME).await?;
        let declared = read_views(move || view.invariants()).await?;
        Ok(declared.invariants.into_iter().filter(|rule| rule.conserved).map(|rule| rule.name).collect())
    }

    /// Creates a job in the state `SELECTING`, and opens its part in every shard. Take the selection's snapshot after
    /// this.
    ///
    /// # Errors
    /// [`NodeError::ObjectExists`] if the name belongs to a job that has got past its selection, and
    /// [`NodeError::InvalidRequest`] if the game has too many jobs.
    pub async fn create(&self, job: &Job) -> Result<(), NodeError> {
        let has_fingerprints = self.writes.local.cluster_version() >= galoo_proto::ClusterVersion::V5;
        let job = Job { fingerprint: if has_fingerprints { job.fingerprint } else { 0 }, ..job.clone() };
        self.step_in(HOME, job.id, 0, &|_| Step::Create(job.clone())).await?;
        self.step_everywhere(job.id, 0, Step::Advance(Phase::Open.into())).await
    }

    /// Stores selected rows in their shards. Together, they must fit in one command.
    pub async fn store(&self, job: u64, rows: Vec<Row>) -> Result<(), NodeError> {
        let routed = self.routed().await?;
        let mut by_shard: Vec<Vec<Row>> = routed.shards.iter().map(|_| Vec::new()).collect();
        for row in rows {
            by_shard[routed.shards.position(Token::of(&row.player_id))].push(row);
        }
        let mut stores = Vec::new();
        for rows in by_shard {
            stores.push(self.store_in_shard(job, rows));
        }
        stream::iter(stores).buffer_unordered(CONCURRENT_SHARDS_MAX).try_collect::<Vec<()>>().await.map(drop)
    }

    async fn store_in_shard(&self, job: u64, mut rows: Vec<Row>) -> Result<(), NodeError> {
        let is_in = |row: &Row, range: TokenRange| range.contains(Token::of(&row.player_id));
        // After a split, the rows need a command for each half.
        while let Some(token) = rows.first().map(|row| Token::of(&row.player_id)) {
            let step = |range: TokenRange| {
                Step::Store(Store { rows: rows.iter().filter(|row| is_in(row, range)).cloned().collect() })
            };
            let (range, _) = self.step_in(token, job, 0, &step).await?;
            rows.retain(|row| !is_in(row, range));
        }
        Ok(())
    }

    /// Finishes rows of one shard without a write. Returns false if some of them may still be pending.
    pub async fn decide(&self, job: u64, mut verdicts: Vec<Verdict>) -> Result<bool, NodeError> {
        let token = |verdict: &Verdict| verdict.row.as_ref().map_or(HOME, |row| Token::of(&row.player_id));
        let mut is_complete = true;
        while let Some(first) = verdicts.first().map(token) {
            let step = |range: TokenRange| {
                let own = verdicts.iter().filter(|verdict| range.contains(token(verdict)));
                Step::Decide(Decide { verdicts: own.cloned().collect() })
            };
            let (range, is_decided) = self.step_in(first, job, 0, &step).await?;
            verdicts.retain(|verdict| !range.contains(token(verdict)));
            is_complete &= is_decided;
        }
        Ok(is_complete)
    }

    /// Returns whether the last attempt found the job in the state `from`.
    async fn apply_transition(&self, job: u64, after_hlc: u64, transition: Transition) -> Result<bool, NodeError> {
        Ok(self.step_in(HOME, job, after_hlc, &|_| Step::Transition(transition.clone())).await?.1)
    }

    /// Changes a job's state if it is `from`. Read the job to learn the result.
    pub async fn transition(&self, job: u64, from: State, to: State) -> Result<(), NodeError> {
        let transition = Transition { from: from.into(), to: to.into(), ..Transition::default() };
        self.apply_transition(job, 0, transition).await.map(drop)
    }

    /// Extends the lease of a job's submitter. Returns false if the job is no longer selecting.
    pub async fn renew(&self, job: u64) -> Result<bool, NodeError> {
        let selecting = State::Selecting.into();
        self.apply_transition(job, 0, Transition { from: selecting, to: selecting, ..Transition::default() }).await
    }

    /// Ends the selection and lets the job run, if it is still selecting. `stored_hlc` comes from [`Self::counts`].
    pub async fn start(&self, job: u64, program: &Program, stored_hlc: u64) -> Result<(), NodeError> {
        let program = program.encode_to_vec();
        let transition =
            Transition { from: State::Selecting.into(), to: State::Running.into(), program, error: String::new() };
        self.apply_transition(job, stored_hlc, transition).await.map(drop)
    }

    /// Seals the parts of a running job, after which its rows can be finished.
    pub async fn seal(&self, job: &Job) -> Result<(), NodeError> {
        self.step_everywhere(job.id, job.updated_hlc, Step::Advance(Phase::Sealed.into())).await
    }

    /// Ends a running job: as completed, or as failed if there is an `error`.
    pub async fn finish(&self, job: u64, error: Option<&str>) -> Result<(), NodeError> {
        let (_, finished_hlc) = self.counts(Vec::new()).await?;
        let transition = Transition {
            from: State::Running.into(),
            to: if error.is_some() { State::Failed } else { State::Completed }.into(),
            program: Vec::new(),
            error: truncated(error.unwrap_or_default()),
        };
        self.apply_transition(job, finished_hlc, transition).await.map(drop)
    }

    /// Deletes the pending rows of a job that has ended. No write of the job begins afterwards.
    pub async fn close(&self, job: &Job) -> Result<(), NodeError> {
        assert!(job.state().has_ended(), "only a job that has ended is closed");
        self.step_everywhere(job.id, job.updated_hlc, Step::Advance(Phase::Closed.into())).await
    }

    /// Deletes a job that has ended, with its counts and its rejected rows.
    pub async fn remove(&self, job: &Job) -> Result<(), NodeError> {
        if !job.is_closed {
            self.close(job).await?;
        }
        self.step_everywhere(job.id, 0, Step::Remove(true)).await
    }
}
