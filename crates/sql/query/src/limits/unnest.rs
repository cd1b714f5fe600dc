//! A guard for `unnest`, which copies the other columns of a row once for each element.
//!
//! DataFusion limits the rows of an output batch, but it expands one input row at once, however long its arrays are.
//! With nested arrays it expands a whole input batch at once.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arrow::{
    array::{Array, RecordBatch, new_null_array},
    datatypes::DataType,
};
use datafusion::{
    error::Result,
    physical_plan::{
        ExecutionPlan,
        unnest::{ListUnnest, UnnestExec},
    },
};

use super::{
    BATCH_BYTES_MAX, Budget, LARGE_ROW_BYTES,
    operator::{Guard, Guards},
    size,
};

/// Adds the guard of `plan` if it is an `unnest` that copies anything.
pub(super) fn add_guards(plan: &Arc<dyn ExecutionPlan>, budget: &Budget, guards: &mut Guards) {
    let Some(unnest) = plan.downcast_ref::<UnnestExec>() else { return };
    let (lists, schema) = (unnest.list_column_indices().to_vec(), unnest.input().schema());
    let is_other = |index: &usize| lists.iter().all(|list| list.index_in_input_schema != *index);
    let others: Vec<usize> = (0..schema.fields().len()).filter(is_other).collect();
    if lists.is_empty() || (lists.len() == 1 && others.is_empty()) {
        return;
    }
    let padding = |list: &ListUnnest| null_bytes(schema.field(list.index_in_input_schema).data_type(), list.depth);
    let padding_bytes = if lists.len() > 1 { lists.iter().map(padding).sum() } else { 0 };
    guards.on_input(0, UnnestGuard { lists, others, padding_bytes, budget: budget.clone() });
}

/// Returns the size of a null element that is `depth` levels deep in an array type.
fn null_bytes(data_type: &DataType, depth: usize) -> usize {
    match data_type {
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::ListView(field)
        | DataType::LargeListView(field)
        | DataType::FixedSizeList(field, _)
            if depth > 0 =>
        {
            null_bytes(field.data_type(), depth - 1)
        }
        element => size::of_rows(new_null_array(element, 1).as_ref(), 0..1),
    }
}

/// Returns an upper bound of the number of elements in the first `depth` levels of a range of arrays.
fn elements(array: &dyn Array, rows: Range<usize>, depth: usize) -> usize {
    if depth == 0 {
        return 0;
    }
    match size::list_values(array, &rows) {
        Some((values, span)) => span.len().saturating_add(elements(values, span, depth - 1)),
        None => size::of_rows(array, rows) / size::OVERHEAD_BYTES,
    }
}

#[derive(Debug)]
struct UnnestGuard {
    lists: Vec<ListUnnest>,
    /// The columns that are not unnested.
    others: Vec<usize>,
    /// The size of the nulls in one output row, which fill up the shorter arrays.
    padding_bytes: usize,
    budget: Budget,
}

impl UnnestGuard {
    /// Returns an upper bound of the output rows that a range of rows adds, for the arrays that are unnested more than
    /// `depth` levels deep. Arrays of the same depth are zipped, and those of different depths can multiply.
    fn added_rows(&self, batch: &RecordBatch, rows: &Range<usize>, depth: usize) -> usize {
        let mut by_depth = BTreeMap::<usize, usize>::new();
        for list in self.lists.iter().filter(|list| list.depth > depth) {
            let count = elements(batch.column(list.index_in_input_schema).as_ref(), rows.clone(), list.depth);
            let total = by_depth.entry(list.depth).or_default();
            *total = if list.depth == 1 { count.max(*total) } else { count.saturating_add(*total) };
        }
        by_depth.into_values().map(|count| count.max(1)).fold(1, usize::saturating_mul) - 1
    }
}

impl Guard for UnnestGuard {
    fn pass(&self, _: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        let (others, all) = (size::select(&batch, &self.others), 0..batch.num_rows());
        let largest = size::largest_row(&others).saturating_add(self.padding_bytes);
        let deepest = self.lists.iter().map(|list| list.depth).max().unwrap_or(1);
        let estimate = self.added_rows(&batch, &all, 0).saturating_mul(largest);
        if deepest == 1 && largest <= LARGE_ROW_BYTES && estimate <= BATCH_BYTES_MAX {
            return Ok(vec![batch]);
        }
        let (mut copied_bytes, mut large_bytes) = (Vec::with_capacity(all.len()), 0_usize);
        for row in all.map(|row| row..row + 1) {
            let each = size::of_columns(&others, row.clone()).saturating_add(self.padding_bytes);
            let mut bytes = self.added_rows(&batch, &row, 0).saturating_mul(each);
            if each > LARGE_ROW_BYTES {
                large_bytes = large_bytes.saturating_add(bytes);
            }
            // An array is copied like any other column until the deeper ones have been unnested to its depth.
            for list in self.lists.iter().filter(|list| list.depth < deepest) {
                let array = size::of_rows(batch.column(list.index_in_input_schema).as_ref(), row.clone());
                bytes = bytes.saturating_add(array.saturating_mul(self.added_rows(&batch, &row, list.depth)));
            }
            copied_bytes.push(bytes);
        }
        self.budget.copy(large_bytes, "unnest")?;
        let total = |rows: Range<usize>| copied_bytes[rows].iter().copied().fold(0, usize::saturating_add);
        size::split(batch, &total, BATCH_BYTES_MAX, "the copies of one row in unnest")
    }
}
