//! The rules and operators that make queries faster.

pub mod by_day;
pub mod direct;
pub(crate) mod fast_path;
pub(crate) mod grouping;
pub(crate) mod latest_events;
pub mod pass_through;
pub(crate) mod player_slices;
pub(crate) mod players;
pub(crate) mod pushdown;
pub(crate) mod substitutes;
