//! The ranking of one period of a leaderboard across all shards of a game: ranks, and entries in rank order.
//!
//! A partition is a range of positions in each tree, so selecting one costs two descents of the trees.

use std::{cmp::Ordering, collections::VecDeque, iter, ops::Range, sync::Arc};

use galoo_proto::{Hlc, Token, data::LeaderboardEntry, record::LeaderboardPeriod, value::Leaderboard};

use super::{
    entry::{Entry, EntryId, SortKey, decode_metadata, partition_prefix, ranked},
    forest::{Forest, get_rows},
    layout::{self, Index},
    maintenance::{expired_counts, foreign_entries},
    node::corrupt,
};
use crate::{
    Error, Result,
    engine::{Direction, Family},
    key::prefix_end,
    view::View,
};

/// Maximum number of stale entries that a read subtracts. With more, reads fail until the leaders have removed some.
pub const STALE_ENTRIES_MAX: usize = 250_000;
/// The number of entries in a page of [`Ranking::into_pages`].
const PAGE_ENTRIES: u64 = 4_096;
/// Maximum number of keys that a merge fetches from one tree at a time.
const FETCH_KEYS_MAX: usize = 1_024;

/// One period of a leaderboard in a read snapshot. It has all partitions until one is [selected](Self::select).
pub struct Ranking {
    views: Arc<[View]>,
    /// The time at which expiry is judged.
    now: Hlc,
    definition: Leaderboard,
    period: u64,
    forest: Forest,
    /// The sorted stale keys of each tree. The same key can be stale in one shard and valid in another.
    stale: Vec<Vec<Vec<u8>>>,
    scope: Scope,
}

/// The keys that a ranking reads: those of one partition, or all.
struct Scope {
    partition: Option<String>,
    /// The positions of the keys in each tree, including stale ones.
    positions: Vec<Range<u64>>,
    /// The number of entries in earlier partitions.
    skipped: u64,
    /// The number of entries in the scope.
    total: u64,
}

/// The location of a key among the keys of all partitions.
struct Location {
    /// The number of entries with a lower key.
    entries_before: u64,
    /// The number of lower keys in each tree, including stale ones.
    positions: Vec<u64>,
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
        let total = sizes.iter().zip(&stale).map(|(size, stale)| size - stale.len() as u64).sum();
        let scope =
            Scope { partition: None, positions: sizes.iter().map(|size| 0..*size).collect(), skipped: 0, total };
        Ok(Self { views, now, definition: definition.clone(), period, forest, stale, scope })
    }

    /// Restricts all further reads to one partition of a partitioned leaderboard.
    pub fn select(&mut self, partition: &str) -> Result<()> {
        assert!(self.definition.is_partitioned(), "only the keys of a partitioned leaderboard have a partition");
        let prefix = partition_prefix(Some(partition));
        let start = self.locate(&prefix)?;
        let end = self.locate(&prefix_end(&prefix))?;
        self.scope = Scope {
            partition: Some(partition.to_owned()),
            positions: start.positions.into_iter().zip(end.positions).map(|(start, end)| start..end).collect(),
            skipped: start.entries_before,
            total: end.entries_before.saturating_sub(start.entries_before),
        };
        Ok(())
    }

    /// Selects the partition of a player's entry. The ranking becomes empty if the player has none.
    pub(super) fn select_partition_of(&mut self, player: &str) -> Result<()> {
        let key = self.sort_keys(&[player])?.pop();
        match key.map(|key| SortKey::parse(&key, &self.definition)).transpose()?.and_then(|key| key.partition) {
            Some(partition) => self.select(&partition),
            None => {
                self.scope.positions.fill(0..0);
                self.scope.total = 0;
                Ok(())
            }
        }
    }

    /// Omits the metadata from all further entries, which saves a lookup for each.
    pub fn omit_metadata(&mut self) {
        self.definition.metadata_family.clear();
    }

    /// Returns the number of entries.
    pub fn total(&self) -> u64 {
        self.scope.total
    }

    /// Returns the entries with the ranks `offset + 1` to `offset + limit`.
    ///
    /// This method, [`Self::around`] and [`Self::among`] need a selected partition if the leaderboard has partitions.
    pub fn top(&mut self, offset: usize, limit: usize) -> Result<Vec<LeaderboardEntry>> {
        let keys = self.merge_all().take(self, offset.saturating_add(limit))?;
        self.with_metadata(self.numbered(offset as u64 + 1, keys.get(offset..).unwrap_or_default())?)
    }

    /// Returns a player's entry between up to `before` better and `after` worse ones. The result is empty if the player
    /// has no entry.
    pub fn around(&mut self, player: &str, before: usize, after: usize) -> Result<Vec<LeaderboardEntry>> {
        let Some(key) = self.sort_keys(&[player])?.pop() else { return Ok(Vec::new()) };
        let (rank, positions) = self.rank(&key)?;
        let mut keys = Vec::new();
        if before > 0 {
            let better = self.scope.positions.iter().zip(&positions).map(|(all, at)| all.start..*at).collect();
            keys = Merge::new(Direction::Backward, better).take(self, before)?;
            keys.reverse();
        }
        let first_rank = rank.saturating_sub(keys.len() as u64);
        if after == 0 {
            keys.push(key);
        } else {
            keys.extend(self.merge_from(&positions).take(self, after.saturating_add(1))?);
        }
        self.with_metadata(self.numbered(first_rank, &keys)?)
    }

    /// Returns the entries of `players`, ranked among themselves.
    pub fn among(&self, players: &[String]) -> Result<Vec<LeaderboardEntry>> {
        self.with_metadata(self.numbered(1, &self.sort_keys(players)?)?)
    }

    /// Returns the entries of `players` with their ranks among all players, ordered by partition and rank.
    pub fn of_players(&mut self, players: &[String]) -> Result<Vec<LeaderboardEntry>> {
        let mut entries = Vec::new();
        for key in self.sort_keys(players)? {
            let (rank, _) = self.rank(&key)?;
            entries.push(ranked(&key, &self.definition, rank)?);
        }
        self.with_metadata(entries)
    }

    /// Returns up to `limit` entries whose keys are above `after`, and the key of the last one if more follow.
    pub(super) fn page(&mut self, after: Option<&[u8]>, limit: usize) -> Result<Page> {
        let mut merge = match after {
            None => self.merge_all(),
            Some(key) if !key.starts_with(&partition_prefix(self.scope.partition.as_deref())) => {
                return Err(Error::Cursor);
            }
            Some(key) => {
                // This is the lowest key above the cursor's.
                let next = self.locate(&[key, &[0][..]].concat())?;
                self.merge_from(&next.positions)
            }
        };
        let mut keys = merge.take(self, limit.saturating_add(1))?;
        let has_more = keys.len() > limit;
        keys.truncate(limit);

        let Some(first) = keys.first() else { return Ok(Page::default()) };
        let (first_rank, _) = self.rank(first)?;
        let entries = self.with_metadata(self.numbered(first_rank, &keys)?)?;
        Ok(Page { entries, continues_after: keys.pop().filter(|_| has_more) })
    }

    /// Returns the entries up to the rank `rank_max` of each partition in pages, ordered by partition and rank. Memory
    /// use does not depend on their number.
    pub fn into_pages(mut self, rank_max: u64) -> impl Iterator<Item = Result<Vec<LeaderboardEntry>>> + Send {
        let mut scan = Some(Scan { merge: self.merge_all(), rank_max, prefix: Vec::new(), rank: 0 });
        iter::from_fn(move || {
            let page = self.next_page(scan.as_mut()?).transpose();
            if !matches!(page, Some(Ok(_))) {
                scan = None;
            }
            page
        })
    }

    fn next_page(&mut self, scan: &mut Scan) -> Result<Option<Vec<LeaderboardEntry>>> {
        let spans_partitions = self.spans_partitions();
        let count = if spans_partitions { PAGE_ENTRIES } else { (scan.rank_max - scan.rank).min(PAGE_ENTRIES) };
        let keys = scan.merge.take(self, count as usize)?;
        let continues_partition = keys.first().is_some_and(|key| key.starts_with(&scan.prefix));
        let mut entries = self.numbered(if continues_partition { scan.rank + 1 } else { 1 }, &keys)?;
        let Some(last) = entries.last() else { return Ok(None) };
        scan.prefix = partition_prefix(last.partition.as_deref());
        scan.rank = last.rank;

        // Small partitions are cheaper to read than to seek past, so only one that reaches a page's end is skipped.
        if spans_partitions && scan.rank >= scan.rank_max {
            let next = self.locate(&prefix_end(&scan.prefix))?;
            scan.merge = self.merge_from(&next.positions);
        }
        entries.retain(|entry| entry.rank <= scan.rank_max);
        self.with_metadata(entries).map(Some)
    }

    fn spans_partitions(&self) -> bool {
        self.definition.is_partitioned() && self.scope.partition.is_none()
    }

    fn merge_all(&self) -> Merge {
        Merge::new(Direction::Forward, self.scope.positions.clone())
    }

    /// Merges the keys from a position in each tree to the end of the scope.
    fn merge_from(&self, positions: &[u64]) -> Merge {
        let rest = self.scope.positions.iter().zip(positions).map(|(all, at)| *at..all.end);
        Merge::new(Direction::Forward, rest.collect())
    }

    /// Converts consecutive keys to entries. The ranks start again in each further partition.
    fn numbered(&self, first_rank: u64, keys: &[Vec<u8>]) -> Result<Vec<LeaderboardEntry>> {
        let mut entries: Vec<LeaderboardEntry> = Vec::with_capacity(keys.len());
        for key in keys {
            let mut entry = ranked(key, &self.definition, first_rank)?;
            if let Some(previous) = entries.last() {
                entry.rank = if previous.partition == entry.partition { previous.rank + 1 } else { 1 };
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn with_metadata(&self, mut entries: Vec<LeaderboardEntry>) -> Result<Vec<LeaderboardEntry>> {
        if !self.definition.has_metadata() {
            return Ok(entries);
        }
        let mut wanted = Vec::with_capacity(entries.len());
        for entry in &entries {
            let (shard, index) = self.index_of(&entry.player_id).ok_or_else(|| corrupt("no shard owns a player"))?;
            let id = EntryId::new(&self.definition, &entry.player_id, entry.partition.as_deref());
            wanted.push((shard, index.metadata_key(id)));
        }
        for (entry, row) in entries.iter_mut().zip(get_rows(&self.views, wanted)?) {
            entry.metadata = row.as_deref().map(decode_metadata).transpose()?;
        }
        Ok(entries)
    }

    fn locate(&mut self, key: &[u8]) -> Result<Location> {
        let positions = self.forest.positions(key)?;
        let stale: usize = self.stale.iter().map(|keys| keys.partition_point(|stale| stale.as_slice() < key)).sum();
        let entries_before = positions.iter().sum::<u64>().checked_sub(stale as u64);
        Ok(Location { entries_before: entries_before.ok_or_else(|| corrupt("a player's key is missing"))?, positions })
    }

    /// Returns the rank of a key in its partition, and its position in each tree.
    fn rank(&mut self, key: &[u8]) -> Result<(u64, Vec<u64>)> {
        let skipped = if self.spans_partitions() {
            let partition = SortKey::parse(key, &self.definition)?.partition;
            self.locate(&partition_prefix(partition.as_deref()))?.entries_before
        } else {
            self.scope.skipped
        };
        let Location { entries_before, positions } = self.locate(key)?;
        Ok((entries_before.saturating_sub(skipped) + 1, positions))
    }

    /// Returns the position of the view that owns a player, and the index of the player's entries.
    fn index_of(&self, player: &str) -> Option<(usize, Index)> {
        let token = Token::of(player);
        let shard = self.views.iter().position(|view| view.range().contains(token))?;
        Some((shard, Index::of_player(self.views[shard].keyspace(), player, self.definition.id, self.period)))
    }

    /// Returns the distinct sort keys of the entries that `players` have in the scope, in order.
    fn sort_keys(&self, players: &[impl AsRef<str>]) -> Result<Vec<Vec<u8>>> {
        let partition = self.scope.partition.as_deref();
        let mut rows = Vec::new();
        let mut wanted = Vec::new();
        for player in players {
            let player: &str = player.as_ref();
            let Some((shard, index)) = self.index_of(player) else { continue };
            if self.definition.partition_by_qualifier && partition.is_none() {
                rows.extend(scan_entries(&self.views[shard], &index, player)?);
            } else {
                wanted.push((shard, index.entry_key(EntryId::new(&self.definition, player, partition))));
            }
        }
        rows.extend(get_rows(&self.views, wanted)?.into_iter().flatten());

        let prefix = partition_prefix(partition);
        let mut keys = Vec::new();
        for row in rows {
            let entry = Entry::decode(&row)?;
            if entry.expires > self.now && entry.sort_key.starts_with(&prefix) {
                keys.push(entry.sort_key);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }
}

/// Returns the rows of all entries of a player in an index.
pub(super) fn scan_entries(view: &View, index: &Index, player: &str) -> Result<Vec<Vec<u8>>> {
    let range = index.entries_of(player);
    let mut rows = view.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
    let mut found = Vec::new();
    while let Some((_, row)) = rows.next()? {
        found.push(row.to_vec());
    }
    Ok(found)
}

/// The result of [`Ranking::page`].
#[derive(Default)]
pub(super) struct Page {
    pub(super) entries: Vec<LeaderboardEntry>,
    /// The sort key of the last entry, unless it is the last of the ranking.
    pub(super) continues_after: Option<Vec<u8>>,
}

/// The progress of [`Ranking::into_pages`].
struct Scan {
    merge: Merge,
    rank_max: u64,
    /// The prefix of the previous entry's partition.
    prefix: Vec<u8>,
    /// The previous entry's rank, or 0 at the start.
    rank: u64,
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
