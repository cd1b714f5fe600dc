//! Plans a shard's index maintenance: the backfill, the removal of stale entries, and the pending claims.
//!
//! The leader scans a view and proposes commands that name the affected rows. Apply checks each row again, so a command
//! from an outdated view is harmless, and the apply thread never scans an index.

use std::{collections::HashMap, ops::Range};

use galoo_proto::index::{
    Claim, Index, IndexState, Location, MaintainIndex,
    maintain_index::{Backfill, RemoveStale, Step},
};

use super::{
    claims,
    layout::{self, Keys},
};
use crate::{
    Result,
    engine::{Direction, Family},
    key::{self, CellKey, RowKind},
    view::View,
};

/// The number of rows per step in a running node. It bounds how long a step delays the shard's other commands.
pub const STEP_ROWS: usize = 500;
/// The number of scanned rows at which a step ends, even if it has found few.
const SCAN_ROWS_MAX: usize = 100_000;
/// The shortest pause between two searches for expired entries. It grows by a second per 10,000 entries.
const EXPIRY_PAUSE_MS: u64 = 2_000;
/// The pause after a pass over the pending claims, per claim and at most.
const CLAIM_PAUSE_MS: u64 = 5;
const CLAIM_PAUSE_MS_MAX: u64 = 3_000;

/// A shard's due maintenance.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Maintenance {
    /// The commands to propose. They are independent of each other.
    pub steps: Vec<MaintainIndex>,
    /// The claims to change, in any number of transactions. One that is rejected will be planned again.
    pub claims: Vec<Claim>,
    /// More work may be due right after this.
    pub has_backlog: bool,
    /// More work may become due even if the shard does not change.
    pub is_waiting: bool,
}

/// The position of a search through an index's rows, which takes several steps.
#[derive(Debug, Default)]
struct Pass {
    /// The key, without its prefix, at which the pass continues. Empty at the start.
    from: Vec<u8>,
    scanned: u64,
    /// The earliest start of the next pass, in Unix milliseconds.
    resumes_ms: u64,
}

/// Plans the maintenance of one shard. Its state only saves work, so a new leader starts with a new planner.
#[derive(Debug, Default)]
pub struct Planner {
    /// The passes by index id and kind of row.
    passes: HashMap<(u64, RowKind), Pass>,
}

/// Passes the rows of `range` to `visit` until it returns false. Returns the key of the first row that was not visited.
pub(super) fn scan(
    view: &View,
    family: Family,
    range: &Range<Vec<u8>>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<Option<Vec<u8>>> {
    let mut rows = view.reader().rows(family, &range.start..&range.end, Direction::Forward)?;
    let mut continues = true;
    let mut scanned = 0;
    while let Some((key, row)) = rows.next()? {
        if !continues || scanned == SCAN_ROWS_MAX {
            return Ok(Some(key.to_vec()));
        }
        continues = visit(key, row)?;
        scanned += 1;
    }
    Ok(None)
}

impl Pass {
    /// Continues the pass over the rows of a kind. Returns whether it has ended.
    fn advance(
        &mut self,
        view: &View,
        keys: Keys,
        kind: RowKind,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<bool> {
        let range = keys.key(kind, &self.from)..keys.all(kind).end;
        let next = scan(view, Family::Producers, &range, |key, row| {
            self.scanned += 1;
            visit(key, row)
        })?;
        self.from = next.map_or_else(Vec::new, |key| key[layout::PREFIX_BYTES..].to_vec());
        Ok(self.from.is_empty())
    }
}

impl Planner {
    /// Returns the next work for each index of a shard. A step names at most `rows_max` rows, which must not be 0.
    pub fn plan(&mut self, view: &View, rows_max: usize) -> Result<Maintenance> {
        let states = view.index_states()?.indexes;
        let ids: Vec<u64> = states.iter().filter_map(|state| Some(state.definition.as_ref()?.id)).collect();
        self.passes.retain(|(id, _), _| ids.contains(id));

        let mut planned = Maintenance::default();
        for state in &states {
            let Some(index) = &state.definition else { continue };
            let keys = Keys { keyspace: view.keyspace(), id: index.id };
            let mut steps = Vec::new();
            if let Some(from) = &state.backfill_from {
                steps.push(Step::Backfill(backfill_step(view, index, from, rows_max)?));
            }
            let end = view.range().end;
            if end != 0 && state.pruned_end != end {
                steps.push(Step::RemoveStale(foreign_step(view, keys, rows_max)?));
            }
            planned.has_backlog |= !steps.is_empty();

            if state.has_expiries {
                steps.extend(self.expiry_step(view, keys, rows_max, &mut planned)?.map(Step::RemoveStale));
            }
            if state.backfill_from.is_none() {
                steps.extend(self.plan_claims(view, state, index, rows_max, &mut planned)?);
            }
            planned.steps.extend(steps.into_iter().map(|step| MaintainIndex { id: index.id, step: Some(step) }));
        }
        Ok(planned)
    }

    /// Continues the search for expired entries.
    fn expiry_step(
        &mut self,
        view: &View,
        keys: Keys,
        rows_max: usize,
        planned: &mut Maintenance,
    ) -> Result<Option<RemoveStale>> {
        planned.is_waiting = true;
        let now = view.read_time();
        let pass = self.passes.entry((keys.id, RowKind::IndexOrigin)).or_default();
        if now.millis() < pass.resumes_ms {
            return Ok(None);
        }

        let mut rows = Vec::new();
        let has_ended = pass.advance(view, keys, RowKind::IndexOrigin, |key, row| {
            if layout::expiry_of(row)? <= now {
                rows.push(layout::parse_origin(key)?);
            }
            Ok(rows.len() < rows_max)
        })?;
        if has_ended {
            pass.resumes_ms = now.millis() + EXPIRY_PAUSE_MS + std::mem::take(&mut pass.scanned) / 10;
        }
        planned.has_backlog |= !has_ended;
        Ok((!rows.is_empty()).then_some(RemoveStale { rows, pruned_end: None }))
    }

    /// Continues the pass over the pending claims of an index whose backfill has ended. Between passes, returns the
    /// steps that record the progress.
    fn plan_claims(
        &mut self,
        view: &View,
        state: &IndexState,
        index: &Index,
        rows_max: usize,
        planned: &mut Maintenance,
    ) -> Result<Vec<Step>> {
        let may_be_pending = state.pending_revision > state.resolved_revision;
        if state.is_ready && !may_be_pending {
            return Ok(Vec::new());
        }
        planned.is_waiting = true;
        let keys = Keys { keyspace: view.keyspace(), id: index.id };
        let now_ms = view.read_time().millis();
        let pass = self.passes.entry((keys.id, RowKind::PendingClaim)).or_default();

        let mut steps = Vec::new();
        if pass.from.is_empty() {
            if now_ms < pass.resumes_ms {
                return Ok(steps);
            }
            if !state.is_ready && is_complete(view, state, keys)? {
                steps.push(Step::Finish(true));
            }
        }

        let mut pending = Vec::new();
        let has_ended = pass.advance(view, keys, RowKind::PendingClaim, |key, _| {
            pending.push(layout::parse_pending(index.id, key)?);
            Ok(pending.len() < rows_max)
        })?;
        if has_ended {
            let count = std::mem::take(&mut pass.scanned);
            if count == 0 && may_be_pending {
                steps.push(Step::Resolved(state.pending_revision));
            }
            // Duplicates fail in every pass, so a pass is followed by a pause.
            pass.resumes_ms = now_ms + (count * CLAIM_PAUSE_MS).min(CLAIM_PAUSE_MS_MAX);
        }
        planned.has_backlog |= !has_ended;

        for mut claim in pending {
            if claims::holding(view, index, &claim.owner, &claim.values)?.is_none() {
                claim.yielding.push(std::mem::take(&mut claim.owner));
            }
            planned.claims.push(claim);
        }
        Ok(steps)
    }
}

/// Returns whether every value that the shard's players hold has a claim, and will keep having one.
fn is_complete(view: &View, state: &IndexState, keys: Keys) -> Result<bool> {
    // A transaction that was prepared before the index existed adds its values without claims.
    if view.locks()?.iter().any(|lock| lock.prepared_at < state.declared_hlc) {
        return Ok(false);
    }
    let mut is_unclaimed = false;
    let rest = scan(view, Family::Producers, &keys.all(RowKind::PendingClaim), |_, row| {
        is_unclaimed = row == [1];
        Ok(!is_unclaimed)
    })?;
    Ok(!is_unclaimed && rest.is_none())
}

/// Lists the next entries whose players have left in a split.
fn foreign_step(view: &View, keys: Keys, rows_max: usize) -> Result<RemoveStale> {
    let end = view.range().end;
    let mut rows = Vec::new();
    let departed = RowKind::IndexOrigin.range(keys.keyspace, Some(keys.id), end..=u64::MAX);
    let rest = scan(view, Family::Producers, &departed, |key, _| {
        rows.push(layout::parse_origin(key)?);
        Ok(rows.len() < rows_max)
    })?;
    Ok(RemoveStale { rows, pruned_end: rest.is_none().then_some(end) })
}

/// Lists the next rows that have the cell of the index's first column.
pub(super) fn backfill_step(view: &View, index: &Index, from: &[u8], rows_max: usize) -> Result<Backfill> {
    let all = key::keyspace_range(view.keyspace());
    let range = [all.start.as_slice(), from].concat()..all.end;
    let mut rows = Vec::new();
    let next = scan(view, Family::Cells, &range, |row_key, _| {
        if let CellKey::Cell { player, family, qualifier } = key::parse_cell(row_key)?
            && index.columns.first().is_some_and(|first| {
                first.family == family && (first.qualifier.is_empty() || first.qualifier == qualifier)
            })
            && player.starts_with(&index.id_prefix)
        {
            let qualifier = if index.is_per_cell() { qualifier } else { String::new() };
            rows.push(Location { player_id: player, qualifier });
        }
        Ok(rows.len() < rows_max)
    })?;
    Ok(Backfill { from: from.to_vec(), next: next.map(|key| key[8..].to_vec()), rows })
}
