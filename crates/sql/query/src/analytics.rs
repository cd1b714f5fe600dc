//! The game metrics, the analysis functions, and the warnings about property types.

pub(crate) mod analysis;
pub mod assumed_types;
pub mod metrics;
pub mod omissions;
pub mod type_warnings;
