//! Reads some players' rows of a rollup that is grouped by player, without reading other players' cells or events.

use std::{collections::BTreeSet, sync::Arc};

use galoo_proto::{Seq, Token};

use super::{CellPages, CellRows, InputCells, RollupRow, RollupRows, Slice, StreamedCells};
use crate::{
    Result,
    rollup::{
        Definition,
        aggregate::{
            cell::{Cell, names},
            partial::Partial,
        },
        maintain::scope::ScopedView,
    },
    scan::EventFilter,
    view::View,
};

/// Merges the cells of `players`, and possibly of others with their tokens, from the shards that own them.
fn cells_of(shards: &[ScopedView], slice: &Slice, players: &[String]) -> Result<StreamedCells> {
    let slice = slice.retained(shards);
    let mut cells = StreamedCells::new(&[], slice.clone())?;
    for shard in shards {
        let view = &shard.view;
        let own = players.iter().filter(|player| view.range().contains(Token::of(player)));
        let own: Vec<String> = own.cloned().collect();
        if own.is_empty() {
            continue;
        }
        for token in own.iter().map(|player| Token::of(player)).collect::<BTreeSet<_>>() {
            let keys = slice.definition.cells_of(view.keyspace(), slice.tier, token);
            cells.add(InputCells::Stored(CellPages { left: Some(keys), ..CellPages::new(view, &slice) }))?;
        }

        let filter = EventFilter { seqs: shard.watermark.seq + 1..=u64::MAX, players: Some(own), ..Default::default() };
        let mut folded = Partial::default();
        for source in view.sources_after(Seq(shard.watermark.seq))? {
            folded.fold(&slice.definition, &shard.events, &source, filter.clone(), usize::MAX)?;
        }
        let mut unmaterialized = Partial::default();
        slice.add(&mut unmaterialized, &folded);
        cells.add(InputCells::Folded(unmaterialized.into_sorted().into_iter()))?;
    }
    Ok(cells)
}

impl RollupRows {
    /// Opens a read of a rollup that is grouped by player. It has the rows of `players`, and may have incomplete rows of
    /// others.
    pub fn of_players(views: &[View], slice: &Slice, players: &[String]) -> Result<Self> {
        let shards = ScopedView::all(views, &slice.definition)?;
        Ok(Self::of(CellRows::Streamed(cells_of(&shards, slice, players)?), slice))
    }
}

/// One player's rows in a slice, in cell key order.
pub struct PlayerRows {
    definition: Arc<Definition>,
    player: String,
    cells: StreamedCells,
    /// The most recently returned row.
    row: (Vec<u8>, Cell),
}

impl PlayerRows {
    /// Opens a read on a view of the player's shard. A rollup that is not grouped by player yields no rows.
    pub fn open(view: &View, slice: &Slice, player: &str) -> Result<Self> {
        let definition = slice.definition.clone();
        let cells = cells_of(&[ScopedView::open(view, &definition)?], slice, &[player.to_owned()])?;
        Ok(Self { definition, player: player.to_owned(), cells, row: (Vec::new(), Cell::new(&[])) })
    }

    /// Returns the next row; it is valid until the next call.
    #[expect(clippy::should_implement_trait, reason = "a row borrows from the rows")]
    pub fn next(&mut self) -> Result<Option<RollupRow<'_>>> {
        while let Some(next) = self.cells.next()? {
            // Skip sum cells, and the cells of other players with the same token.
            if names(&self.definition, &next.0, &self.player)? {
                self.definition.check_cell(&next.1, None)?;
                self.row = next;
                let cell_key = self.row.0.as_slice();
                let cell = &self.row.1;
                return Ok(Some(RollupRow {
                    definition: &self.definition,
                    tier: self.cells.slice.tier,
                    cell_key,
                    cell,
                }));
            }
        }
        Ok(None)
    }
}
