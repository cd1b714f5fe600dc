//! The workloads of the chaos runner: clients that use only Galoo's public protocols and record what they observe.

mod accounts;
mod archive;
mod backup;
mod bank;
mod cell;
mod corrections;
mod credentials;
mod erasure;
mod game;
mod kafka;
mod leaderboard;
mod list_append;
mod log;
mod pipes;
mod process;
mod redis_counter;
mod redis_register;
mod redis_session;
mod register;
mod restore;
mod rollup;
mod series;
mod session;
mod snapshot;
mod target;
mod trade;
mod writer;

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{Anomaly, availability::Refusal, history::Operation};

pub use self::{
    credentials::Credentials,
    process::{Failure, Process, Recorder},
    target::{Endpoint, PROBE_FAMILY, Target},
};

/// A set of clients and the check of their history.
#[async_trait]
pub trait Workload: Send + Sync {
    /// Creates definitions and initial data. The game exists and is empty, and no fault is active.
    async fn setup(&self, target: &Target) -> Result<()>;

    /// Runs one of at least four concurrent clients until [`Process::proceed`] returns false.
    async fn client(&self, target: &Target, process: &mut Process);

    /// Records the final reads, after all clients have ended and all faults are healed. The runner repeats it after an
    /// error.
    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()>;

    /// Checks a history. It lacks the final reads if the cluster did not recover.
    fn check(&self, history: &[Operation]) -> Vec<Anomaly>;

    /// Returns the failures in a history that are anomalies on a cluster without faults.
    fn refusals(&self, _history: &[Operation]) -> Vec<Refusal> {
        Vec::new()
    }

    /// Removes the objects that the workload created outside its game.
    async fn teardown(&self, _target: &Target) -> Result<()> {
        Ok(())
    }
}

/// A capability of the cluster that a workload depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// The workload also runs on release 0.1.0.
    None,
    /// The newest cluster version.
    CurrentVersion,
    /// Kafka listeners.
    Kafka,
    /// Redis listeners.
    Redis,
    /// A cluster that the runner owns, because the workload affects all games or reads the nodes' files.
    OwnCluster,
}

impl Requirement {
    /// Returns whether the workload's clients can send credentials.
    pub fn allows_secure_mode(self) -> bool {
        !matches!(self, Self::Kafka | Self::Redis)
    }
}

/// An entry of [`WORKLOADS`].
pub struct Definition {
    /// The value of `--workload`.
    pub name: &'static str,
    /// The property that the workload checks, in one line.
    pub summary: &'static str,
    /// The capability that the cluster must have.
    pub requires: Requirement,
    /// Whether the clients store events, which are the only data that moves to cold storage.
    pub stores_events: bool,
    /// The default of `--clients`. It is low where further clients would mostly add SQL scans or conflicts.
    pub clients: u8,
    /// The operations that must each succeed at least once, because the check would otherwise be vacuous.
    pub essential: &'static [&'static str],
    /// Creates the state of one run.
    pub create: fn() -> Box<dyn Workload>,
}

/// The operations that only maintain a client's session or clean up. No checker examines them.
pub const UNCHECKED_OPERATIONS: &[&str] = &["register", "join", "heartbeat", "leave", "drop-copy"];

/// All workloads.
pub const WORKLOADS: &[Definition] = &[
    register::DEFINITION,
    list_append::DEFINITION,
    bank::DEFINITION,
    trade::DEFINITION,
    snapshot::DEFINITION,
    redis_counter::DEFINITION,
    redis_register::DEFINITION,
    leaderboard::DEFINITION,
    log::DEFINITION,
    kafka::DEFINITION,
    rollup::DEFINITION,
    erasure::DEFINITION,
    backup::DEFINITION,
    archive::DEFINITION,
    pipes::DEFINITION,
    corrections::DEFINITION,
    accounts::DEFINITION,
    game::DEFINITION,
];
