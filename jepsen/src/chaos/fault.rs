//! The kinds of faults, and the order in which a run injects them.

use std::{fmt, str::FromStr};

use clap::ValueEnum;
use galoo_workload::Rng;
use serde::Serialize;

/// A kind of fault. `galoo-jepsen list` prints these descriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Kills a node with SIGKILL.
    Kill,
    /// Suspends a node with SIGSTOP.
    Pause,
    /// Kills all nodes at once, and discards all or a random part of their unsynced writes.
    PowerLoss,
    /// Divides the nodes into two halves.
    PartitionHalves,
    /// Divides the nodes into two halves that both reach one further node.
    PartitionBridge,
    /// Blocks the traffic either from or to a node.
    PartitionOneWay,
    /// Isolates a shard's leader.
    PartitionLeader,
    /// Stalls and closes a node's connections at random, as packet loss does.
    Loss,
    /// Delays a node's traffic by 150 ms in each direction the first time, and then by 20 to 300 ms.
    Delay,
    /// Restarts a node that has missed several megabytes, and limits its links to 64 KiB per second.
    SlowCatchUp,
    /// Shifts a node's wall clock by between a second and a year, in either direction.
    ClockJump,
    /// Makes a node's wall clock gain or lose up to 0.9 seconds per second.
    ClockDrift,
    /// Restarts a node with less free space than its reserve.
    DiskLow,
    /// Fails a node's writes with ENOSPC.
    DiskFull,
    /// Delays a node's syncs by 50 to 400 ms.
    DiskSlow,
    /// Blocks a node's writes and syncs.
    DiskHang,
    /// Fails a node's syncs with EIO.
    DiskError,
    /// Flips a bit in a node's Raft log, RocksDB tables or segments.
    BitFlip,
    /// Restarts a node with an empty data directory.
    Wipe,
    /// Restarts a node from an earlier copy of its data directory.
    OldCopy,
    /// Drains and removes a node, and adds a new one.
    Membership,
    /// Kills all nodes of one of three zones. The others must keep serving.
    ZoneLoss,
    /// Restarts a node with an empty data directory, and then kills another. The rest must keep serving.
    ReplaceAndStop,
    /// Restarts each node in turn with an empty data directory, as soon as all nodes are ready.
    RollingWipe,
    /// Splits one shard after another.
    Split,
    /// Merges one Raft group after another.
    Merge,
    /// Moves one replica and leadership after another.
    Move,
    /// Upgrades from the binary in --previous node by node, with one rollback, and raises the cluster version.
    Upgrade,
}

/// The part of the system that a fault controls. Only faults of different layers overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layer {
    Process,
    Network,
    Clock,
    Placement,
    /// The fault replaces a node's data or binary, or takes all the nodes that the cluster can spare. The guarantees
    /// then need the other nodes, so it overlaps with nothing.
    Replacement,
}

impl Fault {
    pub(super) fn layer(self) -> Layer {
        use Fault::*;
        match self {
            Kill | Pause | PowerLoss | DiskLow | DiskFull | DiskSlow | DiskHang | DiskError => Layer::Process,
            PartitionHalves | PartitionBridge | PartitionOneWay | PartitionLeader | Loss | Delay => Layer::Network,
            ClockJump | ClockDrift => Layer::Clock,
            Split | Merge | Move => Layer::Placement,
            BitFlip | Wipe | OldCopy | Membership | ZoneLoss | ReplaceAndStop | RollingWipe | SlowCatchUp | Upgrade => {
                Layer::Replacement
            }
        }
    }

    fn can_overlap(self, other: Self) -> bool {
        self.layer() != other.layer() && ![self.layer(), other.layer()].contains(&Layer::Replacement)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// Joins the names of `faults` with commas.
pub(super) fn names(faults: &[Fault]) -> String {
    faults.iter().map(Fault::to_string).collect::<Vec<_>>().join(",")
}

/// The value of `--nemesis`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    /// Each of these faults at least once.
    Listed(Vec<Fault>),
    /// As many faults as fit into the time, of all kinds except an upgrade.
    Mixed,
}

impl Selection {
    /// Returns the faults that the run may inject.
    pub(super) fn possible(&self) -> Vec<Fault> {
        match self {
            Self::Listed(faults) => faults.clone(),
            Self::Mixed => Fault::value_variants().iter().copied().filter(|fault| *fault != Fault::Upgrade).collect(),
        }
    }

    /// Returns the faults that the run must inject.
    pub(super) fn required(&self) -> &[Fault] {
        match self {
            Self::Listed(faults) => faults,
            Self::Mixed => &[],
        }
    }

    /// Returns rounds of one or two faults that have each possible fault once, in random order.
    pub(super) fn schedule(&self, rng: &mut Rng) -> Vec<Vec<Fault>> {
        let (mut left, mut rounds) = (shuffled(self.possible(), rng), Vec::new());
        while let Some(first) = left.pop() {
            let second = left.iter().position(|other| first.can_overlap(*other)).filter(|_| rng.percent(70));
            let mut round: Vec<_> = second.map(|at| left.remove(at)).into_iter().chain([first]).collect();
            round.sort();
            rounds.push(round);
        }
        rounds
    }
}

/// Returns `items` in random order.
pub(super) fn shuffled<T>(mut items: Vec<T>, rng: &mut Rng) -> Vec<T> {
    items.sort_by_cached_key(|_| rng.next_u64());
    items
}

impl FromStr for Selection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let fault = |name| {
            let expected = names(Fault::value_variants()).replace(',', ", ");
            Fault::from_str(name, false)
                .map_err(|_| format!("unknown fault {name:?}; expected none, mixed or {expected}"))
        };
        match text {
            "none" => Ok(Self::Listed(Vec::new())),
            "mixed" => Ok(Self::Mixed),
            _ => text.split(',').map(fault).collect::<Result<_, _>>().map(Self::Listed),
        }
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed(faults) if faults.is_empty() => formatter.pad("none"),
            Self::Listed(faults) => formatter.pad(&names(faults)),
            Self::Mixed => formatter.pad("mixed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_has_each_fault_once_and_depends_only_on_the_seed() {
        for seed in 0..50 {
            let rounds = Selection::Mixed.schedule(&mut Rng::new(seed));
            assert_eq!(rounds, Selection::Mixed.schedule(&mut Rng::new(seed)));
            assert!(rounds.iter().any(|round| round.len() == 2));
            assert!(rounds.contains(&vec![Fault::Wipe]) && !rounds.contains(&vec![Fault::Kill, Fault::Pause]));
            let mut faults = rounds.concat();
            faults.sort();
            assert_eq!(faults, Selection::Mixed.possible());
        }
    }
}
