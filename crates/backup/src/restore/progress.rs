//! The status of one restore, which its steps update and clients poll, and its cancellation.

use std::{
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use galoo_node::{NodeError, unix_ms};
use galoo_proto::restore::{RestoreStatus, restore_status::Phase};
use tokio::sync::watch;
use tonic::Status;

use super::RestoreError;

/// Maximum notes of a restore. Further ones are dropped.
const NOTES_MAX: usize = 1_000;

pub(super) struct Progress {
    status: Mutex<RestoreStatus>,
    started: Instant,
    is_cancelled: AtomicBool,
    stopping: watch::Receiver<bool>,
}

fn is_running(status: &RestoreStatus) -> bool {
    !matches!(status.phase(), Phase::Done | Phase::Failed)
}

impl Progress {
    pub(super) fn new(dry_run: bool, stopping: watch::Receiver<bool>) -> Self {
        let id = format!("{:016x}", rand::random::<u64>());
        let phase = Phase::Planning.into();
        let status = RestoreStatus { id, phase, dry_run, started_ms: unix_ms(), ..RestoreStatus::default() };
        Self { status: Mutex::new(status), started: Instant::now(), is_cancelled: AtomicBool::new(false), stopping }
    }

    /// Locks the status for an update.
    pub(super) fn lock(&self) -> MutexGuard<'_, RestoreStatus> {
        let mut status = self.status.lock().expect("restore status lock poisoned");
        if is_running(&status) {
            status.elapsed_ms = self.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        }
        status
    }

    pub(super) fn status(&self) -> RestoreStatus {
        self.lock().clone()
    }

    pub(super) fn is_running(&self) -> bool {
        is_running(&self.lock())
    }

    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Returns whether the node is stopping.
    pub(super) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.clone()
    }

    /// Fails if the restore must stop.
    pub(super) fn check(&self) -> Result<(), RestoreError> {
        if *self.stopping.borrow() {
            return Err(NodeError::Stopping.into());
        }
        if self.is_cancelled.load(Ordering::Relaxed) { Err(RestoreError::Cancelled) } else { Ok(()) }
    }

    /// Starts a phase that works on `groups` Raft groups.
    pub(super) fn begin(&self, phase: Phase, groups: usize) {
        let mut status = self.lock();
        (status.phase, status.groups_done, status.groups_total) = (phase.into(), 0, groups as u64);
    }

    pub(super) fn finish_group(&self) {
        self.add(0, 1);
    }

    /// Counts bytes that were read, and finished groups. A replay can meet more groups than it expected, because groups
    /// merge.
    pub(super) fn add(&self, bytes_read: u64, groups: u64) {
        let mut status = self.lock();
        status.bytes_read += bytes_read;
        status.groups_done += groups;
        status.groups_total = status.groups_total.max(status.groups_done);
    }

    pub(super) fn note(&self, note: String) {
        let mut status = self.lock();
        // A restore that starts over finds the same things again.
        if status.notes.len() < NOTES_MAX && !status.notes.contains(&note) {
            status.notes.push(note);
        }
    }

    pub(super) fn end(&self, result: Result<(), Status>) {
        let mut status = self.lock();
        status.set_phase(if result.is_ok() { Phase::Done } else { Phase::Failed });
        if let Err(failure) = result {
            (status.error, status.error_code) = (failure.message().to_owned(), failure.code().into());
        }
    }
}
