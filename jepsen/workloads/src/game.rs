//! One client plays random steps that change a game, and compares the game and all its derived data with a model.
//!
//! Each round has three phases:
//!
//! 1. The driver [draws](draw) one [step], or two that run concurrently, and [repeats](execute) each until it succeeds.
//!    No step is in progress or has an unknown outcome after that, whatever the faults.
//! 2. It [reads](observe) all events, cells and leaderboard entries, which must be an outcome that the [model] allows.
//!    The model continues from that outcome.
//! 3. It runs some [queries] of derived data, which must return the model's results. The last round runs them all.
//!
//! Moves and erasures finish in the background, so a mismatch is an anomaly only if it persists. The game continues
//! after an anomaly, so that one bug does not hide the next. The other clients of the run are idle.

#[cfg(test)]
mod coverage;
mod definitions;
mod draw;
mod execute;
mod model;
mod observe;
mod queries;
mod step;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{Anomaly, history::Operation};
use galoo_workload::Rng;
use tokio::time::{Instant, sleep};

use self::{
    draw::Generator,
    model::Model,
    queries::Query,
    step::{Action, Step},
};
use crate::{Definition, Failure, Process, Requirement, Target, Workload, session::Session};

pub(crate) const DEFINITION: Definition = Definition {
    name: "game",
    summary: "After any operations that change data, the events, the cells and all derived data equal a model",
    requires: Requirement::CurrentVersion,
    stores_events: true,
    clients: 4,
    essential: &["step", "read", "query"],
    create: || Box::<Game>::default(),
};

/// The number of random queries after each step. Running all of them would leave time for few steps.
const QUERIES_PER_ROUND: usize = 4;
/// The number of steps that an anomaly lists.
const RECENT_STEPS_MAX: usize = 20;
/// The time for which a step or a read may keep failing. It exceeds a fault and the recovery from it.
const FAILING_MAX: Duration = Duration::from_secs(150);
/// The limit of a step with its retries. An attempt has none of its own, because an abandoned one could apply later.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The number of wrong responses in a row that make an anomaly. They span at least 30 seconds, and more under load.
const MISMATCHES_MAX: u32 = 150;
/// The same after the first anomaly. The run has failed by then, and its remaining time is better spent on steps.
const LATER_MISMATCHES_MAX: u32 = 8;

#[derive(Default)]
struct Game {
    anomalies: Mutex<Vec<Anomaly>>,
}

struct Driver<'a> {
    target: &'a Target,
    /// Sessions that start at different nodes, because each replica maintains its own derived data.
    sessions: [Session; 5],
    generator: Generator,
    model: Model,
    recent_steps: VecDeque<String>,
    /// The first anomaly of each query and of each kind of wrong data, by that name.
    anomalies: BTreeMap<String, Anomaly>,
}

/// Limits the repeats of a read.
struct Polling {
    mismatches_left: u32,
    last_response: Instant,
}

impl Polling {
    /// Pauses, and returns whether to read again.
    async fn after_mismatch(&mut self) -> bool {
        sleep(RETRY_PAUSE).await;
        self.last_response = Instant::now();
        self.mismatches_left -= 1;
        self.mismatches_left > 0
    }

    /// Pauses, or returns the failure if the read has been failing for too long.
    async fn after_failure(&self, read: &str, failure: Failure) -> Result<()> {
        if self.last_response.elapsed() > FAILING_MAX {
            return Err(failure.into_error().context(format!("{read} keeps failing")));
        }
        sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

impl Driver<'_> {
    /// Plays until the run ends. Fails if a step or a read never succeeds.
    async fn play(&mut self, process: &mut Process) -> Result<()> {
        while process.proceed().await {
            let steps = self.generator.draw(&self.model);
            let commit_ms = self.run_steps(process, &steps).await?;
            let outcomes = self.model.outcomes(&steps);
            self.reconcile(process, outcomes).await?;
            if let ([Step { action: Action::Transact(writes), .. }], Some(commit_ms)) = (steps.as_slice(), commit_ms) {
                self.generator.add_checkpoint(&self.model, &writes[0].0, commit_ms);
            }
            for _ in 0..QUERIES_PER_ROUND {
                let query = *process.rng.pick(&Query::ALL);
                self.check(process, query).await?;
            }
        }

        // The faults have been healed by now.
        for query in Query::ALL {
            self.check(process, query).await?;
        }
        Ok(())
    }

    /// Runs one step, or two concurrently, until they have succeeded. Returns the commit time of a lone transaction.
    async fn run_steps(&mut self, process: &mut Process, steps: &[Step]) -> Result<Option<u64>> {
        let description = steps.iter().map(Step::to_string).collect::<Vec<_>>().join(" || ");
        if self.recent_steps.len() == RECENT_STEPS_MAX {
            self.recent_steps.pop_front();
        }
        self.recent_steps.push_back(description.clone());

        self.sessions.rotate_left(process.rng.next_below(5) as usize);
        let run = execute::complete_all(&mut self.sessions, &self.target.game, steps);
        let completed = process.call_within(STEP_TIMEOUT, "step", &description, run).await;
        completed.map_err(|failure| failure.into_error().context("the last step keeps failing"))
    }

    /// Waits until the game's data is one of `outcomes`, and makes it the model's.
    async fn reconcile(&mut self, process: &mut Process, outcomes: Vec<Model>) -> Result<()> {
        let mut players: BTreeSet<String> = self.model.data.rows.keys().cloned().collect();
        for outcome in &outcomes {
            players.extend(outcome.data.rows.keys().cloned());
        }
        players.extend(self.model.players());
        let players: Vec<String> = players.into_iter().collect();

        let mut polling = self.polling();
        let observed = loop {
            let read = Box::pin(observe::read(&mut self.sessions[0], &self.target.game, &players));
            let result = process.call_within(READ_TIMEOUT, "read", (), read).await;
            match result {
                Ok(observed) => {
                    let Some((kind, message)) = observed.mismatch(&outcomes) else { break observed };
                    if !polling.after_mismatch().await {
                        self.report(kind, kind, &message);
                        break observed;
                    }
                }
                Err(failure) => polling.after_failure("the read of all data", failure).await?,
            }
        };
        self.model = Model::merge(outcomes, observed);
        Ok(())
    }

    /// Waits until a query returns the model's result.
    async fn check(&mut self, process: &mut Process, query: Query) -> Result<()> {
        let name = format!("{query:?}");
        if self.anomalies.contains_key(&name) {
            return Ok(());
        }
        let ids = [self.model.players(), self.model.devices()].concat();
        let id = process.rng.pick(&ids).clone();
        let (request, expected) = query.prepare(&self.model, &id);
        let description = format!("{request:?}");

        let mut polling = self.polling();
        loop {
            let compare = Box::pin(request.compare(&mut self.sessions[0], &self.target.game, &expected));
            let result = process.call_within(READ_TIMEOUT, "query", &description, compare).await;
            match result {
                Ok(None) => return Ok(()),
                Ok(Some(difference)) => {
                    if !polling.after_mismatch().await {
                        self.report(&name, "wrong-result", &format!("{description} {difference}"));
                        return Ok(());
                    }
                }
                Err(failure) => polling.after_failure(&description, failure).await?,
            }
        }
    }

    fn polling(&self) -> Polling {
        let mismatches_left = if self.anomalies.is_empty() { MISMATCHES_MAX } else { LATER_MISMATCHES_MAX };
        Polling { mismatches_left, last_response: Instant::now() }
    }

    /// Records an anomaly, unless there is one with this name.
    fn report(&mut self, name: &str, kind: &'static str, message: &str) {
        let seed = self.target.seed;
        let position = self.anomalies.len() + 1;
        let steps = self.recent_steps.iter().map(String::as_str).collect::<Vec<_>>().join("\n  ");
        let message = format!("{message}\nThis is anomaly {position} of seed {seed}. The last steps were:\n  {steps}");
        self.anomalies.entry(name.to_owned()).or_insert(Anomaly::new(kind, message, []));
    }
}

#[async_trait]
impl Workload for Game {
    async fn setup(&self, target: &Target) -> Result<()> {
        draw::check_selection(&target.steps)?;
        let mut session = Session::new(target, 0);
        definitions::set_up(&mut session, &target.game).await.map_err(Failure::into_error)
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        if process.id > 0 {
            return;
        }
        let mut driver = Driver {
            target,
            sessions: std::array::from_fn(|node| Session::new(target, node)),
            generator: Generator::new(Rng::new(process.rng.next_u64()), &target.steps),
            model: Model::initial(),
            recent_steps: VecDeque::new(),
            anomalies: BTreeMap::new(),
        };
        let played = driver.play(process).await;
        if let Err(error) = played {
            driver.report("stuck", "stuck", &format!("{error:#}"));
        }
        *self.anomalies.lock().unwrap_or_else(PoisonError::into_inner) = driver.anomalies.into_values().collect();
    }

    async fn finish(&self, _target: &Target, _process: &mut Process) -> Result<()> {
        Ok(())
    }

    fn check(&self, _history: &[Operation]) -> Vec<Anomaly> {
        self.anomalies.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
