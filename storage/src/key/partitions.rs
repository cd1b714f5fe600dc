//! The keys of topic partitions. The parent module documents their layout.

use std::ops::Range;

use galoo_proto::{Keyspace, Token, command::PartitionId};

use super::{PARTITION, PARTITION_BATCH, PARTITION_PIPE, PARTITION_PRODUCER, prefix_end, prefix_range, tagged};

/// The tags of all rows that belong to a partition.
pub(crate) const PARTITION_TAGS: [u8; 4] = [PARTITION, PARTITION_BATCH, PARTITION_PRODUCER, PARTITION_PIPE];

fn prefix(keyspace: Keyspace, tag: u8, id: PartitionId) -> Vec<u8> {
    let mut key = tagged(keyspace, tag);
    key.extend([id.token().0, id.topic, id.index.into()].into_iter().flat_map(u64::to_be_bytes));
    key
}

/// The key of a partition's state.
pub(crate) fn partition(keyspace: Keyspace, id: PartitionId) -> Vec<u8> {
    prefix(keyspace, PARTITION, id)
}

/// The key of a partition's batch (by its last offset), producer or pipe.
pub(crate) fn partition_row(keyspace: Keyspace, tag: u8, id: PartitionId, number: u64) -> Vec<u8> {
    let mut key = prefix(keyspace, tag, id);
    key.extend(number.to_be_bytes());
    key
}

/// The range of a partition's rows with `tag`.
pub(crate) fn partition_rows(keyspace: Keyspace, tag: u8, id: PartitionId) -> Range<Vec<u8>> {
    prefix_range(prefix(keyspace, tag, id))
}

/// The range of the rows with `tag` of all partitions with `token` or a higher one.
pub(crate) fn partitions_from(keyspace: Keyspace, tag: u8, token: Token) -> Range<Vec<u8>> {
    let all = tagged(keyspace, tag);
    [all.as_slice(), &token.0.to_be_bytes()].concat()..prefix_end(&all)
}
