//! Finds the work on jobs that falls to this node: that of the games whose home shard it leads.
//!
//! The choice of node only avoids duplicate work, so it uses stale views and needs no communication.

use std::{collections::HashMap, sync::Arc};

use galoo_proto::{
    GameId, Hlc,
    job::{ANONYMOUS_JOBS_RETAINED, Job, LEASE_MS, State},
};

use super::{GameJobs, HOME};
use crate::Writes;

/// The next step that a job needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JobDuty {
    /// The submitter has stopped renewing its lease.
    Abandon,
    /// The pending rows must be changed.
    Run,
    /// The job has ended, and its pending rows must be deleted.
    Close,
    /// The job is no longer retained.
    Remove,
}

/// Caches the jobs of the games whose home shard this node leads.
#[derive(Default)]
pub struct JobWatch {
    /// For each game, the shard's `jobs_hlc` and its jobs at that time, newest first.
    games: HashMap<GameId, (u64, Vec<Arc<Job>>)>,
}

/// Returns the jobs that need a step. `jobs` are ordered newest first.
fn duties_of(jobs: &[Arc<Job>], now_ms: u64) -> Vec<(Arc<Job>, JobDuty)> {
    let mut anonymous = 0;
    let duty = |job: &Arc<Job>| {
        let duty = match job.state() {
            State::Selecting if Hlc(job.updated_hlc).millis() + LEASE_MS < now_ms => JobDuty::Abandon,
            State::Selecting | State::Paused => return None,
            State::Running => JobDuty::Run,
            State::Abandoned => JobDuty::Remove,
            State::Completed | State::Cancelled | State::Failed if !job.is_closed => JobDuty::Close,
            State::Completed | State::Cancelled | State::Failed => {
                anonymous += usize::from(job.is_anonymous);
                (job.is_anonymous && anonymous > ANONYMOUS_JOBS_RETAINED).then_some(JobDuty::Remove)?
            }
        };
        Some((job.clone(), duty))
    };
    jobs.iter().filter_map(duty).collect()
}

impl JobWatch {
    /// Returns this node's current duties. A game whose shard cannot be read has none until it can.
    pub fn duties(&mut self, writes: &Arc<Writes>) -> Vec<(GameJobs, Arc<Job>, JobDuty)> {
        let router = writes.local.router();
        let mut cached = std::mem::take(&mut self.games);
        let mut duties = Vec::new();
        for name in router.names() {
            let Some(game) = router.game(&name) else { continue };
            let id = GameId(game.record.id);
            let (home, _) = game.shards.find(HOME);
            let view = writes.local.leads(home).then(|| writes.reads.stale_view(home).ok()).flatten();
            let Some(view) = view.filter(|view| view.state().jobs_hlc != 0) else { continue };

            let changed_hlc = view.state().jobs_hlc;
            let jobs = match cached.remove(&id) {
                Some((hlc, jobs)) if hlc == changed_hlc => jobs,
                _ => {
                    let Ok(mut jobs) = view.jobs() else { continue };
                    jobs.sort_unstable_by_key(|job| std::cmp::Reverse(job.updated_hlc));
                    jobs.into_iter().map(Arc::new).collect()
                }
            };
            for (job, duty) in duties_of(&jobs, writes.clock.cluster_time_ms()) {
                duties.push((GameJobs { writes: writes.clone(), game: name.clone(), id }, job, duty));
            }
            self.games.insert(id, (changed_hlc, jobs));
        }
        duties
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(state: State, is_closed: bool, is_anonymous: bool) -> Arc<Job> {
        let updated_hlc = Hlc::from_millis(1_000).0;
        Arc::new(Job { state: state.into(), is_closed, is_anonymous, updated_hlc, ..Job::default() })
    }

    #[test]
    fn each_state_has_its_duty() {
        for (state, is_closed, now_ms, expected) in [
            (State::Selecting, false, 1_000 + LEASE_MS, None),
            (State::Selecting, false, 1_001 + LEASE_MS, Some(JobDuty::Abandon)),
            (State::Running, false, 0, Some(JobDuty::Run)),
            (State::Paused, false, u64::MAX, None),
            (State::Cancelled, false, 0, Some(JobDuty::Close)),
            (State::Completed, true, u64::MAX, None),
            (State::Abandoned, false, 0, Some(JobDuty::Remove)),
        ] {
            let duty = duties_of(&[job(state, is_closed, false)], now_ms).pop().map(|(_, duty)| duty);
            assert_eq!(duty, expected, "{state:?}");
        }
    }

    #[test]
    fn only_the_oldest_anonymous_jobs_are_removed() {
        let mut jobs = vec![job(State::Completed, true, true); ANONYMOUS_JOBS_RETAINED + 1];
        jobs.push(job(State::Completed, true, false));
        let duties = duties_of(&jobs, 0);
        assert_eq!(duties.len(), 1);
        assert!(duties[0].0.is_anonymous && duties[0].1 == JobDuty::Remove);
    }
}
