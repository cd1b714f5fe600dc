//! Holds: a leader keeps the entries after a *mark* invisible for a moment, so that a reader can fix one instant across
//! several groups.
//!
//! The leader goes on proposing, replicating and committing. Until the hold ends, it limits to the mark everything
//! through which a client could learn of an entry (INV-C4):
//!
//! - the entries that it delivers for apply, and therefore its responses,
//! - the commit index in its messages, and therefore what followers apply,
//! - its read indexes.
//!
//! A hold ends when its last reader releases it or when it expires. Expiry fails the read and never a write.

use raft::eraftpb::{Message, MessageType};

use super::{Rejection, Replica};
use crate::{BootTime, Ticket};

/// The longest hold, unless a single reader needs more for its round trips.
pub const HOLD_MS_MAX: u64 = 250;
/// The longest hold that such a reader gets.
pub const DISTANT_HOLD_MS_MAX: u64 = 2_500;
/// Each hold uses up this multiple of the time for which it has delayed a committed entry from the group's schedule, so
/// that writes wait for at most a fifth of the time. Most holds end before a later entry commits, and are free.
const SCHEDULE_FACTOR: u64 = 5;
/// How far the schedule may run ahead before new holds are refused.
const SCHEDULE_BURST_MS: u64 = 250;
/// A read's age counts only beyond this. Until then all refused readers retry at the same time, and share one hold.
const SENIORITY_AFTER_MS: u64 = 500;
/// The most that a read's age adds to the burst. Older reads thereby take precedence over newer ones.
const SENIORITY_MS_MAX: u64 = 1_000;

/// The end of a leader's log at the start of a hold. No later entry is visible while the hold lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The leader's term.
    pub term: u64,
    /// The index of the entry. It may not be committed yet, so a later leader can still replace it.
    pub index: u64,
}

/// A reader's request for a hold.
#[derive(Clone, Copy, Debug)]
pub struct HoldRequest {
    /// The id of the reader's attempt.
    pub reader: u64,
    /// The time after which the hold expires, up to [`DISTANT_HOLD_MS_MAX`].
    pub duration_ms: u64,
    /// The time since the read began.
    pub waited_ms: u64,
}

/// The reason why a group was not marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HoldRefused {
    /// This node does not lead the group.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// Earlier holds have used up the group's share of time.
    #[error("the group was held too often; retry after {retry_after_ms} ms")]
    Exhausted {
        /// The time until the same request would be granted.
        retry_after_ms: u64,
    },
}

/// A group's current hold, and what remains of earlier ones.
#[derive(Default)]
pub(super) struct Holds {
    current: Option<Hold>,
    /// The time up to which earlier holds have used the schedule.
    used_until: BootTime,
    /// The index of the latest mark. A follower may be waiting to learn that it is committed.
    pub(super) awaited: u64,
}

struct Hold {
    mark: Mark,
    readers: Vec<u64>,
    since: BootTime,
    until: BootTime,
    /// When the first entry after the mark was committed.
    delays_since: Option<BootTime>,
}

impl Holds {
    /// Returns the highest index that may be visible.
    pub(super) fn visible_max(&self) -> u64 {
        self.current.as_ref().map_or(u64::MAX, |hold| hold.mark.index)
    }

    /// Removes from an outgoing message any sign that an entry after the mark is committed.
    pub(super) fn hide_commit(&self, message: &mut Message) {
        let visible_max = self.visible_max();
        match message.get_msg_type() {
            _ if message.commit <= visible_max => {}
            MessageType::MsgAppend | MessageType::MsgHeartbeat => message.commit = visible_max,
            // raft-rs also advances the commit index from votes, unless these fields are 0.
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                (message.commit, message.commit_term) = (0, 0);
            }
            _ => {}
        }
    }

    /// Records that an entry after the mark is committed.
    pub(super) fn note_delay(&mut self, now: BootTime) {
        if let Some(hold) = &mut self.current {
            hold.delays_since.get_or_insert(now.max(hold.since));
        }
    }

    fn end(&mut self, now: BootTime) {
        let Some(Hold { delays_since: Some(since), until, .. }) = self.current.take() else { return };
        // A hold outlasts its expiry only while the node is stalled, which delays the writes in any case.
        let delayed_ms = now.min(until).0.saturating_sub(since.0);
        self.used_until = BootTime(self.used_until.max(since).0 + SCHEDULE_FACTOR * delayed_ms);
    }
}

impl Replica {
    /// Starts a hold, or joins the current one. Returns its mark, and the last index of the log.
    pub(crate) fn mark(&mut self, request: HoldRequest, now: BootTime) -> Result<(Mark, u64), HoldRefused> {
        self.check_leads()?;
        // The last index must cover every proposal that was passed in before this call.
        self.flush_proposals();
        let end = Mark { term: self.node.raft.term, index: self.node.raft.raft_log.last_index() };
        if self.holds.current.as_ref().is_some_and(|hold| hold.mark.term != end.term) {
            self.holds.end(now);
        }

        let seniority_ms = request.waited_ms.saturating_sub(SENIORITY_AFTER_MS).min(SENIORITY_MS_MAX);
        let allowed_until = now.0 + SCHEDULE_BURST_MS + seniority_ms;
        let retry_after_ms = self.holds.used_until.0.saturating_sub(allowed_until);
        if self.holds.current.is_none() && retry_after_ms > 0 {
            return Err(HoldRefused::Exhausted { retry_after_ms });
        }

        // An earlier mark also serves a later reader, because nothing after it has become visible since. A succession
        // of readers must not prolong the hold without end.
        let new = Hold { mark: end, readers: Vec::new(), since: now, until: now, delays_since: None };
        let hold = self.holds.current.get_or_insert(new);
        let duration_ms = request.duration_ms.min(DISTANT_HOLD_MS_MAX);
        let limit_ms = hold.since.0 + (2 * duration_ms).min(HOLD_MS_MAX).max(duration_ms);
        hold.until = hold.until.max(BootTime((now.0 + duration_ms).min(limit_ms)));
        if !hold.readers.contains(&request.reader) {
            hold.readers.push(request.reader);
        }

        let mark = hold.mark;
        assert!(self.delivered <= mark.index, "INV-C4: {} has delivered an entry after its mark", self.group);
        self.holds.awaited = mark.index;
        self.broadcast_commit();
        Ok((mark, end.index))
    }

    /// Ends a reader's part in the hold. Returns the hold's mark, unless it has expired or the term has changed.
    pub(crate) fn release(&mut self, reader: u64, now: BootTime) -> Option<Mark> {
        let hold = self.holds.current.as_mut()?;
        hold.readers.swap_remove(hold.readers.iter().position(|other| *other == reader)?);
        let mark = hold.mark;
        if hold.readers.is_empty() {
            self.holds.end(now);
        }
        Some(mark).filter(|mark| mark.term == self.node.raft.term)
    }

    /// Releases a hold, and starts a read that confirms the leadership if the hold at `mark` has lasted until now.
    pub(crate) fn confirm(&mut self, reader: u64, mark: Mark, ticket: Ticket, now: BootTime) -> Result<(), Rejection> {
        // Comparing the marks detects a hold that expired and was started again by a repeated request.
        if self.release(reader, now) == Some(mark) { self.read(ticket) } else { Err(Rejection::NotReady) }
    }

    /// Returns when the current hold expires.
    pub(crate) fn held_until(&self) -> Option<BootTime> {
        self.holds.current.as_ref().map(|hold| hold.until)
    }

    pub(crate) fn end_hold(&mut self, now: BootTime) {
        self.holds.end(now);
    }
}
