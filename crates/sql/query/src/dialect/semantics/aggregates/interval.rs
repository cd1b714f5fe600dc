//! `sum`, `avg`, `min` and `max` of intervals.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray},
    datatypes::{DataType, Field, FieldRef, Int64Type},
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{
        Accumulator, AggregateUDFImpl, Signature, Volatility,
        function::{AccumulatorArgs, StateFieldsArgs},
    },
};
use galoo_pgtypes::{
    Interval, Type, Value,
    arrow::{Builder, data_type_of, value_at},
    time,
};

use crate::semantics::raised;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Sum,
    Average,
    Minimum,
    Maximum,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct OfIntervals {
    kind: Kind,
    signature: Signature,
}

pub(super) fn functions() -> [OfIntervals; 4] {
    let signature = Signature::exact(vec![data_type_of(Type::Interval)], Volatility::Immutable);
    [Kind::Sum, Kind::Average, Kind::Minimum, Kind::Maximum]
        .map(|kind| OfIntervals { kind, signature: signature.clone() })
}

impl AggregateUDFImpl for OfIntervals {
    fn name(&self) -> &str {
        super::NAMES[self.kind as usize]
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(data_type_of(Type::Interval))
    }

    /// The state has an interval's fields apart, because a sum can exceed the range of Arrow's nanoseconds.
    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let field = |part: &str| Arc::new(Field::new(format!("{}[{part}]", args.name), DataType::Int64, true));
        Ok(["months", "days", "micros", "count"].map(field).to_vec())
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct && matches!(self.kind, Kind::Sum | Kind::Average) {
            return Err(raised(galoo_pgtypes::Error::unsupported("DISTINCT in a sum or an average of intervals")));
        }
        Ok(Box::new(Running::new(self.kind)))
    }
}

#[derive(Debug)]
struct Running {
    kind: Kind,
    value: Interval,
    count: i64,
}

impl Running {
    fn new(kind: Kind) -> Self {
        Self { kind, value: Interval::default(), count: 0 }
    }

    fn add(&mut self, next: Interval, count: i64) -> Result<()> {
        let (own, other) = (self.value.length_micros(), next.length_micros());
        self.value = match self.kind {
            _ if count == 0 => self.value,
            _ if self.count == 0 => next,
            Kind::Sum | Kind::Average => time::add_intervals(self.value, next).map_err(raised)?,
            Kind::Minimum if other <= own => next,
            Kind::Maximum if other >= own => next,
            _ => self.value,
        };
        self.count += count;
        Ok(())
    }
}

pub(super) fn intervals(values: &dyn Array) -> impl Iterator<Item = Interval> {
    (0..values.len()).filter_map(move |row| match value_at(values, row) {
        Ok(Value::Interval(interval)) => Some(interval),
        _ => None,
    })
}

impl Accumulator for Running {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        intervals(&values[0]).try_for_each(|interval| self.add(interval, 1))
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for row in 0..states[0].len() {
            let part = |index: usize| states[index].as_primitive::<Int64Type>().value(row);
            self.add(Interval { months: part(0) as i32, days: part(1) as i32, micros: part(2) }, part(3))?;
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Interval { months, days, micros } = self.value;
        Ok([months.into(), days.into(), micros, self.count].map(ScalarValue::from).to_vec())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = match self.kind {
            _ if self.count == 0 => Value::Null,
            Kind::Average => Value::Interval(time::divide_interval(self.value, self.count as f64).map_err(raised)?),
            _ => Value::Interval(self.value),
        };
        let mut out = Builder::new(&data_type_of(Type::Interval), 1);
        ScalarValue::try_from_array(&out.append(&value).and_then(|()| out.finish()).map_err(raised)?, 0)
    }

    fn size(&self) -> usize {
        size_of::<Self>()
    }
}
