//! Probes a Parquet bloom filter without loading it.
//!
//! A filter has about ten bits per player of its segment, but a lookup tests only one block of 32 bytes. The layout is
//! that of Parquet's split block bloom filter: a Thrift header, then the blocks. The upper half of a value's XXH64 hash
//! selects the block, and the lower half selects the bits in it.

use parquet::{
    bloom_filter::Sbbf,
    file::{metadata::ColumnChunkMetaData, reader::ChunkReader},
};
use twox_hash::XxHash64;

use crate::Result;

/// The size of a filter block. The header is smaller, so the filter's length determines the size of both parts.
const BLOCK_BYTES: u64 = 32;

/// Returns false if the column's filter shows that it does not contain `value`.
pub(super) fn may_contain(file: &impl ChunkReader, column: &ColumnChunkMetaData, value: &str) -> Result<bool> {
    let offset = column.bloom_filter_offset().and_then(|offset| u64::try_from(offset).ok());
    let length = column.bloom_filter_length().and_then(|length| u64::try_from(length).ok());
    let (Some(offset), Some(length @ BLOCK_BYTES..)) = (offset, length) else { return Ok(true) };
    let header_bytes = length % BLOCK_BYTES;
    let blocks = length / BLOCK_BYTES;
    let block = ((XxHash64::oneshot(0, value.as_bytes()) >> 32) * blocks) >> 32;
    let block = file.get_bytes(offset + header_bytes + block * BLOCK_BYTES, BLOCK_BYTES as usize)?;
    Ok(Sbbf::new(&block).check(value))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, RecordBatch, StringArray};
    use bytes::Bytes;
    use parquet::{arrow::ArrowWriter, file::properties::WriterProperties};

    use super::*;

    /// The sizes cover one block, and headers whose length field takes one, two and three bytes.
    #[test]
    fn a_block_probe_agrees_with_the_full_filter() {
        for players in [1, 40, 1_000, 30_000] {
            let ids = StringArray::from_iter_values((0..players).map(|player| format!("p{player}")));
            let batch = RecordBatch::try_from_iter([("id", Arc::new(ids) as ArrayRef)]).expect("a batch");
            let (properties, mut file) = (WriterProperties::builder().set_bloom_filter_enabled(true), Vec::new());
            let mut writer = ArrowWriter::try_new(&mut file, batch.schema(), Some(properties.build())).expect("opens");
            writer.write(&batch).expect("writes");
            let metadata = writer.close().expect("closes");
            let (file, column) = (Bytes::from(file), metadata.row_group(0).column(0));
            let full_filter = Sbbf::read_from_column_chunk(column, &file).expect("reads").expect("a filter");
            let mut rejected = 0;
            for player in 0..players + 1_000 {
                let id = format!("p{player}");
                let found = may_contain(&file, column, &id).expect("reads");
                assert_eq!(found, full_filter.check(id.as_str()), "{id} of {players}");
                assert!(found || player >= players, "{id} of {players}");
                rejected += usize::from(!found);
            }
            assert!(rejected > 800, "{rejected} of 1,000 absent players were rejected, among {players}");
        }
    }
}
