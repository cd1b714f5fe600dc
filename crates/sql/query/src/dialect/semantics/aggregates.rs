//! The aggregate functions that DataFusion lacks, or computes differently from PostgreSQL.

mod distinct_key;
pub(crate) mod finite;
mod interval;
mod moving_sum;
mod ordered_set;
mod sliding;
mod sum;

use std::sync::Arc;

use datafusion::{
    error::Result,
    logical_expr::{AggregateUDF, registry::FunctionRegistry},
};

pub(crate) use self::sum::{checked_sum, overflow as sum_overflow};
pub(super) use self::{distinct_key::distinct_key, sliding::sliding};

/// The names of the aggregates of intervals, and then of the ordered sets.
const NAMES: [&str; 7] = [
    "interval_sum",
    "interval_avg",
    "interval_min",
    "interval_max",
    "pg_percentile_cont",
    "pg_percentile_disc",
    "pg_mode",
];

/// DataFusion's aggregates, other than `sum`, whose arithmetic on floats can overflow.
const OVERFLOWING: [&str; 7] = ["avg", "var", "var_pop", "stddev", "stddev_pop", "covar_samp", "covar_pop"];

pub(super) fn register(session: &mut dyn FunctionRegistry) -> Result<()> {
    let intervals = interval::functions().map(AggregateUDF::new_from_impl);
    for function in intervals.into_iter().chain(ordered_set::functions().map(AggregateUDF::new_from_impl)) {
        session.register_udaf(Arc::new(function))?;
    }
    for name in OVERFLOWING {
        session.register_udaf(finite::checked(session.udaf(name)?))?;
    }
    session.register_udaf(checked_sum()).map(drop)
}
