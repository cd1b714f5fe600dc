//! Runs `UPDATE`, `DELETE` and `ON CONFLICT`.
//!
//! Each becomes a query over a copy of the table with a row number column. The query returns the number of each
//! affected row and its new values. A large table's affected rows are marked as deleted in its record, and their new
//! versions become a part.

use std::{collections::HashSet, sync::Arc};

use datafusion::arrow::{
    array::{AsArray, BooleanArray, RecordBatch, UInt64Array},
    compute::{cast as cast_array, filter_record_batch, take_record_batch},
    datatypes::{DataType, Field, Int64Type, Schema, SchemaRef, UInt64Type},
};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Join, JoinConstraint, JoinOperator, Query};
use futures::{FutureExt, TryStreamExt};
use galoo_pgtypes::sqlstate;
use galoo_storage::large_table::{RowSet, split_row_id};

use super::{
    convert::{self, datum},
    insert::{ColumnBuilder, Loader, kinds_of},
    large::part_error,
    run::{Handle, Run},
    table::{Collision, batch_of},
    visible::{Entries, Entry},
};
use crate::{
    SqlError,
    parse::write::{Cell, Change, Conflict},
    trees,
};

/// The scratch table with the target's rows.
const TARGET: &str = "galoo target";
/// The scratch table with the rejected rows of an `INSERT`, each numbered like the row that it conflicts with.
const EXCLUDED: &str = "galoo excluded";
/// The row number column of the scratch tables.
const ROW: &str = "galoo row";

/// Returns a table's columns followed by [`ROW`].
fn with_row_column(schema: &Schema) -> SchemaRef {
    let mut fields = schema.fields().to_vec();
    fields.push(Arc::new(Field::new(ROW, DataType::Int64, true)));
    Arc::new(Schema::new(fields))
}

/// Returns a scratch table: `rows` with their `numbers`.
fn numbered(name: &str, rows: &RecordBatch, numbers: &[u64]) -> Result<(String, Entry), SqlError> {
    let mut columns = rows.columns().to_vec();
    columns.push(cast_array(&UInt64Array::from(numbers.to_vec()), &DataType::Int64)?);
    let batch = RecordBatch::try_new(with_row_column(rows.schema_ref()), columns)?;
    Ok((name.to_owned(), Entry::Memory(batch.schema(), vec![batch])))
}

fn taken(rows: &RecordBatch, numbers: &[u64]) -> Result<RecordBatch, SqlError> {
    Ok(take_record_batch(rows, &UInt64Array::from(numbers.to_vec()))?)
}

impl Handle {
    /// Returns the positions of the columns that a change assigns.
    fn assigned(&self, change: &Change) -> Result<Vec<usize>, SqlError> {
        let names: Vec<String> = change.assignments.iter().map(|(name, _)| name.clone()).collect();
        self.definition.positions(&self.name, &names)
    }

    /// Returns the query for the row numbers, the assigned values, and the current values of the columns `copied`.
    fn query(&self, change: &Change, has_excluded: bool, copied: &[String]) -> Result<Query, SqlError> {
        let own = |column: &str| trees::qualified(&change.alias, column);
        let mut items = vec![own(ROW)];
        for (column, (_, value)) in self.assigned(change)?.into_iter().zip(&change.assignments) {
            let value = match value {
                Some(value) => value.clone(),
                None => Cell::of_default(self.definition.constraints.rules[column].default.as_deref())?.to_expr(),
            };
            items.push(trees::assigned(value, Some(convert::type_of(self.definition.schema.field(column))?)));
        }
        items.extend(copied.iter().map(|name| own(name)));

        let mut from = trees::only(trees::table(&[TARGET], Some(&change.alias)));
        if has_excluded {
            let is_same_row = trees::binary(own(ROW), BinaryOperator::Eq, trees::qualified("excluded", ROW));
            let join_operator = JoinOperator::Join(JoinConstraint::On(is_same_row));
            let relation = trees::table(&[EXCLUDED], Some("excluded"));
            from[0].joins.push(Join { relation, global: false, join_operator });
        }
        from.extend(change.from.iter().cloned());
        Ok(trees::select(trees::numbered(items), from, change.filter.as_deref().cloned()))
    }

    /// Returns the query of a change, with empty scratch tables.
    pub(super) fn described(&self, change: &Change, has_excluded: bool) -> Result<(Query, Entries), SqlError> {
        let empty = RecordBatch::new_empty(self.definition.schema.clone());
        let scratch = Entries::from([numbered(TARGET, &empty, &[])?, numbered(EXCLUDED, &empty, &[])?]);
        Ok((self.query(change, has_excluded, &[])?, scratch))
    }

    /// Returns the numbers of the keys that an `ON CONFLICT` clause refers to.
    pub(super) fn arbiters(&self, conflict: &Conflict) -> Result<Vec<usize>, SqlError> {
        let keys = &self.definition.constraints.keys;
        if let Some(name) = &conflict.constraint {
            let found = keys.iter().position(|key| key.name == *name).map(|at| vec![at]);
            let message = format!("constraint \"{name}\" for table \"{}\" does not exist", self.name);
            return found.ok_or_else(|| SqlError::new(sqlstate::UNDEFINED_OBJECT, message));
        }
        if conflict.columns.is_empty() {
            return Ok((0..keys.len()).collect());
        }
        let columns = self.definition.positions(&self.name, &conflict.columns)?;
        let is_same = |own: &[usize]| own.len() == columns.len() && own.iter().all(|at| columns.contains(at));
        let found = keys.iter().position(|key| is_same(&key.columns)).map(|at| vec![at]);
        let message = "there is no unique or exclusion constraint matching the ON CONFLICT specification";
        found.ok_or_else(|| SqlError::new(sqlstate::INVALID_COLUMN_REFERENCE, message))
    }
}

impl Run<'_> {
    /// Runs `UPDATE`, or `DELETE` if the change assigns nothing. Returns the number of affected rows.
    pub(super) async fn modify(&self, handle: &Handle, change: &Change) -> Result<usize, SqlError> {
        let has_parts = !self.read(handle)?.parts().is_empty();
        let rows = match has_parts {
            true => self.change_parts(handle, change).boxed().await?,
            false => self.change_rows(handle, change, None).await?,
        };
        self.count_rows(handle, rows);
        Ok(rows)
    }

    /// Changes the rows of a large table.
    async fn change_parts(&self, handle: &Handle, change: &Change) -> Result<usize, SqlError> {
        let schema = &handle.definition.schema;
        let mut parts = self.read(handle)?.parts().to_vec();
        let mut deleted = Vec::new();
        for part in &parts {
            deleted.push(RowSet::decode(&part.stored.deleted).map_err(part_error)?);
        }

        // An update writes whole rows: the assigned columns, and then copies of the others.
        let mut names: Vec<String> = change.assignments.iter().map(|(name, _)| name.clone()).collect();
        let mut copied: Vec<String> = Vec::new();
        let mut loader: Option<Loader> = None;
        if !names.is_empty() {
            copied
                .extend(schema.fields().iter().map(|field| field.name().clone()).filter(|name| !names.contains(name)));
            names.extend(copied.iter().cloned());
            self.begin_load(loader.insert(Loader::of_table(handle.clone(), &names)?)).await?;
        }

        let scratch = Entries::from([(TARGET.to_owned(), Entry::Large(with_row_column(schema), parts.clone()))]);
        let planned = self.plan_change(handle.query(change, false, &copied)?, scratch).await?;
        let kinds = kinds_of(planned.plan.schema().as_arrow())?;
        let mut stream = self.stream(planned).await?;
        let mut affected = 0;
        while let Some(batch) = stream.try_next().await? {
            // As in PostgreSQL, a row that joins several others is changed once.
            let mut is_first = Vec::with_capacity(batch.num_rows());
            for id in cast_array(batch.column(0), &DataType::Int64)?.as_primitive::<Int64Type>().values() {
                let (part, number) = split_row_id(*id);
                is_first.push(deleted[part].insert(number));
            }
            let mut rows = filter_record_batch(&batch, &BooleanArray::from(is_first))?;
            affected += rows.num_rows();
            if let Some(loader) = &mut loader {
                rows.remove_column(0);
                self.push_batch(loader, &rows, &kinds[1..])?;
                self.flush_if_full(loader).await?;
            }
        }
        drop(stream);
        if affected == 0 {
            return Ok(0);
        }

        for (part, deleted) in parts.iter_mut().zip(deleted) {
            if deleted.count() > part.stored.deleted_rows {
                part.stored.deleted_rows = deleted.count();
                part.stored.deleted = deleted.encode();
            }
        }
        parts.retain(|part| part.stored.deleted_rows < part.stored.rows);
        self.edit(handle, |table| {
            *table.parts_mut() = parts;
            Ok(())
        })?;
        if let Some(loader) = loader {
            self.add_part(handle, loader).await?;
        }
        self.compact_parts(handle).await?;
        Ok(affected)
    }

    async fn change_rows(
        &self,
        handle: &Handle,
        change: &Change,
        excluded: Option<(String, Entry)>,
    ) -> Result<usize, SqlError> {
        let rows = self.read(handle)?.rows()?;
        let query = handle.query(change, excluded.is_some(), &[])?;
        let all: Vec<u64> = (0..rows.num_rows() as u64).collect();
        let scratch: Entries = excluded.into_iter().chain([numbered(TARGET, &rows, &all)?]).collect();
        let planned = self.plan_change(query, scratch).await?;
        let kinds = kinds_of(planned.plan.schema().as_arrow())?;
        let builders = handle.assigned(change)?.into_iter().map(|column| ColumnBuilder::new(handle, column));
        let mut builders = builders.collect::<Result<Vec<_>, _>>()?;
        let mut affected = Vec::new();
        let mut seen = HashSet::new();
        let mut stream = self.stream(planned).await?;
        while let Some(batch) = stream.try_next().await? {
            let numbers = cast_array(batch.column(0), &DataType::UInt64)?;
            for (row, number) in numbers.as_primitive::<UInt64Type>().values().iter().enumerate() {
                // As in PostgreSQL, a row that joins several others is changed once.
                if !seen.insert(*number) {
                    continue;
                }
                affected.push(*number);
                for (at, builder) in builders.iter_mut().enumerate() {
                    builder.push(datum(batch.column(at + 1).as_ref(), row, kinds[at + 1])?, &self.zone)?;
                }
            }
        }
        if affected.is_empty() {
            return Ok(0);
        }
        let mut updated = None;
        if !builders.is_empty() {
            let mut columns = taken(&rows, &affected)?.columns().to_vec();
            for mut builder in builders {
                let column = builder.column;
                columns[column] = builder.take()?;
            }
            updated = Some(batch_of(&handle.name, &handle.definition.schema, columns)?);
        }
        self.edit(handle, |table| {
            table.remove(&affected)?;
            updated.map_or(Ok(()), |batch| table.append(batch))
        })?;
        Ok(affected.len())
    }

    /// Adds the rows that conflict with no key, and applies the `ON CONFLICT` action to the others.
    pub(super) async fn upsert(
        &self,
        handle: &Handle,
        batch: &RecordBatch,
        conflict: &Conflict,
    ) -> Result<usize, SqlError> {
        let collisions = self.read(handle)?.collisions(batch, &handle.arbiters(conflict)?)?;
        let mut fresh = Vec::new();
        let mut rejected = Vec::new();
        let mut stored = Vec::new();
        let mut seen = HashSet::new();
        for (row, collision) in (0u64..).zip(collisions) {
            match collision {
                Collision::None => fresh.push(row),
                _ if conflict.update.is_none() => {}
                Collision::Stored(at) if seen.insert(at) => {
                    rejected.push(row);
                    stored.push(at as u64);
                }
                _ => {
                    return Err(SqlError::new(
                        sqlstate::CARDINALITY_VIOLATION,
                        "ON CONFLICT DO UPDATE command cannot affect row a second time",
                    ));
                }
            }
        }
        let mut count = fresh.len();
        if let Some(change) = &conflict.update {
            handle.assigned(change)?;
            if !rejected.is_empty() {
                let excluded = numbered(EXCLUDED, &taken(batch, &rejected)?, &stored)?;
                count += self.change_rows(handle, change, Some(excluded)).await?;
            }
        }
        if !fresh.is_empty() {
            self.edit(handle, |table| table.append(taken(batch, &fresh)?))?;
        }
        Ok(count)
    }
}
