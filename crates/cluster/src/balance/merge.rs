//! Decides which shards to merge into a neighbour's Raft group: those created by a split, once both groups are small
//! and cold.
//!
//! The groups that a game was created with are never merged automatically, because the operator sized them for the
//! expected load.

use std::collections::BTreeMap;

use galoo_proto::{ShardId, TokenRange, limits::GROUP_SHARDS_MAX};

/// The highest combined load of two groups that are merged, in log entries per second.
const LOAD_MAX: u64 = 10;

/// One shard of a game, as input to [`merges`].
#[derive(Clone, Copy, Debug)]
pub struct Neighbour {
    /// The shard's id.
    pub shard: ShardId,
    /// The primary shard of its group.
    pub group: ShardId,
    /// The shard's tokens.
    pub range: TokenRange,
    /// The size of one replica.
    pub bytes: u64,
    /// Log entries per second.
    pub load: u64,
    /// Whether a split created the shard.
    pub was_split_off: bool,
    /// Whether the shard is being moved, split or merged, or has a replica on an unreachable node.
    pub is_busy: bool,
}

/// Returns the proposed merges as `(shard, neighbour)` pairs, in which `shard` should join the group of `neighbour`.
///
/// `shards` are the shards of one game in token order. A merged group holds at most `bytes_max` bytes.
pub fn merges(shards: &[Neighbour], bytes_max: u64) -> Vec<(ShardId, ShardId)> {
    // For each group: the shard count, bytes, load, and whether any of its shards is busy.
    let mut groups: BTreeMap<ShardId, (u32, u64, u64, bool)> = BTreeMap::new();
    for shard in shards {
        let (count, bytes, load, is_busy) = groups.entry(shard.group).or_default();
        (*count, *bytes, *load) = (*count + 1, *bytes + shard.bytes, *load + shard.load);
        *is_busy |= shard.is_busy;
    }
    let fits = |candidate: &Neighbour, other: &Neighbour| {
        let ((count, bytes, load, is_busy), others) = (groups[&candidate.group], groups[&other.group]);
        candidate.group != other.group
            && (count == 1 && candidate.was_split_off)
            && !(is_busy || others.3)
            && others.0 < GROUP_SHARDS_MAX
            && bytes + others.1 <= bytes_max
            && load + others.2 <= LOAD_MAX
    };
    let joins = |pair: &[Neighbour]| match pair {
        [left, right] if fits(right, left) => Some((right.shard, left.shard)),
        [left, right] if fits(left, right) => Some((left.shard, right.shard)),
        _ => None,
    };
    shards.windows(2).filter_map(joins).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the merges for shards 2, 3, ..., each given as `(group, bytes, load, was_split_off)`.
    fn merged(shards: &[(u64, u64, u64, bool)]) -> Vec<(u64, u64)> {
        let neighbour = |(shard, (group, bytes, load, was_split_off)): (u64, &(u64, u64, u64, bool))| Neighbour {
            shard: ShardId(shard),
            group: ShardId(*group),
            range: TokenRange::FULL,
            bytes: *bytes,
            load: *load,
            was_split_off: *was_split_off,
            is_busy: false,
        };
        let shards: Vec<_> = (2..).zip(shards).map(neighbour).collect();
        merges(&shards, 100).into_iter().map(|(shard, into)| (shard.0, into.0)).collect()
    }

    #[test]
    fn a_split_shard_is_merged_once_it_is_small_and_cold() {
        for (shards, expected, why) in [
            (&[(2, 40, 5, false), (3, 60, 5, true)][..], &[(3, 2)][..], "both together are small and cold"),
            (&[(2, 40, 5, false), (3, 61, 5, true)], &[], "they hold too much"),
            (&[(2, 40, 5, false), (3, 60, 6, true)], &[], "too much is asked of them"),
            (&[(2, 0, 0, false), (3, 0, 0, false)], &[], "the game was made so"),
            (&[(2, 0, 0, true), (3, 0, 0, false)], &[(2, 3)], "it joins the one behind it"),
            (&[(2, 0, 0, false), (2, 0, 0, true)], &[], "they are one group"),
            (&[(2, 50, 0, false), (2, 50, 0, true), (4, 1, 0, true)], &[], "the whole group counts"),
            (&[(2, 0, 0, false), (3, 0, 0, true), (3, 0, 0, true)], &[], "it is not alone in its group"),
        ] {
            assert_eq!(merged(shards), expected, "{why}");
        }
        let busy = |shard, is_busy| Neighbour {
            shard: ShardId(shard),
            group: ShardId(shard),
            range: TokenRange::FULL,
            bytes: 0,
            load: 0,
            was_split_off: true,
            is_busy,
        };
        assert!(merges(&[busy(2, true), busy(3, false)], 100).is_empty());
    }
}
