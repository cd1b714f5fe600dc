//! Large tables: lookup tables and temporary tables whose rows are in the shards ([`galoo_storage::large_table`]).
//!
//! A table becomes large when it outgrows memory or the meta group, and is large from the start if it has a player
//! column. A statement streams its rows into a new part, and then changes only the transaction's copy of the table's
//! list of parts. Commits, rollbacks, savepoints and conflicts are therefore those of any lookup table.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use futures::{FutureExt, TryStreamExt};
use galoo_node::{Node, NodeError, PartLease, blocking};
use galoo_pgtypes::{Type, sqlstate};
use galoo_proto::{large_table::TablePart, meta::LookupChange};
use galoo_storage::large_table::encode_blocks;

use super::{
    Writer,
    convert::type_of,
    definition::Definition,
    insert::{ColumnBuilder, Loader, Sink, kinds_of},
    memory::Charge,
    run::{Handle, Run},
    table::{Part, Table, bytes_of},
    unsupported,
    visible::{Entries, Entry},
};
use crate::{
    SqlError,
    access::{Action, Permission},
    backend::sql_error,
    plan::Planned,
};
use crate::{
    parse::write::{Conflict, create::Create},
    trees,
};

/// The setting that declares the player column of the tables that the connection creates.
pub(super) const PLAYER_COLUMN: &str = "galoo.player_column";
/// The player column of a permanent table without a key, unless the statement or the setting says otherwise.
const DEFAULT_PLAYER_COLUMN: &str = "player_id";
/// The size in memory at which a table becomes large, and at which a statement stores the rows that it has collected.
const BUFFER_BYTES: usize = 16 << 20;
/// The number of rows with the same effect.
const BUFFER_ROWS: usize = 1 << 20;
/// The compressed size above which a commit makes a table large.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// The compressed size of a commit's tables above which the largest ones become large.
const RECORDS_BYTES_MAX: usize = 3 << 20;
/// The number of a table's parts above which the smaller half is merged.
const PARTS_MAX: usize = 32;
/// Maximum size of a table's bitmaps of deleted rows, which the meta group stores.
const BITMAP_BYTES_MAX: usize = 1 << 20;
/// The scratch table with the parts that are being read.
const SOURCE: &str = "galoo parts";

/// Converts the failure of a step of a part. No step commits anything, so the statement has definitely failed.
pub(super) fn part_error(error: impl Into<NodeError>) -> SqlError {
    match error.into() {
        error @ NodeError::OutcomeUnknown { .. } => SqlError::new(sqlstate::CANNOT_CONNECT_NOW, error.to_string()),
        NodeError::InvalidRequest(message) => SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message),
        NodeError::InvalidState(message) => SqlError::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, message),
        error => sql_error(&error),
    }
}

/// A part that is open for rows.
pub(super) struct PartWriter {
    lease: PartLease,
    has_players: bool,
    rows: u32,
}

impl PartWriter {
    async fn write(&mut self, definition: &Definition, batch: RecordBatch) -> Result<(), SqlError> {
        let first = self.rows;
        let end = u32::try_from(batch.num_rows()).ok().and_then(|rows| first.checked_add(rows));
        self.rows = end.ok_or_else(|| {
            SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, format!("a statement may write at most {} rows", u32::MAX))
        })?;
        let mut charge = Charge::default();
        charge.grow(batch.columns().iter().map(bytes_of).sum())?;

        let id = self.lease.id();
        let player_column = definition.constraints.player_column;
        let blocks = blocking(move || encode_blocks(id, first, &batch, player_column)).await;
        let blocks = blocks.map_err(part_error)?.map_err(part_error)?;
        self.lease.store(blocks).boxed().await.map_err(part_error)
    }

    /// Adds the rows that `table` has in memory, and completes the part.
    async fn finish(mut self, table: &Table) -> Result<Part, SqlError> {
        self.write(&table.definition, table.rows()?).await?;
        self.lease.seal().boxed().await.map_err(part_error)?;
        let Self { lease, has_players, rows } = self;
        let stored = TablePart { id: lease.id(), rows, has_players, ..TablePart::default() };
        Ok(Part { stored, lease: Some(Arc::new(lease)) })
    }
}

/// Returns the parts to replace by one: those that are mostly deleted, those with the largest bitmaps while these take
/// too much space, and the smaller half if there are too many.
fn parts_to_rewrite(parts: &[Part]) -> Vec<Part> {
    let is_sparse = |part: &Part| part.stored.deleted_rows > part.stored.rows / 2;
    let (mut chosen, mut others): (Vec<Part>, Vec<Part>) = parts.iter().cloned().partition(is_sparse);

    others.sort_by_key(|part| part.stored.deleted.len());
    while others.iter().map(|part| part.stored.deleted.len()).sum::<usize>() > BITMAP_BYTES_MAX {
        chosen.extend(others.pop());
    }

    if others.len() + usize::from(!chosen.is_empty()) > PARTS_MAX {
        others.sort_by_key(|part| part.stored.rows - part.stored.deleted_rows);
        chosen.extend(others.into_iter().take(PARTS_MAX / 2));
    }
    chosen
}

impl<'a> Writer<'a> {
    /// Returns the node, or fails if the backend cannot store large tables.
    fn large_table_node(&self) -> Result<&'a Arc<Node>, SqlError> {
        self.backend()?;
        self.shared.backend.node().ok_or_else(|| unsupported("a large table in this database"))
    }

    /// Whether a table may become large. Keys are enforced in memory, and a temporary table is no reason to let a
    /// client that can only read fill the disks.
    fn may_be_large(&self, definition: &Definition) -> bool {
        definition.constraints.keys.is_empty()
            && self.large_table_node().is_ok()
            && self.identity.access.permits(Permission::Game(&self.identity.database, Action::Analyze))
    }

    pub(super) async fn open_part(self, has_players: bool) -> Result<PartWriter, SqlError> {
        let node = self.large_table_node()?;
        let game = &self.identity.database;
        self.identity.access.require(Permission::Game(game, Action::Analyze)).await?;
        let id = rand::random::<u64>();
        let lease = node.writes().open_table_part(game, id, has_players).boxed().await.map_err(part_error)?;
        Ok(PartWriter { lease, has_players, rows: 0 })
    }

    /// Returns the transaction's changes of lookup tables. Moves the rows that are too many for the meta group to the
    /// shards, and confirms that the shards have the new parts.
    pub(super) async fn prepare_changes(self) -> Result<Vec<LookupChange>, SqlError> {
        let changes = self.state(|state| state.lookup_changes())?;
        let mut sizes: Vec<(usize, String)> = Vec::new();
        for change in &changes {
            sizes.extend(change.table.as_ref().map(|table| (table.rows.len(), change.name.clone())));
        }
        sizes.sort_unstable();

        let mut total = 0;
        let mut has_moved_rows = false;
        for (bytes, name) in sizes {
            let Some(table) = self.state(|state| state.tables.lookups.get(&name)?.table.clone()) else { continue };
            total += bytes;
            let is_too_large = bytes > RECORD_BYTES_MAX || total > RECORDS_BYTES_MAX;
            if is_too_large && !table.is_large() && self.may_be_large(&table.definition) {
                let mut large = table.emptied();
                large.add_part(self.open_part(false).await?.finish(&table).await?);
                self.state(|state| {
                    if let Some(opened) = state.tables.lookups.get_mut(&name) {
                        opened.table = Some(Arc::new(large));
                    }
                });
                has_moved_rows = true;
            }
            // The transaction may have been open for long, and a shard may have given up on a part meanwhile.
            for part in table.parts() {
                if let Some(lease) = &part.lease {
                    lease.seal().boxed().await.map_err(part_error)?;
                }
            }
        }
        if has_moved_rows { self.state(|state| state.lookup_changes()) } else { Ok(changes) }
    }
}

impl Run<'_> {
    /// Returns the name of a new table's player column: from the statement, or else from the setting, or else the
    /// default. An empty name means none.
    pub(super) async fn player_column(&self, create: &Create, is_temp: bool) -> Result<Option<String>, SqlError> {
        if let Some(column) = create.player_column.clone().or_else(|| self.writer.settings().get(PLAYER_COLUMN)) {
            if !column.is_empty() {
                self.writer.large_table_node()?;
            }
            return Ok(Some(column).filter(|column| !column.is_empty()));
        }
        if is_temp || self.writer.large_table_node().is_err() {
            return Ok(None);
        }

        // This only plans the query, because the snapshot from which it runs must follow the opening of the part.
        let (definition, _) = self.definition_of(&create.contents, false).await?;
        let field = definition.schema.field_with_name(DEFAULT_PLAYER_COLUMN).ok();
        let is_text = field.map(type_of).transpose()? == Some(Type::Text);
        Ok((is_text && definition.constraints.keys.is_empty()).then(|| DEFAULT_PLAYER_COLUMN.to_owned()))
    }

    /// Opens the part of a table with a player column. It must precede the statement's query, so that the shards drop
    /// the rows of the players who are erased after the query has read them.
    pub(super) async fn begin_load(&self, loader: &mut Loader) -> Result<(), SqlError> {
        if matches!(&loader.sink, Sink::Table(handle, _) if handle.definition.constraints.player_column.is_some()) {
            loader.part = Some(self.writer.open_part(true).boxed().await?);
        }
        Ok(())
    }

    /// Whether the collected rows fill the buffer, together with `other_bytes`, and may go to the shards.
    fn is_full(&self, loader: &Loader, other_bytes: usize) -> bool {
        let Sink::Table(handle, builders) = &loader.sink else { return false };
        let bytes = other_bytes + builders.iter().map(ColumnBuilder::bytes).sum::<usize>();
        (bytes >= BUFFER_BYTES || loader.buffered_rows >= BUFFER_ROWS)
            && (loader.part.is_some() || self.writer.may_be_large(&handle.definition))
    }

    /// Stores the collected rows in the shards if they fill the buffer.
    pub(super) async fn flush_if_full(&self, loader: &mut Loader) -> Result<(), SqlError> {
        if self.is_full(loader, 0) { self.flush(loader).boxed().await } else { Ok(()) }
    }

    async fn flush(&self, loader: &mut Loader) -> Result<(), SqlError> {
        let Sink::Table(handle, builders) = &mut loader.sink else { return Ok(()) };
        let batch = self.take_batch(handle, builders, std::mem::take(&mut loader.buffered_rows)).await?;
        let part = match loader.part.take() {
            Some(part) => part,
            None => self.writer.open_part(handle.definition.constraints.player_column.is_some()).await?,
        };
        loader.part.insert(part).write(&handle.definition, batch).await
    }

    /// Whether a statement's rows become a part, instead of joining the table's rows in memory.
    pub(super) fn needs_part(&self, loader: &Loader) -> Result<bool, SqlError> {
        let Sink::Table(handle, _) = &loader.sink else { return Ok(false) };
        let table = self.read(handle)?;
        Ok(loader.part.is_some() || table.is_large() || self.is_full(loader, table.bytes()))
    }

    /// Adds a statement's rows to their table as a part, and returns their number.
    pub(super) async fn finish_part(&self, loader: Loader, conflict: Option<&Conflict>) -> Result<usize, SqlError> {
        let rows = loader.rows;
        let Sink::Table(handle, _) = &loader.sink else { return Ok(rows) };
        let handle = handle.clone();
        if let Some(conflict) = conflict {
            // The table has no keys, so the clause is either invalid or has no effect.
            handle.arbiters(conflict)?;
        }
        self.add_part(&handle, loader).await?;
        self.compact_parts(&handle).await?;
        self.count_rows(&handle, rows);
        Ok(rows)
    }

    /// Completes a loader's part, if it has any rows, and adds it to the table.
    pub(super) async fn add_part(&self, handle: &Handle, mut loader: Loader) -> Result<(), SqlError> {
        if loader.rows == 0 {
            return Ok(());
        }
        self.flush(&mut loader).boxed().await?;
        let Some(open) = loader.part else { return Ok(()) };
        let table = self.read(handle)?;
        let part = open.finish(&table).boxed().await?;
        drop(table);
        self.edit(handle, |table| {
            table.add_part(part);
            Ok(())
        })
    }

    async fn plan_parts(&self, handle: &Handle, parts: Vec<Part>) -> Result<Planned, SqlError> {
        let scratch = Entries::from([(SOURCE.to_owned(), Entry::Large(handle.definition.schema.clone(), parts))]);
        Ok(self.plan(trees::select_all(trees::table(&[SOURCE], None)), scratch, true).await?.0)
    }

    /// Keeps a table's record small and its scans fast, by rewriting parts if necessary.
    pub(super) async fn compact_parts(&self, handle: &Handle) -> Result<(), SqlError> {
        let chosen = parts_to_rewrite(self.read(handle)?.parts());
        if chosen.is_empty() {
            return Ok(());
        }
        let ids: Vec<u64> = chosen.iter().map(|part| part.stored.id).collect();
        let mut loader = Loader::of_table(handle.clone(), &[])?;
        self.begin_load(&mut loader).await?;
        let planned = self.plan_parts(handle, chosen).await?;
        self.load(&mut loader, planned).boxed().await?;
        self.add_part(handle, loader).await?;
        self.edit(handle, |table| {
            table.parts_mut().retain(|part| !ids.contains(&part.stored.id));
            Ok(())
        })
    }

    /// Makes a large table small again, so that it can get a key. Fails with 54000 if its rows do not fit in memory.
    pub(super) async fn move_to_memory(&self, handle: &Handle) -> Result<(), SqlError> {
        if handle.definition.constraints.player_column.is_some() {
            return Err(keyed_player_table());
        }
        let parts = self.read(handle)?.parts().to_vec();
        if parts.is_empty() {
            return Ok(());
        }
        let mut small = self.read(handle)?.emptied();
        let mut builders = Vec::new();
        for column in 0..handle.definition.schema.fields().len() {
            builders.push(ColumnBuilder::new(handle, column)?);
        }
        let planned = self.plan_parts(handle, parts).await?;
        let kinds = kinds_of(planned.plan.schema().as_arrow())?;
        let mut stream = self.stream(planned).await?;
        while let Some(batch) = stream.try_next().await? {
            for (at, builder) in builders.iter_mut().enumerate() {
                builder.extend(batch.column(at), kinds[at], &self.zone)?;
            }
            small.append(self.take_batch(handle, &mut builders, batch.num_rows()).await?)?;
        }
        self.edit(handle, |table| {
            *table = small;
            Ok(())
        })
    }
}

fn keyed_player_table() -> SqlError {
    unsupported("a primary key or unique constraint on a table with a player column").with_hint(
        "create the table WITH (player_column = ''), or after SET galoo.player_column = ''; an erasure then leaves its rows",
    )
}

impl Definition {
    /// Declares the player column of the table `table`, if `column` names one.
    pub(super) fn with_player_column(mut self, table: &str, column: Option<String>) -> Result<Self, SqlError> {
        let Some(column) = column else { return Ok(self) };
        let position = self.positions(table, std::slice::from_ref(&column))?[0];
        let kind = type_of(self.schema.field(position))?;
        if kind != Type::Text {
            let message = format!("player column \"{column}\" is of type {kind}, but must be of type text");
            return Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message));
        }
        if !self.constraints.keys.is_empty() {
            return Err(keyed_player_table());
        }
        self.constraints.player_column = Some(position);
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the indexes of the parts to rewrite, given the rows, the deleted rows and the bitmap size of each.
    fn rewritten(parts: &[(u32, u32, usize)]) -> Vec<u64> {
        let part = |(id, &(rows, deleted_rows, bytes)): (u64, &(u32, u32, usize))| Part {
            stored: TablePart { id, rows, deleted_rows, deleted: vec![0; bytes], ..TablePart::default() },
            lease: None,
        };
        let parts: Vec<Part> = (0..).zip(parts).map(part).collect();
        parts_to_rewrite(&parts).iter().map(|part| part.stored.id).collect()
    }

    #[test]
    fn sparse_parts_large_bitmaps_and_small_parts_are_rewritten() {
        assert_eq!(rewritten(&[(10, 5, 8), (10, 6, 8), (1, 0, 0)]), [1]);
        assert_eq!(rewritten(&[(100, 1, BITMAP_BYTES_MAX - 1), (100, 1, 2)]), [0]);
        let many: Vec<_> = (1..=PARTS_MAX as u32 + 1).map(|rows| (rows, 0, 0)).collect();
        assert!(rewritten(&many[..PARTS_MAX]).is_empty());
        assert_eq!(rewritten(&many), Vec::from_iter(0..PARTS_MAX as u64 / 2));
    }
}
