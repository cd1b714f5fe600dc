//! Finds the ids of players by their tokens, because the erasure journal of a backup has no player ids.

use std::{collections::BTreeSet, sync::Arc};

use arrow::array::AsArray;
use galoo_proto::{RollupId, Token, TokenRange};

use crate::alias::identities_with;
use crate::{
    Result,
    engine::{Direction, Family},
    index::{self, layout::Keys},
    key::{self, ROLLUP_CELL_PREFIX_BYTES, take_text_borrowed, take_u64},
    leaderboard::layout,
    rollup::Definition,
    scan::{Column, EventFilter},
    view::View,
};

/// The offset of the token in the key of a cell or of a former value.
const CELL_TOKEN_AT: usize = 8;
/// The offset of the token in the key of a leaderboard's player row.
const LEADERBOARD_TOKEN_AT: usize = 27;

/// Returns the players with one of `tokens` that have state, history, leaderboard entries, rollup cells, aliases or events.
pub(super) fn find(view: &View, tokens: &BTreeSet<Token>) -> Result<BTreeSet<String>> {
    let keyspace = view.keyspace();
    let mut found = BTreeSet::new();
    let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else { return Ok(found) };
    let mut ranges = Vec::new();
    for family in [Family::Cells, Family::History] {
        ranges.extend(tokens.iter().map(|token| (family, key::players(keyspace, *token), CELL_TOKEN_AT)));
    }
    for partition in tokens.iter().map(|token| layout::partition_of(*token)).collect::<BTreeSet<_>>() {
        ranges.push((Family::Producers, layout::partition_rows(keyspace, partition), LEADERBOARD_TOKEN_AT));
    }
    // An index entry can outlast the cells that have expired.
    for id in index::read_ids(view.reader(), keyspace)? {
        let origins = |token: &Token| Keys { keyspace, id }.at_token(index::layout::ORIGIN, *token);
        ranges.extend(tokens.iter().map(|token| (Family::Producers, origins(token), index::layout::PREFIX_BYTES)));
    }
    for token in tokens.iter().filter(|_| view.state().jobs_hlc != 0) {
        let rows = crate::shard::jobs::rows_of_token(view.reader(), keyspace, *token)?;
        ranges.extend(rows.into_iter().map(|range| (Family::Producers, range, key::JOB_ROW_TOKEN_AT)));
    }
    for rollup in view.rollups()?.iter() {
        if Definition::of_row(rollup)?.groups_by_player() {
            ranges.push((Family::Rollups, key::rollup_cells(keyspace, RollupId(rollup.id)), ROLLUP_CELL_PREFIX_BYTES));
        }
    }
    for (family, range, token_at) in ranges {
        let mut rows = view.reader().rows(family, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, _)) = rows.next()? {
            let mut rest = key.get(token_at..).unwrap_or_default();
            if let Some(token) = take_u64(&mut rest).map(Token).filter(|token| tokens.contains(token)) {
                // In a rollup's key, the player follows the bucket and any other groups.
                let mut texts = (0..rest.len()).filter_map(|at| take_text_borrowed(&mut &rest[at..]));
                found.extend(texts.find(|text| Token::of(text) == token).map(String::from));
            }
        }
    }
    for token in tokens.iter().filter(|_| view.state().changes.is_some()) {
        found.extend(view.changed_players(*token)?);
    }
    for token in tokens.iter().filter(|_| view.state().has_aliases) {
        found.extend(identities_with(view.reader(), keyspace, *token)?);
    }
    if view.state().has_player_tables {
        found.extend(crate::shard::large_tables::players_with(view.reader(), keyspace, tokens)?);
    }
    let range = TokenRange { start: first.0, end: last.0.wrapping_add(1) };
    let columns = Arc::from([Column::PlayerId]);
    let filter = Arc::new(EventFilter { tokens: range, ..Default::default() });
    for source in view.sources()? {
        for batch in view.source_batches(source, &columns, &filter)? {
            for player in batch?.column(0).as_string_view().iter().flatten() {
                if tokens.contains(&Token::of(player)) && !found.contains(player) {
                    found.insert(player.to_owned());
                }
            }
        }
    }
    Ok(found)
}
