//! The uncommitted changes of one family of one row, and reads that merge them with a snapshot.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Bound,
};

use bytes::Bytes;
use galoo_node::service::RowSnapshot;
use galoo_proto::{
    limits::{ROW_BYTES_MAX, ROW_CELLS_MAX},
    overflow,
    value::Cell,
};

use super::layout;
use crate::{
    limits::{GROUP_PLAYERS_MAX, PLAYERS_MAX},
    reply::Error,
};

/// The cost of a cell in addition to its bytes, which bounds the work of reading many small cells.
const CELL_OVERHEAD_BYTES: usize = 64;
/// An upper bound of the encoding overhead of a mutation.
const MUTATION_OVERHEAD_BYTES: usize = 32;
/// An upper bound of the encoded size of a row's precondition and the end of its lease, without the player's id.
const ROW_OVERHEAD_BYTES: usize = 80;
const PAGE_CELLS_MAX: usize = 4_096;
const PAGE_BYTES_MAX: usize = 256 << 10;
/// Number of point reads of a family after which the next page of the family is cached.
const MISSES_PER_PREFETCH: usize = 8;
/// Cells in such a page. It is larger for a remote snapshot, where each point read is a round trip.
const PREFETCH_CELLS_LOCAL: usize = 16;
const PREFETCH_CELLS_REMOTE: usize = 1_024;

/// A snapshot with a limit on how much is read from it.
pub(super) struct Source {
    /// `None` stands for empty rows.
    pub rows: Option<RowSnapshot>,
    pub bytes_left: usize,
    pub is_exhausted: bool,
    /// The players whose rows have been read. A row that the snapshot does not cover reads as empty.
    pub players: BTreeSet<String>,
    /// The size that the rows after the first [`GROUP_PLAYERS_MAX`] add to a commit.
    pub players_bytes: usize,
    /// The results of [`Self::occupancy`] so far.
    pub occupancies: HashMap<String, (u64, u64)>,
    /// The stored numbers of [overflow headers](super::headers) that have been read.
    pub overflow_keys: HashMap<String, i64>,
}

impl Source {
    pub fn new(rows: Option<RowSnapshot>, bytes_left: usize) -> Self {
        Self {
            rows,
            bytes_left,
            is_exhausted: false,
            players: BTreeSet::new(),
            players_bytes: 0,
            occupancies: HashMap::new(),
            overflow_keys: HashMap::new(),
        }
    }

    /// Records that a row is read, and returns the snapshot if it has the row.
    fn open_row(&mut self, player: &str) -> Result<Option<&RowSnapshot>, Error> {
        if !self.players.contains(player) {
            self.players.insert(player.to_owned());
            if self.players.len() > GROUP_PLAYERS_MAX {
                self.players_bytes += player.len() + ROW_OVERHEAD_BYTES;
            }
        }
        if self.players.len() > PLAYERS_MAX {
            return Err(Error::TOO_MANY_KEYS);
        }
        Ok(self.rows.as_ref().filter(|rows| rows.covers(player)))
    }

    pub fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        let left = self.bytes_left.checked_sub(bytes + CELL_OVERHEAD_BYTES);
        self.is_exhausted |= left.is_none();
        self.bytes_left = left.ok_or(Error::READ_TOO_LARGE)?;
        Ok(())
    }

    pub fn cell(&mut self, player: &str, family: &str, qualifier: &str) -> Result<Option<Cell>, Error> {
        let cell = self.open_row(player)?.map(|rows| rows.cell(player, family, qualifier)).transpose()?.flatten();
        self.spend(cell.as_ref().map_or(0, prost::Message::encoded_len))?;
        Ok(cell)
    }

    /// Returns the number of a stored row's cells and their size.
    pub fn occupancy(&mut self, player: &str) -> Result<(u64, u64), Error> {
        if let Some(occupancy) = self.occupancies.get(player) {
            return Ok(*occupancy);
        }
        let occupancy = self.open_row(player)?.map_or(Ok((0, 0)), |rows| rows.occupancy(player))?;
        self.occupancies.insert(player.to_owned(), occupancy);
        Ok(occupancy)
    }

    /// Returns whether a stored row has reached half of one of its limits.
    pub fn is_half_full(&mut self, player: &str) -> Result<bool, Error> {
        let (cells, bytes) = self.occupancy(player)?;
        Ok(cells >= ROW_CELLS_MAX / 2 || bytes >= ROW_BYTES_MAX / 2)
    }

    /// Returns the version of a stored row's last write.
    pub fn last_write(&mut self, player: &str) -> Result<u64, Error> {
        Ok(self.open_row(player)?.map_or(Ok(0), |rows| rows.last_write(player))?)
    }

    /// Returns the number of stored cells in a family, or `count_max` if that is less.
    pub fn count(&mut self, player: &str, family: &str, count_max: usize) -> Result<usize, Error> {
        let count = self.open_row(player)?.map_or(Ok(0), |rows| rows.count_family(player, family, count_max as u64))?;
        self.spend(count as usize * CELL_OVERHEAD_BYTES)?;
        Ok(count as usize)
    }

    /// Returns the first `count` stored cells with a qualifier in `[from, to)`. An empty bound is open.
    pub fn cells(&mut self, player: &str, family: &str, range: (&str, &str), count: usize) -> Result<Vec<Cell>, Error> {
        let (mut from, mut cells) = (range.0.to_owned(), Vec::new());
        while cells.len() < count {
            let page = self.page(player, family, (&from, range.1), count - cells.len())?;
            let Some(last) = page.last() else { break };
            from = next_qualifier(&last.qualifier);
            cells.extend(page);
        }
        Ok(cells)
    }

    /// Like [`Self::cells`], in one request. Only an empty page proves that no cell follows.
    fn page(&mut self, player: &str, family: &str, range: (&str, &str), count: usize) -> Result<Vec<Cell>, Error> {
        let Some(rows) = self.open_row(player)? else { return Ok(Vec::new()) };
        let page = rows.cells(player, family, range, count.min(PAGE_CELLS_MAX), PAGE_BYTES_MAX)?;
        page.iter().try_for_each(|cell| self.spend(prost::Message::encoded_len(cell)))?;
        Ok(page)
    }
}

/// Returns the first qualifier after `qualifier`.
pub(super) fn next_qualifier(qualifier: &str) -> String {
    format!("{qualifier}\0")
}

/// A changed cell.
pub(super) struct Change {
    /// `None` if the cell is deleted.
    pub value: Option<Bytes>,
    /// The number of the command that made the change.
    pub command: u64,
}

/// The changes of a family.
#[derive(Default)]
pub(super) struct Changes {
    /// Whether all stored cells are deleted before `cells` apply.
    pub is_cleared: bool,
    pub cells: BTreeMap<String, Change>,
    /// An upper bound of the encoded size of `cells`.
    pub bytes: usize,
}

impl Changes {
    /// Returns the change that deletes the family.
    pub fn cleared() -> Self {
        Self { is_cleared: true, ..Self::default() }
    }
}

/// A family as the commands so far have left it.
pub(super) struct Overlay {
    pub player: String,
    pub family: String,
    pub changes: Changes,
    /// Stored cells that have been read.
    cache: HashMap<String, Option<Bytes>>,
    misses: usize,
    /// The cache has every stored cell whose qualifier is below this. `None` if it has all of them.
    prefetched_below: Option<String>,
}

impl Overlay {
    pub fn new(player: String, family: String) -> Self {
        let (changes, cache) = Default::default();
        Self { player, family, changes, cache, misses: 0, prefetched_below: Some(String::new()) }
    }

    pub fn get(&mut self, source: &mut Source, qualifier: &str) -> Result<Option<Bytes>, Error> {
        if let Some(change) = self.changes.cells.get(qualifier) {
            return Ok(change.value.clone());
        }
        if self.changes.is_cleared {
            return Ok(None);
        }
        self.stored(source, qualifier)
    }

    /// Returns whether the family has no cell. Unlike a scan, this rarely depends on the number of deleted cells.
    pub fn is_empty(&mut self, source: &mut Source) -> Result<bool, Error> {
        if self.changes.cells.values().any(|change| change.value.is_some()) {
            return Ok(false);
        }
        if self.changes.is_cleared {
            return Ok(true);
        }

        // All changes are deletions, but some may be of cells that were never stored.
        let deletions = self.changes.cells.len();
        let mut left = source.count(&self.player, &self.family, deletions + 1)?;
        if (1..=deletions).contains(&left) {
            let deleted: Vec<String> = self.changes.cells.keys().cloned().collect();
            for qualifier in &deleted {
                left = left.saturating_sub(usize::from(self.stored(source, qualifier)?.is_some()));
            }
        }
        Ok(left == 0)
    }

    /// Returns a cell as the snapshot has it.
    fn stored(&mut self, source: &mut Source, qualifier: &str) -> Result<Option<Bytes>, Error> {
        if let Some(cached) = self.cache.get(qualifier) {
            return Ok(cached.clone());
        }
        if self.prefetched_below.as_deref().is_none_or(|end| qualifier < end) {
            return Ok(None);
        }
        let value = source.cell(&self.player, &self.family, qualifier)?.map(|cell| layout::to_bytes(cell.value));
        self.cache.insert(qualifier.to_owned(), value.clone());
        self.misses += 1;
        // An overflow family is usually far too large to be cached.
        if self.misses.is_multiple_of(MISSES_PER_PREFETCH) && !overflow::is_family(&self.family) {
            self.prefetch(source)?;
        }
        Ok(value)
    }

    fn prefetch(&mut self, source: &mut Source) -> Result<(), Error> {
        let (Some(rows), Some(from)) = (source.open_row(&self.player)?, &self.prefetched_below) else { return Ok(()) };
        let count = if rows.is_local() { PREFETCH_CELLS_LOCAL } else { PREFETCH_CELLS_REMOTE };
        let (page, unread) = rows.read_ahead(&self.player, (&self.family, from), count, PAGE_BYTES_MAX)?;
        page.iter().try_for_each(|cell| source.spend(prost::Message::encoded_len(cell)))?;
        self.prefetched_below = unread;
        self.cache.extend(page.into_iter().map(|cell| (cell.qualifier, Some(layout::to_bytes(cell.value)))));
        Ok(())
    }

    /// Records or forgets the change of a cell, and returns the previous one.
    pub fn replace(&mut self, qualifier: &str, change: Option<Change>) -> Option<Change> {
        let overhead = self.family.len() + qualifier.len() + MUTATION_OVERHEAD_BYTES;
        let size = |change: &Change| overhead + change.value.as_ref().map_or(0, Bytes::len);
        self.changes.bytes += change.as_ref().map_or(0, size);
        let previous = match change {
            Some(change) => self.changes.cells.insert(qualifier.to_owned(), change),
            None => self.changes.cells.remove(qualifier),
        };
        self.changes.bytes -= previous.as_ref().map_or(0, size);
        previous
    }

    /// Returns the first `count` cells with a qualifier in `[from, to)`. An empty bound is open.
    pub fn scan(&self, source: &mut Source, range: (&str, &str), count: usize) -> Result<Vec<(String, Bytes)>, Error> {
        let (mut from, to, mut found) = (range.0.to_owned(), range.1, Vec::new());
        let mut wanted = count;
        while found.len() < count {
            let stored = source.cells(
                &self.player,
                &self.family,
                (&from, to),
                if self.changes.is_cleared { 0 } else { wanted },
            )?;
            // Changes after a full page belong to the next round, because stored cells may precede them.
            let next = stored.last().filter(|_| stored.len() == wanted).map(|last| next_qualifier(&last.qualifier));
            let end = next.as_deref().unwrap_or(to);
            let changes = self.changes.cells.range::<str, _>((Bound::Included(from.as_str()), Bound::Unbounded));
            let mut changes =
                changes.take_while(|(qualifier, _)| end.is_empty() || qualifier.as_str() < end).peekable();
            let mut stored = stored.into_iter().peekable();
            while found.len() < count {
                let is_first = |(qualifier, _): &(&String, &Change)| {
                    stored.peek().is_none_or(|cell| **qualifier <= cell.qualifier)
                };
                if let Some((qualifier, change)) = changes.next_if(is_first) {
                    source.spend(qualifier.len())?;
                    stored.next_if(|cell| cell.qualifier == *qualifier);
                    found.extend(change.value.clone().map(|value| (qualifier.clone(), value)));
                } else if let Some(cell) = stored.next() {
                    found.push((cell.qualifier, layout::to_bytes(cell.value)));
                } else {
                    break;
                }
            }
            let Some(next) = next else { break };
            (from, wanted) = (next, wanted.saturating_mul(2));
        }
        Ok(found)
    }
}
