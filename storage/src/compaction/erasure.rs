//! Physical removal of hidden events.
//!
//! A segment is rewritten if it may hold deleted events, or events of erased players or of players that a split moved
//! to another shard. A player's erasure entry is deleted once no chunk, segment or row file holds the events that it
//! hides.

use std::{collections::HashSet, sync::Arc};

use galoo_proto::{Hlc, Token, record};

use crate::{
    Result,
    engine::{Engine, Family, WriteBatch},
    key,
    leaderboard::layout,
    rollup::Definition,
    view::{Source, View},
};

/// Returns a segment to rewrite: one that may hold hidden events or other shards' players, and that ends at or before
/// `materialized_seq`, so that every rollup has materialized it.
///
/// Opens candidate segment files to check their bloom filters.
pub fn choose_erasure(view: &View, materialized_seq: u64) -> Result<Option<Arc<record::Segment>>> {
    let hidden = view.erasures()?;
    for source in view.sources()? {
        if let Source::Segment(segment) = source
            && segment.last_seq <= materialized_seq
        {
            let players = hidden.in_segment(segment);
            if view.holds_others(source)
                || hidden.deletes_in_segment(segment)
                || (!players.is_empty() && !view.file(segment)?.stored_players(&players)?.is_empty())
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
                still_stored.extend(view.file(segment)?.stored_players(&players)?.into_iter().cloned());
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
/// intents, aliases, per-player rollup cells, indexes, leaderboards, and chunks that have become segments.
pub fn rewrite_rows(engine: &dyn Engine, view: &View, players: &[String]) -> Result<()> {
    let keyspace = view.keyspace();
    let definitions = view.rollups()?.iter().map(Definition::of_row).collect::<Result<Vec<_>>>()?;
    for token in players.iter().map(|player| Token::of(player)) {
        // The ranges use tokens and never player ids, because the engine logs the ranges that it compacts.
        let rows = key::players(keyspace, token);
        // The intent of a transaction or of a move has held the player's writes.
        let intents = key::aliases_of(keyspace, key::INTENT, token);
        let mut ranges = vec![(Family::Cells, rows.clone()), (Family::History, rows), (Family::Producers, intents)];
        if view.state().changes.is_some() {
            ranges.extend(key::CHANGE_TAGS.map(|tag| (Family::Producers, key::change_rows_with(keyspace, tag, token))));
        }
        if view.state().has_aliases {
            ranges.extend(key::ALIAS_TAGS.map(|tag| (Family::Producers, key::aliases_of(keyspace, tag, token))));
        }
        for definition in definitions.iter().filter(|definition| definition.groups_by_player()) {
            let of_tier = |tier| (Family::Rollups, definition.cells_of(keyspace, tier, token));
            ranges.extend((0..definition.tiers.len()).map(of_tier));
        }
        for (family, range) in ranges {
            engine.compact(family, Some(&range.start..&range.end))?;
        }
    }
    if view.index_states()?.revision > 0 {
        // Entries are ordered by value, so a player's former ones can be anywhere, also in a dropped index.
        let range = crate::index::layout::all_rows(keyspace);
        engine.compact(Family::Producers, Some(&range.start..&range.end))?;
    }
    if view.leaderboards_revision()? > 0 {
        // Earlier versions of any node of a player's partition may contain the id.
        let partitions: HashSet<u8> = players.iter().map(|player| layout::partition_of(Token::of(player))).collect();
        for range in partitions.into_iter().map(|partition| layout::partition_rows(keyspace, partition)) {
            engine.compact(Family::Producers, Some(&range.start..&range.end))?;
        }
    }
    if view.state().jobs_hlc != 0 {
        // The files may also hold the rows of jobs that no longer exist.
        let [pending, rejected] = [key::JOB_ROW, key::JOB_REJECTION].map(|tag| key::of_all_jobs(keyspace, tag));
        engine.compact(Family::Producers, Some(&pending.start..&rejected.end))?;
    }
    if view.state().has_player_tables {
        // The files may also hold the blocks of parts that no longer exist.
        let range = key::all_table_rows(keyspace);
        engine.compact(Family::Producers, Some(&range.start..&range.end))?;
    }
    let all = key::keyspace_range(keyspace);
    engine.compact(Family::Chunks, Some(&all.start..&all.end))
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
