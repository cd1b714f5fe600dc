//! Reads one player's rows of a rollup that is grouped by player, without reading other players' cells or events.

use std::sync::Arc;

use galoo_proto::{Seq, Token};

use super::{CellPages, InputCells, RollupRow, Slice, StreamedCells};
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
        let shard = ScopedView::open(view, &slice.definition)?;
        let view = &shard.view;
        let slice = slice.retained(std::slice::from_ref(&shard));
        let mut folded = Partial::default();
        let mut unmaterialized = Partial::default();
        for source in view.sources_after(Seq(shard.watermark.seq))? {
            let filter = EventFilter { seqs: shard.watermark.seq + 1..=u64::MAX, ..EventFilter::player(player) };
            folded.fold(&definition, &shard.events, &source, filter, usize::MAX)?;
        }
        slice.add(&mut unmaterialized, &folded);
        let keys = definition.cells_of(view.keyspace(), slice.tier, Token::of(player));
        let stored = CellPages { left: Some(keys), ..CellPages::new(view, &slice) };
        let mut cells = StreamedCells::new(&[], slice)?;
        cells.add(InputCells::Stored(stored))?;
        cells.add(InputCells::Folded(unmaterialized.into_sorted().into_iter()))?;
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
