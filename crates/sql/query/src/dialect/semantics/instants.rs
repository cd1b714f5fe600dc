//! Times such as `event_time` as `timestamptz`.
//!
//! Storage, scans and the optimizer rules know one Arrow type for these: milliseconds without a zone. An **instant** is a
//! value of that Arrow type whose SQL type is `timestamptz`. Only this layer tells it from a `timestamp`, so in UTC both
//! have the same plan. Protocols add the zone to the Arrow type when they send a result.

use std::sync::Arc;

use arrow::{
    compute::kernels::cast_utils::parse_interval_month_day_nano,
    datatypes::{DataType, Field, Schema, TimeUnit},
};
use datafusion::{
    catalog::TableProvider,
    error::Result,
    logical_expr::{LogicalPlan, WindowFrame, WindowFrameBound, WindowFrameUnits},
};
use galoo_pgtypes::{
    Type,
    arrow::{Operation, TYPE_KEY},
    sqlstate,
};

use super::{
    Typer, failure, kernel,
    output::{marked, unmarked},
    types::{Relation, SqlType, Typed},
};
use crate::RollupTable;

/// The Arrow type of an instant.
pub(super) const MILLISECONDS: DataType = DataType::Timestamp(TimeUnit::Millisecond, None);
/// The function that reads a stored time as an instant. Stored expressions of rollups call it.
pub(crate) const INSTANT: &str = "time.instant";
/// The functions that convert a bound of `time_bucket_gapfill` without a zone to a `timestamp` of its series, and a
/// member of the series to a bucket. They use only the type of their second argument, which is a bucket.
pub(super) const TO_SERIES: &str = "time.to_series";
pub(super) const FROM_SERIES: &str = "time.from_series";

/// Returns whether a column of a table is an instant. Lookup tables have another unit, and a view records its types.
pub(super) fn is_instant(table: &dyn TableProvider, field: &Field, has_zoned_times: bool) -> bool {
    *field.data_type() == MILLISECONDS
        && match table.downcast_ref::<RollupTable>() {
            Some(rollup) => rollup.instants.contains(field.name()),
            None => has_zoned_times && table.get_logical_plan().is_none(),
        }
}

/// Returns a table's columns as a query sees them: each instant has its SQL type in its metadata.
pub fn schema_of(table: &dyn TableProvider, has_zoned_times: bool) -> Schema {
    let typed = |field: &Arc<Field>| {
        let mut field = field.as_ref().clone();
        if is_instant(table, &field, has_zoned_times) {
            field.metadata_mut().insert(TYPE_KEY.to_owned(), Type::TimestampTz.to_string());
        }
        field
    };
    Schema::new(table.schema().fields().iter().map(typed).collect::<Vec<_>>())
}

/// Records that the columns `names` of a plan, which have times in UTC, are `timestamptz`.
pub(crate) fn with_instants(plan: LogicalPlan, names: &[&str]) -> Result<LogicalPlan> {
    let typed = |field: &Arc<Field>| match SqlType::of_field(field) {
        ty if ty.is(Type::Timestamp) && names.contains(&field.name().as_str()) => {
            SqlType::new(Type::TimestampTz, ty.arrow)
        }
        ty => ty,
    };
    let types = plan.schema().fields().iter().map(typed).collect();
    marked(Relation { plan: unmarked(plan), types })
}

impl SqlType {
    pub(super) fn is_instant(&self) -> bool {
        self.is_milliseconds() && self.is(Type::TimestampTz)
    }
}

impl Typer<'_> {
    /// Returns whether DataFusion's functions, which see no zone, compute the right dates and fields of a time.
    pub(super) fn is_native_time(&self, ty: &SqlType) -> bool {
        ty.is_milliseconds() && (!ty.is_instant() || self.zone.is_utc())
    }

    /// Types [`TO_SERIES`] or [`FROM_SERIES`]. The buckets of a `timestamptz` are in UTC, so its series must be too.
    pub(super) fn series_time(&self, name: &str, time: Typed, bucket: &Typed) -> Result<Typed> {
        let cast = |time, to: Type| self.explicit_cast(&to.to_string(), vec![time]);
        let in_utc = |time| self.function("timezone", vec![Typed::constant("UTC"), time]);
        match (name == TO_SERIES, bucket.ty.is(Type::TimestampTz) && !self.zone.is_utc()) {
            (true, true) => in_utc(cast(time, Type::TimestampTz)?),
            (true, false) => cast(time, Type::Timestamp),
            (false, true) => in_utc(time),
            (false, false) => Ok(time),
        }
    }

    /// Returns the sort key of a window. DataFusion's days have 24 hours, so a `RANGE` frame of days or months over a
    /// `timestamptz` is measured in local time.
    pub(super) fn frame_key(&self, key: Typed, frame: &WindowFrame) -> Result<Typed> {
        if frame.units != WindowFrameUnits::Range || !key.ty.is(Type::TimestampTz) || self.zone.is_utc() {
            return self.sort_key(key);
        }
        let offset = |bound: &WindowFrameBound| match bound {
            WindowFrameBound::Preceding(value) | WindowFrameBound::Following(value) => {
                parse_interval_month_day_nano(value.try_as_str().flatten()?).ok()
            }
            WindowFrameBound::CurrentRow => None,
        };
        let offsets: Vec<_> = [&frame.start_bound, &frame.end_bound].into_iter().filter_map(offset).collect();
        if offsets.iter().all(|offset| (offset.months, offset.days) == (0, 0)) {
            return self.sort_key(key);
        }
        if offsets.iter().any(|offset| offset.nanoseconds != 0) {
            let message = "outside UTC, a RANGE frame of a timestamptz cannot mix days with hours; give it in hours";
            return Err(failure(sqlstate::FEATURE_NOT_SUPPORTED, message));
        }
        self.function("time.wall_clock", vec![key])
    }

    /// Types `time AT TIME ZONE zone`, or returns `None` if the usual rules apply.
    pub(super) fn at_time_zone(&self, zone: &Typed, time: &Typed) -> Result<Option<Typed>> {
        // The pair converted a `timestamp` in UTC to local time. For an instant, it shifts the other way.
        let is_converted = kernel::routine_of(&time.expr).is_some_and(
            |routine| matches!(&routine.operation, Operation::Function(function) if function.name == "timezone"),
        );
        let is_utc = zone.as_text().is_some_and(|name| name.eq_ignore_ascii_case("utc"));
        if is_converted && time.ty.is_milliseconds() && !is_utc {
            let message = "the time is a timestamptz, so AT TIME ZONE 'UTC' AT TIME ZONE would shift it the wrong way; \
                           remove AT TIME ZONE 'UTC'";
            return Err(failure(sqlstate::DATATYPE_MISMATCH, message));
        }
        if !(is_utc && time.ty.is_instant()) {
            return Ok(None);
        }
        self.function_as("timezone", vec![zone.clone(), time.clone()], SqlType::of_arrow(MILLISECONDS)).map(Some)
    }
}
