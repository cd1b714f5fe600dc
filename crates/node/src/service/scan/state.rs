//! The export of a game's state.

use galoo_proto::{
    data::{ExportStateRequest, ExportedRow, ScanResponse},
    limits::{FAMILIES_MAX, FAMILY_BYTES_MAX},
    topic::INTERNAL_FAMILY_PREFIX,
    validate::Invalid,
};
use galoo_storage::view::{RowCells, RowFilter};
use prost::Message;
use tonic::Status;

use super::{PAGE_BYTES_MAX, Pages, Sink, scan};
use crate::{NodeError, service::Service};

/// Collects rows into pages of bounded size.
struct RowPager<'a> {
    sink: &'a Sink,
    rows: Vec<ExportedRow>,
    bytes: usize,
}

impl RowPager<'_> {
    fn push(&mut self, RowCells { player, mut cells }: RowCells) -> Result<(), NodeError> {
        let count = cells.len();
        cells.retain(|cell| !cell.family.starts_with(INTERNAL_FAMILY_PREFIX));
        let mut row = ExportedRow { player_id: player, cells: Vec::new(), has_omitted_cells: cells.len() < count };
        self.bytes += row.encoded_len();
        for cell in cells {
            if self.bytes >= PAGE_BYTES_MAX {
                let rest = ExportedRow { player_id: row.player_id.clone(), ..ExportedRow::default() };
                self.rows.push(std::mem::replace(&mut row, rest));
                self.flush()?;
            }
            self.bytes += cell.encoded_len();
            row.cells.push(cell);
        }
        self.rows.push(row);
        if self.bytes >= PAGE_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), NodeError> {
        self.bytes = 0;
        let page = ScanResponse { rows: std::mem::take(&mut self.rows), ..ScanResponse::default() };
        // The client has disconnected, so the error only ends the export.
        self.sink.blocking_send(Ok(page)).map_err(|_| galoo_storage::Error::Cancelled.into())
    }
}

fn check_families(families: &[String]) -> Result<(), Invalid> {
    if families.len() > FAMILIES_MAX {
        return Err(Invalid::Count { field: "families", count: families.len(), min: 0, max: FAMILIES_MAX });
    }
    match families.iter().find(|family| family.len() > FAMILY_BYTES_MAX) {
        Some(long) => Err(Invalid::TooLong { field: "family", bytes: long.len(), bytes_max: FAMILY_BYTES_MAX }),
        None => Ok(()),
    }
}

impl Service {
    /// Streams the current cells of a game from one snapshot.
    pub async fn export_state(&self, request: ExportStateRequest) -> Result<Pages, Status> {
        let ExportStateRequest { game, families } = request;
        check_families(&families).map_err(NodeError::from)?;
        let views = self.node()?.reads().game_snapshot(&game).await?;
        let families = (!families.is_empty()).then(|| families.into_iter().collect());
        let filter = RowFilter { families, ..RowFilter::default() };
        Ok(scan(move |sink| {
            let mut pager = RowPager { sink, rows: Vec::new(), bytes: 0 };
            for view in views {
                for page in view.state_rows(None, None, 1)?.filtered(filter.clone()) {
                    page?.into_iter().filter(|row| !row.cells.is_empty()).try_for_each(|row| pager.push(row))?;
                    if sink.is_closed() {
                        return Ok(());
                    }
                }
            }
            pager.flush()
        }))
    }
}
