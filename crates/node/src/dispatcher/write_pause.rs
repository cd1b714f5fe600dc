//! The leader's side of checks and pauses: reports read indexes, and defers new commands while a reader has paused their
//! group. [`galoo_cluster::snapshot_read`] explains the protocol.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Either, join_all},
};
use galoo_cluster::{
    META_GROUP,
    machine::ApplyOutcome,
    snapshot_read::{PauseScope, WritePauses},
};
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc,
    command::Command,
    peer::{GroupIndex, ReadIndexesRequest, ReadIndexesResponse, ResumeWritesRequest, ResumeWritesResponse},
};
use prost::Message;
use tokio::sync::oneshot;

use crate::{Dispatcher, cluster::replication::DriverError};

/// A command that waits for its group to resume. Admission control limits the bytes of these commands.
struct DeferredCommand {
    command: Vec<u8>,
    /// Receives the future of the outcome once the command is proposed.
    proposed: oneshot::Sender<BoxFuture<'static, Result<ApplyOutcome, DriverError>>>,
}

/// The groups whose writes are paused on this node.
#[derive(Default)]
pub(crate) struct Pauses {
    groups: Mutex<WritePauses<DeferredCommand>>,
    /// Shared while a command is between its timestamp and the Raft thread's queue.
    stamping: RwLock<()>,
}

impl Pauses {
    fn lock(&self) -> MutexGuard<'_, WritePauses<DeferredCommand>> {
        self.groups.lock().expect("write pause lock poisoned")
    }
}

impl Dispatcher {
    /// Timestamps and proposes a command, at once or when its group resumes. Consecutive calls keep their order.
    pub(super) fn propose_unless_paused(
        &self,
        group: GroupId,
        command: &[u8],
    ) -> impl Future<Output = Result<ApplyOutcome, DriverError>> + use<> {
        let mut pauses = self.pauses.lock();
        // The meta group's commands have another type.
        let scope = || match Command::decode(command).ok().and_then(|command| command.body) {
            Some(body) if group != GroupId(META_GROUP) => PauseScope::of(&body),
            _ => Some(PauseScope::All),
        };
        let Some(deferred) = pauses.deferred(group, scope) else {
            drop(pauses);
            return Either::Left(self.stamp_and_propose(group, command));
        };
        let (proposed, outcome) = oneshot::channel();
        deferred.push(DeferredCommand { command: command.to_vec(), proposed });
        Either::Right(async { outcome.await.map_err(|_| DriverError::NotReady("it stopped"))?.await })
    }

    fn stamp_and_propose(
        &self,
        group: GroupId,
        command: &[u8],
    ) -> impl Future<Output = Result<ApplyOutcome, DriverError>> + use<> {
        let _stamping = self.pauses.stamping.read().unwrap_or_else(PoisonError::into_inner);
        self.local.driver().propose(group, self.append_timestamp(command))
    }

    /// Timestamps all further commands above `closed`. Those with earlier timestamps are queued when this returns.
    ///
    /// Returns false for a future time, which would expire data in every game.
    pub(crate) fn close_timestamps(&self, closed: Hlc) -> bool {
        let closes = !self.clock.is_future(closed);
        if closes {
            let _stamping = self.pauses.stamping.write().unwrap_or_else(PoisonError::into_inner);
            self.clock.close(closed);
        }
        closes
    }

    /// Proposes the deferred commands of the groups that are no longer paused.
    fn propose_resumed(&self, pauses: &mut WritePauses<DeferredCommand>) {
        for (group, commands) in pauses.take_resumed(self.clock.monotonic_ms()) {
            for DeferredCommand { command, proposed } in commands {
                // The command is proposed even if its client has left, like a command that was never deferred.
                let _ = proposed.send(self.stamp_and_propose(group, &command).boxed());
            }
        }
    }

    /// Returns the read indexes of the requested groups that this node leads, after pausing them if requested.
    pub(crate) async fn own_read_indexes(self: &Arc<Self>, request: ReadIndexesRequest) -> ReadIndexesResponse {
        let ReadIndexesRequest { groups, pause, pause_timeout_ms, pauses_only_commits } = request;
        if pause != 0 {
            let scope = if pauses_only_commits { PauseScope::Commits } else { PauseScope::All };
            let now_ms = self.clock.monotonic_ms();
            let mut pauses = self.pauses.lock();
            let until = |group: &u64| pauses.pause(GroupId(*group), pause, scope, now_ms, pause_timeout_ms.into());
            let mut expiries: Vec<u64> = groups.iter().map(until).collect();
            expiries.sort_unstable();
            expiries.dedup();
            tokio::spawn(self.clone().expire_pauses(expiries));
        }
        let index =
            async |group: u64| Some(GroupIndex { group, index: self.own_read_index(GroupId(group)).await.ok()? });
        let indexes = join_all(groups.into_iter().map(index)).await;
        ReadIndexesResponse { indexes: indexes.into_iter().flatten().collect() }
    }

    /// Resumes the writes of pauses that have expired at each of these monotonic times, in case their reader failed.
    async fn expire_pauses(self: Arc<Self>, expiries_ms: Vec<u64>) {
        for expiry_ms in expiries_ms {
            tokio::time::sleep(Duration::from_millis(expiry_ms.saturating_sub(self.clock.monotonic_ms()))).await;
            self.propose_resumed(&mut self.pauses.lock());
        }
    }

    /// Ends a write pause.
    pub(crate) fn resume_writes(&self, request: ResumeWritesRequest) -> ResumeWritesResponse {
        let mut pauses = self.pauses.lock();
        self.close_timestamps(Hlc(request.closed_hlc));
        pauses.resume(request.pause);
        self.propose_resumed(&mut pauses);
        ResumeWritesResponse {}
    }
}
