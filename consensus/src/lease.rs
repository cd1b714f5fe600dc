//! Leases: how long a leader knows by itself that nobody has taken its place, and reads without asking.
//!
//! A member that hears its leader's heartbeat *promises* to stay with it: for a while it neither votes for another nor
//! campaigns, nor does it after a restart, when it does not know any more what it promised. A leader whose heartbeat a
//! majority has answered is the only one until such promises end:
//!
//! ```text
//! leader      sent |----- lease -----|                       reads ask nobody
//! member             heard |----- promise -----|             another may be elected
//! ```
//!
//! Both ends are measured by the machine's boot clock, never by ticks, which may come late. The lease runs from when the
//! heartbeat was sent, the promise from a moment after it was heard, so that only the clocks' speeds have to agree.
//! A read is answered by a clock that was looked at after it had been asked for: nobody else has committed
//! anything by then, and so what is committed here is all that it must see, however long it takes from there on. That holds for what
//! splits or merges a group, too: a read waits until it is applied.
//!
//! A leader that tells another to take over at once (`TimeoutNow`) releases all from their promises, and has no lease in that term
//! any more.
//!
//! Readers on other threads go by [`Leases`], and so wait for no turn, nor for the disk that one is written to.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
};

use crate::{GroupId, members::Members};

/// How long a member stays with a leader that it has heard, in milliseconds. Shorter than the shortest election timeout, or it would
/// hold elections up.
const PROMISE_MS: u64 = 900;
/// How long a leader goes by what was answered, in milliseconds from when it sent it.
const LEASE_MS: u64 = 800;
/// A clock may be so much too fast or too slow.
const DRIFT_PERCENT: u64 = 5;
/// The fastest clock keeps its promise until after the slowest one's lease has ended.
const _: () = assert!(LEASE_MS * (100 + DRIFT_PERCENT) < PROMISE_MS * (100 - DRIFT_PERCENT));

/// Milliseconds since a machine started, those included in which it slept (`CLOCK_BOOTTIME`). Clocks of two machines have nothing
/// to do with each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub u64);

impl BootTime {
    const START: Self = Self(0);
    const NEVER: Self = Self(u64::MAX);

    fn after(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

/// What a member has promised to whoever leads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeasePromise {
    /// It has heard its leader, and tells it so with its next turn: the promise begins then.
    Heard,
    /// It stays with it until then.
    Until(BootTime),
}

impl LeasePromise {
    pub(crate) fn holds(self, now: BootTime) -> bool {
        match self {
            Self::Heard => true,
            Self::Until(end) => now < end,
        }
    }

    /// The one of two promises that holds longer.
    pub(crate) fn later(self, other: Self) -> Self {
        match (self, other) {
            (Self::Until(one), Self::Until(another)) => Self::Until(one.max(another)),
            _ => Self::Heard,
        }
    }

    /// Gives what was heard its end. `now` is later than that, and earlier than the answer.
    pub(crate) fn begin(&mut self, now: BootTime) {
        if *self == Self::Heard {
            *self = Self::Until(now.after(PROMISE_MS));
        }
    }
}

/// What a leader knows of the promises to it, in one term.
#[derive(Default)]
pub(crate) struct Lease {
    term: u64,
    /// When the newest heartbeat was sent that each member has answered.
    answered: BTreeMap<u64, BootTime>,
    /// Another was told to take over.
    is_transferring: bool,
}

impl Lease {
    fn in_term(&mut self, term: u64) -> &mut Self {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
        self
    }

    /// Takes a member's answer to a heartbeat.
    pub(crate) fn answered(&mut self, term: u64, member: u64, sent_at: BootTime) {
        let newest = self.in_term(term).answered.entry(member).or_default();
        *newest = sent_at.max(*newest);
    }

    /// All are released from their promises for as long as the term lasts.
    pub(crate) fn hand_over(&mut self, term: u64) {
        self.in_term(term).is_transferring = true;
    }

    /// Before which time nobody but `leader`, which leads in this term, can have been elected.
    pub(crate) fn end(&self, term: u64, leader: u64, members: &Members) -> BootTime {
        if members.voters.is_empty() || (self.is_transferring && self.term == term) {
            return BootTime::START;
        }
        let of_member = |member: &u64| match self.answered.get(member) {
            _ if *member == leader => BootTime::NEVER,
            Some(sent_at) if self.term == term => sent_at.after(LEASE_MS),
            _ => BootTime::START,
        };
        let of_majority = |voters: &[u64]| {
            let ends = || voters.iter().map(of_member);
            let is_of_most = |end: &BootTime| 2 * ends().filter(|other| other >= end).count() > voters.len();
            // Nobody votes in the outgoing half of a configuration that is not joint.
            ends().filter(is_of_most).max().unwrap_or(BootTime::NEVER)
        };
        of_majority(&members.voters).min(of_majority(&members.outgoing))
    }
}

/// What a leader with a lease has committed, and until when it knows that this is all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseState {
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) end: BootTime,
}

/// The leases of a node's leaders, for any thread; clones share them.
///
/// Each half of a turn brings them up to date before its messages and entries leave the loop. So whatever a leader has committed or given up since,
/// nobody knows of it yet: it is as if the read had come before.
#[derive(Clone, Debug, Default)]
pub struct Leases(Arc<RwLock<BTreeMap<GroupId, LeaseState>>>);

impl Leases {
    /// The index that a linearizable read of a group must see; `None` if [`RaftLoop::read`](crate::raft_loop::RaftLoop::read) must be asked,
    /// which also renews the lease of a group that sleeps.
    ///
    /// `now` is what the clock showed after the read was asked for.
    pub fn read_index(&self, group: GroupId, now: BootTime) -> Option<u64> {
        let leased = *self.0.read().unwrap_or_else(PoisonError::into_inner).get(&group)?;
        (now < leased.end).then_some(leased.committed)
    }

    pub(crate) fn set(&self, group: GroupId, leased: Option<LeaseState>) {
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        match leased {
            Some(leased) => all.insert(group, leased),
            None => all.remove(&group),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_runs_from_when_a_majority_was_sent_what_it_answered() {
        let members = Members::voting(vec![1, 2, 3, 4, 5]);
        let mut lease = Lease::default();
        let holds = |lease: &Lease, members: &Members, now| BootTime(now) < lease.end(7, 1, members);
        lease.answered(7, 2, BootTime(1_000));
        assert!(!holds(&lease, &members, 1_000), "two of five");
        lease.answered(7, 3, BootTime(1_200));
        lease.answered(7, 3, BootTime(1_100));
        assert!(holds(&lease, &members, 1_000 + LEASE_MS - 1));
        assert!(!holds(&lease, &members, 1_000 + LEASE_MS));
        lease.answered(7, 2, BootTime(1_300));
        assert!(holds(&lease, &members, 1_200 + LEASE_MS - 1), "the answer that came late is the older one");
        assert!(!holds(&lease, &members, 1_200 + LEASE_MS));
        let joint = Members { outgoing: vec![1, 6, 7], ..members.clone() };
        assert!(!holds(&lease, &joint, 1_300), "nobody of those who voted before");
        lease.answered(7, 7, BootTime(1_300));
        assert!(holds(&lease, &joint, 1_300));
        assert_eq!(lease.end(8, 1, &members), BootTime::START, "that was another term");
        lease.hand_over(7);
        lease.answered(7, 4, BootTime(1_400));
        assert!(!holds(&lease, &members, 1_400), "another may lead by now");
        lease.answered(8, 4, BootTime(1_400));
        lease.answered(8, 5, BootTime(1_400));
        assert_eq!(lease.end(8, 1, &members), BootTime(1_400 + LEASE_MS));
    }

    #[test]
    fn a_promise_begins_with_the_turn_that_tells_of_it() {
        let mut promise = LeasePromise::Heard;
        assert!(promise.holds(BootTime(u64::MAX)));
        promise.begin(BootTime(5_000));
        promise.begin(BootTime(6_000));
        assert!(promise.holds(BootTime(5_000 + PROMISE_MS - 1)) && !promise.holds(BootTime(5_000 + PROMISE_MS)));
    }
}
