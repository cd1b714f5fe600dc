//! Compares a leaderboard's trees with its entries. The scores have no other source, because a best score or a sum
//! outlives the values of its cell.

use std::sync::Arc;

use super::{
    entry::Entry,
    forest::Forest,
    layout::{self, Index},
    tree,
};
use crate::{
    Result,
    engine::{Direction, Family},
    view::View,
};

/// Returns the leaderboard, the period and the token partition of each tree in a shard.
pub(crate) fn partitions(view: &View) -> Result<Vec<(u64, u64, u8)>> {
    let mut all = Vec::new();
    for board in view.boards()?.boards {
        for period in &board.periods {
            all.extend(
                layout::partitions(view.range()).map(|partition| (board.definition.id, period.number, partition)),
            );
        }
    }
    Ok(all)
}

/// Describes the difference between one tree and its entries, if there is any.
pub(crate) fn entries(view: &View, id: u64, period: u64, partition: u8) -> Result<Option<String>> {
    let Some(board) = view.boards()?.boards.into_iter().find(|board| board.definition.id == id) else {
        return Ok(None);
    };
    let index = Index::new(view.keyspace(), partition, id, period);
    let read = |key: &[u8]| view.reader().get(Family::Producers, key);

    let mut count = 0;
    let mut is_equal = true;
    let range = index.entries();
    let mut rows = view.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    while let Some((_, row)) = rows.next()? {
        count += 1;
        is_equal &= tree::contains(&read, &index.ranks(), &Entry::decode(row)?.sort_key)?;
    }
    is_equal &= Forest::new(Arc::from([view.clone()]), vec![(0, index.ranks())]).sizes()? == [count];
    Ok((!is_equal).then(|| format!("the ranks of leaderboard {:?} differ from its entries", board.definition.name)))
}
