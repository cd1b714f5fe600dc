//! The leader's side of a snapshot read: reports read indexes, and defers new commands while a reader has paused their
//! group. [`galoo_cluster::snapshot_read`] explains the protocol.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Either, join_all},
};
use galoo_cluster::{machine::ApplyOutcome, snapshot_read::WritePauses};
use galoo_consensus::GroupId;
use galoo_proto::{
    Hlc,
    peer::{GroupIndex, ReadIndexesRequest, ReadIndexesResponse, ResumeWritesRequest, ResumeWritesResponse},
};
use tokio::sync::oneshot;

use super::forward::resolves_transaction;
use crate::{Dispatcher, replication::DriverError};

/// A command that waits for its group to resume. Admission control limits the bytes of these commands.
struct DeferredCommand {
    command: Vec<u8>,
    /// Receives the future of the outcome once the command is proposed.
    proposed: oneshot::Sender<BoxFuture<'static, Result<ApplyOutcome, DriverError>>>,
}

/// The groups whose writes are paused on this node.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<WritePauses<DeferredCommand>>);

impl Pauses {
    fn lock(&self) -> MutexGuard<'_, WritePauses<DeferredCommand>> {
        self.0.lock().expect("write pause lock poisoned")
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
        // The reader that paused the group needs committed transactions to finish.
        let Some(deferred) = pauses.deferred(group).filter(|_| !resolves_transaction(command)) else {
            drop(pauses);
            return Either::Left(self.local.driver().propose(group, self.append_timestamp(command)));
        };
        let (proposed, outcome) = oneshot::channel();
        deferred.push(DeferredCommand { command: command.to_vec(), proposed });
        Either::Right(async { outcome.await.map_err(|_| DriverError::NotReady("it stopped"))?.await })
    }

    /// Proposes the deferred commands of the groups that are no longer paused.
    fn propose_resumed(&self, pauses: &mut WritePauses<DeferredCommand>) {
        for (group, commands) in pauses.take_resumed(self.clock.monotonic_ms()) {
            for DeferredCommand { command, proposed } in commands {
                // The command is proposed even if its client has left, like a command that was never deferred.
                let _ = proposed.send(self.local.driver().propose(group, self.append_timestamp(&command)).boxed());
            }
        }
    }

    /// Returns the read indexes of the requested groups that this node leads, after pausing them if requested.
    pub(crate) async fn own_read_indexes(self: &Arc<Self>, request: ReadIndexesRequest) -> ReadIndexesResponse {
        let ReadIndexesRequest { groups, pause, pause_timeout_ms } = request;
        if pause != 0 {
            let now_ms = self.clock.monotonic_ms();
            let mut pauses = self.pauses.lock();
            let until = |group: &u64| pauses.pause(GroupId(*group), pause, now_ms, pause_timeout_ms.into());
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
        // A future time would expire data in every game, so no request can move the clock there.
        let closes = !self.clock.is_future(Hlc(request.closed_hlc));
        if closes {
            self.clock.close(Hlc(request.closed_hlc));
        }
        let paused = pauses.resume(request.pause);
        self.propose_resumed(&mut pauses);
        let led = paused
            .into_iter()
            .filter(|group| closes && self.local.driver().role(*group).is_some_and(|role| role.leads));
        ResumeWritesResponse { groups: led.map(|group| group.0).collect() }
    }
}
