//! Limits that keep a statement from overflowing the stack or from building values that exhaust memory. Either would
//! end the process.
//!
//! sqlparser and DataFusion process trees recursively, also when they clone, compare, print or drop them. A statement
//! is therefore checked three times, each time before the step that needs the bound:
//!
//! 1. [`check_tokens`] bounds the depth of the syntax tree that the parser will build.
//! 2. [`check_syntax`] applies the exact limits to that tree before it is cloned or planned.
//! 3. [`check_plan`] bounds the plan, in which views are expanded, before it is optimized.
//!
//! The [`parser`] also has a budget, because backtracking can take exponential time.
//!
//! A statement within these limits fits into a stack of [`STACK_BYTES`]. Long operator chains are planned as shallow
//! trees ([`chain`]), because DataFusion takes quadratic time on deep ones.
//!
//! DataFusion's memory pool does not see the results of expressions. [`rewrite`] therefore wraps each function call in
//! a guard ([`function`], [`window`]) that estimates the result from the arguments ([`growth`]) before it is allocated.
//! Nor does the pool see the copies that joins and other operators make of a value, so [`operator`] puts guards between
//! the operators of the physical plan. All guards of a statement share one [`budget`].

mod budget;
mod chain;
mod coalesce;
mod columns;
mod dialect;
mod function;
mod growth;
pub mod interrupt;
mod join;
pub(crate) mod memory;
mod operator;
mod plan;
pub mod read_ahead;
mod rewrite;
pub(crate) mod share;
mod size;
mod syntax;
#[cfg(test)]
mod tests;
mod unnest;
mod window;

use std::sync::Arc;

use datafusion::{
    error::{DataFusionError, Result},
    execution::SessionState,
    logical_expr::{ScalarUDF, registry::FunctionRegistry},
};

pub(crate) use self::{
    budget::Budget,
    dialect::GROUP_BY_DISTINCT,
    function::guarded,
    growth::can_grow,
    operator::{guard_fragment, guard_operators, guard_windows, is_guard},
    plan::{check_operators, check_type},
    rewrite::{guard_calls, guard_copies},
    size::of_columns as logical_bytes,
    window::{has_no_options, hold_window_results, window_aggregate, window_calls, window_function},
};
pub use self::{
    dialect::{Grammar, check_parse_time, parser, parser_of},
    plan::check_plan,
    size::split_result,
    syntax::{check_syntax, check_tokens, is_shallow},
};

/// The stack size of every thread that parses, plans, executes or drops statements.
///
/// It is sized for unoptimized builds, whose frames are largest. Only the pages that a statement touches use memory.
pub const STACK_BYTES: usize = 256 << 20;

/// The start of the message of an error about a statement's structure (SQLSTATE 54001).
pub const TOO_COMPLEX: &str = "statement is too complex";

/// The start of the message of an error about the size of computed values (SQLSTATE 54000).
pub const TOO_LARGE: &str = "value is too large";

/// Maximum length of a chain of binary operators, such as `a OR b OR ...`.
const CHAIN_MAX: usize = 4_096;

/// Maximum size of one value that a function builds. A batch with larger results in total is evaluated in slices.
const VALUE_BYTES_MAX: usize = 32 << 20;

/// Maximum total size of the values that a statement's expressions compute for one batch of rows.
const BATCH_BYTES_MAX: usize = 256 << 20;

/// The size above which a row is large. Only copies of large rows are counted, because a batch has at most 8,192 rows.
const LARGE_ROW_BYTES: usize = 64 << 10;

/// Maximum total size of the copies of large rows that a statement's joins, `unnest` and window functions return.
const COPIED_BYTES_MAX: usize = 256 << 20;

/// Maximum size of the rows and results that a statement's window operators hold, unless its memory limit is higher.
const WINDOW_BYTES_MAX: usize = 1 << 30;

/// Maximum size of a regular expression or `LIKE` pattern. Compiling one takes several hundred times its size.
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// Adds the chain planner to a session, and guards its functions that can build large values, because the planner
/// evaluates the arguments of table functions. Call it after all functions are registered.
pub fn install(session: &mut SessionState) -> Result<()> {
    let functions = primary_functions(session);
    let functions = functions.filter(|function| can_grow(function.name()) || function::parses_type(function.name()));
    let functions: Vec<_> = functions.map(|function| guarded(function, None)).collect();
    for function in functions {
        session.register_udf(function)?;
    }
    session.register_expr_planner(Arc::new(chain::ChainPlanner))
}

/// Returns a session's scalar functions under their primary names. An alias can still refer to a function that was
/// replaced, such as DataFusion's `to_char`, and registering that one again would undo the replacement.
pub(crate) fn primary_functions(session: &SessionState) -> impl Iterator<Item = &Arc<ScalarUDF>> {
    let functions = session.scalar_functions().iter();
    functions.filter(|(name, function)| name.as_str() == function.name()).map(|(_, function)| function)
}

/// Fails with [`TOO_COMPLEX`] if `count` exceeds `max`. `subject` is a plural noun phrase.
fn at_most(count: usize, max: usize, subject: &str) -> Result<()> {
    if count <= max {
        return Ok(());
    }
    Err(DataFusionError::Execution(format!("{TOO_COMPLEX}: it has more than {max} {subject}")))
}

/// Fails with [`TOO_LARGE`] if `bytes` exceeds `bytes_max`.
fn fits(bytes: usize, bytes_max: usize, subject: &str) -> Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let message = format!("{TOO_LARGE}: {subject} would take up to {bytes} bytes, and the limit is {bytes_max} bytes");
    Err(DataFusionError::Execution(message))
}
