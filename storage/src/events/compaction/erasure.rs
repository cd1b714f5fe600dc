//! Physical removal of hidden events.
//!
//! A segment is rewritten if it may hold deleted events, or events of erased players or of players that a split moved
//! to another shard. A player's erasure entry is deleted once no chunk, segment or row file holds the events that it
//! hides.

use std::{collections::HashSet, ops::Range, sync::Arc};

use galoo_proto::{Hlc, Keyspace, RollupId, Token, record};

use crate::{
    Result,
    engine::{Engine, Family, WriteBatch},
    key::{self, Erasure, Feature},
    rollup::Definition,
    shard::row_ranges::StoredRows,
    view::{Source, View},
};

/// Returns a segment to rewrite: one that may hold other shards' players or events that were hidden by the time `due`,
/// and that ends at or before `materialized_seq`, so that every rollup has materialized it.
///
/// Opens candidate segment files to look for the erased players.
pub fn choose_erasure(view: &View, materialized_seq: u64, due: Hlc) -> Result<Option<Arc<record::Segment>>> {
    let hidden = view.erasures()?.until(due);
    for source in view.sources()? {
        if let Source::Segment(segment) = source
            && segment.last_seq <= materialized_seq
        {
            let players = hidden.in_segment(segment);
            if view.holds_others(source)
                || hidden.deletes_in_segment(segment)
                || (!players.is_empty() && !view.file(segment)?.stored_players(players)?.is_empty())
            {
                return Ok(Some(segment.clone()));
            }
        }
    }
    Ok(None)
}

/// Returns the erased players with no remaining data, except in engine files that have not been compacted yet.
///
/// No segment is rewritten while a rollup has pending erasures, so rollups have applied these players' erasures.
pub fn clean(view: &View) -> Result<Vec<String>> {
    let hidden = view.erasures()?;
    let mut still_stored: HashSet<String> = HashSet::new();
    // Chunks are not searched. An erasure that reaches the first chunk is assumed to still hide events.
    let is_chunk = |source: &&Source| matches!(source, Source::Chunk(_));
    let unbuilt = view.sources()?.iter().find(is_chunk).map_or(u64::MAX, |chunk| chunk.first_seq().0);
    still_stored.extend(hidden.since(Hlc(0), unbuilt).map(str::to_owned));
    for source in view.sources()? {
        if let Source::Segment(segment) = source {
            let mut players = hidden.in_segment(segment);
            players.retain(|player| !still_stored.contains(player));
            if !players.is_empty() {
                still_stored.extend(view.file(segment)?.stored_players(players)?);
            }
        }
    }
    super::row_files::add_stored_players(view, &mut still_stored)?;
    Ok(hidden
        .players()
        .map(|(player, _)| player)
        .filter(|player| !still_stored.contains(*player))
        .map(str::to_owned)
        .collect())
}

/// Compacts the engine ranges that may still hold deleted rows of the players returned by [`clean`]: player state,
/// per-player rollup cells, rollups of texts, the [kinds of rows](key::RowKind) that name players, and chunks that have become segments.
///
/// The ranges use tokens and never player ids, because the engine logs the ranges that it compacts.
pub fn rewrite_rows(engine: &dyn Engine, view: &View, players: &[String]) -> Result<()> {
    let keyspace = view.keyspace();
    let tokens: Vec<Token> = players.iter().map(|player| Token::of(player)).collect();
    let definitions = view.rollups()?.iter().map(Definition::of_row).collect::<Result<Vec<_>>>()?;

    let mut ranges = Vec::new();
    for token in &tokens {
        ranges.extend([Family::Cells, Family::History].map(|family| (family, key::players(keyspace, *token))));
        for definition in definitions.iter().filter(|definition| definition.groups_by_player()) {
            let of_tier = |tier| (Family::Rollups, definition.cells_of(keyspace, tier, *token));
            ranges.extend((0..definition.tiers.len()).map(of_tier));
        }
    }
    for definition in definitions.iter().filter(|definition| !definition.groups_by_player() && definition.holds_texts())
    {
        ranges.extend(key::rollup_contents(keyspace, definition.id).map(|range| (Family::Rollups, range)));
    }
    ranges.extend(erased_ranges(view, &tokens)?.into_iter().map(|range| (Family::Producers, range)));
    ranges.push((Family::Chunks, key::keyspace_range(keyspace)));
    ranges.into_iter().try_for_each(|(family, range)| engine.compact(family, Some(&range.start..&range.end)))
}

/// Compacts the cells of `dropped` rollups and the deleted rows of the meta column family out of the engine's files, and
/// their keys out of its manifest.
pub fn rewrite_names(engine: &dyn Engine, keyspace: Keyspace, dropped: &[RollupId]) -> Result<()> {
    for rows in dropped.iter().flat_map(|rollup| key::rollup_contents(keyspace, *rollup)) {
        engine.compact(Family::Rollups, Some(&rows.start..&rows.end))?;
    }
    let rows = key::keyspace_range(keyspace);
    engine.compact(Family::Meta, Some(&rows.start..&rows.end))?;

    // The manifest forgets a file's keys at the change after its deletion. No row has this key.
    let mut batch = WriteBatch::default();
    batch.delete(Family::Meta, key::erasures(keyspace).start);
    engine.write(batch)?;
    engine.flush()
}

/// Returns the ranges of the producers column family that may have held the players with `tokens`, in key order.
fn erased_ranges(view: &View, tokens: &[Token]) -> Result<Vec<Range<Vec<u8>>>> {
    let stored = StoredRows::of(view);
    let mut ranges = Vec::new();
    for kind in stored.kinds()? {
        // Tables can be large, and those without a player column are not worth rewriting.
        if kind.rules().feature == Feature::Tables && !view.state().has_player_tables {
            continue;
        }
        match kind.rules().erasure {
            Erasure::Anonymous | Erasure::Expires => {}
            Erasure::AtToken => {
                for token in tokens {
                    ranges.extend(stored.ranges(kind, &(token.0..=token.0))?);
                }
            }
            Erasure::Everywhere => ranges.push(kind.all(view.keyspace())),
        }
    }

    // Adjacent ranges usually share a file, which one compaction rewrites only once.
    ranges.sort_unstable_by(|left, right| left.start.cmp(&right.start));
    ranges.dedup_by(|next, merged| {
        let is_adjacent = next.start <= merged.end;
        if is_adjacent && next.end > merged.end {
            merged.end = std::mem::take(&mut next.end);
        }
        is_adjacent
    });
    Ok(ranges)
}

/// Deletes a player's erasure entry. Returns false if the entry has changed since `view`, because the player was erased
/// again.
///
/// Must run on the apply thread, which is the shard's only writer.
pub fn commit_clean(engine: &Arc<dyn Engine>, view: &View, player: &str) -> Result<bool> {
    let key = key::erasure(view.keyspace(), player);
    if engine.get(Family::Meta, &key)? != view.erasures()?.row(player) {
        return Ok(false);
    }
    let mut batch = WriteBatch::default();
    batch.delete(Family::Meta, key);
    engine.write(batch)?;
    Ok(true)
}
