//! Computes the changes that restore a player's cells to a past time.
//!
//! A restored value keeps its original expiry time. A value that would have expired by now is restored as absent.
//!
//! A cell that has its past value again still counts as changed if one of its leaderboard entries differs.

use galoo_proto::{
    Hlc,
    admin::{CellChange, cell_change::Kind},
    value::{RestoredEntry, Value},
};
use prost::Message;

use super::history::{cell_names, expiry_ms};
use crate::{
    Error, Result,
    cell::{CurrentCell, Version},
    engine::Direction,
    key::{self, Selection},
    view::View,
};

/// Expiry times within this distance count as equal. A restored expiry is late by the latency of the rollback's commit,
/// and repeating the rollback should not rewrite the cell for that.
const EXPIRY_TOLERANCE_MS: u64 = 1_000;

/// The changes that restore a past state.
#[derive(Clone, Debug, PartialEq)]
pub struct RollbackPlan {
    /// Puts and deletes without a version, ordered by cell.
    pub changes: Vec<CellChange>,
    /// For each change, the time at which the restored value was written.
    pub written: Vec<Option<Hlc>>,
    /// For each change, the leaderboard entries to restore with it.
    pub entries: Vec<Vec<RestoredEntry>>,
    /// The version of the whole row from which the changes were computed, or 0 if the row has no cells.
    pub row_version: u64,
    /// The time at which expiry was judged.
    pub now: Hlc,
}

/// A value and its expiry time.
type Content = (Value, Hlc);

fn is_same(left: Option<&Content>, right: Option<&Content>) -> bool {
    match (left, right) {
        // The encodings are compared, because NaN does not equal itself and 0.0 equals -0.0.
        (Some(left), Some(right)) => {
            left.1.millis().abs_diff(right.1.millis()) <= EXPIRY_TOLERANCE_MS
                && left.0.encode_to_vec() == right.0.encode_to_vec()
        }
        (left, right) => left.is_none() && right.is_none(),
    }
}

impl View {
    /// Returns the changes that restore the selected cells to their values at `to`. It holds at most two rows' values.
    ///
    /// The caller must check [`View::history_start`], because an erased player appears to have had no cells.
    ///
    /// # Errors
    /// [`Error::HistoryExpired`] if `to` is before the shard's garbage collection time.
    pub fn plan_rollback(&self, player: &str, selection: &Selection<'_>, to: Hlc) -> Result<RollbackPlan> {
        let oldest = Hlc(self.state.gc_hlc);
        if to < oldest {
            return Err(Error::HistoryExpired { as_of: to, oldest });
        }
        let range = key::cells(self.keyspace, player, selection);
        let mut rows = self.cells_since(to, &range.start..&range.end, Direction::Forward)?;
        let mut changes = Vec::new();
        let mut written = Vec::new();
        let mut entries = Vec::new();
        let boards = self.boards()?;
        while let Some((cell, row)) = rows.next()? {
            let CurrentCell { version, values } = CurrentCell::decode(row)?;
            if version <= to {
                continue;
            }
            let is_live = |content: &Content| content.1 > self.now;
            let current = values.first().map(|newest| (newest.value.clone(), newest.expires)).filter(is_live);
            let target = match values.into_iter().find(|value| value.at <= to) {
                Some(value) => Some(((value.value, value.expires), value.at)),
                None => {
                    let past = self.past_version_at(cell, to)?;
                    past.filter(|(_, past)| past.until > to).map(|(at, past)| ((past.value, past.expiry), at))
                }
            };
            let (target, written_at) = target.filter(|(content, _)| is_live(content)).unzip();
            let (family, qualifier) = cell_names(cell)?;
            let restored = target.clone().zip(written_at).map(|((value, expires), at)| Version { at, expires, value });
            let (past_entries, has_changed_entry) =
                self.entries_at(&boards, player, (family.as_str(), qualifier.as_str()), to, restored.as_ref())?;
            if is_same(current.as_ref(), target.as_ref()) && !has_changed_entry {
                continue;
            }
            let kind = if target.is_some() { Kind::Put } else { Kind::Delete };
            written.push(written_at);
            entries.push(past_entries);
            changes.push(CellChange {
                family,
                qualifier,
                kind: kind.into(),
                version: 0,
                expires_ms: target.as_ref().map_or(0, |(_, expires)| expiry_ms(*expires)),
                old_value: current.map(|(value, _)| value),
                new_value: target.map(|(value, _)| value),
            });
        }
        Ok(RollbackPlan { changes, written, entries, row_version: self.row_version(player)?.0, now: self.now })
    }
}
