//! PostgreSQL's data types, with their text forms, casts, operators and functions.
//!
//! This crate computes values and knows nothing about plans. `galoo-query` chooses among the overloads in
//! [`overloads`], and runs them over columns through [`arrow::Routine`]. Every function returns PostgreSQL's result, or
//! fails with PostgreSQL's SQLSTATE.
//!
//! | module | responsibility |
//! |---|---|
//! | [`time`] | dates, times, intervals and time zones |
//! | [`json`] | `json` and `jsonb` |
//! | [`math`], [`text`] | numeric and string functions |
//! | [`arrow`] | the Arrow representation of each type, and evaluation over columns |
//! | [`sqlstate`] | the error codes |
//! | `number`, `array` | text forms of numbers and arrays |
//! | `cast` | input, output and casts of every type |
//! | `support` | functions that the planner inserts, such as type modifiers and sort keys |

mod array;
pub mod arrow;
mod cast;
mod catalog;
mod error;
mod function;
pub mod json;
pub mod math;
mod number;
pub mod sqlstate;
mod support;
pub mod text;
pub mod time;
mod value;
mod zone;

pub use crate::{
    cast::{can_cast, cast, format, parse, to_json},
    catalog::{function_names, overloads},
    error::{Error, Result},
    function::{Call, Function, Kernel},
    number::canonical_nan,
    value::{Interval, Type, VALUE_BYTES_MAX, Value},
    zone::Zone,
};
