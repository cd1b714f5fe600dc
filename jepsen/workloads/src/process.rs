//! Records the operations of concurrent clients in one history.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use galoo_checkers::history::{Operation, Outcome};
use galoo_client::game;
use galoo_workload::Rng;
use serde::Serialize;
use serde_json::json;

/// The time after which [`Process::call`] records an unknown outcome.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after an error, which keeps an outage from filling the history with failures.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The number of operations at which a run ends early. The history is held in memory.
const OPERATIONS_MAX: usize = 2_000_000;

/// The reason that an operation has no result. `?` converts any error to [`Failure::Unknown`], which is always safe.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The operation definitely had no effect.
    Definite(String),
    /// The operation may have had an effect, or may still have one.
    Unknown(String),
}

impl Failure {
    /// Classifies an error as the client library does, so that the checkers verify that classification.
    pub fn of_client(error: galoo_client::Error) -> Self {
        if error.is_surely_not_done() { Self::Definite(error.to_string()) } else { error.into() }
    }

    /// Classifies an error of a transaction as the client library's game API does.
    pub fn of_transaction(error: game::Error) -> Self {
        match error {
            game::Error::Rejected(_) | game::Error::Request(_) => Self::Definite(error.to_string()),
            _ => error.into(),
        }
    }

    /// Converts the failure to an error, for use in `setup` and `finish`.
    pub fn into_error(self) -> anyhow::Error {
        let (Self::Definite(message) | Self::Unknown(message)) = self;
        anyhow::Error::msg(message)
    }
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Unknown(format!("{:#}", error.into()))
    }
}

/// The history of a run and its clock.
pub struct Recorder {
    started: Instant,
    stopped: AtomicBool,
    operations: Mutex<Vec<Operation>>,
}

impl Recorder {
    /// Starts the clock of an empty history.
    pub fn start() -> Arc<Self> {
        Arc::new(Self { started: Instant::now(), stopped: AtomicBool::new(false), operations: Mutex::default() })
    }

    /// Returns the time since the start.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Creates the client with the number `id`. Its random choices depend only on `id` and `seed`.
    pub fn process(self: &Arc<Self>, id: usize, seed: u64) -> Process {
        let rng = Rng::new(Rng::new(seed).next_u64().wrapping_add(id as u64));
        Process { id, rng, recorder: self.clone(), had_error: false }
    }

    /// Makes the clients end after their current operation.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Returns whether the run was stopped or its history is full.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Removes and returns the history, sorted by start time.
    pub fn take(&self) -> Vec<Operation> {
        let mut history = std::mem::take(&mut *self.operations());
        history.sort_by_key(|operation| operation.began_ns);
        history
    }

    fn operations(&self) -> MutexGuard<'_, Vec<Operation>> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One sequential client.
pub struct Process {
    /// The client's number, from 0.
    pub id: usize,
    /// The source of the client's random choices.
    pub rng: Rng,
    recorder: Arc<Recorder>,
    had_error: bool,
}

impl Process {
    /// Returns whether the client should start another operation. Pauses first if the last one had an error.
    pub async fn proceed(&mut self) -> bool {
        if std::mem::take(&mut self.had_error) {
            tokio::time::sleep(ERROR_PAUSE).await;
        }
        !self.recorder.is_stopped()
    }

    /// Runs `request` for at most five seconds, and records it as the operation `f`.
    pub async fn call<T: Serialize>(
        &mut self,
        f: &str,
        input: impl Serialize,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.call_within(OPERATION_TIMEOUT, f, input, request).await
    }

    /// Like [`Process::call`], with another timeout.
    pub async fn call_within<T: Serialize>(
        &mut self,
        timeout: Duration,
        f: &str,
        input: impl Serialize,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let began_ns = self.recorder.now_ns();
        let result = tokio::time::timeout(timeout, request).await;
        let ended_ns = self.recorder.now_ns();
        let result = result.unwrap_or_else(|_| Err(Failure::Unknown(format!("no response within {timeout:?}"))));
        let outcome = match &result {
            Ok(output) => Outcome::Ok(json!(output)),
            Err(Failure::Definite(reason)) => Outcome::Fail(reason.clone()),
            Err(Failure::Unknown(reason)) => Outcome::Unknown(reason.clone()),
        };
        self.had_error = result.is_err();
        let operation =
            Operation { process: self.id, f: f.to_owned(), input: json!(input), began_ns, ended_ns, outcome };
        let mut operations = self.recorder.operations();
        operations.push(operation);
        if operations.len() >= OPERATIONS_MAX {
            self.recorder.stop();
        }
        result
    }
}
