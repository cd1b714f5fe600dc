//! Detects nodes whose disks are slow compared with those of the other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use galoo_proto::NodeId;

/// A log write latency below this never counts as slow, because clients hardly notice it.
const SLOW_MIN: Duration = Duration::from_millis(50);
/// A node is slow if its log write latency is at least this multiple of the median.
const SLOW_TIMES: u32 = 5;

/// Returns the nodes that should not lead, because their log write latency is far above the median. If all nodes have a
/// high latency, as under overload, none is slow.
pub fn slow(writes: &BTreeMap<NodeId, Duration>) -> BTreeSet<NodeId> {
    let mut sorted: Vec<Duration> = writes.values().copied().collect();
    sorted.sort_unstable();
    // The lower median: with two nodes, the faster one's latency.
    let Some(usual) = sorted.get(sorted.len().saturating_sub(1) / 2).copied() else { return BTreeSet::new() };
    let is_slow = |took: Duration| took >= SLOW_MIN && took >= usual * SLOW_TIMES;
    writes.iter().filter(|(_, took)| is_slow(**took)).map(|(node, _)| *node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_slow_relative_to_its_peers() {
        let table: [(&str, &[u64], &[u64]); 8] = [
            ("no writes", &[], &[]),
            ("one node is like itself", &[900], &[]),
            ("one of two", &[4, 900], &[2]),
            ("one of three", &[4, 900, 5], &[2]),
            ("two of five", &[4, 900, 5, 400, 4], &[2, 4]),
            ("most of them: it is the load", &[900, 800, 5], &[]),
            ("the latency is too low to matter", &[1, 49, 1], &[]),
            ("not much longer than the others", &[20, 99, 20], &[]),
        ];
        for (why, took, expected) in table {
            let writes = (1..).map(NodeId).zip(took.iter().copied().map(Duration::from_millis)).collect();
            let expected: BTreeSet<_> = expected.iter().copied().map(NodeId).collect();
            assert_eq!(slow(&writes), expected, "{why}");
        }
    }
}
