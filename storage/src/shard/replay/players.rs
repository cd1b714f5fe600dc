//! Finds the ids of players by their tokens, because the erasure journal of a backup has no player ids.

use std::{collections::BTreeSet, sync::Arc};

use arrow::array::AsArray;
use galoo_proto::{RollupId, Token, TokenRange};

use crate::{
    Result,
    engine::{Direction, Family},
    key::{self, Erasure, ROLLUP_CELL_PREFIX_BYTES, Rules, TokenAt, take_text_borrowed, take_u64},
    leaderboard::layout,
    rollup::Definition,
    scan::{Column, EventFilter},
    shard::row_ranges::StoredRows,
    view::View,
};

/// The offset of the token in the key of a cell or of a former value.
const CELL_TOKEN_AT: usize = 8;
/// The offset of a token that follows a tag.
const TAGGED_TOKEN_AT: usize = 9;

/// Returns the players with one of `tokens` of whom the shard stores anything.
pub(super) fn find(view: &View, tokens: &BTreeSet<Token>) -> Result<BTreeSet<String>> {
    let keyspace = view.keyspace();
    let mut found = BTreeSet::new();
    let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else { return Ok(found) };
    let mut ranges = Vec::new();
    for family in [Family::Cells, Family::History] {
        ranges.extend(tokens.iter().map(|token| (family, key::players(keyspace, *token), CELL_TOKEN_AT)));
    }
    let stored = StoredRows::of(view);
    for kind in stored.kinds()? {
        let Rules { token: position, erasure, .. } = kind.rules();
        let token_at = match position {
            _ if matches!(erasure, Erasure::Anonymous | Erasure::Expires) => continue,
            TokenAt::Start => TAGGED_TOKEN_AT,
            TokenAt::AfterId => TAGGED_TOKEN_AT + 8,
            TokenAt::Partition => layout::PLAYER_TOKEN_AT,
            // Another row has the player in its key, or the player is in the value and is found below.
            TokenAt::Nowhere | TokenAt::AfterTime | TokenAt::End | TokenAt::Bucket => continue,
        };
        let distinct: BTreeSet<u64> = tokens.iter().map(|token| token.0 | position.shared_bits()).collect();
        for token in distinct {
            let of_token = stored.ranges(kind, &(token..=token))?;
            ranges.extend(of_token.into_iter().map(|range| (Family::Producers, range, token_at)));
        }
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
    if view.state().has_player_tables {
        found.extend(crate::large_table::apply::players_with(view.reader(), keyspace, tokens)?);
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
