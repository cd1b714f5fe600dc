//! The scan of all current rows of `players` or of a kind of entity, which the shards [cache](View::row_columns).

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::physical_plan::streaming::PartitionStream;
use galoo_proto::peer::{StateScan, state_column::Source};
use galoo_storage::view::{Batches, CancelCheck, Ids, ROW_SECTIONS, RowColumn, View};

use crate::tables::stream::Partition;

fn reads_all_rows(scan: &StateScan) -> bool {
    scan.by_player && scan.players.is_none() && scan.as_of.is_none()
}

/// Returns the columns of a scan if it is of this kind.
pub(super) fn of(scan: &StateScan) -> Option<Arc<[RowColumn]>> {
    let columns = scan.columns.iter().map(|column| match column.source() {
        Source::PlayerId => Some(RowColumn::Id),
        Source::Cell => {
            let (family, qualifier) = (column.family.clone(), column.qualifier.clone());
            Some(RowColumn::Cell { family, qualifier, kind: column.kind() })
        }
        _ => None,
    });
    if reads_all_rows(scan) { columns.collect() } else { None }
}

/// Returns one of `partitions` equal parts of the shards' rows. A large shard is therefore read by several threads.
pub(super) fn partition(
    shards: &[View],
    (part, partitions): (usize, usize),
    ids: Ids,
    columns: &Arc<[RowColumn]>,
    schema: &SchemaRef,
) -> Arc<dyn PartitionStream> {
    let bound = |part: usize| (shards.len() * ROW_SECTIONS as usize * part / partitions) as u32;
    let mut parts = Vec::new();
    for (first, view) in (0..).step_by(ROW_SECTIONS as usize).zip(shards) {
        let [start, end] = [part, part + 1].map(|part| bound(part).saturating_sub(first).min(ROW_SECTIONS));
        parts.extend((start < end).then(|| (view.clone(), start..end)));
    }

    let columns = columns.clone();
    let batch_schema = schema.clone();
    let open = move |cancel_check: &CancelCheck| -> galoo_storage::Result<Batches> {
        let ids = ids.clone();
        let columns = columns.clone();
        let schema = batch_schema.clone();
        let cancel_check = cancel_check.clone();
        Ok(Box::new(parts.clone().into_iter().flat_map(move |(view, sections)| {
            view.with_cancel_check(cancel_check.clone()).row_columns(&ids, &columns, &schema, sections)
        })))
    };
    Arc::new(Partition::new(schema.clone(), format!("state/{part}"), open))
}

/// Estimates the rows of such a scan of local shards, so that a join keeps the smaller side in memory.
pub(super) fn estimated_rows(shards: &[View], scan: &StateScan) -> galoo_storage::Result<Option<u64>> {
    let is_local = shards.iter().all(|view| view.remote_location().is_none());
    // The rows of one kind of entity may be a tiny part of all.
    let Some(first) = shards.first().filter(|_| is_local && reads_all_rows(scan) && scan.id_prefix.is_empty()) else {
        return Ok(None);
    };
    let tokens = |view: &View| u128::from(view.range().end.wrapping_sub(1) - view.range().start) + 1;
    let rows = u128::from(first.estimated_rows()?) * shards.iter().map(tokens).sum::<u128>() / tokens(first);
    Ok(u64::try_from(rows).ok())
}
