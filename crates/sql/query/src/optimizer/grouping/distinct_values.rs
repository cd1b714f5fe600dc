//! `count(DISTINCT value)` of texts, dates and times, beside other calls in an aggregate by player.
//!
//! DataFusion keeps a set of such values for each group. This accumulator numbers the values once for all groups. It has
//! no state that another stage could merge, so it serves only an aggregate's [only stage](super::OnlyStage).

use std::{collections::HashSet, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, BooleanArray, Int64Array},
    compute::take_arrays,
    datatypes::{DataType, Field, Schema},
};
use datafusion::{
    common::internal_err,
    error::Result,
    logical_expr::{EmitTo, GroupsAccumulator},
    physical_expr::aggregate::AggregateFunctionExpr,
    physical_plan::aggregates::{
        AggregateExec, AggregateMode,
        group_values::{GroupValues, new_group_values},
        order::GroupOrdering,
    },
};

use super::repeats::Repeats;

pub(super) struct DistinctValues {
    values: Box<dyn GroupValues>,
    /// Each group's values, as pairs of their numbers.
    seen: HashSet<(usize, usize), foldhash::fast::RandomState>,
    counts: Vec<i64>,
}

impl DistinctValues {
    /// Returns the type of a call's argument, if this accumulator can compute the call.
    pub(super) fn argument_type(aggregate: &AggregateExec, call: &AggregateFunctionExpr) -> Option<DataType> {
        let [argument] = &call.expressions()[..] else { return None };
        let data_type = argument.data_type(&aggregate.input().schema()).ok()?;
        let is_counted = call.is_distinct() && call.fun().name() == "count";
        let is_supported = matches!(data_type, DataType::Utf8View | DataType::Date32 | DataType::Timestamp(..));
        (*aggregate.mode() == AggregateMode::SinglePartitioned && is_counted && is_supported).then_some(data_type)
    }

    pub(super) fn new(data_type: DataType) -> Result<Self> {
        let schema = Arc::new(Schema::new(vec![Field::new("value", data_type, true)]));
        let values = new_group_values(schema, &GroupOrdering::None)?;
        Ok(Self { values, seen: HashSet::default(), counts: Vec::new() })
    }
}

impl GroupsAccumulator for DistinctValues {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        assert!(filter.is_none(), "a call with a filter is left to DataFusion");
        let repeats = Repeats::of(values);
        let mut numbers = Vec::new();
        self.values.intern(&take_arrays(values, &repeats.originals(), None)?, &mut numbers)?;

        self.counts.resize(count, 0);
        let nulls = values[0].nulls();
        let mut previous = None;
        for (row, pair) in groups.iter().copied().zip(repeats.spread(&numbers)).enumerate() {
            let is_repeated = previous.replace(pair) == Some(pair);
            if !is_repeated && nulls.is_none_or(|nulls| nulls.is_valid(row)) && self.seen.insert(pair) {
                self.counts[pair.0] += 1;
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        assert!(matches!(emit_to, EmitTo::All), "the groups are emitted once");
        Ok(Arc::new(Int64Array::from(std::mem::take(&mut self.counts))))
    }

    fn state(&mut self, _: EmitTo) -> Result<Vec<ArrayRef>> {
        internal_err!("an only stage has no state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef], _: &[usize], _: usize) -> Result<()> {
        internal_err!("an only stage has no state")
    }

    fn convert_to_state(&self, _: &[ArrayRef], _: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        internal_err!("an only stage has no state")
    }

    fn size(&self) -> usize {
        // A set has a control byte for each entry.
        let seen_bytes = self.seen.capacity() * (size_of::<(usize, usize)>() + 1);
        self.values.size() + seen_bytes + self.counts.capacity() * size_of::<i64>()
    }
}
