//! Chooses the order in which a reader marks the leaders, and how long each may hold its groups.
//!
//! Every hold must last until the last leader has been marked. If all were marked at once, each would wait for the
//! slowest. The reader therefore marks the slow leaders first, and the others once those have responded.

use std::{collections::BTreeMap, time::Duration};

use galoo_consensus::raft_loop::{DISTANT_HOLD_MS_MAX, HOLD_MS_MAX};
use galoo_proto::NodeId;

/// The shortest hold that a reader requests.
const HOLD_MS_MIN: u64 = 3;
/// A hold expires after this many of the round trips that it is expected to last.
const ROUND_TRIPS: u32 = 4;
/// A new sample has this fraction of the weight in a node's moving average.
const SAMPLE_WEIGHT_ONE_IN: u32 = 8;

/// The moving average of the time that each node takes to respond to a request for marks.
#[derive(Debug, Default)]
pub struct Latencies(BTreeMap<NodeId, Duration>);

/// Leaders that are marked concurrently.
#[derive(Debug, PartialEq, Eq)]
pub struct Wave {
    /// The leaders. The list may be empty.
    pub nodes: Vec<NodeId>,
    /// The time after which their holds expire.
    pub hold_ms: u64,
}

impl Latencies {
    /// Records a response time, or the time after which a request failed.
    pub fn record(&mut self, node: NodeId, latency: Duration) {
        let mean = self.0.entry(node).or_insert(latency);
        *mean = (*mean * (SAMPLE_WEIGHT_ONE_IN - 1) + latency) / SAMPLE_WEIGHT_ONE_IN;
    }

    /// Returns the slow and then the fast part of `leaders`, which get `requests` requests each before the release.
    ///
    /// The holds double with each of the read's failed attempts, up to [`HOLD_MS_MAX`] or, if the leaders are too
    /// distant for that, up to twice the expected time.
    pub fn waves(&self, leaders: &[NodeId], requests: u32, failures: u32) -> [Wave; 2] {
        let latency = |node: &NodeId| self.0.get(node).copied().unwrap_or_default();
        let slowest = |nodes: &[NodeId]| nodes.iter().map(latency).max().unwrap_or_default();
        let threshold = slowest(leaders) / 2;
        let (slow, fast): (Vec<_>, Vec<_>) = leaders.iter().partition(|node| latency(node) > threshold);

        // The further requests go to all leaders at once, so every hold also waits for the slowest of them.
        let further = slowest(leaders) * requests.saturating_sub(1);
        let hold_ms = |marking: Duration| {
            let in_ms = |factor: u32| u64::try_from(((marking + further) * factor).as_millis()).unwrap_or(u64::MAX);
            let limit_ms = in_ms(2).clamp(HOLD_MS_MAX, DISTANT_HOLD_MS_MAX);
            let base_ms = in_ms(ROUND_TRIPS).max(HOLD_MS_MIN * u64::from(requests));
            base_ms.saturating_mul(2_u64.saturating_pow(failures)).min(limit_ms)
        };
        [
            Wave { hold_ms: hold_ms(slowest(&slow) + slowest(&fast)), nodes: slow },
            Wave { hold_ms: hold_ms(slowest(&fast)), nodes: fast },
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    #[test]
    fn a_slow_leader_is_marked_first_and_does_not_lengthen_the_other_holds() {
        let mut latencies = Latencies::default();
        for (node, latency_ms) in NODES.into_iter().zip([1, 10, 1]) {
            latencies.record(node, Duration::from_millis(latency_ms));
        }
        let expected =
            [Wave { nodes: vec![NodeId(2)], hold_ms: 44 }, Wave { nodes: vec![NodeId(1), NodeId(3)], hold_ms: 4 }];
        assert_eq!(latencies.waves(&NODES, 1, 0), expected);

        (0..30).for_each(|_| latencies.record(NodeId(2), Duration::from_millis(1)));
        assert_eq!(latencies.waves(&NODES, 1, 0)[0].nodes, NODES, "the node has recovered");
    }

    #[test]
    fn holds_outlast_the_round_trips_to_a_distant_leader() {
        let mut latencies = Latencies::default();
        for (node, latency_ms) in NODES.into_iter().zip([1, 300, 1]) {
            latencies.record(node, Duration::from_millis(latency_ms));
        }
        let holds_ms = |requests| latencies.waves(&NODES, requests, 0).map(|wave| wave.hold_ms);
        assert_eq!(holds_ms(1), [602, 4]);
        assert_eq!(holds_ms(2), [1_202, 602], "the near leaders wait for the second request to the distant one");
    }

    #[test]
    fn holds_double_after_each_failure_up_to_the_limit() {
        let hold_ms = |failures| Latencies::default().waves(&NODES, 1, failures)[1].hold_ms;
        assert_eq!([0, 1, 2, 7, 1_000].map(hold_ms), [3, 6, 12, HOLD_MS_MAX, HOLD_MS_MAX]);
    }
}
