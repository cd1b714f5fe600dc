//! Caches the columns of `players` and of the tables of entities, because choosing them reads every shard's catalog.

use std::{collections::BTreeSet, sync::Arc};

use arrow::datatypes::SchemaRef;
use galoo_proto::{Keyspace, peer::StateColumn};
use galoo_storage::{
    properties::Kinds,
    view::{Ids, View},
};
use moka::sync::Cache;

use super::{PLAYER_ID, Source, ValueKind, column, columns, schema_of};
use crate::semantics::UsedColumns;

/// The capacity of the cache, as the total number of columns, names and shards in its entries.
const WEIGHT_MAX: u64 = 100_000;

/// The columns of a table in one statement.
#[derive(Clone)]
pub(super) struct TableColumns {
    pub(super) columns: Arc<[StateColumn]>,
    /// The kinds of values in each column after `player_id`. Empty in a table with one row per cell.
    pub(super) kinds: Arc<[Kinds]>,
    pub(super) schema: SchemaRef,
    /// The families whose columns the statement's wildcards lack.
    pub(super) omitted_families: Arc<[String]>,
}

#[derive(Hash, PartialEq, Eq)]
struct Key {
    keyspaces: Vec<Keyspace>,
    ids: Ids,
    names: BTreeSet<String>,
    has_unnamed: bool,
    reads_past: bool,
}

/// An entry is valid while its shards have the same [stamps](View::columns_stamp).
#[derive(Clone)]
pub(crate) struct ColumnCache(Cache<Key, (Arc<[u64]>, TableColumns)>);

impl Default for ColumnCache {
    fn default() -> Self {
        let weight = |key: &Key, (_, table): &(Arc<[u64]>, TableColumns)| {
            // A long name counts as several.
            let names: usize = key.names.iter().map(|name| 1 + name.len() / 256).sum();
            u32::try_from(key.keyspaces.len() + names + table.columns.len()).unwrap_or(u32::MAX)
        };
        Self(Cache::builder().weigher(weight).max_capacity(WEIGHT_MAX).build())
    }
}

impl ColumnCache {
    /// Returns the result of [`columns::read`], after `player_id`.
    pub(super) fn read(
        &self,
        views: &[View],
        ids: &Ids,
        used: &UsedColumns,
        reads_past: bool,
    ) -> galoo_storage::Result<TableColumns> {
        let keyspaces = views.iter().map(View::keyspace).collect();
        let key =
            Key { keyspaces, ids: ids.clone(), names: used.names.clone(), has_unnamed: used.has_unnamed, reads_past };
        let stamps: Option<Arc<[u64]>> = views.iter().map(View::columns_stamp).collect();
        if let Some((_, table)) = self.0.get(&key).filter(|(cached, _)| Some(cached) == stamps.as_ref()) {
            return Ok(table);
        }

        let cells = columns::read(views, ids, used, reads_past)?;
        let id = column(PLAYER_ID, Source::PlayerId, ValueKind::String);
        let columns: Arc<[StateColumn]> = [id].into_iter().chain(cells.columns).collect();
        let table = TableColumns {
            schema: schema_of(&columns),
            columns,
            kinds: cells.kinds.into(),
            omitted_families: cells.omitted_families.into(),
        };
        if let Some(stamps) = stamps {
            self.0.insert(key, (stamps, table.clone()));
        }
        Ok(table)
    }
}
