//! Cluster time: the time that a node uses instead of its raw wall clock, which may be wrong.
//!
//! Timestamps never decrease and expiry deletes data, so a clock that is ahead does permanent damage. Three rules
//! limit it:
//!
//! 1. **Offset.** A node whose wall clock differs from the majority's by more than [`ClockLimits::offset_max_ms`] uses
//!    the majority's time, gives up its leaderships and expires nothing.
//! 2. **Jump.** If the wall clock, even on every node, is more than [`ClockLimits::jump_max_ms`] ahead of the last
//!    accepted time, cluster time continues from the accepted time until the operator confirms the jump.
//! 3. **Expiry rate.** After a smaller jump, which cannot be told from downtime, timestamps follow the wall clock at
//!    once. Retention and garbage collection advance by at most [`EXPIRY_SLACK_MS`], and then catch up at
//!    [`EXPIRY_RATE`] times the monotonic clock.
//!
//! The caller supplies all clock readings and persists [`ClockRecord`] across restarts.

/// How far a forward jump can advance expiry at once.
pub const EXPIRY_SLACK_MS: u64 = 10 * 60 * 1_000;
/// The speed at which expiry catches up with cluster time, as a multiple of real time.
pub const EXPIRY_RATE: u64 = 2;
/// The most monotonic time that counts between two updates. Some virtual machines step the monotonic clock too.
const ELAPSED_MS_MAX: u64 = 60_000;

/// The limits beyond which a wall clock is not trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockLimits {
    /// The largest tolerated difference from the majority's clocks.
    pub offset_max_ms: u64,
    /// The largest forward jump or downtime that is accepted without confirmation.
    pub jump_max_ms: u64,
}

impl Default for ClockLimits {
    fn default() -> Self {
        Self { offset_max_ms: 2_000, jump_max_ms: 30 * 86_400_000 }
    }
}

/// Simultaneous readings of a node's two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalTime {
    /// The wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// A monotonic clock, in milliseconds from any fixed point.
    pub monotonic_ms: u64,
}

/// The state that must survive a restart, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// The latest time that the node has accepted.
    pub trusted_ms: u64,
    /// The time up to which the node may expire data.
    pub expiry_limit_ms: u64,
}

impl ClockRecord {
    fn at(time_ms: u64) -> Self {
        Self { trusted_ms: time_ms, expiry_limit_ms: time_ms.saturating_add(EXPIRY_SLACK_MS) }
    }

    fn merged(self, other: Self, pick: fn(u64, u64) -> u64) -> Self {
        Self {
            trusted_ms: pick(self.trusted_ms, other.trusted_ms),
            expiry_limit_ms: pick(self.expiry_limit_ms, other.expiry_limit_ms),
        }
    }
}

/// Another node's response to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerClock {
    /// The peer's wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// Whether a majority has confirmed the peer's wall clock.
    pub verified: bool,
    /// The peer's persistent state, if it has any yet.
    pub record: Option<ClockRecord>,
    /// This node's monotonic clock when it sent the probe.
    pub sent_ms: u64,
    /// This node's monotonic clock when the response arrived.
    pub received_ms: u64,
}

impl PeerClock {
    /// Estimates the peer's wall clock at `now`. The error is at most half the round trip.
    fn wall_at(&self, now: LocalTime) -> u64 {
        self.wall_ms.saturating_add(now.monotonic_ms.saturating_sub(self.sent_ms.midpoint(self.received_ms)))
    }

    fn error_ms(&self) -> u64 {
        self.received_ms.saturating_sub(self.sent_ms).div_ceil(2)
    }
}

/// The result of one round of probes.
#[derive(Clone, Debug, Default)]
pub struct ProbeRound {
    /// The number of nodes in the cluster, including this one.
    pub members: usize,
    /// The responses.
    pub peers: Vec<PeerClock>,
}

/// The result of comparing a node's wall clock with the other nodes' clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// No other node has responded since the start.
    Unchecked,
    /// No response contradicts this clock, but too few nodes have confirmed it.
    Undecided,
    /// The responding nodes disagree and have no majority. They use the earliest of their clocks and expire nothing.
    Disputed,
    /// The clock agrees with a majority.
    Verified,
    /// The clock differs from a majority.
    Skewed,
}

/// The reason why cluster time differs from a node's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockProblem {
    /// The wall clock differs from the majority's.
    Skewed {
        /// How far the wall clock is ahead. Negative if it is behind.
        ahead_ms: i64,
    },
    /// The wall clock has jumped forward and needs confirmation.
    Jumped {
        /// How far the wall clock is ahead of cluster time.
        ahead_ms: u64,
    },
}

/// One node's cluster time.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    limits: ClockLimits,
    /// The monotonic clock at the last update.
    updated_ms: u64,
    /// The majority's wall clock at the last update, or this node's if that is unknown.
    reference_ms: u64,
    /// How far cluster time is behind the reference because of an unconfirmed jump.
    held_back_ms: u64,
    agreement: Agreement,
    /// `None` until a node without a stored record has checked its clock.
    record: Option<ClockRecord>,
}

impl ClusterClock {
    /// Creates the clock of a starting node from its stored record, if it has one.
    pub fn new(limits: ClockLimits, record: Option<ClockRecord>, now: LocalTime) -> Self {
        let (updated_ms, reference_ms) = (now.monotonic_ms, now.wall_ms);
        let mut clock =
            Self { limits, updated_ms, reference_ms, held_back_ms: 0, agreement: Agreement::Unchecked, record };
        clock.held_back_ms = clock.jump_ms();
        clock
    }

    fn elapsed_ms(&self, now: LocalTime) -> u64 {
        now.monotonic_ms.saturating_sub(self.updated_ms).min(ELAPSED_MS_MAX)
    }

    /// Returns the reference time at `now`. A step of the wall clock is ignored until the next update has judged it.
    fn reference_at(&self, now: LocalTime) -> u64 {
        let expected_ms = self.reference_ms.saturating_add(self.elapsed_ms(now));
        if now.wall_ms.abs_diff(expected_ms) <= self.limits.offset_max_ms { now.wall_ms } else { expected_ms }
    }

    /// Returns how far the reference is ahead of the accepted time if that exceeds the jump limit, and 0 otherwise.
    fn jump_ms(&self) -> u64 {
        let ahead_ms = self.record.map_or(0, |record| self.reference_ms.saturating_sub(record.trusted_ms));
        if ahead_ms > self.limits.jump_max_ms { ahead_ms } else { 0 }
    }

    /// Returns cluster time in Unix milliseconds. Use it for timestamps and to decide which cells have expired.
    pub fn time_ms(&self, now: LocalTime) -> u64 {
        self.reference_at(now).saturating_sub(self.held_back_ms)
    }

    /// Returns the time for retention and garbage collection, or `None` if this node must not expire anything.
    pub fn expiry_time_ms(&self, now: LocalTime) -> Option<u64> {
        let record = self.record.filter(|_| self.is_accepted())?;
        Some(self.time_ms(now).min(record.expiry_limit_ms))
    }

    /// Returns whether the node may lead groups that have other voters.
    pub fn may_lead(&self) -> bool {
        self.is_accepted() || self.agreement == Agreement::Disputed
    }

    /// Returns whether the wall clock has been checked, and nothing contradicts it.
    fn is_accepted(&self) -> bool {
        matches!(self.agreement, Agreement::Undecided | Agreement::Verified)
    }

    /// Returns the result of the latest comparison with the other nodes' clocks.
    pub fn agreement(&self) -> Agreement {
        self.agreement
    }

    /// Returns the state to persist and to report to other nodes.
    pub fn record(&self) -> Option<ClockRecord> {
        self.record
    }

    /// Returns why cluster time differs from the wall clock, if it does.
    pub fn problem(&self, now: LocalTime) -> Option<ClockProblem> {
        let ahead_ms = now.wall_ms.cast_signed().saturating_sub(self.reference_at(now).cast_signed());
        if self.agreement == Agreement::Skewed || (self.agreement == Agreement::Disputed && ahead_ms != 0) {
            return Some(ClockProblem::Skewed { ahead_ms });
        }
        (self.held_back_ms > 0).then_some(ClockProblem::Jumped { ahead_ms: self.held_back_ms })
    }

    /// Judges the wall clock by a round of probes. Call it about once a second, also on a single node.
    pub fn update(&mut self, now: LocalTime, round: &ProbeRound) {
        let elapsed_ms = self.elapsed_ms(now);
        (self.agreement, self.reference_ms) = self.judge(now, round);
        self.updated_ms = now.monotonic_ms;
        if let Some(record) = &mut self.record {
            record.trusted_ms = record.trusted_ms.saturating_add(elapsed_ms);
            record.expiry_limit_ms = record.expiry_limit_ms.saturating_add(EXPIRY_RATE * elapsed_ms);
        }
        // A node that kept running, or on which the operator confirmed a jump, vouches for the time that has passed.
        let agrees = |peer: &&PeerClock| peer.wall_at(now).abs_diff(self.reference_ms) <= self.limits.offset_max_ms;
        // It vouches for no later time, so that a record from a clock that was once ahead does not spread.
        let present = ClockRecord::at(self.reference_ms);
        let vouched = round.peers.iter().filter(agrees).filter_map(|peer| Some(peer.record?.merged(present, u64::min)));
        let is_checked = self.is_accepted() || self.agreement == Agreement::Skewed;
        if is_checked {
            let newest = vouched.chain(self.record).reduce(|newest, other| newest.merged(other, u64::max));
            self.record = newest.or(Some(present));
        }
        self.held_back_ms = self.jump_ms();
        if let Some(record) = &mut self.record {
            if is_checked && self.held_back_ms == 0 {
                record.trusted_ms = record.trusted_ms.max(self.reference_ms);
            }
            record.expiry_limit_ms = record.expiry_limit_ms.min(ClockRecord::at(record.trusted_ms).expiry_limit_ms);
        }
    }

    /// Returns the new agreement and the reference time.
    fn judge(&self, now: LocalTime, round: &ProbeRound) -> (Agreement, u64) {
        let limit_ms = self.limits.offset_max_ms;
        let offset_ms = |peer: &PeerClock| peer.wall_at(now).abs_diff(now.wall_ms);
        // A slow response may show neither agreement nor disagreement.
        let agreeing = round.peers.iter().filter(|peer| offset_ms(peer) + peer.error_ms() <= limit_ms).count();
        let differing: Vec<_> =
            round.peers.iter().filter(|peer| offset_ms(peer) > limit_ms + peer.error_ms()).collect();
        if 2 * (agreeing + 1) > round.members {
            return (Agreement::Verified, now.wall_ms);
        }
        // Two other nodes that also differ from each other say nothing about this one.
        let supporters = |peer: &PeerClock| {
            differing.iter().filter(|other| other.wall_at(now).abs_diff(peer.wall_at(now)) <= limit_ms).count()
        };
        if let Some(peer) = differing.iter().find(|peer| 2 * supporters(peer) > round.members) {
            return (Agreement::Skewed, peer.wall_at(now));
        }
        if matches!(self.agreement, Agreement::Verified | Agreement::Skewed) {
            // The monotonic clock carries the last majority's time forward.
            let reference_ms = self.reference_at(now);
            return (if reference_ms == now.wall_ms { Agreement::Verified } else { Agreement::Skewed }, reference_ms);
        }
        if let Some(peer) = differing.iter().find(|peer| peer.verified) {
            return (Agreement::Skewed, peer.wall_at(now));
        }
        match differing.iter().map(|peer| peer.wall_at(now)).min() {
            Some(earliest_ms) => (Agreement::Disputed, earliest_ms.min(now.wall_ms)),
            None if !round.peers.is_empty() => (Agreement::Undecided, now.wall_ms),
            None if self.agreement == Agreement::Disputed => (Agreement::Disputed, self.reference_at(now)),
            None => (self.agreement, now.wall_ms),
        }
    }

    /// Accepts the wall clock as right, which ends a held jump and lets expiry catch up at once.
    ///
    /// Returns false, and changes nothing, if other nodes contradict the clock or none has responded yet.
    pub fn confirm(&mut self, now: LocalTime) -> bool {
        if self.is_accepted() {
            (self.reference_ms, self.updated_ms) = (self.reference_at(now), now.monotonic_ms);
            (self.record, self.held_back_ms) = (Some(ClockRecord::at(self.reference_ms)), 0);
        }
        self.is_accepted()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;
    const YEAR: u64 = 365 * DAY;

    /// The clocks of a node that started `seconds` ago, with a wall clock that is `ahead_ms` fast.
    fn at(seconds: u64, ahead_ms: u64) -> LocalTime {
        LocalTime { wall_ms: START + seconds * 1_000 + ahead_ms, monotonic_ms: seconds * 1_000 }
    }

    fn round(members: usize, seconds: u64, ahead_ms: &[u64]) -> ProbeRound {
        let peer = |ahead_ms: &u64| {
            let LocalTime { wall_ms, monotonic_ms } = at(seconds, *ahead_ms);
            PeerClock { wall_ms, verified: false, record: None, sent_ms: monotonic_ms, received_ms: monotonic_ms }
        };
        ProbeRound { members, peers: ahead_ms.iter().map(peer).collect() }
    }

    /// Restarts a node that last ran at `START`.
    fn restarted(ahead_ms: u64) -> ClusterClock {
        ClusterClock::new(ClockLimits::default(), Some(ClockRecord::at(START)), at(0, ahead_ms))
    }

    #[test]
    fn a_skewed_node_uses_the_majority_time_and_does_not_lead() {
        for ahead_ms in [5_000, DAY, YEAR] {
            let mut clock = restarted(ahead_ms);
            assert!(!clock.may_lead() && clock.expiry_time_ms(at(0, ahead_ms)).is_none(), "not checked yet");
            clock.update(at(1, ahead_ms), &round(3, 1, &[0, 0]));
            assert_eq!(clock.problem(at(1, ahead_ms)), Some(ClockProblem::Skewed { ahead_ms: ahead_ms.cast_signed() }));
            assert_eq!(clock.time_ms(at(2, ahead_ms)), at(2, 0).wall_ms);
            assert!(!clock.may_lead() && !clock.confirm(at(2, ahead_ms)));
            assert_eq!(clock.expiry_time_ms(at(2, ahead_ms)), None);
            clock.update(at(3, 0), &round(3, 3, &[0, 0]));
            assert_eq!((clock.problem(at(3, 0)), clock.expiry_time_ms(at(3, 0))), (None, Some(at(3, 0).wall_ms)));
        }
    }

    #[test]
    fn without_a_majority_the_node_whose_clock_changed_yields() {
        let (mut steady, mut stepped) = (restarted(0), restarted(0));
        steady.update(at(1, 0), &round(3, 1, &[0, 0]));
        stepped.update(at(1, 0), &round(3, 1, &[0, 0]));
        assert_eq!(stepped.time_ms(at(2, DAY)), at(2, 0).wall_ms, "a step is ignored before the next update");
        steady.update(at(2, 0), &round(3, 2, &[DAY]));
        stepped.update(at(2, DAY), &round(3, 2, &[0]));
        assert_eq!((steady.agreement(), stepped.agreement()), (Agreement::Verified, Agreement::Skewed));
        assert_eq!(stepped.time_ms(at(2, DAY)), at(2, 0).wall_ms);

        let (mut starting, mut one_peer) = (restarted(DAY), round(3, 1, &[0]));
        one_peer.peers[0].verified = true;
        starting.update(at(1, DAY), &one_peer);
        assert_eq!(starting.agreement(), Agreement::Skewed);
    }

    #[test]
    fn two_starting_nodes_that_disagree_use_the_earlier_clock_and_expire_nothing() {
        for (own_ms, other_ms) in [(0, YEAR), (YEAR, 0)] {
            let mut clock = ClusterClock::new(ClockLimits::default(), None, at(0, own_ms));
            clock.update(at(1, own_ms), &round(3, 1, &[other_ms]));
            clock.update(at(2, own_ms), &round(3, 2, &[]));
            assert!(clock.may_lead() && !clock.confirm(at(2, own_ms)));
            assert_eq!(clock.time_ms(at(2, own_ms)), at(2, 0).wall_ms);
            assert_eq!((clock.record(), clock.expiry_time_ms(at(2, own_ms))), (None, None));
            assert_eq!(clock.problem(at(2, own_ms)).is_some(), own_ms > 0);
        }
    }

    #[test]
    fn a_record_from_the_future_does_not_spread() {
        let (mut clock, mut peers) = (restarted(0), round(3, 1, &[0, 0]));
        peers.peers[0].record = Some(ClockRecord::at(START + YEAR));
        clock.update(at(1, 0), &peers);
        assert_eq!(clock.record(), Some(ClockRecord::at(at(1, 0).wall_ms)));
    }

    #[test]
    fn a_slow_response_is_no_evidence() {
        let (mut clock, mut slow) = (restarted(0), round(3, 0, &[0, 0]));
        slow.peers.iter_mut().for_each(|peer| peer.received_ms = 10_000);
        clock.update(at(10, 0), &slow);
        assert_eq!(clock.agreement(), Agreement::Undecided);
    }

    #[test]
    fn a_large_jump_is_held_until_it_is_confirmed() {
        for (members, peers) in [(1, &[][..]), (3, &[YEAR, YEAR][..])] {
            let mut clock = restarted(YEAR);
            assert_eq!(clock.time_ms(at(0, YEAR)), START);
            (1..=5).for_each(|second| clock.update(at(second, YEAR), &round(members, second, peers)));
            assert_eq!(clock.problem(at(5, YEAR)), Some(ClockProblem::Jumped { ahead_ms: YEAR }));
            assert_eq!(clock.expiry_time_ms(at(5, YEAR)), Some(at(5, 0).wall_ms));

            let mut corrected = ClusterClock::new(ClockLimits::default(), clock.record(), at(6, 0));
            corrected.update(at(7, 0), &round(1, 7, &[]));
            assert_eq!((corrected.problem(at(7, 0)), corrected.time_ms(at(7, 0))), (None, at(7, 0).wall_ms));

            assert!(clock.confirm(at(6, YEAR)));
            clock.update(at(7, YEAR), &round(members, 7, peers));
            assert_eq!(clock.expiry_time_ms(at(7, YEAR)), Some(at(7, YEAR).wall_ms));
        }
    }

    #[test]
    fn expiry_catches_up_slowly_after_a_small_jump() {
        let mut clock = restarted(DAY);
        (1..=100).for_each(|second| clock.update(at(second, DAY), &round(1, second, &[])));
        assert_eq!((clock.problem(at(100, DAY)), clock.time_ms(at(100, DAY))), (None, at(100, DAY).wall_ms));
        assert_eq!(clock.expiry_time_ms(at(100, DAY)), Some(START + EXPIRY_SLACK_MS + EXPIRY_RATE * 100_000));
    }

    #[test]
    fn a_node_that_stayed_up_confirms_the_downtime_of_others() {
        let (mut clock, mut peers) = (restarted(YEAR), round(3, 1, &[YEAR, YEAR]));
        peers.peers[0].record = Some(ClockRecord::at(at(1, YEAR).wall_ms));
        clock.update(at(1, YEAR), &peers);
        assert_eq!((clock.problem(at(1, YEAR)), clock.expiry_time_ms(at(1, YEAR))), (None, Some(at(1, YEAR).wall_ms)));
    }

    #[test]
    fn a_new_node_never_records_its_wrong_clock() {
        let mut clock = ClusterClock::new(ClockLimits::default(), None, at(0, YEAR));
        clock.update(at(1, YEAR), &round(3, 1, &[]));
        assert_eq!(clock.record(), None);
        clock.update(at(2, YEAR), &round(3, 2, &[0, 0]));
        assert_eq!(clock.record(), Some(ClockRecord::at(at(2, 0).wall_ms)));
    }
}
