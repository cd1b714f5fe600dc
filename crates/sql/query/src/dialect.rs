//! PostgreSQL's dialect on DataFusion, and Galoo's own functions and syntax.

pub(crate) mod approx_quantile;
#[cfg(test)]
mod json_tests;
pub(crate) mod number_bucket;
pub mod semantics;
pub(crate) mod syntax;
pub(crate) mod time_bucket;
pub mod visit;
