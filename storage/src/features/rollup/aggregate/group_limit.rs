//! The limit on a bucket's groups. The groups with the smallest hashes keep their own cells, and all others are merged
//! into one overflow group.
//!
//! A group whose hash is among the smallest overall is also among the smallest in any subset of the events. It is
//! therefore never merged into the overflow group, and its cell is complete. This holds for any merge order, and for
//! wider buckets built from narrower ones, so it suffices to apply the limit after each merge.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_64;

use super::cell::{BUCKET_BYTES, Cell, is_group, overflow_key};

/// Returns the cell keys of one bucket that exceed the group limit. Ignores the keys of the overflow and sum cells.
pub(in crate::features::rollup) fn surplus<'p>(
    cell_keys: impl Iterator<Item = &'p [u8]>,
    groups_max: usize,
) -> Vec<&'p [u8]> {
    let mut hashed: Vec<_> =
        cell_keys.filter(|cell_key| is_group(cell_key)).map(|cell_key| (hash(cell_key), cell_key)).collect();
    if hashed.len() <= groups_max {
        return Vec::new();
    }
    hashed.sort_unstable();
    hashed.drain(groups_max..).map(|(_, cell_key)| cell_key).collect()
}

fn hash(cell_key: &[u8]) -> u64 {
    xxh3_64(&cell_key[BUCKET_BYTES..])
}

/// Cells by cell key. The hasher is fast because folding does one lookup per event.
pub(in crate::features::rollup) type Cells = HashMap<Vec<u8>, Cell, foldhash::fast::RandomState>;

/// Merges `cell` into the cell with the same key, or inserts it.
pub(in crate::features::rollup) fn add(cells: &mut Cells, cell_key: Vec<u8>, cell: Cell) {
    match cells.get_mut(&cell_key) {
        Some(existing) => existing.merge(&cell),
        None => drop(cells.insert(cell_key, cell)),
    }
}

/// Like [`add`], but borrows the cell and clones it only if the key is absent.
pub(in crate::features::rollup) fn add_copy(cells: &mut Cells, cell_key: &[u8], cell: &Cell) {
    match cells.get_mut(cell_key) {
        Some(existing) => existing.merge(cell),
        None => drop(cells.insert(cell_key.to_vec(), cell.clone())),
    }
}

/// Merges each bucket's excess groups into its overflow group.
pub(in crate::features::rollup) fn bound(cells: &mut Cells, groups_max: usize) {
    let mut buckets: HashMap<&[u8], Vec<&[u8]>> = HashMap::new();
    for cell_key in cells.keys() {
        buckets.entry(&cell_key[..BUCKET_BYTES]).or_default().push(cell_key.as_slice());
    }
    let surplus = buckets.into_values().flat_map(|cell_keys| surplus(cell_keys.into_iter(), groups_max));
    let surplus: Vec<Vec<u8>> = surplus.map(<[u8]>::to_vec).collect();
    for cell_key in surplus {
        if let Some(cell) = cells.remove(&cell_key) {
            add(cells, overflow_key(&cell_key), cell);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rollup::aggregate::cell::{push_int, start_key};

    fn cells(groups: &[(i64, i64)]) -> Cells {
        let mut cells = Cells::default();
        for (bucket, group) in groups {
            let mut cell_key = Vec::new();
            start_key(&mut cell_key, 0, *bucket);
            push_int(&mut cell_key, *group);
            add(&mut cells, cell_key, Cell { events: 1, parts: Vec::new() });
        }
        cells
    }

    proptest! {
        /// Applying the limit after each merge or only at the end keeps the same groups, and each is complete.
        #[test]
        fn the_group_limit_retains_the_same_groups_in_any_order(
            parts in prop::collection::vec(prop::collection::vec((0i64..3, 0i64..12), 0..20), 1..6),
            groups_max in 1usize..6,
        ) {
            let all: Vec<_> = parts.concat();
            let mut expected = cells(&all);
            bound(&mut expected, groups_max);
            let mut merged = Cells::default();
            for part in parts.iter().rev() {
                let mut part = cells(part);
                bound(&mut part, groups_max);
                part.into_iter().for_each(|(cell_key, cell)| add(&mut merged, cell_key, cell));
                bound(&mut merged, groups_max);
            }
            prop_assert_eq!(&merged, &expected);
            prop_assert_eq!(merged.values().map(|cell| cell.events).sum::<u64>(), all.len() as u64);
        }
    }
}
