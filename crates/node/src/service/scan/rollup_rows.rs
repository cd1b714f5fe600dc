//! The rollup part of a player export: the rows that name the player, as they appear in SQL.

use galoo_proto::data::{RollupRow, ScanResponse};
use galoo_storage::{
    rollup::{
        definition::versions::RollupVersions,
        read::{Parts, PlayerRows, Slice},
    },
    view::View,
};
use prost::Message;

use super::{PAGE_BYTES_MAX, Sink};
use crate::{NodeError, service::rollup_columns::columns};

/// Sends the player's rows of all rollup tables. Stops early if the client disconnects.
pub(super) fn send(sink: &Sink, view: &View, player: &str) -> Result<(), NodeError> {
    let mut page = Vec::new();
    let mut bytes = 0;
    let flush = |rollup_rows| sink.blocking_send(Ok(ScanResponse { rollup_rows, ..Default::default() })).is_ok();
    let rollups = RollupVersions::all(std::slice::from_ref(view))?;
    for rollup in rollups.iter().filter(|rollup| rollup.newest.groups_by_player()) {
        let views = std::slice::from_ref(view);
        let stretches = (0..rollup.newest.tiers.len()).map(|tier| {
            let stretches = rollup.stretches(views, tier, usize::MAX, &(i64::MIN..i64::MAX))?;
            Ok(stretches.into_iter().map(move |stretch| (tier, stretch)))
        });
        let stretches: Vec<_> = stretches.collect::<galoo_storage::Result<_>>()?;
        for (tier, (definition, buckets_ms)) in stretches.into_iter().flatten() {
            let slice = Slice { definition: definition.clone(), tier, buckets_ms, parts: Parts::ALL };
            let mut rows = PlayerRows::open(view, &slice, player)?;
            while let Some(row) = rows.next()? {
                let row = RollupRow { table: definition.table(tier), columns: columns(&definition, &row)? };
                bytes += row.encoded_len();
                page.push(row);
                if bytes >= PAGE_BYTES_MAX {
                    bytes = 0;
                    if !flush(std::mem::take(&mut page)) {
                        return Ok(());
                    }
                }
            }
        }
    }
    if !page.is_empty() {
        flush(page);
    }
    Ok(())
}
