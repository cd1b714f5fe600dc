//! Indexes on player state.
//!
//! An index has one *entry* for each row in which all its columns have a value, or for each such cell of a family.
//! Entries are local to a shard and change in the same atomic write as their cells. A query merges the entries of all
//! shards ([`query`]). A unique index also has one *claim* per value, in the shard that the value hashes to
//! ([`claims`]). [`layout`] documents the rows, and [`values`] their order.
//!
//! An entry expires with the first of its cells, and a split leaves the entries of the departed players behind. Reads
//! skip such *stale* entries, and the shard's leader removes them through the log ([`maintenance`]).
//!
//! All rows are replicated state: they change only during apply, and the replica checksum covers them.

pub(crate) mod apply;
pub mod claims;
pub(crate) mod layout;
pub mod maintenance;
pub mod query;
pub(crate) mod unique;
pub(crate) mod values;
pub(crate) mod verify;

use galoo_proto::{
    Keyspace,
    index::{Index, IndexStates},
};

use crate::{
    Result,
    engine::{Family, Reader},
    shard::decoded,
    view::View,
};

/// Reads the indexes of the shard in `keyspace`.
pub(crate) fn read_states(reader: &dyn Reader, keyspace: Keyspace) -> Result<IndexStates> {
    Ok(decoded("indexes", reader.get(Family::Meta, &layout::states_key(keyspace))?)?.unwrap_or_default())
}

/// Returns the ids of the indexes of the shard in `keyspace`.
pub(crate) fn read_ids(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<u64>> {
    Ok(read_states(reader, keyspace)?.indexes.into_iter().filter_map(|state| Some(state.definition?.id)).collect())
}

impl View {
    /// Returns the shard's indexes.
    pub fn index_states(&self) -> Result<IndexStates> {
        read_states(self.reader(), self.keyspace())
    }
}

/// Returns the indexes that are ready in all of `views`, sorted by name.
pub fn ready_indexes(views: &[View]) -> Result<Vec<Index>> {
    let mut common: Option<Vec<Index>> = None;
    for view in views {
        let states = view.index_states()?.indexes.into_iter();
        let ready: Vec<Index> = states.filter(|state| state.is_ready).filter_map(|state| state.definition).collect();
        match &mut common {
            Some(common) => common.retain(|index| ready.iter().any(|other| other.id == index.id)),
            None => common = Some(ready),
        }
        // A remote shard costs a round trip, which the queries of a game without indexes must not pay for each.
        if common.as_ref().is_some_and(Vec::is_empty) {
            break;
        }
    }
    Ok(common.unwrap_or_default())
}
