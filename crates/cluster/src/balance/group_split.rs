//! Decides when the shards that share a Raft group are split, so that their game can use more nodes.
//!
//! A group moves as a whole, and only a split takes data out of it. A game starts with as few groups as fill the
//! cluster, because a transaction within one group is a single command. After nodes have joined, a group can therefore
//! hold more than the share of one node.

use std::collections::BTreeMap;

use galoo_proto::{ShardId, Token};

use super::merge::Neighbour;

/// Returns the number of Raft groups with which a game has a replica on every node.
pub fn groups_to_fill(nodes: usize, replicas: usize) -> usize {
    nodes.div_ceil(replicas.max(1)).max(1)
}

/// Returns the next split of a game that should have `groups` groups: a shard, and the first token of its child.
///
/// A group that holds at most `small_bytes` stays whole, because [`super::merges`] would undo its splits.
pub fn group_split(shards: &[Neighbour], groups: usize, small_bytes: u64) -> Option<(ShardId, Token)> {
    if shards.iter().any(|shard| shard.is_busy) {
        return None;
    }
    let mut by_group: BTreeMap<ShardId, Vec<&Neighbour>> = BTreeMap::new();
    shards.iter().for_each(|shard| by_group.entry(shard.group).or_default().push(shard));

    let width = |shard: &Neighbour| u128::from(shard.range.end.wrapping_sub(1) - shard.range.start) + 1;
    // Shards do not divide evenly among groups, so a group may exceed its share by a quarter.
    let width_max = (1_u128 << 64) * 5 / 4 / groups as u128;
    let is_too_wide = |members: &&Vec<&Neighbour>| {
        let is_small = members.iter().map(|shard| shard.bytes).sum::<u64>() <= small_bytes;
        members.len() > 1 && !is_small && members.iter().map(|shard| width(shard)).sum::<u128>() > width_max
    };
    let widest = by_group.values().find(is_too_wide)?.iter().max_by_key(|shard| width(shard))?;
    Some((widest.shard, Token(widest.range.start + (width(widest) / 2) as u64)))
}

#[cfg(test)]
mod tests {
    use galoo_proto::TokenRange;

    use super::*;

    /// Returns the number of splits until a game of eight shards in one group is at rest.
    fn splits(groups: usize, bytes: u64) -> usize {
        let shard = |id, group, range| Neighbour {
            shard: ShardId(id),
            group: ShardId(group),
            range,
            bytes,
            load: 1_000,
            was_split_off: id == group && id > 2,
            is_busy: false,
        };
        let mut shards: Vec<_> = (2..).zip(TokenRange::cut(8)).map(|(id, range)| shard(id, 2, range)).collect();
        while let Some((parent, Token(start))) = group_split(&shards, groups, 80) {
            let child = shards.len() as u64 + 2;
            let parent = shards.iter_mut().find(|shard| shard.shard == parent).unwrap();
            let end = std::mem::replace(&mut parent.range.end, start);
            shards.push(shard(child, child, TokenRange { start, end }));
        }
        shards.len() - 8
    }

    #[test]
    fn a_shared_group_is_split_until_it_has_the_share_of_one_node() {
        assert_eq!([(1, 1), (3, 3), (4, 3), (7, 3)].map(|(nodes, of)| groups_to_fill(nodes, of)), [1, 1, 2, 3]);
        assert_eq!([1, 2, 3].map(|groups| splits(groups, 11)), [0, 6, 11]);
        assert_eq!(splits(2, 10), 0, "a small game stays whole");
    }
}
