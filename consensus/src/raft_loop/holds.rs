//! The Raft loop's interface to holds, which keep the entries after a [`Mark`] invisible for a moment.

use super::{HoldRefused, HoldRequest, Mark, RaftLoop, Rejection};
use crate::{BootTime, GroupId, Ticket};

impl RaftLoop {
    /// Holds a group that this node leads. Returns the mark, and the log's last index, which is higher if the hold had
    /// begun earlier. A repeated request returns the same mark while the hold lasts.
    pub fn mark(&mut self, group: GroupId, request: HoldRequest, now: BootTime) -> Result<(Mark, u64), HoldRefused> {
        let marked = self.replica(group).ok_or(Rejection::NotLeader { leader: 0 })?.mark(request, now)?;
        self.marked.insert(group);
        Ok(marked)
    }

    /// Ends a reader's hold without confirming it.
    pub fn release(&mut self, group: GroupId, reader: u64, now: BootTime) {
        if let Some(replica) = self.replica(group) {
            replica.release(reader, now);
        }
    }

    /// Ends a reader's hold and starts a [read](Self::read). If that read succeeds, no entry after `mark` was visible
    /// on any node before this call.
    ///
    /// # Errors
    /// The hold has expired, or this node no longer leads in the mark's term.
    pub fn confirm(
        &mut self,
        group: GroupId,
        reader: u64,
        mark: Mark,
        ticket: Ticket,
        now: BootTime,
    ) -> Result<(), Rejection> {
        self.replica(group).ok_or(Rejection::NotLeader { leader: 0 })?.confirm(reader, mark, ticket, now)
    }

    /// Ends the holds that have expired, and returns when the next one does.
    ///
    /// Call it after passing in the pending inputs. A node that was stalled then still honours a release that has
    /// arrived meanwhile.
    pub fn expire_holds(&mut self, now: BootTime) -> Option<BootTime> {
        let mut next: Option<BootTime> = None;
        self.marked.retain(|group| {
            let Some(replica) = self.replicas.get_mut(group) else { return false };
            let Some(until) = replica.held_until() else { return false };
            if until <= now {
                replica.end_hold(now);
                self.busy.push(*group);
            } else {
                next = Some(next.map_or(until, |next| next.min(until)));
            }
            until > now
        });
        next
    }
}
