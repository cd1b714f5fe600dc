//! The rows of a lookup table or temporary table in memory, with its constraints enforced. A
//! [large table](super::large) has parts instead, and no keys.
//!
//! A method that fails may leave the table half changed. The error fails the transaction, which restores a copy.
//!
//! A stored [`LookupTable`] has its constraints as JSON in `definition`, and its schema and rows as one Arrow IPC
//! stream with Zstandard compression in `rows`. The meta command's version covers both.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use datafusion::arrow::{
    array::{Array, ArrayRef, BooleanArray, RecordBatch},
    compute::{concat_batches, filter_record_batch},
    datatypes::SchemaRef,
    ipc::{
        CompressionType,
        reader::StreamReader,
        writer::{IpcWriteOptions, StreamWriter},
    },
    row::{RowConverter, SortField},
    util::display::array_value_to_string,
};
use galoo_node::PartLease;
use galoo_pgtypes::sqlstate;
use galoo_proto::{large_table::TablePart, meta::LookupTable};

use super::{
    definition::{Definition, Key},
    memory::Charge,
};
use crate::SqlError;

/// Maximum size of a table's rows in memory.
pub(super) const TABLE_BYTES_MAX: usize = 64 << 20;
/// The memory that an index entry takes besides its key.
const ENTRY_BYTES: usize = 48;
/// Batches are merged up to this number of rows, so that single-row inserts do not slow down scans.
const BATCH_ROWS: usize = 8_192;

/// The action on a temporary table at the end of each transaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnCommit {
    #[default]
    PreserveRows,
    DeleteRows,
    Drop,
}

/// The comparable form of a row's key columns.
type KeyBytes = Box<[u8]>;

/// The result of checking a new row against a table's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Collision {
    None,
    /// The table's row at this position has the same key.
    Stored(usize),
    /// An earlier new row has the same key.
    New,
}

/// A part of a large table.
#[derive(Debug, Clone)]
pub(super) struct Part {
    pub(super) stored: TablePart,
    /// Keeps the part in the shards. `None` if a committed table lists it.
    pub(super) lease: Option<Arc<PartLease>>,
}

#[derive(Debug, Clone)]
pub(super) struct Table {
    pub(super) definition: Arc<Definition>,
    pub(super) on_commit: OnCommit,
    batches: Vec<RecordBatch>,
    parts: Vec<Part>,
    bytes: usize,
    /// For each key, the position of the row that has a value.
    indexes: Vec<HashMap<KeyBytes, usize>>,
    charge: Charge,
}

/// Returns the error (54000) for a table above [`TABLE_BYTES_MAX`].
pub(super) fn too_large() -> SqlError {
    SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, format!("a table may hold at most {TABLE_BYTES_MAX} bytes"))
        .with_hint("a larger table needs the analyst role, and cannot have a primary key or unique constraint")
}

/// Returns the bytes that an array's values take.
pub(super) fn bytes_of(array: &ArrayRef) -> usize {
    array.to_data().get_slice_memory_size().unwrap_or_else(|_| array.get_array_memory_size())
}

/// Builds a batch of a table, or fails with 23502 if a `NOT NULL` column has a null.
pub(super) fn batch_of(table: &str, schema: &SchemaRef, columns: Vec<ArrayRef>) -> Result<RecordBatch, SqlError> {
    let mut pairs = schema.fields().iter().zip(&columns);
    if let Some((field, _)) = pairs.find(|(field, column)| !field.is_nullable() && column.null_count() > 0) {
        let column = field.name();
        let message = format!("null value in column \"{column}\" of relation \"{table}\" violates not-null constraint");
        return Err(SqlError::new(sqlstate::NOT_NULL_VIOLATION, message));
    }
    Ok(RecordBatch::try_new(schema.clone(), columns)?)
}

/// Returns the key of each row. A key with a null is `None`, because it equals no other key.
fn keys_of(batch: &RecordBatch, key: &Key) -> Result<Vec<Option<KeyBytes>>, SqlError> {
    let columns: Vec<ArrayRef> = key.columns.iter().map(|at| batch.column(*at).clone()).collect();
    let converter =
        RowConverter::new(columns.iter().map(|column| SortField::new(column.data_type().clone())).collect())?;
    let rows = converter.convert_columns(&columns)?;
    let key_at =
        |row: usize| columns.iter().all(|column| column.is_valid(row)).then(|| KeyBytes::from(rows.row(row).data()));
    Ok((0..batch.num_rows()).map(key_at).collect())
}

fn duplicate(batch: &RecordBatch, row: usize, key: &Key) -> SqlError {
    let names: Vec<_> = key.columns.iter().map(|at| batch.schema_ref().field(*at).name().as_str()).collect();
    let values = key.columns.iter().map(|at| array_value_to_string(batch.column(*at), row).unwrap_or_default());
    let values: String = values.collect::<Vec<_>>().join(", ").chars().take(200).collect();
    SqlError::new(
        sqlstate::UNIQUE_VIOLATION,
        format!("duplicate key value violates unique constraint \"{}\"", key.name),
    )
    .with_hint(format!("key ({})=({values}) already exists", names.join(", ")))
}

impl Table {
    /// Creates an empty table.
    pub(super) fn new(definition: Arc<Definition>, on_commit: OnCommit) -> Self {
        let indexes = vec![HashMap::new(); definition.constraints.keys.len()];
        Self {
            definition,
            on_commit,
            batches: Vec::new(),
            parts: Vec::new(),
            bytes: 0,
            indexes,
            charge: Charge::default(),
        }
    }

    /// Returns this table without rows.
    pub(super) fn emptied(&self) -> Self {
        Self::new(self.definition.clone(), self.on_commit)
    }

    pub(super) fn batches(&self) -> &[RecordBatch] {
        &self.batches
    }

    /// Returns the size of the rows in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the table's rows belong in the shards.
    pub(super) fn is_large(&self) -> bool {
        !self.parts.is_empty() || self.definition.constraints.player_column.is_some()
    }

    pub(super) fn parts(&self) -> &[Part] {
        &self.parts
    }

    pub(super) fn parts_mut(&mut self) -> &mut Vec<Part> {
        &mut self.parts
    }

    /// Adds a part, which must include the rows that the table has in memory.
    pub(super) fn add_part(&mut self, part: Part) {
        let mut parts = std::mem::take(&mut self.parts);
        parts.push(part);
        *self = self.emptied();
        self.parts = parts;
    }

    /// Returns all rows in memory as one batch.
    pub(super) fn rows(&self) -> Result<RecordBatch, SqlError> {
        Ok(concat_batches(&self.definition.schema, &self.batches)?)
    }

    /// Adds rows, or fails with 23505 if one repeats a key.
    pub(super) fn append(&mut self, batch: RecordBatch) -> Result<(), SqlError> {
        assert!(!self.is_large() || batch.num_rows() == 0, "a large table has no rows in memory");
        let mut bytes: usize = batch.columns().iter().map(bytes_of).sum();
        self.bytes += bytes;
        if self.bytes > TABLE_BYTES_MAX {
            return Err(too_large());
        }
        let first: usize = self.batches.iter().map(RecordBatch::num_rows).sum();
        for (key, index) in self.definition.constraints.keys.iter().zip(&mut self.indexes) {
            let values = keys_of(&batch, key)?;
            bytes += values.iter().flatten().map(|value| value.len() + ENTRY_BYTES).sum::<usize>();
            self.charge.grow(std::mem::take(&mut bytes))?;
            for (row, value) in values.into_iter().enumerate() {
                if value.is_some_and(|value| index.insert(value, first + row).is_some()) {
                    return Err(duplicate(&batch, row, key));
                }
            }
        }
        self.charge.grow(bytes)?;
        let mut batch = batch;
        while let Some(last) = self.batches.pop_if(|last| last.num_rows() <= batch.num_rows().min(BATCH_ROWS)) {
            batch = concat_batches(&self.definition.schema, [&last, &batch])?;
        }
        let starts = (0..batch.num_rows()).step_by(2 * BATCH_ROWS);
        self.batches.extend(starts.map(|start| batch.slice(start, (batch.num_rows() - start).min(2 * BATCH_ROWS))));
        Ok(())
    }

    /// Removes the rows at some positions. Later rows move up.
    pub(super) fn remove(&mut self, positions: &[u64]) -> Result<(), SqlError> {
        let rows = self.rows()?;
        let mut retained = vec![true; rows.num_rows()];
        positions.iter().for_each(|at| retained[*at as usize] = false);
        *self = self.emptied();
        self.append(filter_record_batch(&rows, &BooleanArray::from(retained))?)
    }

    /// Adds a unique constraint, which the existing rows must satisfy.
    pub(super) fn add_key(&mut self, key: Key) -> Result<(), SqlError> {
        let rows = self.rows()?;
        let mut definition = Definition::clone(&self.definition);
        definition.add_key(key)?;
        *self = Self::new(Arc::new(definition), self.on_commit);
        self.append(rows)
    }

    /// Checks new rows, in order, against the keys with the given numbers.
    pub(super) fn collisions(&self, batch: &RecordBatch, keys: &[usize]) -> Result<Vec<Collision>, SqlError> {
        let values = keys.iter().map(|key| keys_of(batch, &self.definition.constraints.keys[*key]));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let mut seen = HashSet::new();
        let check = |row: usize| {
            let own = keys.iter().zip(&values).filter_map(|(key, values)| Some((*key, values[row].as_ref()?)));
            let own: Vec<(usize, &KeyBytes)> = own.collect();
            if let Some(at) = own.iter().find_map(|(key, value)| self.indexes[*key].get(*value)) {
                Collision::Stored(*at)
            } else if own.iter().any(|entry| seen.contains(entry)) {
                Collision::New
            } else {
                seen.extend(own);
                Collision::None
            }
        };
        Ok((0..batch.num_rows()).map(check).collect())
    }

    /// Encodes the table for the meta group, under a new revision.
    pub(super) fn encode(&self, name: &str) -> Result<LookupTable, SqlError> {
        let options = IpcWriteOptions::default().try_with_compression(Some(CompressionType::ZSTD))?;
        let mut writer = StreamWriter::try_new_with_options(Vec::new(), &self.definition.schema, options)?;
        for batch in &self.batches {
            writer.write(batch)?;
        }
        writer.finish()?;
        let definition = serde_json::to_string(&self.definition.constraints).map_err(|error| corrupt(name, &error))?;
        // Revision 0 stands for a table that does not exist.
        let revision = rand::random::<u64>().max(1);
        let parts = self.parts.iter().map(|part| part.stored.clone()).collect();
        Ok(LookupTable {
            name: name.to_owned(),
            revision,
            definition,
            rows: writer.into_inner()?,
            parts,
            changed_ms: 0,
        })
    }

    pub(super) fn decode(stored: &LookupTable) -> Result<Self, SqlError> {
        let reader = StreamReader::try_new(stored.rows.as_slice(), None)?;
        let constraints = serde_json::from_str(&stored.definition).map_err(|error| corrupt(&stored.name, &error))?;
        let mut table = Self::new(Arc::new(Definition { schema: reader.schema(), constraints }), OnCommit::default());
        for batch in reader {
            table.append(batch?)?;
        }
        table.parts = stored.parts.iter().map(|part| Part { stored: part.clone(), lease: None }).collect();
        Ok(table)
    }
}

fn corrupt(name: &str, error: &serde_json::Error) -> SqlError {
    SqlError::new(sqlstate::DATA_CORRUPTED, format!("the definition of table \"{name}\" is corrupt: {error}"))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::{
        array::Int64Array,
        datatypes::{DataType, Field},
    };

    use super::{super::definition::Rule, *};

    #[test]
    fn unique_keys_are_enforced_after_removal_and_encoding() {
        let definition = Definition::new(vec![Field::new("k", DataType::Int64, true)], vec![Rule::default()]).unwrap();
        let schema = definition.schema.clone();
        let rows = |keys: &[Option<i64>]| {
            batch_of("t", &schema, vec![Arc::new(Int64Array::from(keys.to_vec())) as ArrayRef]).unwrap()
        };
        let mut table = Table::new(Arc::new(definition), OnCommit::default());
        table.add_key(Key { name: "t_k_key".to_owned(), columns: vec![0], kind: None }).unwrap();
        for key in [Some(1), None, None, Some(2)] {
            table.append(rows(&[key])).unwrap();
        }
        table.remove(&[0]).unwrap();
        let mut table = Table::decode(&table.encode("t").unwrap()).unwrap();
        let found = table.collisions(&rows(&[Some(1), Some(1), Some(2), None]), &[0]).unwrap();
        assert_eq!(found, [Collision::None, Collision::New, Collision::Stored(2), Collision::None]);
        assert_eq!(table.append(rows(&[Some(2)])).unwrap_err().code, "23505");
    }
}
