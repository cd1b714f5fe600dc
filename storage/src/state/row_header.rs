//! Reads a row's [header](Header) during apply, and recounts it once some of its cells have expired.

use galoo_proto::{
    Hlc,
    value::{PlayerWrite, Precondition, precondition::Test},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Result,
    cell::{CurrentCell, Header},
    engine::{Direction, Family},
    key::{self, Selection},
    shard::apply_batch::ApplyBatch,
};

/// The average number of cells that a write recounts, if it [need not](ApplyBatch::may_skip_recount). Replicas must
/// agree on it.
const RECOUNTED_CELLS_PER_WRITE: u32 = 128;

/// The versions of a row, which are 0 if it has no live cell.
#[derive(Clone, Copy)]
pub(super) struct RowVersions {
    /// See [`Header::row_version`].
    pub(super) current: u64,
    pub(super) last_write: u64,
}

/// Returns whether a precondition applies to the entire row instead of one cell.
pub(super) fn is_of_row(condition: &Precondition) -> bool {
    condition.family.is_empty() && condition.qualifier.is_empty()
}

impl ApplyBatch {
    /// Returns whether the preconditions on a wide row can be checked although some of its counted cells have expired.
    ///
    /// Only the row's version depends on their number. A sample of the writes still recounts, so that the header stays
    /// close to the truth at a bounded average cost.
    pub(super) fn may_skip_recount(&self, write: &PlayerWrite, header: Header) -> Result<bool> {
        let mut of_row = write.preconditions.iter().filter(|condition| is_of_row(condition));
        let is_sampled = || {
            let period = u64::from(header.cells / RECOUNTED_CELLS_PER_WRITE + 1);
            xxh3_64(&self.hlc.0.to_be_bytes()).is_multiple_of(period)
        };
        if self.format < 13
            || header.expires_first > self.hlc
            || !of_row
                .all(|condition| matches!(condition.test, Some(Test::LastWrite(_) | Test::Guard(_) | Test::Exists(_))))
            || is_sampled()
        {
            return Ok(false);
        }

        // Replicas differ in where their batches end, so the changes of this batch count like stored rows.
        let range = key::cells(self.keyspace, &write.player_id, &Selection::Row);
        let is_live = |row: &[u8]| CurrentCell::expiry_of(row).map(|expires| expires > self.hlc);
        let mut rows = self.engine.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        while let Some((cell, row)) = rows.next()? {
            if is_live(row)? && !self.is_changed(Family::Cells, cell) {
                return Ok(true);
            }
        }
        self.set_rows(Family::Cells, &range).try_fold(false, |found, (_, row)| Ok(found || is_live(row)?))
    }

    /// Recounts a row for a precondition on it. Returns the new header and the row's versions.
    pub(super) fn row_versions(&mut self, player: &str, header: Header) -> Result<(Header, RowVersions)> {
        let (recounted, expired_last) = self.recount(player, header)?;
        // Treat a row without cells as absent, because replicas differ in whether its header still exists.
        let last_write = if recounted.cells == 0 { 0 } else { header.version.0 };
        let current = if self.format >= 12 {
            header.row_version(recounted.cells, expired_last, Hlc(self.state.gc_hlc)).0
        } else {
            last_write
        };

        // Store the recount even if the command is rejected, so that the next command need not repeat it. After an
        // expiry, however, the version depends on the old count until the next write.
        if recounted != header && current == last_write {
            self.set(Family::Cells, key::row(self.keyspace, player), recounted.encode());
        }
        Ok((recounted, RowVersions { current, last_write }))
    }

    /// Decodes a row's header. A row whose cells have all expired is treated as absent.
    pub(super) fn live_header(&self, stored: Option<Vec<u8>>) -> Result<Header> {
        let header = stored.map_or(Ok(Header::default()), |row| Header::decode(&row))?;
        Ok(if header.expires_last <= self.hlc { Header::default() } else { header })
    }

    /// Returns the number of live cells of a player.
    pub(crate) fn count_cells(&self, player: &str) -> Result<u32> {
        let header = self.live_header(self.get(Family::Cells, &key::row(self.keyspace, player))?)?;
        Ok(self.recounted(player, header)?.cells)
    }

    /// Returns the header with expired cells excluded from its counts. Scans the row if any cell may have expired.
    pub(super) fn recounted(&self, player: &str, header: Header) -> Result<Header> {
        Ok(self.recount(player, header)?.0)
    }

    /// Like [`Self::recounted`], and returns the latest expiry time among the expired cells that are still stored.
    pub(super) fn recount(&self, player: &str, header: Header) -> Result<(Header, Hlc)> {
        if header.expires_first > self.hlc {
            return Ok((header, Hlc(0)));
        }
        let mut recounted = Header { version: header.version, ..Header::default() };
        let mut expired = Hlc(0);
        for (cell, row) in self.rows_of(Family::Cells, &key::cells(self.keyspace, player, &Selection::Row))? {
            let expires = CurrentCell::expiry_of(&row)?;
            if expires > self.hlc {
                recounted.add((cell.len() + row.len()) as u64, expires);
            } else {
                expired = expired.max(expires);
            }
        }

        // Historical reads must find the row for as long as its cells are readable. Cells that expired before the GC
        // time may already be gone on some replicas, so they must not affect the header.
        if expired.0 > self.state.gc_hlc {
            recounted.expires_last = recounted.expires_last.max(expired);
        }
        Ok((recounted, expired))
    }
}
