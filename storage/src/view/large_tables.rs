//! Reads the parts and blocks of [large tables](crate::large_table).

use galoo_proto::large_table::{Block, PartState, bucket_of};
use prost::Message;

use super::View;
use crate::{
    Result,
    engine::{Engine, Family},
    key,
    shard::{
        decoded,
        large_tables::{read_parts, visit_blocks},
    },
};

/// The size of the blocks at which a page ends.
const PAGE_BYTES: usize = 2 << 20;

impl View {
    /// Returns the shard's records of all parts.
    pub fn table_parts(&self) -> Result<Vec<PartState>> {
        if self.state.has_table_parts { read_parts(self.reader(), self.keyspace) } else { Ok(Vec::new()) }
    }

    /// Returns whether the shard has all its rows of each of `parts`.
    pub fn has_sealed_parts(&self, parts: &[u64]) -> Result<bool> {
        let keys: Vec<_> = parts.iter().map(|part| key::table_part(self.keyspace, *part)).collect();
        for row in self.reader().get_many(Family::Producers, &keys)? {
            if decoded::<PartState>("table part", row)?.is_none_or(|part| !part.is_sealed) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns a page of a part's blocks from the position `from` on, and the position of the next page.
    pub fn table_blocks(&self, part: u64, from: u64) -> Result<(Vec<Block>, Option<u64>)> {
        let mut page = Vec::new();
        let mut bytes = 0;
        visit_blocks(self.reader(), self.keyspace, part, from..=u64::MAX, |block| {
            bytes += block.encoded_len();
            page.push(block);
            bytes < PAGE_BYTES
        })?;
        let next = page.last().filter(|_| bytes >= PAGE_BYTES).and_then(|last| last.position.checked_add(1));
        Ok((page, next))
    }

    /// Returns the size of the blocks in the engine's files, without those that have left in a split.
    pub(super) fn table_bytes(&self, engine: &dyn Engine) -> Result<u64> {
        let range = self.range();
        let positions = *bucket_of(range.start).start()..=*bucket_of(range.end.wrapping_sub(1)).end();
        let parts = self.table_parts()?;
        let ranges = parts.iter().map(|part| key::table_blocks(self.keyspace, part.id, positions.clone()));
        Ok(ranges.map(|keys| engine.file_bytes(Family::Producers, &keys)).sum())
    }
}
