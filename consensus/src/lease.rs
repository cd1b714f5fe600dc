//! Leader leases, which let a leader serve linearizable reads without contacting a quorum.
//!
//! A replica that receives a heartbeat makes a *lease promise*: for a fixed time it neither votes for another node nor
//! campaigns. It does the same after a restart, because it has forgotten its promises. Once a quorum has acknowledged a
//! heartbeat, no other leader can be elected until those promises expire:
//!
//! ```text
//! leader      sent |----- lease -----|                       reads are served locally
//! follower           received |----- promise -----|          afterwards another leader may be elected
//! ```
//!
//! Both intervals are measured with the machine's boot clock, never in ticks, which may be late. The lease starts when
//! the heartbeat is sent and the promise starts after it is received, so only the rates of the clocks must agree.
//!
//! A read checks the lease against a clock reading taken after the read arrived. No other leader has committed anything
//! at that time, so the local commit index covers all writes that the read must see, however long the read then takes.
//! This includes entries that split or merge the group: the read waits until they are applied.
//!
//! A leadership transfer (`TimeoutNow`) releases all replicas from their promises, so the leader has no lease for the
//! rest of that term.
//!
//! Readers on other threads use [`Leases`], so they wait for neither a ready batch nor its disk write.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
};

use crate::{GroupId, members::Members};

/// The duration of a lease promise. It must be shorter than the shortest election timeout, or it would delay elections.
const PROMISE_MS: u64 = 900;
/// The duration of a lease, from the time the acknowledged heartbeat was sent.
const LEASE_MS: u64 = 800;
/// The largest tolerated error in a clock's rate, in either direction.
const DRIFT_PERCENT: u64 = 5;
/// A promise on the fastest clock must outlast the lease on the slowest clock.
const _: () = assert!(LEASE_MS * (100 + DRIFT_PERCENT) < PROMISE_MS * (100 - DRIFT_PERCENT));

/// Milliseconds since the machine booted, including time spent suspended (`CLOCK_BOOTTIME`). Values from different
/// machines are not comparable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub u64);

impl BootTime {
    const START: Self = Self(0);
    const NEVER: Self = Self(u64::MAX);

    fn after(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

/// A replica's promise to its leader not to campaign or vote for another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeasePromise {
    /// A heartbeat was received. The promise starts with the next ready batch, which sends the response.
    Heard,
    /// The promise holds until this time.
    Until(BootTime),
}

impl LeasePromise {
    pub(crate) fn holds(self, now: BootTime) -> bool {
        match self {
            Self::Heard => true,
            Self::Until(end) => now < end,
        }
    }

    /// Returns the promise that lasts longer.
    pub(crate) fn later(self, other: Self) -> Self {
        match (self, other) {
            (Self::Until(left), Self::Until(right)) => Self::Until(left.max(right)),
            _ => Self::Heard,
        }
    }

    /// Starts the timer of a `Heard` promise. `now` must be after the heartbeat arrived and before the response is
    /// sent.
    pub(crate) fn begin(&mut self, now: BootTime) {
        if *self == Self::Heard {
            *self = Self::Until(now.after(PROMISE_MS));
        }
    }
}

/// The promises that a leader has received in one term.
#[derive(Default)]
pub(crate) struct Lease {
    term: u64,
    /// For each member, the send time of the newest heartbeat that it has acknowledged.
    acknowledged: BTreeMap<u64, BootTime>,
    /// Whether a leadership transfer was started in this term.
    is_transferring: bool,
}

impl Lease {
    fn in_term(&mut self, term: u64) -> &mut Self {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
        self
    }

    /// Records that `member` acknowledged the heartbeat sent at `sent_at`.
    pub(crate) fn acknowledge(&mut self, term: u64, member: u64, sent_at: BootTime) {
        let newest = self.in_term(term).acknowledged.entry(member).or_default();
        *newest = sent_at.max(*newest);
    }

    /// Gives up the lease for the rest of `term`, because a leadership transfer releases all promises.
    pub(crate) fn begin_transfer(&mut self, term: u64) {
        self.in_term(term).is_transferring = true;
    }

    /// Returns the end of the lease of `leader` in `term`: no other leader can be elected before this time.
    pub(crate) fn end(&self, term: u64, leader: u64, members: &Members) -> BootTime {
        if members.voters.is_empty() || (self.is_transferring && self.term == term) {
            return BootTime::START;
        }

        let member_end = |member: &u64| match self.acknowledged.get(member) {
            _ if *member == leader => BootTime::NEVER,
            Some(sent_at) if self.term == term => sent_at.after(LEASE_MS),
            _ => BootTime::START,
        };

        // The lease lasts until the latest time that a majority's promises still cover.
        let quorum_end = |voters: &[u64]| {
            let ends = || voters.iter().map(member_end);
            let has_quorum = |end: &BootTime| 2 * ends().filter(|other| other >= end).count() > voters.len();
            // A configuration that is not joint has no outgoing voters, so that half does not limit the lease.
            ends().filter(has_quorum).max().unwrap_or(BootTime::NEVER)
        };

        quorum_end(&members.voters).min(quorum_end(&members.outgoing))
    }
}

/// A leaseholder's term and commit index, and the end of its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseState {
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) end: BootTime,
}

/// The leases of the groups that this node leads, readable from any thread. Clones share the same state.
///
/// Each half of a ready batch updates the leases before its messages and entries leave the loop. Any later commit or
/// loss of a lease is therefore not yet visible outside the loop, and a read can be ordered before it.
#[derive(Clone, Debug, Default)]
pub struct Leases(Arc<RwLock<BTreeMap<GroupId, LeaseState>>>);

impl Leases {
    /// Returns the index that a linearizable read of `group` must see, if the group's lease is valid at `now`.
    ///
    /// `now` must be read from the clock after the read arrived. On `None`, call
    /// [`RaftLoop::read`](crate::raft_loop::RaftLoop::read), which also renews the lease of a hibernating group.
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
    fn a_lease_starts_at_the_send_time_that_a_majority_acknowledged() {
        let members = Members::voting(vec![1, 2, 3, 4, 5]);
        let mut lease = Lease::default();
        let holds = |lease: &Lease, members: &Members, now| BootTime(now) < lease.end(7, 1, members);
        lease.acknowledge(7, 2, BootTime(1_000));
        assert!(!holds(&lease, &members, 1_000), "two of five");
        lease.acknowledge(7, 3, BootTime(1_200));
        lease.acknowledge(7, 3, BootTime(1_100));
        assert!(holds(&lease, &members, 1_000 + LEASE_MS - 1));
        assert!(!holds(&lease, &members, 1_000 + LEASE_MS));
        lease.acknowledge(7, 2, BootTime(1_300));
        assert!(holds(&lease, &members, 1_200 + LEASE_MS - 1), "the late acknowledgement is the older one");
        assert!(!holds(&lease, &members, 1_200 + LEASE_MS));
        let joint = Members { outgoing: vec![1, 6, 7], ..members.clone() };
        assert!(!holds(&lease, &joint, 1_300), "no quorum of the outgoing voters");
        lease.acknowledge(7, 7, BootTime(1_300));
        assert!(holds(&lease, &joint, 1_300));
        assert_eq!(lease.end(8, 1, &members), BootTime::START, "that was another term");
        lease.begin_transfer(7);
        lease.acknowledge(7, 4, BootTime(1_400));
        assert!(!holds(&lease, &members, 1_400), "another may lead by now");
        lease.acknowledge(8, 4, BootTime(1_400));
        lease.acknowledge(8, 5, BootTime(1_400));
        assert_eq!(lease.end(8, 1, &members), BootTime(1_400 + LEASE_MS));
    }

    #[test]
    fn a_promise_starts_with_the_ready_batch_that_sends_the_response() {
        let mut promise = LeasePromise::Heard;
        assert!(promise.holds(BootTime(u64::MAX)));
        promise.begin(BootTime(5_000));
        promise.begin(BootTime(6_000));
        assert!(promise.holds(BootTime(5_000 + PROMISE_MS - 1)) && !promise.holds(BootTime(5_000 + PROMISE_MS)));
    }
}
