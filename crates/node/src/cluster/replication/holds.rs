//! The driver's interface to holds and captures. [`galoo_cluster::snapshot_read`] explains the protocol.

use std::sync::Arc;

use futures::future::join_all;
use galoo_consensus::{
    GroupId,
    raft_loop::{HoldRefused, HoldRequest, Mark},
};
use galoo_storage::engine::Reader;
use tokio::sync::oneshot;

use super::{
    ApplyInput, Driver, Input, Reply, apply_thread,
    raft::{RaftThread, boot_time},
};

/// Receives an engine snapshot in which a group has applied exactly one index. It fails if the group misses the index.
pub(crate) type Capture = oneshot::Receiver<Arc<dyn Reader>>;

/// A group's mark and last index.
type Marked = Result<(Mark, u64), HoldRefused>;

/// One input covers all groups of a reader, so that no log write can come between them.
pub(super) enum HoldInput {
    Mark {
        groups: Vec<GroupId>,
        request: HoldRequest,
        /// Whether the input must not overtake earlier proposals.
        is_ordered: bool,
        reply: oneshot::Sender<Vec<Marked>>,
    },
    Confirm {
        reader: u64,
        marks: Vec<(GroupId, Mark, Reply<u64>)>,
    },
    Abandon {
        reader: u64,
        groups: Vec<GroupId>,
    },
}

impl Driver {
    /// Holds groups, and returns the result for each. With `is_ordered`, the last indexes cover all earlier proposals.
    pub(crate) async fn mark(&self, groups: Vec<GroupId>, request: HoldRequest, is_ordered: bool) -> Vec<Marked> {
        let (reply, response) = oneshot::channel();
        self.send(Input::Hold(HoldInput::Mark { groups, request, is_ordered, reply }));
        response.await.unwrap_or_default()
    }

    /// Ends a reader's holds, and returns a future of whether all of them have lasted under this node's leadership.
    pub(crate) fn confirm_holds(&self, reader: u64, marks: Vec<(GroupId, Mark)>) -> impl Future<Output = bool> + use<> {
        let with_reply = |(group, mark)| {
            let (reply, response) = oneshot::channel();
            ((group, mark, reply), response)
        };
        let (marks, responses): (Vec<_>, Vec<_>) = marks.into_iter().map(with_reply).unzip();
        self.send(Input::Hold(HoldInput::Confirm { reader, marks }));
        async { join_all(responses).await.iter().all(|response| matches!(response, Ok(Ok(_)))) }
    }

    /// Ends a reader's holds without confirming them.
    pub(crate) fn abandon_holds(&self, reader: u64, groups: Vec<GroupId>) {
        self.send(Input::Hold(HoldInput::Abandon { reader, groups }));
    }

    /// Captures a group at `index`. The request is queued before this returns.
    pub(crate) fn capture(&self, group: GroupId, index: u64) -> Capture {
        let (reply, capture) = oneshot::channel();
        apply_thread(&self.apply, group).send(ApplyInput::Capture { group, index, reply });
        capture
    }
}

impl RaftThread {
    pub(super) fn handle_hold(&mut self, input: HoldInput) {
        let now = boot_time();
        match input {
            HoldInput::Mark { groups, request, reply, .. } => {
                let _ = reply.send(groups.into_iter().map(|group| self.raft.mark(group, request, now)).collect());
            }
            HoldInput::Confirm { reader, marks } => {
                for (group, mark, reply) in marks {
                    let ticket = self.ticket();
                    // After a failure, dropping the reply channel tells the reader.
                    if self.raft.confirm(group, reader, mark, ticket, now).is_ok() {
                        self.reads.insert(ticket, reply);
                    }
                }
            }
            HoldInput::Abandon { reader, groups } => {
                groups.into_iter().for_each(|group| self.raft.release(group, reader, now));
            }
        }
    }
}
