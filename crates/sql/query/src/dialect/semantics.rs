//! Plans SQL with PostgreSQL's semantics: a statement returns what PostgreSQL returns, or fails.
//!
//! DataFusion resolves names, optimizes and executes. This layer replaces its type rules and many of its functions:
//!
//! 1. [`query_syntax`] and [`expression_syntax`] rewrite the syntax that DataFusion rejects or misreads.
//! 2. DataFusion builds a plan in which operators and functions are [`pending`] calls ([`provider`]).
//! 3. [`relations`] rebuilds that plan from the leaves, and gives every expression a [`types::SqlType`]. Each pending
//!    call becomes a DataFusion expression where that has the same result, and otherwise a [`kernel`].
//! 4. [`subqueries`], an analyzer rule, turns the subqueries that DataFusion cannot plan into joins.
//!
//! Columns, constants and comparisons stay DataFusion's own expressions, so filter pushdown and rollups recognize them.
//! A construct that PostgreSQL lacks keeps DataFusion's meaning.

mod aggregate_calls;
pub(crate) mod aggregates;
mod all_columns;
mod arithmetic;
mod calls;
mod coerce;
mod compare;
pub(crate) mod conditional;
mod describe;
mod expression;
pub(crate) mod expression_syntax;
mod grouping;
pub mod instants;
pub(crate) mod kernel;
mod keyed_table;
mod long_constants;
pub(crate) mod optimizer;
mod output;
mod overloads;
mod pending;
mod presto;
mod provider;
mod query_syntax;
mod relations;
mod shift;
mod stored_names;
mod subqueries;
mod type_names;
mod types;

use std::{cell::RefCell, collections::HashMap, sync::Arc};

use datafusion::{
    error::{DataFusionError, Result},
    execution::SessionState,
    logical_expr::{LogicalPlan, registry::FunctionRegistry},
    sql::sqlparser::ast::{DescribeAlias, Statement},
};
use galoo_pgtypes::{Type, Zone};

pub(crate) use self::output::marked_as_stored;
pub(crate) use self::query_syntax::UsedColumns;
use self::types::{Scope, SqlType};
pub use self::{
    keyed_table::{KeyedTable, UniqueKey},
    long_constants::exceeds_float,
    output::unmarked,
    provider::ExtraTypes,
    query_syntax::{build, default_name},
};
use crate::rollup::rewrite::QuerySettings;

/// Adds the layer's functions and analyzer rule to a session.
pub fn install(session: &mut SessionState) -> Result<()> {
    for function in kernel::decoders() {
        session.register_udf(function)?;
    }
    aggregates::register(session)?;
    session.add_analyzer_rule(Arc::new(subqueries::Decorrelate));
    Ok(())
}

/// Plans a query or its `EXPLAIN`. The plan is not optimized, and its parameters have the types that their uses imply.
///
/// The fields of the plan's schema record their SQL types as [`galoo_pgtypes::arrow`] describes.
pub async fn plan(session: &SessionState, statement: Statement) -> Result<LogicalPlan> {
    plan_with_parameters(session, statement, &[]).await
}

/// Like [`plan`], with the types that the client declared for `$1`, `$2` and so on.
pub async fn plan_with_parameters(
    session: &SessionState,
    statement: Statement,
    declared: &[Option<Type>],
) -> Result<LogicalPlan> {
    // DataFusion would describe a query before it is typed.
    let (mut statement, is_described) = match statement {
        Statement::Explain { describe_alias: DescribeAlias::Describe | DescribeAlias::Desc, statement, .. } => {
            (*statement, true)
        }
        Statement::ExplainTable { table_name, .. } => {
            (super::syntax::query(&format!("SELECT * FROM {table_name}"))?, true)
        }
        other => (other, false),
    };

    // Only SQL from before cluster version 5 is planned without zoned times.
    if !QuerySettings::has_zoned_times(session) {
        stored_names::preserve(&mut statement);
    }
    query_syntax::expand_analyses(&mut statement, session)?;

    // Table lookups are async and planning is not, so the tables are loaded first.
    let mut tables = provider::Tables::new();
    provider::add_tables(session, &statement, &mut tables).await?;

    query_syntax::rewrite(&mut statement, &provider::Loaded { session, tables: &tables })?;
    // The rewrite can reveal further names, such as that of `TABLE name`.
    provider::add_tables(session, &statement, &mut tables).await?;
    expression_syntax::rewrite(&mut statement)?;

    // Operators and functions are pending calls in this plan, so that DataFusion does not apply its own type rules.
    let environment = Arc::new(Environment::of(session)?);
    let untyped = match all_columns::plan(session, &environment, &tables, &statement) {
        Some(plan) => plan,
        None => provider::plan(session, &environment, tables, statement)?,
    };
    crate::limits::check_operators(&untyped)?;

    // A parameter without a declared type gets the type that its first use implies.
    let declared = (1..).zip(declared).filter_map(|(number, sql)| Some((format!("${number}"), SqlType::of((*sql)?))));
    let typer = Typer::new(&environment, session, declared.collect());
    let mut rows = typer.relation(&untyped)?;
    rows.plan = crate::type_warnings::order::by_numbers(rows.plan)?;
    if is_described { describe::plan(rows.plan.schema().fields(), &rows.types) } else { output::marked(rows) }
}

/// The session's settings that affect types and values.
#[derive(Debug)]
struct Environment {
    zone: Zone,
    has_zoned_times: bool,
}

impl Environment {
    fn of(session: &SessionState) -> Result<Self> {
        let zone = match session.config_options().extensions.get::<QuerySettings>() {
            Some(settings) if !settings.time_zone.is_empty() => {
                Zone::for_session(&settings.time_zone).map_err(raised)?
            }
            _ => Zone::default(),
        };
        Ok(Self { zone, has_zoned_times: QuerySettings::has_zoned_times(session) })
    }
}

/// Assigns types to one statement. Its methods are spread over this layer's modules.
struct Typer<'a> {
    zone: &'a Zone,
    has_zoned_times: bool,
    functions: &'a dyn pending::Functions,
    /// The types of the parameters, as declared or as their first use implies.
    parameters: RefCell<HashMap<String, SqlType>>,
    /// The columns of the enclosing queries, innermost last.
    outer: RefCell<Vec<Scope>>,
    /// The columns of the recursive queries that are being typed, innermost last.
    recursive: RefCell<Vec<(String, Scope)>>,
}

impl<'a> Typer<'a> {
    fn new(
        environment: &'a Environment,
        functions: &'a dyn pending::Functions,
        parameters: HashMap<String, SqlType>,
    ) -> Self {
        Self {
            zone: &environment.zone,
            has_zoned_times: environment.has_zoned_times,
            functions,
            parameters: RefCell::new(parameters),
            outer: RefCell::default(),
            recursive: RefCell::default(),
        }
    }
}

/// Wraps an error so that it keeps its SQLSTATE.
pub(crate) fn raised(error: galoo_pgtypes::Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Creates an error with the SQLSTATE `code`.
pub(crate) fn failure(code: &'static str, message: impl Into<String>) -> DataFusionError {
    raised(galoo_pgtypes::Error::new(code, message))
}
