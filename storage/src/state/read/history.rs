//! Reads the changes of a player's cells in time order.
//!
//! No change log is stored. The changes are derived from each cell's versions, which are in the history column family
//! and in the cell's own row (see [`crate::cell`]). A page visits every selected cell, seeks to the page's start, and
//! keeps the earliest changes, so its memory does not depend on the length of the history.

use std::{collections::BTreeMap, ops::Range};

use galoo_proto::{
    Hlc,
    admin::{CellChange, HistoryCursor, cell_change::Kind, player_history_response::Limit},
    limits::HISTORY_PAGE_BYTES_MAX,
    value::Value,
};
use prost::Message;

use crate::{
    Error, Result,
    cell::{CurrentCell, NEVER, PastVersion},
    engine::{Direction, Family},
    key::{self, CellKey, Selection},
    view::View,
};

/// Selects a page of a player's history.
#[derive(Clone, Debug)]
pub struct HistoryQuery<'a> {
    /// The cells to read.
    pub selection: Selection<'a>,
    /// The times of the changes. Changes at or before the shard's garbage collection time are never returned.
    pub times: Range<Hlc>,
    /// The position of the page's first change, from [`HistoryPage::next`].
    pub cursor: Option<HistoryCursor>,
    /// The maximum number of changes. A page also ends at [`HISTORY_PAGE_BYTES_MAX`], but has room for one change.
    pub limit: usize,
}

/// A page of a player's history.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryPage {
    /// The changes, oldest first.
    pub changes: Vec<CellChange>,
    /// The position of the next change, or `None` if there is none.
    pub next: Option<HistoryCursor>,
}

/// The sort key of a change, with the fields of [`HistoryCursor`]. An expiry sorts before a put at the same time.
type Position = (u64, bool, String, String);

/// The earliest changes found so far.
struct PageBuilder {
    times: Range<Hlc>,
    first: Position,
    limit: usize,
    changes: BTreeMap<Position, CellChange>,
    bytes: usize,
    /// The earliest change that did not fit.
    next: Option<Position>,
}

impl PageBuilder {
    fn add(&mut self, change: CellChange) {
        let position = (change.version, change.kind() == Kind::Put, change.family.clone(), change.qualifier.clone());
        let is_late = self.next.as_ref().is_some_and(|next| position >= *next);
        if is_late || position < self.first || !self.times.contains(&Hlc(change.version)) {
            return;
        }
        self.bytes += change.encoded_len();
        self.changes.insert(position, change);
        while self.changes.len() > 1
            && (self.changes.len() > self.limit || self.bytes > HISTORY_PAGE_BYTES_MAX)
            && let Some((position, evicted)) = self.changes.pop_last()
        {
            self.bytes -= evicted.encoded_len();
            self.next = Some(position);
        }
    }

    /// Returns whether no change at `time` or later can enter the page.
    fn ends_before(&self, time: Hlc) -> bool {
        time >= self.times.end || self.next.as_ref().is_some_and(|next| next.0 < time.0)
    }
}

/// Turns the versions of one cell, oldest first, into changes.
struct CellWalk<'a> {
    page: &'a mut PageBuilder,
    family: String,
    qualifier: String,
    previous: Option<PastVersion>,
}

impl CellWalk<'_> {
    fn change(&self, kind: Kind, time: Hlc, old_value: Option<Value>) -> CellChange {
        let family = self.family.clone();
        let qualifier = self.qualifier.clone();
        CellChange { family, qualifier, kind: kind.into(), version: time.0, old_value, new_value: None, expires_ms: 0 }
    }

    /// Adds the put of the next version, which was written at `at`.
    fn put(&mut self, at: Hlc, version: PastVersion) {
        // A version that lasts until exactly the next put was replaced, not deleted.
        self.end_if(|previous| previous.expiry <= at || previous.until < at);
        let old_value = self.previous.take().map(|previous| previous.value);
        let new_value = Some(version.value.clone());
        let expires_ms = expiry_ms(version.expiry);
        let change = CellChange { new_value, expires_ms, ..self.change(Kind::Put, at, old_value) };
        self.page.add(change);
        self.previous = Some(version);
    }

    /// Adds the deletion or expiry of the previous version, if it `has_ended`.
    fn end_if(&mut self, has_ended: impl FnOnce(&mut PastVersion) -> bool) {
        if let Some(PastVersion { until, value, expiry }) = self.previous.take_if(has_ended) {
            let kind = if expiry <= until { Kind::Expiry } else { Kind::Delete };
            let change = self.change(kind, until.min(expiry), Some(value));
            self.page.add(change);
        }
    }
}

/// Converts an expiry time to Unix milliseconds, with 0 for never.
pub(super) fn expiry_ms(expires: Hlc) -> u64 {
    if expires == NEVER { 0 } else { expires.millis() }
}

/// Returns the family and the qualifier in a cell's key.
pub(super) fn cell_names(cell: &[u8]) -> Result<(String, String)> {
    match key::parse_cell(cell)? {
        CellKey::Cell { family, qualifier, .. } => Ok((family, qualifier)),
        CellKey::Row { .. } => Err(Error::row("cell key", "it is the key of a row header")),
    }
}

impl View {
    /// Returns a page of the puts, deletions and expiries of a player's cells.
    pub fn history(&self, player: &str, query: &HistoryQuery<'_>) -> Result<HistoryPage> {
        let HistoryCursor { version, is_put, family, qualifier } = query.cursor.clone().unwrap_or_default();
        let from = query.times.start.max(Hlc(version)).max(Hlc(self.state.gc_hlc.saturating_add(1)));
        let mut page = PageBuilder {
            times: from..query.times.end,
            first: (version, is_put, family, qualifier),
            limit: query.limit,
            changes: BTreeMap::new(),
            bytes: 0,
            next: None,
        };
        // A cell's row is collected only once the cell has no change after the garbage collection time.
        let range = key::cells(self.keyspace, player, &query.selection);
        let mut rows = self.cells_since(Hlc(from.0 - 1), &range.start..&range.end, Direction::Forward)?;
        while let Some((cell, row)) = rows.next()? {
            self.add_changes(cell, CurrentCell::decode(row)?, &mut page)?;
        }
        let next =
            page.next.map(|(version, is_put, family, qualifier)| HistoryCursor { version, is_put, family, qualifier });
        Ok(HistoryPage { changes: page.changes.into_values().collect(), next })
    }

    fn add_changes(&self, cell: &[u8], current: CurrentCell, page: &mut PageBuilder) -> Result<()> {
        let (from, (family, qualifier)) = (page.times.start, cell_names(cell)?);
        let mut walk = CellWalk { page, family, qualifier, previous: None };
        if current.version >= from {
            let before = Hlc(from.0 - 1);
            walk.previous = self.past_version_at(cell, before)?.map(|(_, past)| past);
            let end = key::past(cell, before);
            let mut pasts = self.reader.rows(Family::History, cell..end.as_slice(), Direction::Backward)?;
            while let Some((past, row)) = pasts.next()? {
                let at = key::past_version(past)?;
                walk.put(at, PastVersion::decode(row)?);
                if walk.page.ends_before(at) {
                    return Ok(());
                }
            }
        }
        for version in current.values.into_iter().rev() {
            walk.put(version.at, PastVersion { until: NEVER, value: version.value, expiry: version.expires });
        }
        walk.end_if(|last| last.until.min(last.expiry) <= self.now);
        Ok(())
    }

    /// Returns the newest version in a cell's history that was written at or before `time`, with its own time.
    pub(super) fn past_version_at(&self, cell: &[u8], time: Hlc) -> Result<Option<(Hlc, PastVersion)>> {
        let range = key::pasts(cell, time);
        let mut pasts = self.reader.rows(Family::History, &range.start..&range.end, Direction::Forward)?;
        let newest = pasts.next()?;
        newest.map(|(past, row)| Ok((key::past_version(past)?, PastVersion::decode(row)?))).transpose()
    }

    /// Returns the earliest time from which a player's state is known, and the reason why it is not known before.
    ///
    /// An erasure deletes the player's history, and its entry is deleted once the files are clean. After that, only a
    /// stored version proves that the player has not been erased since it was written.
    pub fn history_start(&self, player: &str) -> Result<(Hlc, Limit)> {
        let collected = Hlc(self.state.gc_hlc);
        let mut start = self.erased();
        let mut limit = Limit::PossibleErasure;
        if start > collected {
            let erased = self.erasures()?.players().find(|(erased, _)| *erased == player).map(|(_, time)| time);
            match erased {
                Some(time) => (start, limit) = (time, Limit::Erasure),
                None => start = start.min(self.oldest_version(player)?),
            }
        }
        Ok(if start > collected { (start, limit) } else { (collected, Limit::Retention) })
    }

    /// Returns the time of a player's oldest stored version, or [`NEVER`] if there is none.
    fn oldest_version(&self, player: &str) -> Result<Hlc> {
        let range = key::cells(self.keyspace, player, &Selection::Row);
        let mut rows = self.cells_since(Hlc(0), &range.start..&range.end, Direction::Forward)?;
        let mut oldest = NEVER;
        while let Some((cell, row)) = rows.next()? {
            let current = CurrentCell::decode(row)?;
            oldest = oldest.min(current.values.last().map_or(current.version, |version| version.at));
            let end = key::prefix_end(cell);
            let mut pasts = self.reader.rows(Family::History, cell..end.as_slice(), Direction::Backward)?;
            if let Some((past, _)) = pasts.next()? {
                oldest = oldest.min(key::past_version(past)?);
            }
        }
        Ok(oldest)
    }
}
