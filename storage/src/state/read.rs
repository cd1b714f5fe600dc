//! The reads of player state through a [view](crate::view).

pub(crate) mod block;
pub(crate) mod cells;
mod former;
pub(crate) mod history;
pub(crate) mod occupancy;
pub(crate) mod rollback;
pub(crate) mod row_columns;
pub(crate) mod row_filter;
pub(crate) mod rows;
pub(crate) mod sparse;
pub(crate) mod transactions;
pub(crate) mod values;
