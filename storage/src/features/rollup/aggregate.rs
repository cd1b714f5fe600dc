//! Aggregate state: accumulators, sketches and cells, how they merge, and how they are encoded.

pub mod accumulator;
pub mod cell;
pub(super) mod distinct;
pub(super) mod exact_sum;
pub(super) mod group_limit;
pub mod overflow;
pub mod packed;
pub mod partial;
pub mod player_set;
pub mod quantiles;
pub mod sketch;
