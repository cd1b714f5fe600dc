//! Tells a replica that lags from one that is only a moment behind, as all are under load.

use std::{collections::BTreeMap, time::Duration};

use galoo_consensus::{GroupId, raft_loop::Lag};
use galoo_proto::NodeId;

/// A replica lags if it needs longer than this to reach a commit index.
pub const LAG_MAX: Duration = Duration::from_secs(3);

/// Times the replicas that are behind, across samples of one node's replication progress.
#[derive(Debug, Default)]
pub struct LagWatch(BTreeMap<(GroupId, NodeId), Target>);

/// A commit index that a replica has yet to reach.
#[derive(Clone, Copy, Debug)]
struct Target {
    index: u64,
    set_at: Duration,
    /// The replica was late for this target or for the previous one.
    is_late: bool,
}

impl LagWatch {
    /// Records a sample. A replica that it does not list has caught up.
    pub fn record(&mut self, lags: &[Lag], now: Duration) {
        let next = |replica: &Lag| {
            let key = (replica.group, NodeId(replica.node));
            let fresh = Target { index: replica.committed, set_at: now, is_late: false };
            let target = self.0.get(&key).map_or(fresh, |target| {
                let is_late = now.saturating_sub(target.set_at) > LAG_MAX;
                // A replica that arrives late is still behind by that much, so it must prove itself on the next target.
                match replica.reached >= target.index {
                    true => Target { is_late, ..fresh },
                    false => Target { is_late: is_late || target.is_late, ..*target },
                }
            });
            (key, target)
        };
        self.0 = lags.iter().map(next).collect();
    }

    /// Returns the replicas that lag, in order of their groups.
    pub fn lagging(&self) -> impl Iterator<Item = (GroupId, NodeId)> {
        self.0.iter().filter(|(_, target)| target.is_late).map(|(replica, _)| *replica)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `L` for each second in which the replica lags. The group commits 100 entries per second.
    fn verdicts(reached: &[u64]) -> String {
        let mut watch = LagWatch::default();
        let verdict = |(second, reached): (u64, &u64)| {
            let replica = Lag { group: GroupId(2), node: 1, reached: *reached, committed: 1_000 + 100 * second };
            let lag = Some(replica).filter(|replica| replica.reached < replica.committed);
            watch.record(lag.as_slice(), Duration::from_secs(second));
            if watch.lagging().next().is_some() { 'L' } else { '.' }
        };
        (0..).zip(reached).map(verdict).collect()
    }

    #[test]
    fn a_replica_lags_until_it_follows_within_the_limit() {
        assert_eq!(verdicts(&[900, 1_000, 1_100, 1_200, 1_300, 1_400]), "......", "always a second behind");
        assert_eq!(verdicts(&[0, 0, 0, 0, 0, 1_500, 1_500]), "....L..", "stopped, and then complete");
        assert_eq!(verdicts(&[0, 200, 400, 600, 800, 1_000, 1_200, 1_400, 1_600]), "....LLLL.", "catching up");
    }
}
