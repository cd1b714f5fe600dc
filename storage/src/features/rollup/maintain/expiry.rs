//! Tier retention: buckets older than a tier's retention are no longer read, and their cells are deleted.
//!
//! The leader advances the first retained bucket with a command ([`expired_buckets`]), so all replicas stop reading
//! older buckets at the same log index. A multi-shard read starts at the first bucket that all shards retain. The
//! command removes the cells with a range delete, unless they are keyed by player. In that case each replica deletes
//! them player by player (`sweep`). Events of an expired bucket that are materialized later are omitted from the tier.

use std::{collections::HashMap, ops::Range};

use galoo_proto::{
    Hlc, Keyspace, RollupId, Token,
    command::DropBuckets,
    record::{RollupMark, rollup_mark},
};

use super::{
    materialize::{Materialization, StoredCells},
    scope::ScopedView,
};
use crate::{
    Error, Result,
    compaction::step_ms,
    engine::{Direction, Family, Reader},
    key,
    rollup::{
        Definition, Tier,
        aggregate::cell::{bucket_key, bucket_of},
    },
    view::View,
};

/// Returns the commands that the leader should propose to drop the expired buckets of a shard's rollups.
///
/// The first retained bucket trails `now` by the tier's retention. It advances in steps of at least 1% of the
/// retention, and only if older buckets exist.
pub fn expired_buckets(view: &View, now: Hlc) -> Result<Vec<DropBuckets>> {
    let mut drops = Vec::new();
    for rollup in view.rollups()?.iter().filter(|rollup| rollup.tiers.iter().any(|tier| tier.retention_ms > 0)) {
        let definition = Definition::of_row(rollup)?;
        for (position, tier) in rollup.tiers.iter().enumerate().filter(|(_, tier)| tier.retention_ms > 0) {
            let Some(to_ms) = retained_from(now, tier.retention_ms, &definition.tiers[position]) else { continue };
            let step_ms = step_ms(tier.retention_ms);
            if to_ms >= tier.from_ms.map_or(i64::MIN, |from_ms| from_ms.saturating_add(step_ms))
                && oldest(view, &definition, position)?.is_some_and(|oldest| oldest < to_ms)
            {
                drops.push(DropBuckets { rollup: rollup.id, tier: position as u32, before_ms: to_ms });
            }
        }
    }
    Ok(drops)
}

/// Returns the first bucket that a tier retains at time `now`.
pub(crate) fn retained_from(now: Hlc, retention_ms: u64, tier: &Tier) -> Option<i64> {
    let from_ms = i64::try_from(now.millis().checked_sub(retention_ms)?).ok()?;
    Some(tier.start(from_ms))
}

/// Returns the key ranges of a tier's cells and debits before `bucket_ms`, and of packed rows that contain only such
/// cells. Cells keyed by player are not included.
pub(crate) fn cells_before(keyspace: Keyspace, rollup: RollupId, tier: u32, bucket_ms: i64) -> [Range<Vec<u8>>; 3] {
    // A rollup has at most `ROLLUP_TIERS_MAX` tiers.
    [key::rollup_tier, key::rollup_packed_tier, key::rollup_debit_tier].map(|cells| {
        let start = cells(keyspace, rollup, tier as u8).start;
        let end = bucket_key(&start, bucket_ms);
        start..end
    })
}

/// Returns the key ranges of a tier's cells and debits from `bucket_ms` on, and of packed rows that contain only such
/// cells. Cells keyed by player are not included.
pub(crate) fn cells_from(
    reader: &dyn Reader,
    keyspace: Keyspace,
    rollup: RollupId,
    tier: u8,
    bucket_ms: i64,
) -> Result<Vec<Range<Vec<u8>>>> {
    let start = key::rollup_tier(keyspace, rollup, tier).start;
    let end = [start.as_slice(), &1_u64.to_be_bytes()].concat();
    let debits = key::rollup_debit_tier(keyspace, rollup, tier);
    let mut cells = vec![bucket_key(&start, bucket_ms)..end, bucket_key(&debits.start, bucket_ms)..debits.end];
    // A packed row is keyed by its last cell, so the first row found may also contain earlier cells.
    let packed = key::rollup_packed_tier(keyspace, rollup, tier);
    let from = bucket_key(&packed.start, bucket_ms);
    if let Some((first, _)) = reader.rows(Family::Rollups, &from..&packed.end, Direction::Forward)?.next()? {
        cells.push([first, &[0]].concat()..packed.end);
    }
    Ok(cells)
}

/// Returns the oldest bucket in a tier's row keys. For a packed row, that is its last bucket. The first row suffices,
/// because every bucket has a sum cell and those sort before cells keyed by player.
fn oldest(view: &View, definition: &Definition, tier: usize) -> Result<Option<i64>> {
    let mut oldest = None;
    let keyspace = view.keyspace();
    for range in
        [definition.cells(keyspace, tier), definition.packed(keyspace, tier), definition.debits(keyspace, tier)]
    {
        let mut rows = view.reader().rows(Family::Rollups, &range.start..&range.end, Direction::Forward)?;
        let first = rows.next()?.and_then(|(key, _)| bucket_of(&key[key::ROLLUP_CELL_PREFIX_BYTES..]));
        oldest = oldest.into_iter().chain(first).min();
    }
    Ok(oldest)
}

/// Prepares the next deletion of expired cells that are keyed by player. Returns `None` if none remain.
///
/// Stops at the first player boundary after finding `piece_cells` expired cells or scanning [`SCAN_CELLS`] cells.
pub(in crate::features::rollup) fn sweep(
    shard: &ScopedView,
    definition: &Definition,
    piece_cells: usize,
) -> Result<Option<Materialization>> {
    if !definition.groups_by_player() {
        return Ok(None);
    }
    let view = &shard.view;
    let watermark = &shard.watermark;
    let tier_watermark = |tier: usize| watermark.tiers.get(tier).copied().unwrap_or_default();
    let is_behind = |tier: &usize| {
        shard.retained_from[*tier]
            .is_some_and(|from_ms| tier_watermark(*tier).swept_to_ms.is_none_or(|swept| swept < from_ms))
    };
    let Some(tier) = (0..definition.tiers.len()).find(is_behind) else { return Ok(None) };
    let Some(from_ms) = shard.retained_from[tier] else { return Ok(None) };
    let begun = tier_watermark(tier);
    let to_ms = begun.sweeping_to_ms.unwrap_or(from_ms);
    let stored = StoredCells::of(view, definition, tier);
    let range = definition.cells(view.keyspace(), tier);
    let start = definition.cells_of(view.keyspace(), tier, Token(begun.sweep_token)).start;
    let mut rows = view.reader().rows(Family::Rollups, &start..&range.end, Direction::Forward)?;
    let mut changes = HashMap::new();
    let mut seen = 0;
    let mut at = begun.sweep_token;
    let mut next = None;
    while let Some((key, _)) = rows.next()? {
        let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
        let malformed = || Error::row("rollup cell key", "malformed");
        let token = key::take_u64(&mut &*cell_key).ok_or_else(malformed)?;
        if token != at && (seen >= SCAN_CELLS || changes.len() >= piece_cells) {
            next = Some(token);
            break;
        }
        (at, seen) = (token, seen + 1);
        if bucket_of(cell_key).ok_or_else(malformed)? < to_ms {
            changes.insert(stored.key(cell_key), None);
        }
    }
    let swept = match next {
        Some(token) => {
            rollup_mark::Tier { sweep_token: token, sweeping_to_ms: Some(to_ms), swept_to_ms: begun.swept_to_ms }
        }
        None => rollup_mark::Tier { swept_to_ms: Some(to_ms), ..Default::default() },
    };
    let mut tiers: Vec<_> = (0..definition.tiers.len()).map(tier_watermark).collect();
    tiers[tier] = swept;
    Ok(Some(Materialization::new(
        definition,
        view,
        watermark.clone(),
        RollupMark { tiers, ..watermark.clone() },
        changes,
    )))
}

/// The approximate maximum number of cells scanned in one sweep step.
const SCAN_CELLS: usize = 262_144;
