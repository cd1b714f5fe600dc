//! The ranking of one period of a leaderboard across all shards of a game: ranks, and entries in rank order.

use std::{cmp::Ordering, collections::VecDeque, ops::Range, sync::Arc};

use galoo_proto::{
    Hlc, Token,
    data::LeaderboardEntry,
    record::LeaderboardPeriod,
    value::{Leaderboard, leaderboard::Order},
};

use super::{
    entry::{Entry, ranked},
    forest::{Forest, get_rows},
    layout::{self, Index},
    maintenance::{expired_counts, foreign_entries},
    node::corrupt,
};
use crate::{Error, Result, engine::Direction, view::View};

/// Maximum number of stale entries that a read subtracts. With more, reads fail until the leaders have removed some.
pub const STALE_ENTRIES_MAX: usize = 250_000;
/// The number of entries in a page of [`Ranking::into_pages`].
const PAGE_ENTRIES: u64 = 4_096;
/// Maximum number of keys that a merge fetches from one tree at a time.
const FETCH_KEYS_MAX: usize = 1_024;

/// One period of a leaderboard in a read snapshot.
pub struct Ranking {
    views: Arc<[View]>,
    /// The time at which expiry is judged.
    now: Hlc,
    board: u64,
    order: Order,
    period: u64,
    forest: Forest,
    /// The number of keys in each tree, including stale ones.
    sizes: Vec<u64>,
    /// The sorted stale keys of each tree. The same key can be stale in one shard and valid in another.
    stale: Vec<Vec<Vec<u8>>>,
}

impl Ranking {
    /// Opens a period. `states` has each view's state of the period, or `None` if the shard has no entries in it.
    pub(super) fn open(
        views: Arc<[View]>,
        now: Hlc,
        definition: &Leaderboard,
        period: u64,
        states: &[Option<LeaderboardPeriod>],
    ) -> Result<Self> {
        let too_many = || {
            Error::LeaderboardNotReady(format!(
                "leaderboard {:?} has more than {STALE_ENTRIES_MAX} expired or moved entries that are being removed",
                definition.name
            ))
        };
        let (mut trees, mut stale, mut budget) = (Vec::new(), Vec::<Vec<Vec<u8>>>::new(), STALE_ENTRIES_MAX);
        let mut expiry_trees = Vec::new();
        let mut expiry_owners = Vec::new();
        for (shard, (view, state)) in views.iter().zip(states).enumerate() {
            let Some(state) = state else { continue };
            for partition in layout::partitions(view.range()) {
                let index = Index::new(view.keyspace(), partition, definition.id, period);
                let foreign = foreign_entries(view, state, &index, budget + 1)?;
                budget = budget.checked_sub(foreign.len()).ok_or_else(too_many)?;
                if state.has_expiries {
                    expiry_owners.push(trees.len());
                    expiry_trees.push((shard, index.expiries()));
                }
                trees.push((shard, index.ranks()));
                stale.push(foreign.into_iter().map(|entry| entry.sort_key).collect());
            }
        }
        let mut expiries = Forest::new(views.clone(), expiry_trees);
        let counts = expired_counts(&mut expiries, now)?;
        if counts.iter().sum::<u64>() > budget as u64 {
            return Err(too_many());
        }
        let ranges: Vec<Range<u64>> = counts.into_iter().map(|count| 0..count).collect();
        for (tree, keys) in expiry_owners.into_iter().zip(expiries.slices(&ranges)?) {
            for key in keys {
                stale[tree].push(Entry::decode(&key)?.sort_key);
            }
        }
        let mut forest = Forest::new(views.clone(), trees);
        let sizes = forest.sizes()?;
        for (keys, size) in stale.iter_mut().zip(&sizes) {
            keys.sort_unstable();
            keys.dedup();
            if keys.len() as u64 > *size {
                return Err(corrupt("it has fewer keys than players"));
            }
        }
        Ok(Self { views, now, board: definition.id, order: definition.order(), period, forest, sizes, stale })
    }

    /// Returns the number of ranked players.
    pub fn total(&self) -> u64 {
        self.sizes.iter().zip(&self.stale).map(|(size, stale)| size - stale.len() as u64).sum()
    }

    /// Returns the entries with the ranks `offset + 1` to `offset + limit`.
    pub fn top(&mut self, offset: usize, limit: usize) -> Result<Vec<LeaderboardEntry>> {
        let keys = self.merge_all().take(self, offset.saturating_add(limit))?;
        self.numbered(offset as u64 + 1, keys.iter().skip(offset))
    }

    /// Returns a player's entry between up to `before` better and `after` worse ones. The result is empty if the player
    /// has no entry.
    pub fn around(&mut self, player: &str, before: usize, after: usize) -> Result<Vec<LeaderboardEntry>> {
        let Some(key) = self.sort_keys(&[player])?.pop() else { return Ok(Vec::new()) };
        let (rank, positions) = self.rank(&key)?;
        let mut keys = Vec::new();
        if before > 0 {
            let better = positions.iter().map(|position| 0..*position).collect();
            keys = Merge::new(Direction::Backward, better).take(self, before)?;
            keys.reverse();
        }
        let first_rank = rank.saturating_sub(keys.len() as u64);
        if after == 0 {
            keys.push(key);
        } else {
            let rest = positions.iter().zip(&self.sizes).map(|(position, size)| *position..*size).collect();
            keys.extend(Merge::new(Direction::Forward, rest).take(self, after.saturating_add(1))?);
        }
        self.numbered(first_rank, keys.iter())
    }

    /// Returns the entries of `players`, ranked among themselves.
    pub fn among(&self, players: &[String]) -> Result<Vec<LeaderboardEntry>> {
        self.numbered(1, self.sort_keys(players)?.iter())
    }

    /// Returns the entries of `players` with their ranks among all players, best first.
    pub fn of_players(&mut self, players: &[String]) -> Result<Vec<LeaderboardEntry>> {
        let mut entries = Vec::new();
        for key in self.sort_keys(players)? {
            let (rank, _) = self.rank(&key)?;
            entries.push(ranked(&key, self.order, rank)?);
        }
        Ok(entries)
    }

    /// Returns the entries up to the rank `rank_max` in pages, best first. Memory use does not depend on their number.
    pub fn into_pages(mut self, rank_max: u64) -> impl Iterator<Item = Result<Vec<LeaderboardEntry>>> + Send {
        let mut merge = self.merge_all();
        let last = rank_max.min(self.total());
        (0..last.div_ceil(PAGE_ENTRIES)).map(move |page| {
            let skipped = page * PAGE_ENTRIES;
            let keys = merge.take(&mut self, (last - skipped).min(PAGE_ENTRIES) as usize)?;
            self.numbered(skipped + 1, keys.iter())
        })
    }

    fn merge_all(&self) -> Merge {
        Merge::new(Direction::Forward, self.sizes.iter().map(|size| 0..*size).collect())
    }

    fn numbered<'k>(&self, first_rank: u64, keys: impl Iterator<Item = &'k Vec<u8>>) -> Result<Vec<LeaderboardEntry>> {
        (first_rank..).zip(keys).map(|(rank, key)| ranked(key, self.order, rank)).collect()
    }

    /// Returns the rank of a key, and its position in each tree.
    fn rank(&mut self, key: &[u8]) -> Result<(u64, Vec<u64>)> {
        let positions = self.forest.positions(key)?;
        let stale: usize = self.stale.iter().map(|keys| keys.partition_point(|stale| stale.as_slice() < key)).sum();
        let better = positions.iter().sum::<u64>().checked_sub(stale as u64);
        Ok((better.ok_or_else(|| corrupt("a player's key is missing"))? + 1, positions))
    }

    /// Returns the distinct sort keys of those `players` who have an entry, in order.
    fn sort_keys(&self, players: &[impl AsRef<str>]) -> Result<Vec<Vec<u8>>> {
        let mut wanted = Vec::new();
        for player in players {
            let player: &str = player.as_ref();
            let token = Token::of(player);
            if let Some(shard) = self.views.iter().position(|view| view.range().contains(token)) {
                let index = Index::of_player(self.views[shard].keyspace(), player, self.board, self.period);
                wanted.push((shard, index.player_key(player)));
            }
        }
        let mut keys = Vec::new();
        for row in get_rows(&self.views, wanted)?.into_iter().flatten() {
            let entry = Entry::decode(&row)?;
            if entry.expires > self.now {
                keys.push(entry.sort_key);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }
}

/// Merges a range of positions of each tree into one sequence without stale keys.
struct Merge {
    direction: Direction,
    /// The positions of each tree that have not been fetched.
    unread: Vec<Range<u64>>,
    /// The fetched keys of each tree that an unread key of another tree may still precede.
    fetched: Vec<VecDeque<Vec<u8>>>,
    /// The next keys of the sequence.
    merged: Vec<Vec<u8>>,
}

impl Merge {
    fn new(direction: Direction, unread: Vec<Range<u64>>) -> Self {
        Self { direction, fetched: vec![VecDeque::new(); unread.len()], unread, merged: Vec::new() }
    }

    /// Returns the next `count` keys, or fewer at the end.
    fn take(&mut self, ranking: &mut Ranking, count: usize) -> Result<Vec<Vec<u8>>> {
        // Players are spread evenly over the trees, so one round usually suffices.
        let mut per_tree = (count.saturating_mul(2) / self.unread.len().max(1)).min(FETCH_KEYS_MAX) + 4;
        while self.merged.len() < count && self.unread.iter().any(|range| !range.is_empty()) {
            self.fetch(&mut ranking.forest, per_tree)?;
            self.advance(&ranking.stale);
            per_tree = (2 * per_tree).min(FETCH_KEYS_MAX);
        }
        let rest = self.merged.split_off(count.min(self.merged.len()));
        Ok(std::mem::replace(&mut self.merged, rest))
    }

    /// Fetches keys until each tree has `per_tree` fetched keys or no unread ones.
    fn fetch(&mut self, forest: &mut Forest, per_tree: usize) -> Result<()> {
        let mut ranges = Vec::with_capacity(self.unread.len());
        for (unread, fetched) in self.unread.iter_mut().zip(&self.fetched) {
            let count = (per_tree.saturating_sub(fetched.len()) as u64).min(unread.end.saturating_sub(unread.start));
            ranges.push(match self.direction {
                Direction::Forward => {
                    unread.start += count;
                    unread.start - count..unread.start
                }
                Direction::Backward => {
                    unread.end -= count;
                    unread.end..unread.end + count
                }
            });
        }
        for (fetched, keys) in self.fetched.iter_mut().zip(forest.slices(&ranges)?) {
            match self.direction {
                Direction::Forward => fetched.extend(keys),
                Direction::Backward => fetched.extend(keys.into_iter().rev()),
            }
        }
        Ok(())
    }

    /// Merges the fetched keys that no unread key can precede.
    fn advance(&mut self, stale: &[Vec<Vec<u8>>]) {
        let is_forward = self.direction == Direction::Forward;
        let compare = |left: &[u8], right: &[u8]| if is_forward { left.cmp(right) } else { right.cmp(left) };
        let unfinished = self.fetched.iter().zip(&self.unread).filter(|(_, unread)| !unread.is_empty());
        let bound = unfinished.filter_map(|(keys, _)| keys.back()).min_by(|left, right| compare(left, right)).cloned();
        let is_next = |key: &Vec<u8>| bound.as_ref().is_none_or(|bound| compare(key, bound) != Ordering::Greater);
        let sorted_len = self.merged.len();
        for (fetched, stale) in self.fetched.iter_mut().zip(stale) {
            let count = fetched.partition_point(is_next);
            self.merged.extend(fetched.drain(..count).filter(|key| stale.binary_search(key).is_err()));
        }
        self.merged[sorted_len..].sort_unstable_by(|left, right| compare(left, right));
    }
}
