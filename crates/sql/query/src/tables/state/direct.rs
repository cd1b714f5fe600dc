//! The scan of a [direct read](crate::optimizer::direct) of player state.

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::{error::Result, logical_expr::Expr};
use galoo_proto::{Token, overflow, peer::StateScan};
use galoo_storage::{
    engine::Direction,
    key::Selection,
    view::{PageBounds, RowCells},
};
use prost::Message;

use super::{QUALIFIER, StateTable, batch, indexes, row_filter, rows_of};
use crate::{
    external,
    optimizer::direct::{BYTES_MAX, FirstRows, ROWS_MAX},
};

impl StateTable {
    /// Reads a superset of the rows that pass `filters`, or of the `first` of them. Returns `None` unless their ids are
    /// named or in an index, and they are few and small.
    pub(crate) fn read_directly(
        &self,
        projection: Option<&Vec<usize>>,
        schema: &SchemaRef,
        filters: &[Expr],
        first: Option<FirstRows<'_>>,
    ) -> Result<Option<RecordBatch>> {
        let ids = match self.row_ids(filters) {
            Some(ids) => Some(ids),
            None => {
                let found = indexes::look_up(&self.views, &self.ids, &self.conditions(filters), ROWS_MAX);
                found.map_err(external)?.map(|found| found.ids)
            }
        };
        let Some(ids) = ids.filter(|ids| ids.len() <= ROWS_MAX) else { return Ok(None) };
        let scan = self.state_scan(Some(ids), projection, filters)?;

        // With one filter on the player and one on the family, every cell of that family passes.
        let first = first.filter(|first| !self.by_player && first.column == QUALIFIER && filters.len() == 2);
        let rows = match first.and_then(|first| self.first_cells(&scan, first).transpose()) {
            Some(row) => vec![row.map_err(external)?],
            None => match self.small_rows(&scan).map_err(external)? {
                Some(rows) => rows,
                None => return Ok(None),
            },
        };
        batch(&scan, schema, &rows).map(Some).map_err(external)
    }

    /// Reads the first cells of a scan of one family of one player. Returns `None` for any other scan, and if the cells
    /// are too large.
    fn first_cells(&self, scan: &StateScan, first: FirstRows<'_>) -> galoo_storage::Result<Option<RowCells>> {
        let players = scan.players.as_ref().map(|players| players.texts.as_slice());
        let families = scan.families.as_ref().map(|families| families.texts.as_slice());
        let (Some([player]), Some([family])) = (players, families) else { return Ok(None) };
        let view = self.views.iter().find(|view| view.range().contains(Token::of(player)));
        // The table has no cells of an overflow family.
        let Some(view) = view.filter(|_| !overflow::is_family(family)) else { return Ok(None) };

        let direction = if first.ascends { Direction::Forward } else { Direction::Backward };
        let bounds = PageBounds { after: None, direction, cells_max: first.count, bytes_max: BYTES_MAX };
        let (cells, has_more) = view.cell_page(player, &Selection::Family(family).into(), &bounds)?;
        Ok((cells.len() >= first.count || !has_more).then(|| RowCells { player: player.clone(), cells }))
    }

    /// Reads the rows of a scan, unless they are too large.
    fn small_rows(&self, scan: &StateScan) -> galoo_storage::Result<Option<Vec<RowCells>>> {
        let filter = row_filter(scan);
        let mut rows = Vec::new();
        let mut bytes = 0;
        for view in self.views.iter() {
            for page in rows_of(view, scan, &filter)? {
                let page = page?;
                bytes += page.iter().flat_map(|row| &row.cells).map(Message::encoded_len).sum::<usize>();
                if bytes > BYTES_MAX {
                    return Ok(None);
                }
                rows.extend(page);
            }
        }
        Ok(Some(rows))
    }
}
