//! Guards for joins, which copy a row once for each row of the other side that has the same key.
//!
//! A join reads all of its left (build) side before it reads the right (probe) side. The guard on the probe side can
//! therefore count a batch's matches before the join sees the batch. It does so only if one side has a large row. A
//! join without keys matches all pairs, and a join's filter is assumed to accept all pairs, which it copies anyway.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use arrow::array::{Array, ArrayRef, RecordBatch};
use datafusion::{
    common::{
        JoinSide, JoinType, NullEquality,
        hash_utils::{RandomState, create_hashes},
    },
    error::Result,
    execution::TaskContext,
    physical_expr::utils::collect_columns,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, PhysicalExpr,
        joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec},
    },
};

use super::{
    Budget, LARGE_ROW_BYTES, VALUE_BYTES_MAX,
    operator::{Guard, Guards},
    size,
};

/// Adds the guards of `plan` if it is a join that copies columns of variable size. The planner uses no other kinds of
/// join than these three.
pub(super) fn add_guards(plan: &Arc<dyn ExecutionPlan>, budget: &Budget, guards: &mut Guards) {
    let hash_join = plan.downcast_ref::<HashJoinExec>();
    let (kind, filter, projection) = if let Some(join) = hash_join {
        (*join.join_type(), join.filter(), join.projection.as_deref())
    } else if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>() {
        (*join.join_type(), join.filter(), join.projection().as_deref())
    } else if plan.is::<CrossJoinExec>() {
        (JoinType::Inner, None, None)
    } else {
        return;
    };
    let children = plan.children();
    let &[left, right] = children.as_slice() else { return };
    let (left_keys, right_keys): (Vec<_>, Vec<_>) = hash_join.into_iter().flat_map(HashJoinExec::on).cloned().unzip();
    // The other kinds return each row at most once.
    let returns_pairs = matches!(kind, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full);
    let side = |input: &Arc<dyn ExecutionPlan>, keys: Vec<Arc<dyn PhysicalExpr>>, which: JoinSide, offset: usize| {
        let is_returned = |index: &usize| returns_pairs && projection.is_none_or(|all| all.contains(&(offset + index)));
        let returned: Vec<usize> = (0..input.schema().fields().len()).filter(is_returned).collect();
        let mut copied: BTreeSet<usize> = returned.iter().copied().collect();
        copied.extend(keys.iter().flat_map(collect_columns).map(|column| column.index()));
        let filtered = filter.into_iter().flat_map(|filter| filter.column_indices());
        copied.extend(filtered.filter(|column| column.side == which).map(|column| column.index));
        Side { keys, copied: copied.into_iter().collect(), returned }
    };
    let build = side(left, left_keys, JoinSide::Left, 0);
    let probe = side(right, right_keys, JoinSide::Right, left.schema().fields().len());
    if !build.copies_variable_size(left) && !probe.copies_variable_size(right) {
        return;
    }
    let join = Arc::new(Join {
        build,
        probe,
        matches_nulls: hash_join.is_some_and(|join| join.null_equality() == NullEquality::NullEqualsNull),
        tables: (0..left.output_partitioning().partition_count().max(1)).map(|_| Mutex::default()).collect(),
        budget: budget.clone(),
    });
    guards.on_input(0, BuildGuard(Arc::clone(&join)));
    guards.on_input(1, ProbeGuard(join));
}

/// One input of a join.
#[derive(Debug)]
struct Side {
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The columns that the join copies for each match, to compare, filter or return them.
    copied: Vec<usize>,
    /// The copied columns that the join returns. It releases the other copies at once.
    returned: Vec<usize>,
}

/// The size of one copy of large rows.
#[derive(Clone, Copy, Debug, Default)]
struct Large {
    copied_bytes: usize,
    /// 0 if the returned columns alone are not large.
    returned_bytes: usize,
}

impl Side {
    fn copies_variable_size(&self, input: &Arc<dyn ExecutionPlan>) -> bool {
        let schema = input.schema();
        self.copied.iter().any(|index| size::is_variable(schema.field(*index).data_type()))
    }

    fn keys(&self, batch: &RecordBatch) -> Result<Keys> {
        let rows = batch.num_rows();
        let columns = self.keys.iter().map(|key| key.evaluate(batch)?.into_array(rows));
        Ok(Keys { columns: columns.collect::<Result<_>>()?, rows })
    }

    /// Returns the index and the size of each large row.
    fn large_rows(&self, batch: &RecordBatch) -> Vec<(usize, Large)> {
        let returned = size::select(batch, &self.returned);
        let measure = |(row, copied_bytes): (usize, usize)| {
            let bytes = size::of_columns(&returned, row..row + 1);
            (row, Large { copied_bytes, returned_bytes: if bytes > LARGE_ROW_BYTES { bytes } else { 0 } })
        };
        size::large_rows(&size::select(batch, &self.copied)).into_iter().map(measure).collect()
    }
}

/// The join keys of one batch.
#[derive(Debug)]
struct Keys {
    columns: Vec<ArrayRef>,
    rows: usize,
}

impl Keys {
    /// Returns the hash of each row's key, or `None` if the row matches nothing.
    fn hashes(&self, matches_nulls: bool) -> Result<Vec<Option<u64>>> {
        let mut hashes = vec![0; self.rows];
        create_hashes(&self.columns, &RandomState::default(), &mut hashes)?;
        let nulls: Vec<_> = self.columns.iter().filter_map(|column| column.logical_nulls()).collect();
        let can_match = |row: usize| matches_nulls || nulls.iter().all(|nulls| nulls.is_valid(row));
        Ok(hashes.into_iter().enumerate().map(|(row, hash)| can_match(row).then_some(hash)).collect())
    }
}

/// The summary of one partition of the build side.
#[derive(Debug, Default)]
struct Table {
    /// The keys that are not in `counts` yet. They are hashed only if the probe side has a large row.
    uncounted: Vec<Keys>,
    /// The number of rows by the hash of their key.
    counts: HashMap<u64, usize>,
    /// The total size of the large rows by the hash of their key, and whether they have had their first match.
    large: HashMap<u64, (Large, bool)>,
}

#[derive(Debug)]
struct Join {
    build: Side,
    probe: Side,
    matches_nulls: bool,
    /// One table for each partition, or a single one that all partitions of the probe side share.
    tables: Vec<Mutex<Table>>,
    budget: Budget,
}

impl Join {
    fn table(&self, partition: usize) -> MutexGuard<'_, Table> {
        self.tables[partition % self.tables.len()].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct BuildGuard(Arc<Join>);

impl Guard for BuildGuard {
    fn start(&self, partition: usize, _: &TaskContext) {
        *self.0.table(partition) = Table::default();
    }

    fn pass(&self, partition: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        let join = &self.0;
        let (keys, large_rows) = (join.build.keys(&batch)?, join.build.large_rows(&batch));
        let hashes = if large_rows.is_empty() { Vec::new() } else { keys.hashes(join.matches_nulls)? };
        let mut table = join.table(partition);
        for (row, large) in large_rows {
            let Some(hash) = hashes[row] else { continue };
            let (total, _) = table.large.entry(hash).or_default();
            total.copied_bytes += large.copied_bytes;
            total.returned_bytes += large.returned_bytes;
        }
        table.uncounted.push(keys);
        Ok(vec![batch])
    }
}

#[derive(Debug)]
struct ProbeGuard(Arc<Join>);

impl Guard for ProbeGuard {
    fn pass(&self, partition: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        let join = &self.0;
        let large_rows = join.probe.large_rows(&batch);
        if large_rows.is_empty() && join.table(partition).large.is_empty() {
            return Ok(vec![batch]);
        }
        let hashes = join.probe.keys(&batch)?.hashes(join.matches_nulls)?;
        let mut table = join.table(partition);
        if !large_rows.is_empty() {
            for keys in std::mem::take(&mut table.uncounted) {
                for hash in keys.hashes(join.matches_nulls)?.into_iter().flatten() {
                    *table.counts.entry(hash).or_default() += 1;
                }
            }
        }
        // A row's first match is not counted as returned, because it does not increase the amount of data.
        let (mut copied_bytes, mut returned_bytes) = (vec![0_usize; hashes.len()], 0_usize);
        for (bytes, hash) in copied_bytes.iter_mut().zip(&hashes) {
            let Some((large, is_matched)) = hash.and_then(|hash| table.large.get_mut(&hash)) else { continue };
            *bytes = large.copied_bytes;
            if std::mem::replace(is_matched, true) {
                returned_bytes = returned_bytes.saturating_add(large.returned_bytes);
            }
        }
        for (row, large) in large_rows {
            let matches = hashes[row].and_then(|hash| table.counts.get(&hash).copied()).unwrap_or(0);
            let again = large.returned_bytes.saturating_mul(matches.saturating_sub(1));
            copied_bytes[row] = copied_bytes[row].saturating_add(large.copied_bytes.saturating_mul(matches));
            returned_bytes = returned_bytes.saturating_add(again);
        }
        drop(table);
        join.budget.copy(returned_bytes, "a join")?;
        let total = |rows: Range<usize>| copied_bytes[rows].iter().copied().fold(0, usize::saturating_add);
        size::split(batch, &total, VALUE_BYTES_MAX, "the matches of one row in a join")
    }
}
