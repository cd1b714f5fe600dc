//! Adds the expiries of tracked cells to the [change log](crate::changes), each exactly once.
//!
//! A cell expires without a command, so a write with a time to live *schedules* the expiry. A replicated *sweep* logs
//! the expiries that are due, unless the cell's next write has done so first. Either one removes the schedule.
//!
//! Replicas drop expired cells at different times, but the sweep needs their values. The garbage collection time
//! therefore stays below `ChangeLog.next_expiry_hlc`.
//!
//! When tracking starts, a *backfill* schedules the expiries of the existing cells. No sweep runs meanwhile, so every
//! stored value of such a family that has expired since then is still pending, whether or not it is scheduled yet.

use std::collections::BTreeSet;

use galoo_proto::{
    Hlc, Token,
    command::maintain_changes::Backfill,
    data::{StateChange, state_change::Kind},
    record::{PendingExpiry, TrackedFamily},
};
use prost::Message;

use crate::{
    Result,
    cell::{CurrentCell, NEVER, Version},
    engine::{Direction, Family},
    key::{self, CellHash, CellKey},
    shard::{apply_batch::ApplyBatch, decoded},
};

/// Maximum number of expiries in one sweep.
const SWEEP_CELLS_MAX: usize = 1_024;
/// The size of the expired cells at which a sweep ends.
const SWEEP_BYTES_MAX: usize = 4 << 20;

/// A cell's player, family and qualifier.
type CellName<'a> = (&'a str, &'a str, &'a str);

fn hash_of((player, family, qualifier): CellName<'_>) -> CellHash {
    CellHash::of(player, family, qualifier)
}

/// Returns whether the backfill of `families` schedules the expiry of a value.
fn is_backfilled(families: &[TrackedFamily], family: &str, value: &Version) -> bool {
    let Some(tracked) = families.iter().find(|tracked| tracked.is_backfilling && tracked.name == family) else {
        return false;
    };
    value.expires != NEVER && value.expires > Hlc(tracked.since_hlc)
}

impl ApplyBatch {
    /// Returns the highest garbage collection time that keeps the cells with pending expiries.
    pub(crate) fn gc_limit_of_changes(&self) -> u64 {
        self.state.changes.and_then(|log| log.next_expiry_hlc.checked_sub(1)).unwrap_or(u64::MAX)
    }

    fn lower_next_expiry(&mut self, expires: Hlc) {
        let log = self.change_log();
        if log.next_expiry_hlc == 0 || expires.0 < log.next_expiry_hlc {
            log.next_expiry_hlc = expires.0;
        }
    }

    pub(super) fn schedule_expiry(&mut self, cell: CellName<'_>, expires: Hlc) {
        let (player, family, qualifier) = cell;
        let pending = PendingExpiry {
            player_id: player.to_owned(),
            family: family.to_owned(),
            qualifier: qualifier.to_owned(),
            expires_hlc: expires.0,
        };
        let hash = hash_of(cell);
        self.set(Family::Producers, key::pending_expiry(self.keyspace, hash), pending.encode_to_vec());
        self.set(Family::Producers, key::scheduled_expiry(self.keyspace, expires, hash), Vec::new());
        self.lower_next_expiry(expires);
    }

    pub(super) fn cancel_expiry(&mut self, cell: CellName<'_>, expires: Hlc) {
        let hash = hash_of(cell);
        self.unset(Family::Producers, key::pending_expiry(self.keyspace, hash));
        self.unset(Family::Producers, key::scheduled_expiry(self.keyspace, expires, hash));
    }

    /// Returns a cell's pending expiry, if it is at `expires`.
    fn pending_expiry(&self, hash: CellHash, expires: Hlc) -> Result<Option<PendingExpiry>> {
        let row = self.get(Family::Producers, &key::pending_expiry(self.keyspace, hash))?;
        Ok(decoded::<PendingExpiry>("pending expiry", row)?.filter(|pending| pending.expires_hlc == expires.0))
    }

    fn log_expiry(&mut self, (player, family, qualifier): CellName<'_>, expired: &Version) {
        self.log_change(StateChange {
            player_id: player.to_owned(),
            family: family.to_owned(),
            qualifier: qualifier.to_owned(),
            kind: Kind::Expiry.into(),
            version: expired.expires.0,
            old_value: Some(expired.value.clone()),
            ..StateChange::default()
        });
    }

    /// Logs the expiry of a value that is being replaced, unless a sweep has. If another replica has already dropped
    /// the value, it is not pending, so this does nothing.
    pub(super) fn log_expiry_if_pending(&mut self, cell: CellName<'_>, expired: &Version) -> Result<()> {
        let has_backfill = self.change_log().backfill_token.is_some();
        if self.pending_expiry(hash_of(cell), expired.expires)?.is_some()
            || (has_backfill && is_backfilled(&self.tracked_families()?, cell.1, expired))
        {
            self.cancel_expiry(cell, expired.expires);
            self.log_expiry(cell, expired);
        }
        Ok(())
    }

    /// Starts the backfill, or restarts it for another family.
    pub(super) fn start_expiry_backfill(&mut self) {
        self.change_log().backfill_token = Some(0);
        // This keeps the cells that expire before the backfill reaches them.
        self.lower_next_expiry(Hlc(self.hlc.0 + 1));
    }

    /// Schedules the expiries of one token range. Returns false if the step does not continue the backfill.
    pub(super) fn backfill_expiries(&mut self, Backfill { from_token, last_token }: Backfill) -> Result<bool> {
        if self.change_log().backfill_token != Some(from_token) || last_token < from_token {
            return Ok(false);
        }
        let mut families = self.tracked_families()?;
        let [first, last] = [from_token, last_token].map(|token| key::players(self.keyspace, Token(token)));
        for (cell, row) in self.ordinary_cells(first.start..last.end)? {
            let CellKey::Cell { player, family, qualifier } = key::parse_cell(&cell)? else { continue };
            let stored = CurrentCell::decode(&row)?;
            if let Some(newest) = stored.values.first().filter(|newest| is_backfilled(&families, &family, newest)) {
                self.schedule_expiry((player.as_str(), family.as_str(), qualifier.as_str()), newest.expires);
            }
        }

        let next_token = last_token.checked_add(1);
        self.change_log().backfill_token = next_token;
        if next_token.is_none() {
            families.iter_mut().for_each(|family| family.is_backfilling = false);
            self.store_tracked_families(families);
        }
        Ok(true)
    }

    /// Logs the earliest expiries that are due. Returns whether it has made progress.
    pub(super) fn sweep_expiries(&mut self) -> Result<bool> {
        let log = *self.change_log();
        if log.backfill_token.is_some() || !(1..=self.hlc.0).contains(&log.next_expiry_hlc) {
            return Ok(false);
        }

        let mut next_expiry = None;
        let mut swept = 0;
        let mut bytes = 0;
        for (index, scheduled) in self.first_scheduled(Hlc(log.next_expiry_hlc))?.into_iter().enumerate() {
            let (expires, hash) = key::parse_scheduled_expiry(&scheduled)?;
            if expires > self.hlc || index == SWEEP_CELLS_MAX || bytes >= SWEEP_BYTES_MAX {
                next_expiry = next_expiry.or(Some(expires));
                break;
            }
            match self.pending_expiry(hash, expires)? {
                // The transaction may have committed before the expiry, and replace the value.
                Some(pending) if self.locks.conflict([pending.player_id.as_str()]).is_some() => {
                    next_expiry = next_expiry.or(Some(expires));
                    continue;
                }
                Some(pending) => bytes += self.sweep_cell(&pending)?,
                // The player was erased or has left in a split.
                None => self.unset(Family::Producers, scheduled),
            }
            swept += 1;
        }

        let next_expiry_hlc = next_expiry.map_or(0, |expires| expires.0);
        self.change_log().next_expiry_hlc = next_expiry_hlc;
        Ok(swept > 0 || next_expiry_hlc != log.next_expiry_hlc)
    }

    /// Removes a pending expiry, and logs it unless tracking has stopped in between. Returns the size of the cell.
    fn sweep_cell(&mut self, pending: &PendingExpiry) -> Result<usize> {
        let cell = (pending.player_id.as_str(), pending.family.as_str(), pending.qualifier.as_str());
        let expires = Hlc(pending.expires_hlc);
        self.cancel_expiry(cell, expires);

        let row = self.get(Family::Cells, &key::cell(self.keyspace, cell.0, cell.1, cell.2))?;
        let stored = row.as_deref().map(CurrentCell::decode).transpose()?;
        let newest = stored.and_then(|stored| stored.values.into_iter().next());
        // Any other row may be gone on some replicas, so not even its size may count.
        let Some(expired) = newest.filter(|newest| newest.expires == expires) else { return Ok(0) };
        if self.tracks_family(cell.1) {
            self.log_expiry(cell, &expired);
        }
        Ok(expired.value.encoded_len())
    }

    /// Returns the keys of the schedule from `from` on, at least up to the first that this sweep cannot take.
    fn first_scheduled(&self, from: Hlc) -> Result<BTreeSet<Vec<u8>>> {
        let range = key::scheduled_expiries(self.keyspace, from);
        let mut keys = BTreeSet::new();
        let mut rows = self.engine.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, _)) = rows.next()? {
            if self.is_unset(Family::Producers, key) {
                continue;
            }
            keys.insert(key.to_vec());
            if keys.len() > SWEEP_CELLS_MAX || key::parse_scheduled_expiry(key)?.0 > self.hlc {
                break;
            }
        }
        keys.extend(self.set_rows(Family::Producers, &range).map(|(key, _)| key.clone()));
        Ok(keys)
    }
}
