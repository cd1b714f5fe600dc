//! Finds the uses of properties and cells whose column type is doubtful.
//!
//! A text column that holds numbers would sort `'900'` after `'12000'`, and a float column that holds strings would make
//! the versions `"1.10"` and `"1.1"` equal. The plan is searched for such columns, through projections, aliases, joins,
//! aggregates and views. A cast to a number ends the trace, and so does a declaration of the property's type.
//!
//! [`crate::assumed_types`] gives such a column the type that its uses need, and [`order`] sorts text by its numbers.
//! [`of_plan`] reports the uses that remain, such as the order of a property that has only strings of digits.

pub(crate) mod order;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, ops::ControlFlow, sync::Arc};

use datafusion::{
    common::{
        Column, DFSchema,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    datasource::source_as_provider,
    execution::SessionState,
    logical_expr::{
        BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, Operator, SortExpr, TableScan, utils::merge_schema,
    },
    sql::sqlparser::ast,
};
use galoo_proto::value::ValueKind;
use galoo_storage::{
    properties::{ColumnType, Kinds, Profile},
    view::CatalogEntry,
};

use crate::{EventsTable, RollupTable, StateTable, tables::events::column_name};
use crate::{spelled, visit::visit_expressions};

/// The functions that compare their arguments by order.
const ORDERING: [&str; 5] = ["min", "max", "least", "greatest", "pg_percentile_disc"];
/// The functions that return one of their arguments.
const PRESERVING: [&str; 13] = [
    "pg_percentile_disc",
    "min",
    "max",
    "least",
    "greatest",
    "coalesce",
    "nullif",
    "any_value",
    "first_value",
    "last_value",
    "nth_value",
    "lag",
    "lead",
];

/// The comparison that a doubtful type may get wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Order,
    Equality,
}

/// The warning about an undeclared property or a cell whose column type is doubtful.
#[derive(Clone, Debug)]
pub(crate) struct TypeWarning {
    /// The name of the property, or of the cell's column.
    property: Arc<str>,
    is_cell: bool,
    /// Whether some values are numbers, and not only strings that look like numbers.
    is_mixed: bool,
    comparison: Comparison,
    message: Arc<str>,
}

impl TypeWarning {
    /// Returns the warning for a text column that holds numbers, or a float column that holds strings.
    pub(crate) fn of(name: &str, entry: &CatalogEntry) -> Option<Self> {
        let profile = entry.profile();
        let declare = format!("galoo property declare --game GAME {name}");
        let (comparison, message) = match entry.column_type {
            _ if entry.declared != ValueKind::Any => return None,
            ColumnType::Text if profile.has_numbers() => {
                let values = match profile.kinds.within(Kinds::NULL.with(Kinds::STRING)) {
                    true => "numbers written as strings",
                    false => "values of several types",
                };
                let numeric = if profile.fits_int() { "int" } else { "float" };
                let message = format!(
                    "property {name:?} has {values}, so it is text and '900' sorts after '12000'; run \
                     `{declare} {numeric}` to read it as numbers, or declare it as string"
                );
                (Comparison::Order, message)
            }
            ColumnType::Float if entry.has_strings_as_floats() => {
                let message = format!(
                    "property {name:?} has both numbers and strings, so it is a number and '1.10' equals '1.1'; run \
                     `{declare} string` to read it as text, or declare it as float"
                );
                (Comparison::Equality, message)
            }
            _ => return None,
        };
        let is_mixed = Profile::from(profile.kinds).has_numbers();
        Some(Self { property: name.into(), is_cell: false, is_mixed, comparison, message: message.into() })
    }

    pub(crate) fn is_of_mixed_text(&self) -> bool {
        self.is_mixed && self.comparison == Comparison::Order
    }

    /// Returns the warning of a float column with strings that is read as text, which is then a mixed column.
    pub(crate) fn as_text(&self) -> Option<Self> {
        (self.comparison == Comparison::Equality).then(|| Self { comparison: Comparison::Order, ..self.clone() })
    }

    fn of_cell(column: &str) -> Self {
        let message = format!(
            "column {column:?} has had values of several types, so it is text and '900' sorts after '12000'; compare \
             it with a number or cast it to one, or append || '' to treat it as text"
        );
        Self {
            property: column.into(),
            is_cell: true,
            is_mixed: true,
            comparison: Comparison::Order,
            message: message.into(),
        }
    }
}

/// The columns of a plan that hold a doubtful property, each with the property's warning.
type Traced = Vec<(Column, TypeWarning)>;

/// The results of tracing a plan.
#[derive(Default)]
struct Findings {
    warnings: BTreeSet<String>,
    /// The warnings about comparisons that order numbers as text.
    misordered: BTreeSet<String>,
    /// Properties to trace if they are undeclared text, even if they hold no numbers.
    suspects: Vec<String>,
    numeric: NumericUses,
}

/// The text columns that a plan treats as numbers.
#[derive(Default)]
pub(crate) struct NumericUses {
    /// The properties that it compares with a number, which fails for each value that is not one.
    pub(crate) compared: BTreeSet<String>,
    /// The properties with numbers among their values that it compares with a number, or whose extreme it takes.
    pub(crate) mixed: BTreeSet<String>,
    /// The same for the columns of cells and of rollups.
    pub(crate) cells: BTreeSet<String>,
    /// The float properties with strings among their values that it tests or groups by equality.
    equated: BTreeSet<String>,
    /// Those that it compares by range.
    ranged: BTreeSet<String>,
}

impl NumericUses {
    /// Traces the undeclared text properties among `suspects`, and the text columns that hold numbers.
    pub(crate) fn of(plan: &LogicalPlan, suspects: Vec<String>) -> Self {
        let mut findings = Findings { suspects, ..Findings::default() };
        trace(plan, &mut findings);
        findings.numeric
    }

    /// Returns whether a column with values of several types is used as another type than it has.
    pub(crate) fn has_mixed(&self) -> bool {
        !self.mixed.is_empty() || !self.cells.is_empty() || self.labels().next().is_some()
    }

    /// Iterates over the float properties with strings among their values that are used only to tell values apart.
    pub(crate) fn labels(&self) -> impl Iterator<Item = &String> {
        self.equated.difference(&self.ranged)
    }

    fn add(&mut self, warning: &TypeWarning, is_compared: bool) {
        let name = || warning.property.to_string();
        if warning.is_cell {
            self.cells.insert(name());
            return;
        }
        self.compared.extend(is_compared.then(name));
        self.mixed.extend(warning.is_mixed.then(name));
    }
}

/// Returns the warnings for a plan that has not been optimized. Each names a property and the fix.
pub fn of_plan(plan: &LogicalPlan) -> Vec<String> {
    let mut findings = Findings::default();
    trace(plan, &mut findings);
    findings.warnings.into_iter().collect()
}

/// Returns the warning about a column whose numbers `plan` orders as text, if there is one.
pub fn misordered(plan: &LogicalPlan) -> Option<String> {
    let mut findings = Findings::default();
    trace(plan, &mut findings);
    findings.misordered.pop_first()
}

/// Returns the warnings for the doubtful properties that a statement names. They explain why a statement that treats
/// such a property as a number cannot be planned.
pub async fn of_text(session: &SessionState, statement: &ast::Statement) -> Vec<String> {
    let Ok(schema) = session.schema_for_ref("events") else { return Vec::new() };
    let Ok(Some(table)) = schema.table("events").await else { return Vec::new() };
    let Some(events) = table.downcast_ref::<EventsTable>() else { return Vec::new() };
    let mut names = BTreeSet::new();
    let _ = visit_expressions(statement, |expr| {
        match expr {
            ast::Expr::Identifier(name) => names.extend([spelled(name)]),
            ast::Expr::CompoundIdentifier(parts) => names.extend(parts.last().map(spelled)),
            _ => {}
        }
        ControlFlow::<()>::Continue(())
    });
    let is_named = |column: &str| names.contains(column);
    let of_text = events.type_warnings().iter().filter(|(_, warning)| warning.comparison == Comparison::Order);
    of_text.filter(|(column, _)| is_named(column)).map(|(_, warning)| warning.message.to_string()).collect()
}

/// Adds the warnings for `plan` and returns its traced output columns. [`crate::limits`] bounds the recursion.
fn trace(plan: &LogicalPlan, findings: &mut Findings) -> Traced {
    // The visitors cannot fail.
    let _ = plan.apply_subqueries(|subquery| {
        trace(subquery, findings);
        Ok(TreeNodeRecursion::Continue)
    });
    if let LogicalPlan::TableScan(scan) = plan {
        return of_scan(scan, findings);
    }
    let inputs: Vec<_> = plan.inputs().into_iter().map(|input| (input, trace(input, findings))).collect();
    let traced: Traced = inputs.iter().flat_map(|(_, traced)| traced.iter().cloned()).collect();
    if traced.is_empty() {
        return traced;
    }
    let of_text = |expr: &Expr| origin(expr, &traced).filter(|warning| warning.comparison == Comparison::Order);
    let mut equated_properties = Vec::new();
    let mut warn = |comparison: Comparison, expr: &Expr| {
        let Some(warning) = origin(expr, &traced).filter(|warning| warning.comparison == comparison) else { return };
        findings.warnings.insert(warning.message.to_string());
        if comparison == Comparison::Equality {
            equated_properties.push(warning.property.to_string());
        }
    };
    let mut text_keys: Vec<TypeWarning> = Vec::new();
    let sort_keys = match plan {
        LogicalPlan::Sort(sort) => sort.expr.as_slice(),
        LogicalPlan::Distinct(Distinct::On(on)) => on.sort_expr.as_deref().unwrap_or_default(),
        _ => &[],
    };
    text_keys.extend(keys(sort_keys).filter_map(of_text));
    keys(sort_keys).for_each(|key| warn(Comparison::Order, key));
    match plan {
        LogicalPlan::Aggregate(all) => all.group_expr.iter().for_each(|key| warn(Comparison::Equality, key)),
        LogicalPlan::Distinct(Distinct::All(_)) => {
            traced.iter().for_each(|(column, _)| warn(Comparison::Equality, &Expr::Column(column.clone())));
        }
        LogicalPlan::Distinct(Distinct::On(on)) => on.on_expr.iter().for_each(|key| warn(Comparison::Equality, key)),
        _ => {}
    }
    let input_schema = merge_schema(&plan.inputs());
    let _ = plan.apply_expressions(|expr| {
        expr.apply(|expr| {
            ordered(expr).into_iter().for_each(|operand| warn(Comparison::Order, operand));
            equated(expr).into_iter().for_each(|operand| warn(Comparison::Equality, operand));
            let compared = numerically_compared(expr, &input_schema);
            if compared.is_empty() {
                text_keys.extend(ordered(expr).into_iter().filter_map(of_text));
            }
            for warning in ranged(expr).into_iter().filter_map(|operand| origin(operand, &traced)) {
                match warning.comparison {
                    Comparison::Equality => drop(findings.numeric.ranged.insert(warning.property.to_string())),
                    Comparison::Order if warning.is_mixed => findings.numeric.add(&warning, false),
                    Comparison::Order => {}
                }
            }
            compared.into_iter().filter_map(of_text).for_each(|warning| findings.numeric.add(&warning, true));
            Ok(TreeNodeRecursion::Continue)
        })
    });
    findings.numeric.equated.extend(equated_properties);
    findings.misordered.extend(text_keys.iter().map(|warning| warning.message.to_string()));

    let schema = plan.schema();
    let output = |index: usize, warning: TypeWarning| {
        (index < schema.fields().len()).then(|| (Column::from(schema.qualified_field(index)), warning))
    };
    let computed = |first: usize, exprs: &[Expr]| -> Traced {
        exprs.iter().enumerate().filter_map(|(index, expr)| output(first + index, origin(expr, &traced)?)).collect()
    };
    let last = |exprs: &[Expr]| computed(schema.fields().len().saturating_sub(exprs.len()), exprs);
    let passed_through = || traced.iter().filter(|(column, _)| schema.has_column(column)).cloned();
    match plan {
        LogicalPlan::Projection(projection) => computed(0, &projection.expr),
        LogicalPlan::Distinct(Distinct::On(on)) => computed(0, &on.select_expr),
        LogicalPlan::Aggregate(all) => {
            passed_through().chain(computed(0, &all.group_expr)).chain(last(&all.aggr_expr)).collect()
        }
        LogicalPlan::Window(window) => passed_through().chain(last(&window.window_expr)).collect(),
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
            let mut renamed = Traced::new();
            for (input, traced) in &inputs {
                for (column, warning) in traced {
                    let index = input.schema().maybe_index_of_column(column);
                    renamed.extend(index.and_then(|index| output(index, warning.clone())));
                }
            }
            renamed
        }
        _ => passed_through().collect(),
    }
}

fn of_scan(scan: &TableScan, findings: &mut Findings) -> Traced {
    let column = |name: &str| Column::new(Some(scan.table_name.clone()), name);
    if let Some(view) = scan.source.get_logical_plan() {
        return trace(&view, findings).into_iter().map(|(inner, warning)| (column(&inner.name), warning)).collect();
    }
    let Ok(table) = source_as_provider(&scan.source) else { return Traced::new() };
    if let Some(rollup) = table.downcast_ref::<RollupTable>() {
        findings.warnings.extend(rollup.warning());
        return rollup.mixed_columns().map(|name| (column(name), TypeWarning::of_cell(name))).collect();
    }
    if let Some(state) = table.downcast_ref::<StateTable>() {
        return state.mixed_columns().map(|name| (column(name), TypeWarning::of_cell(name))).collect();
    }
    let Some(events) = table.downcast_ref::<EventsTable>() else { return Traced::new() };
    let mut traced: Traced =
        events.type_warnings().iter().map(|(name, warning)| (column(name), warning.clone())).collect();
    for name in &findings.suspects {
        let is_text = |entry: &CatalogEntry| entry.declared == ValueKind::Any && entry.column_type == ColumnType::Text;
        if events.catalog().get(name).is_some_and(is_text) {
            let property = name.as_str().into();
            let silent = TypeWarning {
                property,
                is_cell: false,
                is_mixed: false,
                comparison: Comparison::Order,
                message: "".into(),
            };
            traced.push((column(&column_name(name)), silent));
        }
    }
    traced
}

fn keys(order: &[SortExpr]) -> impl Iterator<Item = &Expr> {
    order.iter().map(|key| &key.expr)
}

/// Returns the arguments of `expr` if it calls one of the functions `names`.
fn arguments<'a>(expr: &'a Expr, names: &[&str]) -> &'a [Expr] {
    match expr {
        Expr::ScalarFunction(call) if names.contains(&call.func.name()) => &call.args,
        Expr::AggregateFunction(call) if names.contains(&call.func.name()) => &call.params.args,
        Expr::WindowFunction(call) if names.contains(&call.fun.name()) => &call.params.args,
        _ => &[],
    }
}

/// Returns the direct operands of `expr` that it compares by order.
fn ordered(expr: &Expr) -> Vec<&Expr> {
    use Operator::{Gt, GtEq, Lt, LtEq};
    let mut operands: Vec<&Expr> = match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Lt | LtEq | Gt | GtEq, right }) => vec![left.as_ref(), right.as_ref()],
        Expr::Between(between) => vec![between.expr.as_ref(), between.low.as_ref(), between.high.as_ref()],
        Expr::AggregateFunction(call) => keys(&call.params.order_by).collect(),
        Expr::WindowFunction(call) => keys(&call.params.order_by).collect(),
        _ => Vec::new(),
    };
    operands.extend(arguments(expr, &ORDERING));
    operands
}

/// Returns the operands of a comparison by range, unless one of them is a constant that is not a number.
fn ranged(expr: &Expr) -> Vec<&Expr> {
    let is_word = |operand: &&Expr| {
        let text = operand.as_literal().and_then(|constant| constant.try_as_str().flatten());
        text.is_some_and(|text| text.parse::<f64>().is_err())
    };
    match expr {
        Expr::BinaryExpr(_) | Expr::Between(_) => Some(ordered(expr)).filter(|all| !all.iter().any(is_word)),
        _ => Some(arguments(expr, &ORDERING).iter().filter(|argument| !matches!(argument, Expr::Cast(_))).collect()),
    }
    .unwrap_or_default()
}

/// Returns the direct operands of `expr` that it tests or groups by equality.
fn equated(expr: &Expr) -> Vec<&Expr> {
    use Operator::{Eq, IsDistinctFrom, IsNotDistinctFrom, NotEq};
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom, right }) => {
            vec![left.as_ref(), right.as_ref()]
        }
        Expr::InList(list) => vec![list.expr.as_ref()],
        Expr::InSubquery(test) => vec![test.expr.as_ref()],
        Expr::GroupingSet(sets) => sets.distinct_expr(),
        Expr::AggregateFunction(call) if call.params.distinct => call.params.args.iter().collect(),
        Expr::WindowFunction(call) => call.params.partition_by.iter().collect(),
        _ => Vec::new(),
    }
}

/// Returns the operands of `expr` if it is a comparison with a number.
fn numerically_compared<'a>(expr: &'a Expr, schema: &DFSchema) -> Vec<&'a Expr> {
    let operands: Vec<&Expr> = match expr {
        Expr::BinaryExpr(_) | Expr::Between(_) => ordered(expr).into_iter().chain(equated(expr)).collect(),
        Expr::InList(list) => list.list.iter().chain([list.expr.as_ref()]).collect(),
        _ => Vec::new(),
    };
    let has_number = operands.iter().any(|operand| operand.get_type(schema).is_ok_and(|kind| kind.is_numeric()));
    if has_number { operands } else { Vec::new() }
}

/// Returns the warning of the traced column whose value `expr` returns, if any.
fn origin(expr: &Expr, traced: &Traced) -> Option<TypeWarning> {
    match expr {
        Expr::Column(column) => {
            let is_same = |candidate: &Column| {
                candidate.name == column.name
                    && candidate
                        .relation
                        .as_ref()
                        .zip(column.relation.as_ref())
                        .is_none_or(|(left, right)| left.resolved_eq(right))
            };
            traced.iter().find(|(candidate, _)| is_same(candidate)).map(|(_, warning)| warning.clone())
        }
        Expr::Alias(alias) => origin(&alias.expr, traced),
        Expr::Cast(cast) if cast.field.data_type().is_string() => origin(&cast.expr, traced),
        Expr::Case(case) => {
            let mut results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
            results.find_map(|result| origin(result, traced))
        }
        _ => arguments(expr, &PRESERVING).iter().find_map(|argument| origin(argument, traced)),
    }
}
