//! Divides the Raft groups of a restore among the nodes.
//!
//! Groups that a split or a merge in the log links are replayed together. Each such set goes to a node that will keep a
//! replica of its first group, so that the restored data is not moved once more.

use std::collections::{BTreeMap, BTreeSet};

use galoo_cluster::meta::group;
use galoo_proto::{NodeId, backup_peer::GamePart, meta::GameRecord};

use super::{RestoreError, source::Source};

/// Returns the part that has all groups of a game.
pub(super) fn whole_game(source: &Source, record: &GameRecord, name: &str) -> Result<GamePart, RestoreError> {
    let manifest = &source.point.manifest;
    let created = source.catalogs.created.get(&record.id).cloned().unwrap_or_default();
    let stored = manifest.groups.iter().filter(|group| group.game == record.id && created.is_empty());
    let groups: Vec<u64> = stored.map(|group| group.id).collect();
    if groups.is_empty() && created.is_empty() {
        return Err(RestoreError::Refused(format!(
            "backup {1} lacks the data of game {0:?}, which was unavailable or was itself restored later; choose a \
             later backup, or restore it from its original backup",
            record.name, manifest.id
        )));
    }
    Ok(GamePart { record: Some(record.clone()), name: name.to_owned(), groups, created })
}

/// Returns the groups with which a part starts.
pub(super) fn initial_groups(part: &GamePart) -> BTreeSet<u64> {
    part.groups.iter().copied().chain(part.created.iter().map(|shard| group(shard).0)).collect()
}

/// Divides a game. `node_of` chooses the node of a group by its rank among the game's groups.
pub(super) fn divide(
    game: &GamePart,
    links: &BTreeSet<(u64, u64)>,
    node_of: impl Fn(usize) -> NodeId,
) -> BTreeMap<NodeId, GamePart> {
    let mut neighbours = BTreeMap::<u64, Vec<u64>>::new();
    for &(a, b) in links {
        neighbours.entry(a).or_default().push(b);
        neighbours.entry(b).or_default().push(a);
    }
    let mut nodes = BTreeMap::new();
    for (rank, first) in initial_groups(game).into_iter().enumerate() {
        let node = node_of(rank);
        let mut linked = vec![first];
        while let Some(group) = linked.pop() {
            if let std::collections::btree_map::Entry::Vacant(entry) = nodes.entry(group) {
                entry.insert(node);
                linked.extend(neighbours.get(&group).into_iter().flatten());
            }
        }
    }

    let mut parts = BTreeMap::new();
    let empty = || GamePart { record: game.record.clone(), name: game.name.clone(), ..GamePart::default() };
    for id in &game.groups {
        parts.entry(nodes[id]).or_insert_with(empty).groups.push(*id);
    }
    for shard in &game.created {
        parts.entry(nodes[&group(shard).0]).or_insert_with(empty).created.push(shard.clone());
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_that_exchange_a_shard_stay_on_one_node() {
        let game = GamePart { groups: vec![2, 3, 4, 5], ..GamePart::default() };
        // Shard 9 splits off group 5 and then joins group 2. Group 7 is of another game.
        let links = BTreeSet::from([(5, 9), (2, 9), (3, 10), (7, 11)]);
        let parts = divide(&game, &links, |rank| NodeId(rank as u64 + 1));
        let groups: Vec<_> = parts.into_iter().map(|(node, part)| (node.0, part.groups)).collect();
        assert_eq!(groups, [(1, vec![2, 5]), (2, vec![3]), (3, vec![4])]);
    }
}
