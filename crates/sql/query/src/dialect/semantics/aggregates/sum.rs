//! A `sum` that fails when integers overflow. Its name and its state are those of DataFusion's, which wraps around.

use std::sync::{
    Arc, LazyLock,
    atomic::{AtomicBool, Ordering},
};

use arrow::{
    array::{ArrayRef, AsArray, BooleanArray},
    datatypes::{DataType, FieldRef, Int64Type},
};
use datafusion::{
    common::ScalarValue,
    error::{DataFusionError, Result},
    functions_aggregate::sum::Sum,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF, Signature,
        function::{AccumulatorArgs, StateFieldsArgs},
        utils::AggregateOrderSensitivity,
    },
};
use datafusion_functions_aggregate_common::aggregate::groups_accumulator::prim_op::PrimitiveGroupsAccumulator;

use super::{finite, moving_sum::MovingSum};
use crate::semantics::raised;

pub(crate) fn checked_sum() -> Arc<AggregateUDF> {
    static FUNCTION: LazyLock<Arc<AggregateUDF>> =
        LazyLock::new(|| finite::checked(Arc::new(AggregateUDF::new_from_impl(CheckedSum(Sum::new())))));
    FUNCTION.clone()
}

pub(crate) fn overflow() -> DataFusionError {
    raised(galoo_pgtypes::Error::out_of_range("bigint").with_hint("cast the argument of sum to numeric"))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct CheckedSum(Sum);

fn is_integer(args: &AccumulatorArgs) -> bool {
    *args.return_type() == DataType::Int64
}

impl AggregateUDFImpl for CheckedSum {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match (is_integer(&args), args.is_distinct) {
            (true, false) => Ok(Box::<Total>::default()),
            (true, true) => Ok(Box::new(DistinctTotal(self.0.accumulator(args)?))),
            (false, _) => self.0.accumulator(args),
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if is_integer(&args) && !args.is_distinct {
            self.accumulator(args)
        } else if *args.return_type() == DataType::Float64 && !args.is_distinct {
            Ok(Box::<MovingSum>::default())
        } else {
            self.0.create_sliding_accumulator(args)
        }
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.0.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        if !is_integer(&args) {
            return self.0.create_groups_accumulator(args);
        }
        let has_overflowed = Arc::new(AtomicBool::new(false));
        let flag = has_overflowed.clone();
        let add = move |sum: &mut i64, value: i64| match sum.checked_add(value) {
            Some(next) => *sum = next,
            None => flag.store(true, Ordering::Relaxed),
        };
        let sums = Box::new(PrimitiveGroupsAccumulator::<Int64Type, _>::new(&DataType::Int64, add));
        Ok(Box::new(Totals { sums, has_overflowed }))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}

#[derive(Debug, Default)]
struct Total {
    sum: i128,
    count: i64,
}

impl Total {
    fn add(&mut self, values: &ArrayRef, sign: i8) {
        for value in values.as_primitive::<Int64Type>().iter().flatten() {
            self.sum += i128::from(value) * i128::from(sign);
            self.count += i64::from(sign);
        }
    }
}

impl Accumulator for Total {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], 1);
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], -1);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let sum = i64::try_from(self.sum).map_err(|_| overflow())?;
        Ok(ScalarValue::Int64((self.count > 0).then_some(sum)))
    }

    fn size(&self) -> usize {
        size_of::<Self>()
    }
}

/// Sums the distinct values that DataFusion's accumulator collects.
#[derive(Debug)]
struct DistinctTotal(Box<dyn Accumulator>);

impl Accumulator for DistinctTotal {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut total = Total::default();
        if let [ScalarValue::List(distinct)] = self.0.state()?.as_slice() {
            total.add(distinct.values(), 1);
        }
        total.evaluate()
    }

    fn size(&self) -> usize {
        self.0.size()
    }
}

struct Totals {
    sums: Box<dyn GroupsAccumulator>,
    has_overflowed: Arc<AtomicBool>,
}

impl Totals {
    fn check(&self) -> Result<()> {
        if self.has_overflowed.load(Ordering::Relaxed) { Err(overflow()) } else { Ok(()) }
    }
}

impl GroupsAccumulator for Totals {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.sums.update_batch(values, groups, filter, count)?;
        self.check()
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.sums.merge_batch(states, groups, count)?;
        self.check()
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        self.sums.evaluate(emit_to)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.sums.state(emit_to)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.sums.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        self.sums.size()
    }
}
