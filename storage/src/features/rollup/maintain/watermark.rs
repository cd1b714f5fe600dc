//! A rollup's watermark: the materialization progress in one shard, stored in a row that is written atomically with the
//! cells.

use galoo_proto::{Keyspace, RollupId, record::RollupMark};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Family, Reader},
    key,
    view::View,
};

/// Reads a rollup's watermark in a shard.
pub fn of(view: &View, rollup: RollupId) -> Result<RollupMark> {
    read(view.reader(), view.keyspace(), rollup)
}

pub(crate) fn read(reader: &dyn Reader, keyspace: Keyspace, rollup: RollupId) -> Result<RollupMark> {
    let row = reader.get(Family::Rollups, &key::rollup_watermark(keyspace, rollup))?;
    let watermark = row.map(|row| RollupMark::decode(row.as_slice())).transpose();
    Ok(watermark.map_err(|error| Error::row("rollup watermark", error))?.unwrap_or_default())
}
