//! Runs DataFusion's SQL planner with [`pending`](super::pending) operators and functions.

use std::{any::Any, collections::HashMap, iter::successors, ops::ControlFlow, sync::Arc};

use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use datafusion::{
    catalog::TableFunctionArgs,
    common::{DFSchema, ResolvedTableReference, TableReference, plan_datafusion_err},
    config::ConfigOptions,
    datasource::{cte_worktable::CteWorkTable, provider_as_source, source_as_provider},
    error::Result,
    execution::SessionState,
    logical_expr::{
        AggregateUDF, Expr, ExprSchemable, GetFieldAccess, HigherOrderUDF, LogicalPlan, ScalarUDF, TableSource,
        TableType, WindowUDF, cast, lit,
        planner::{
            ContextProvider, ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr, RelationPlanner,
            TypePlanner,
        },
        simplify::SimplifyContext,
    },
    optimizer::simplify_expressions::ExprSimplifier,
    sql::{
        parser::Statement as PlannedStatement,
        planner::{ParserOptions, SqlToRel, object_name_to_table_reference},
        sqlparser::ast::{BinaryOperator, ObjectName, Statement},
    },
};

use super::{
    Environment, KeyedTable, Typer, aggregate_calls, calls,
    optimizer::keys::FromItems,
    pending::{Callee, Functions, Pending, PendingAggregate},
    query_syntax::{self, Catalog},
    types::Scope,
};
use crate::visit::visit_expressions;

/// The length at which a chain of operators becomes one call. Shorter chains keep their parts, so that the planner
/// finds the `GROUP BY` expressions in them.
const CHAIN_DEPTH_MAX: usize = 32;

pub(super) type Tables = HashMap<ResolvedTableReference, Arc<dyn TableSource>>;

/// A session extension that plans further type names, such as `oid`.
#[derive(Debug)]
pub struct ExtraTypes(pub Arc<dyn TypePlanner>);

/// A view, whose plan is already typed. It hides that plan from DataFusion's planner, which would inline it.
pub(super) struct TypedView(pub(super) LogicalPlan);

impl TableSource for TypedView {
    fn schema(&self) -> SchemaRef {
        self.0.schema().inner().clone()
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }
}

impl TypedView {
    pub(super) fn of(source: &dyn TableSource) -> Option<&Self> {
        (source as &dyn Any).downcast_ref()
    }
}

fn resolve(session: &SessionState, name: TableReference) -> ResolvedTableReference {
    let defaults = &session.config_options().catalog;
    name.resolve(&defaults.default_catalog, &defaults.default_schema)
}

/// Looks up the tables that a statement names.
pub(super) async fn add_tables(session: &SessionState, statement: &Statement, tables: &mut Tables) -> Result<()> {
    let statement = Arc::new(PlannedStatement::Statement(Box::new(statement.clone())));
    for name in session.resolve_table_references(&statement)? {
        let name = resolve(session, name);
        if !tables.contains_key(&name)
            && let Ok(schema) = session.schema_for_ref(name.clone())
            && let Some(table) = crate::table_for_statement(&statement, schema.as_ref(), &name.table).await?
        {
            let source: Arc<dyn TableSource> = match table.get_logical_plan() {
                Some(plan) => Arc::new(TypedView(plan.into_owned())),
                None => provider_as_source(table.clone()),
            };
            tables.insert(name, source);
        }
    }
    Ok(())
}

/// The session's functions, and the tables that [`add_tables`] found.
pub(super) struct Loaded<'a> {
    pub(super) session: &'a SessionState,
    pub(super) tables: &'a Tables,
}

impl Loaded<'_> {
    fn table(&self, name: &ObjectName) -> Option<&Arc<dyn TableSource>> {
        self.tables.get(&resolve(self.session, object_name_to_table_reference(name.clone(), true).ok()?))
    }
}

impl Catalog for Loaded<'_> {
    fn columns(&self, table: &ObjectName) -> Option<Vec<String>> {
        Some(self.table(table)?.schema().fields().iter().map(|field| field.name().clone()).collect())
    }

    fn key(&self, table: &ObjectName) -> Vec<String> {
        let provider = self.table(table).and_then(|source| source_as_provider(source).ok());
        provider
            .and_then(|provider| provider.downcast_ref::<KeyedTable>().map(|table| table.key.clone()))
            .unwrap_or_default()
    }

    fn is_scalar_function(&self, name: &str) -> bool {
        !self.session.table_functions().contains_key(name)
            && (self.session.scalar(name).is_some() || !galoo_pgtypes::overloads(name).is_empty())
    }
}

pub(super) fn plan(
    session: &SessionState,
    environment: &Arc<Environment>,
    tables: Tables,
    statement: Statement,
) -> Result<LogicalPlan> {
    let own: Arc<dyn ExprPlanner> = Arc::new(OperatorPlanner(environment.clone()));
    let planners = [own].into_iter().chain(session.expr_planners().iter().cloned()).collect();
    // The planner of `FROM` items visits each nested one again, so only statements that need it get it.
    let has_unnest = visit_expressions(&statement, |expr| match query_syntax::returns_set(expr) {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    });
    let from_items = has_unnest.is_break().then(|| Arc::new(FromItems::default()) as Arc<dyn RelationPlanner>);
    let provider = Provider { session, environment, tables, planners, from_items };
    SqlToRel::new_with_options(&provider, ParserOptions::from(&session.config_options().sql_parser))
        .sql_statement_to_plan(statement)
}

struct Provider<'a> {
    session: &'a SessionState,
    environment: &'a Arc<Environment>,
    tables: Tables,
    planners: Vec<Arc<dyn ExprPlanner>>,
    from_items: Option<Arc<dyn RelationPlanner>>,
}

impl ContextProvider for Provider<'_> {
    fn get_table_source(&self, name: TableReference) -> Result<Arc<dyn TableSource>> {
        let name = resolve(self.session, name);
        self.tables.get(&name).cloned().ok_or_else(|| plan_datafusion_err!("table '{name}' not found"))
    }

    fn get_table_function_source(&self, name: &str, args: Vec<Expr>) -> Result<Arc<dyn TableSource>> {
        let function = self.session.table_functions().get(name);
        let function = function.ok_or_else(|| plan_datafusion_err!("table function '{name}' not found"))?;
        let context = SimplifyContext::builder()
            .with_config_options(self.session.config_options().clone())
            .with_query_execution_start_time(self.session.execution_props().query_execution_start_time);
        let (simplifier, scope) = (ExprSimplifier::new(context.build()), Scope::empty());
        let typer = Typer::new(self.environment, self.session, HashMap::new());
        let constant = |arg: &Expr| {
            let arg = typer.expression(arg, &scope)?;
            // DataFusion's table functions take only nanoseconds.
            let arg = match arg.ty.arrow {
                DataType::Timestamp(_, zone) => cast(arg.expr, DataType::Timestamp(TimeUnit::Nanosecond, zone)),
                _ => arg.expr,
            };
            simplifier.simplify(simplifier.coerce(arg, &scope.schema)?)
        };
        let args = args.iter().map(constant).collect::<Result<Vec<_>>>()?;
        Ok(provider_as_source(function.create_table_provider_with_args(TableFunctionArgs::new(&args, self.session))?))
    }

    fn create_cte_work_table(&self, name: &str, schema: SchemaRef) -> Result<Arc<dyn TableSource>> {
        Ok(provider_as_source(Arc::new(CteWorkTable::new(name, schema))))
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        &self.planners
    }

    fn get_relation_planners(&self) -> &[Arc<dyn RelationPlanner>] {
        self.from_items.as_slice()
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        self.session.config().get_extension::<ExtraTypes>().map(|types| types.0.clone())
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        let builtin =
            self.session.scalar(name).filter(|_| ![super::kernel::CALL, super::kernel::BUILD].contains(&name));
        let is_inserted = ["case.", "cast.", "any.", "all.", "operator.", "native.", "numeric."]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        let is_known = builtin.is_some()
            || is_inserted
            || calls::NAMES.contains(&name)
            || !galoo_pgtypes::overloads(name).is_empty();
        is_known.then(|| Arc::new(Pending::udf(Callee::Function(name.to_owned()), self.environment, builtin)))
    }

    fn get_higher_order_meta(&self, name: &str) -> Option<Arc<HigherOrderUDF>> {
        self.session.higher_order_functions().get(name).cloned()
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        if aggregate_calls::NAMES.contains(&name) {
            Some(Arc::new(PendingAggregate::udf(name)))
        } else {
            self.session.aggregate(if name == "variance" { "var" } else { name })
        }
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        self.session.window_functions().get(name).cloned()
    }

    fn get_variable_type(&self, _: &[String]) -> Option<DataType> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        self.session.config_options()
    }

    fn udf_names(&self) -> Vec<String> {
        let own = galoo_pgtypes::function_names().filter(|name| !name.contains('.')).map(str::to_owned);
        self.session.scalar_functions().keys().cloned().chain(own).collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        self.session.higher_order_functions().keys().cloned().collect()
    }

    fn udaf_names(&self) -> Vec<String> {
        self.session.aggregate_functions().keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        self.session.window_functions().keys().cloned().collect()
    }
}

/// Plans operators as pending calls.
#[derive(Debug)]
struct OperatorPlanner(Arc<Environment>);

impl OperatorPlanner {
    fn call(&self, symbols: Vec<String>, args: Vec<Expr>) -> Expr {
        Pending::udf(Callee::Operators(symbols), &self.0, None).call(args)
    }
}

fn operators_of(expr: &Expr) -> Option<(&[String], &[Expr])> {
    match Pending::of(expr)? {
        (Callee::Operators(symbols), args) => Some((symbols, args)),
        _ => None,
    }
}

impl ExprPlanner for OperatorPlanner {
    fn plan_binary_op(&self, expr: RawBinaryExpr, _: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::*;
        if matches!(
            expr.op,
            And | Or | BitwiseAnd | BitwiseOr | BitwiseXor | PGBitwiseXor | PGBitwiseShiftLeft | PGBitwiseShiftRight
        ) {
            return Ok(PlannerResult::Original(expr));
        }
        let RawBinaryExpr { op, left, right } = expr;
        let depth =
            successors(operators_of(&left), |(_, args)| operators_of(args.first()?)).take(CHAIN_DEPTH_MAX).count();
        let before = operators_of(&left).map(|(symbols, _)| symbols.to_vec());
        let (mut symbols, mut args) = match (before, left) {
            (Some(symbols), Expr::ScalarFunction(call)) if symbols.len() > 1 || depth == CHAIN_DEPTH_MAX => {
                (symbols, call.args)
            }
            (_, left) => (Vec::new(), vec![left]),
        };
        symbols.push(op.to_string());
        args.push(right);
        Ok(PlannerResult::Planned(self.call(symbols, args)))
    }

    /// Plans a subscript of JSON. It equals `->` only for a key that is no number: a number is an index or a key,
    /// whichever the value has, and finds nothing in a scalar.
    fn plan_field_access(
        &self,
        access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let step = match &access.field_access {
            _ if !access.expr.get_type(schema).is_ok_and(|base| base.is_string()) => None,
            GetFieldAccess::NamedStructField { name }
                if name.try_as_str().flatten().is_none_or(|step| step.parse::<i32>().is_err()) =>
            {
                return Ok(PlannerResult::Planned(
                    self.call(vec!["->".to_owned()], vec![access.expr, lit(name.clone())]),
                ));
            }
            GetFieldAccess::NamedStructField { name } => Some(lit(name.clone())),
            GetFieldAccess::ListIndex { key } => Some(key.as_ref().clone()),
            GetFieldAccess::ListRange { .. } => None,
        };
        let Some(step) = step else { return Ok(PlannerResult::Original(access)) };
        let subscript = Pending::udf(Callee::Function("json.subscript".to_owned()), &self.0, None);
        Ok(PlannerResult::Planned(subscript.call(vec![access.expr, step])))
    }
}
