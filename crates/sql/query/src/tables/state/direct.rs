//! The scan of a [direct read](crate::optimizer::direct) of player state.

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::{
    error::Result,
    logical_expr::{BinaryExpr, Expr, Operator},
};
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

        // With one filter on the player and one on the family, every cell within the bounds passes.
        let bounds: Vec<_> = filters.iter().filter_map(qualifier_bounds).collect();
        let first = first.filter(|first| first.column == QUALIFIER && filters.len() == 2 + bounds.len());
        let rows = match self.cells_of_family(&scan, &bounds, first).transpose() {
            Some(row) => vec![row.map_err(external)?],
            None => match self.small_rows(&scan).map_err(external)? {
                Some(rows) => rows,
                None => return Ok(None),
            },
        };
        batch(&scan, schema, &rows).map(Some).map_err(external)
    }

    /// Reads the cells within `bounds`, or the `first` of them, for a scan of one family of one player. Returns `None`
    /// for any other scan, and if the cells are too large.
    fn cells_of_family(
        &self,
        scan: &StateScan,
        bounds: &[(String, Option<String>)],
        first: Option<FirstRows<'_>>,
    ) -> galoo_storage::Result<Option<RowCells>> {
        let players = scan.players.as_ref().map(|players| players.texts.as_slice());
        let families = scan.families.as_ref().map(|families| families.texts.as_slice());
        let (Some([player]), Some([family])) = (players, families) else { return Ok(None) };
        let view = self.views.iter().find(|view| view.range().contains(Token::of(player)));
        // The table has no cells of an overflow family.
        let Some(view) = view.filter(|_| !overflow::is_family(family)) else { return Ok(None) };

        let start = bounds.iter().map(|(start, _)| start.as_str()).max().unwrap_or_default();
        let end = bounds.iter().filter_map(|(_, end)| end.as_deref()).min();
        if end.is_some_and(|end| end <= start) {
            return Ok(Some(RowCells { player: player.clone(), cells: Vec::new() }));
        }

        let direction = if first.is_none_or(|first| first.ascends) { Direction::Forward } else { Direction::Backward };
        let cells_max = first.map_or(usize::MAX, |first| first.count);
        let page = PageBounds { after: None, direction, cells_max, bytes_max: BYTES_MAX };
        let selection = Selection::Range(family, start..end.unwrap_or_default());
        let (cells, has_more) = view.cell_page(player, &selection.into(), &page)?;
        Ok((cells.len() >= cells_max || !has_more).then(|| RowCells { player: player.clone(), cells }))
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

/// Returns the start and the exclusive end of the qualifiers that pass `filter`, if it compares them with a text.
fn qualifier_bounds(filter: &Expr) -> Option<(String, Option<String>)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    left.try_as_col().filter(|column| column.name == QUALIFIER)?;
    let text = right.as_literal()?.try_as_str().flatten()?.to_owned();
    let next = format!("{text}\0");
    Some(match op {
        Operator::Eq => (text, Some(next)),
        Operator::GtEq => (text, None),
        Operator::Gt => (next, None),
        Operator::Lt => (String::new(), Some(text)),
        Operator::LtEq => (String::new(), Some(next)),
        _ => return None,
    })
}
