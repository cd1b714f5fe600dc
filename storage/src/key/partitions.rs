//! The keys of topic partitions. [`RowKind`] documents their layout.

use std::ops::Range;

use galoo_proto::{Keyspace, command::PartitionId};

use super::{RowKind, prefix_range, with_numbers};

fn prefix(keyspace: Keyspace, kind: RowKind, id: PartitionId) -> Vec<u8> {
    with_numbers(keyspace, kind, &[id.token().0, id.topic, id.index.into()])
}

/// The key of a partition's state.
pub(crate) fn partition(keyspace: Keyspace, id: PartitionId) -> Vec<u8> {
    prefix(keyspace, RowKind::Partition, id)
}

/// The key of a partition's batch (by its last offset), producer or pipe.
pub(crate) fn partition_row(keyspace: Keyspace, kind: RowKind, id: PartitionId, number: u64) -> Vec<u8> {
    let mut key = prefix(keyspace, kind, id);
    key.extend(number.to_be_bytes());
    key
}

/// The range of a partition's rows of one kind.
pub(crate) fn partition_rows(keyspace: Keyspace, kind: RowKind, id: PartitionId) -> Range<Vec<u8>> {
    prefix_range(prefix(keyspace, kind, id))
}
