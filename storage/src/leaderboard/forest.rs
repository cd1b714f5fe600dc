//! Reads many counted B+ trees ([`super::tree`]) together.
//!
//! All trees are descended in step, with one batched lookup per level and snapshot. The number of round trips to
//! another node therefore depends on the depth of the trees, and not on how many there are.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::Arc,
};

use super::{
    layout::Tree,
    tree::{self, DEPTH_MAX, Node, ROOT},
};
use crate::{Result, engine::Family, view::View};

/// Maximum keys per lookup. With the longest player ids, their rows still fit in one gRPC message.
const LOOKUP_KEYS_MAX: usize = 192;
/// The number of cached nodes above which the cache is cleared.
const CACHED_NODES_MAX: usize = 2_048;

/// Looks up rows of leaderboard indexes. Each key comes with the index of its view.
pub(super) fn get_rows(views: &[View], keys: &[(usize, Vec<u8>)]) -> Result<Vec<Option<Vec<u8>>>> {
    // The views of the shards on one node share a snapshot.
    let mut by_snapshot: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, (view, _)) in keys.iter().enumerate() {
        let snapshot = std::ptr::from_ref(views[*view].reader()).cast::<()>().addr();
        by_snapshot.entry(snapshot).or_default().push(index);
    }
    let mut rows = vec![None; keys.len()];
    for indexes in by_snapshot.values().flat_map(|indexes| indexes.chunks(LOOKUP_KEYS_MAX)) {
        let batch: Vec<Vec<u8>> = indexes.iter().map(|index| keys[*index].1.clone()).collect();
        let found = views[keys[indexes[0]].0].reader().get_many(Family::Producers, &batch)?;
        indexes.iter().zip(found).for_each(|(index, row)| rows[*index] = row);
    }
    Ok(rows)
}

/// A node of a forest: the index of its tree, and its id.
type NodeId = (usize, u64);

/// A list of trees in a read snapshot.
pub(super) struct Forest {
    views: Arc<[View]>,
    /// Each tree with the index of its view.
    trees: Vec<(usize, Tree)>,
    cache: HashMap<NodeId, Arc<Node>>,
}

impl Forest {
    pub(super) fn new(views: Arc<[View]>, trees: Vec<(usize, Tree)>) -> Self {
        Self { views, trees, cache: HashMap::new() }
    }

    fn nodes(&mut self, wanted: &[NodeId]) -> Result<Vec<Arc<Node>>> {
        if self.cache.len() > CACHED_NODES_MAX {
            self.cache.clear();
        }
        let missing: Vec<NodeId> = wanted.iter().copied().filter(|id| !self.cache.contains_key(id)).collect();
        let key = |(tree, id): &NodeId| (self.trees[*tree].0, self.trees[*tree].1.node_key(*id));
        let keys: Vec<_> = missing.iter().map(key).collect();
        for ((tree, id), row) in missing.into_iter().zip(get_rows(&self.views, &keys)?) {
            self.cache.insert((tree, id), Arc::new(tree::decode(id, row.as_deref())?));
        }
        Ok(wanted.iter().map(|id| self.cache[id].clone()).collect())
    }

    fn roots(&self) -> Vec<NodeId> {
        (0..self.trees.len()).map(|tree| (tree, ROOT)).collect()
    }

    /// Returns the number of keys in each tree.
    pub(super) fn sizes(&mut self) -> Result<Vec<u64>> {
        let roots = self.roots();
        Ok(self.nodes(&roots)?.iter().map(|root| tree::size(root)).collect())
    }

    /// Returns the number of keys below `key` in each tree.
    pub(super) fn positions(&mut self, key: &[u8]) -> Result<Vec<u64>> {
        let (mut positions, mut level) = (vec![0; self.trees.len()], self.roots());
        for _ in 0..DEPTH_MAX {
            let nodes = self.nodes(&level)?;
            for ((tree, _), node) in std::mem::take(&mut level).into_iter().zip(nodes) {
                if tree::is_leaf(&node) {
                    positions[tree] += node.keys.partition_point(|stored| stored.as_slice() < key) as u64;
                } else {
                    let slot = tree::slot_of(&node, key);
                    positions[tree] += node.counts[..slot].iter().sum::<u64>();
                    level.push((tree, node.children[slot]));
                }
            }
            if level.is_empty() {
                return Ok(positions);
            }
        }
        Err(tree::corrupt("it is too deep"))
    }

    /// Returns the keys at a range of positions in each tree, in order.
    pub(super) fn slices(&mut self, ranges: &[Range<u64>]) -> Result<Vec<Vec<Vec<u8>>>> {
        let mut slices = vec![Vec::new(); ranges.len()];
        // Each node with the position of its first key.
        let mut level: Vec<(NodeId, u64)> =
            (0..ranges.len()).filter(|tree| !ranges[*tree].is_empty()).map(|tree| ((tree, ROOT), 0)).collect();
        for _ in 0..DEPTH_MAX {
            let nodes = self.nodes(&level.iter().map(|(id, _)| *id).collect::<Vec<_>>())?;
            for (((tree, _), mut first), node) in std::mem::take(&mut level).into_iter().zip(nodes) {
                let range = &ranges[tree];
                if tree::is_leaf(&node) {
                    let keys = (first..).zip(&node.keys).filter(|(position, _)| range.contains(position));
                    slices[tree].extend(keys.map(|(_, key)| key.clone()));
                }
                for (child, count) in node.children.iter().zip(&node.counts) {
                    if first < range.end && range.start < first + count {
                        level.push(((tree, *child), first));
                    }
                    first += count;
                }
            }
            if level.is_empty() {
                let is_complete =
                    slices.iter().zip(ranges).all(|(keys, range)| keys.len() as u64 == range.end - range.start);
                return if is_complete { Ok(slices) } else { Err(tree::corrupt("its counts are wrong")) };
            }
        }
        Err(tree::corrupt("it is too deep"))
    }
}
