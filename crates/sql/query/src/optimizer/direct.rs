//! *Direct reads*: lookups of player state and of leaderboards that need no session, no optimizer and no other thread.
//!
//! ```sql
//! SELECT columns FROM players | state | leaderboards | entity_table
//! WHERE column = constant [AND column < constant AND column IN (constants) AND column = ANY ($1)
//!     AND column LIKE 'prefix%' ...]
//! [ORDER BY columns] [LIMIT n] [OFFSET m]
//! ```
//!
//! Planning such a query as usual takes ten times as long as reading its rows. A [`DirectQuery`] is recognized in the
//! syntax tree, and becomes an ordinary logical plan. That happens only if every constant has the type of its column,
//! so that no rule of [`crate::semantics`] applies. [`read`] then evaluates the plan, unless it would read many rows,
//! in which case DataFusion executes it.
//!
//! The first or last events of one player are planned in the same way. They may be in files or in cold storage, so their
//! [fast path](super::fast_path) reads them on a query thread.

mod syntax;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use arrow::{
    array::{Array, AsArray, RecordBatch, new_empty_array},
    compute::{SortColumn, SortOptions, filter_record_batch, lexsort_to_indices, take_record_batch},
    datatypes::{DataType, Field},
};
use datafusion::{
    catalog::TableProvider,
    common::{Column, ScalarValue, utils::normalize_float_zero},
    datasource::{provider_as_source, source_as_provider},
    error::Result,
    execution::SessionState,
    functions_nested::expr_fn::array_has,
    logical_expr::{
        Expr, Filter, Limit, LogicalPlan, LogicalPlanBuilder, Operator, Projection, Sort, SortExpr, binary_expr,
        expr::Placeholder,
        lit,
        utils::{conjunction, split_conjunction},
    },
    physical_expr::create_physical_expr,
};
use galoo_pgtypes::Type;

pub use self::syntax::DirectQuery;
use self::syntax::{Constant, Test};
use super::fast_path::{column_index_in, number};
use crate::{
    StateTable,
    semantics::{self, UsedColumns},
    tables::{game::GameTables, leaderboards::LeaderboardsTable},
};

/// The most players or ranks of a direct read. It runs on the connection's thread, and cannot be cancelled.
pub(crate) const ROWS_MAX: usize = 1_000;
/// The largest result of a direct read, whose memory is not reserved.
pub(crate) const BYTES_MAX: usize = 1 << 20;

/// The rows that a query needs: the first `count` in the order of one column.
#[derive(Clone, Copy)]
pub(crate) struct FirstRows<'a> {
    pub(crate) column: &'a str,
    pub(crate) ascends: bool,
    pub(crate) count: usize,
}

/// The types of a statement's parameters.
struct Parameters<'a> {
    declared: &'a [Option<Type>],
    used: HashMap<usize, DataType>,
}

impl Parameters<'_> {
    /// Returns a constant as an expression of `kind`, or `None` if that needs a conversion.
    fn typed(&mut self, constant: &Constant<'_>, kind: &DataType) -> Option<Expr> {
        match (constant, kind) {
            (Constant::Text(text), DataType::Utf8View) => Some(lit(ScalarValue::Utf8View(Some(text.to_string())))),
            (Constant::Integer(integer), DataType::Int64) => Some(lit(*integer)),
            (Constant::Parameter(number), _) => {
                let fits = match self.declared.get(number - 1).copied().flatten() {
                    None => true,
                    Some(Type::Text) => *kind == DataType::Utf8View,
                    Some(Type::Int2 | Type::Int4 | Type::Int8) => *kind == DataType::Int64,
                    Some(Type::Array(Type::Int2 | Type::Int4 | Type::Int8)) => *kind == list_of(&DataType::Int64),
                    Some(Type::Array(Type::Text)) => *kind == list_of(&DataType::Utf8View),
                    Some(_) => false,
                };
                let field = Arc::new(Field::new("", kind.clone(), true));
                (fits && self.used.entry(*number).or_insert_with(|| kind.clone()) == kind)
                    .then(|| Expr::Placeholder(Placeholder::new_with_field(format!("${number}"), Some(field))))
            }
            _ => None,
        }
    }
}

fn list_of(element: &DataType) -> DataType {
    DataType::new_list(element.clone(), true)
}

impl DirectQuery<'_> {
    /// Returns whether the query names a table that supports direct reads and is not that of a kind of entity.
    pub fn reads_built_in_table(&self) -> bool {
        ["players", "state", "leaderboards"].contains(&self.table.as_str()) || self.reads_events_of_player()
    }

    fn reads_events_of_player(&self) -> bool {
        let is_player =
            |(name, test): &(String, Test<'_>)| name == "player_id" && matches!(test, Test::Compare(Operator::Eq, _));
        let is_type = |(name, test): &(String, Test<'_>)| {
            name == "event_type" && matches!(test, Test::Compare(Operator::Eq, _) | Test::In(_))
        };
        self.table == "events"
            && self.columns.is_some()
            && self.limit.is_some()
            && self.order.first().is_some_and(|key| key.column == "event_time")
            && self.order[1..].iter().all(|key| key.column == "seq")
            && self.conditions.iter().any(is_player)
            && self.conditions.iter().all(|condition| is_player(condition) || is_type(condition))
    }

    /// Returns the query's plan, or `None` if it must be planned as usual, which also reports any error.
    pub(crate) async fn plan(&self, tables: &GameTables, declared: &[Option<Type>]) -> Option<LogicalPlan> {
        let outputs = self.columns.iter().flatten().map(|output| &output.column);
        let compared = || self.conditions.iter().map(|(name, _)| name).chain(self.order.iter().map(|key| &key.column));
        let used = UsedColumns::named(outputs.chain(compared()).cloned(), self.columns.is_none());
        let table = match self.reads_events_of_player() {
            true => tables.direct_events(&used).ok()??,
            false => tables.direct_table(&self.table, &used).await.ok()??,
        };

        // A column with both numbers and other values may be compared as either.
        let mut mixed = table.downcast_ref::<StateTable>().into_iter().flat_map(StateTable::mixed_columns);
        if mixed.any(|name| compared().any(|compared| compared == name)) {
            return None;
        }
        drop(mixed);
        let plan = self.plan_over(table, &used.names, &mut Parameters { declared, used: HashMap::new() })?;
        let is_document = |index: usize| {
            self.table == "events" && self.columns.as_ref().is_some_and(|all| all[index].column == "properties")
        };
        semantics::marked_as_stored(plan, tables.snapshot.has_zoned_times, is_document).ok()
    }

    fn plan_over(
        &self,
        table: Arc<dyn TableProvider>,
        names: &BTreeSet<String>,
        parameters: &mut Parameters<'_>,
    ) -> Option<LogicalPlan> {
        let schema = table.schema();
        let projection: Vec<usize> = names.iter().map(|name| schema.index_of(name).ok()).collect::<Option<_>>()?;
        let projection = self.columns.is_some().then_some(projection);
        let scan = LogicalPlanBuilder::scan(self.table.as_str(), provider_as_source(table), projection).ok()?;
        let scan = scan.build().ok()?;

        let column = |name: &str| Expr::Column(Column::new(Some(self.table.as_str()), name));
        // Arrow and PostgreSQL compare floats differently.
        let comparable = |name: &str| {
            let kind = schema.field_with_name(name).ok()?.data_type();
            matches!(kind, DataType::Utf8View | DataType::Int64).then_some(kind)
        };
        let mut conditions = Vec::new();
        for (name, test) in &self.conditions {
            let kind = comparable(name)?;
            conditions.push(match test {
                Test::Compare(op, constant) => binary_expr(column(name), *op, parameters.typed(constant, kind)?),
                Test::In(list) => {
                    let list = list.iter().map(|constant| parameters.typed(constant, kind)).collect::<Option<_>>()?;
                    column(name).in_list(list, false)
                }
                Test::InParameter(number) => {
                    array_has(parameters.typed(&Constant::Parameter(*number), &list_of(kind))?, column(name))
                }
            });
        }
        let mut plan = LogicalPlan::Filter(Filter::try_new(conjunction(conditions)?, Arc::new(scan)).ok()?);

        if !self.order.is_empty() {
            let keys = self.order.iter().map(|key| {
                let is_time = schema.field_with_name(&key.column).ok()?.data_type().is_temporal();
                (is_time || comparable(&key.column).is_some())
                    .then(|| SortExpr::new(column(&key.column), key.ascends, key.has_nulls_first))
            });
            plan = LogicalPlan::Sort(Sort { expr: keys.collect::<Option<_>>()?, input: Arc::new(plan), fetch: None });
        }
        if let Some(outputs) = &self.columns {
            let outputs = outputs.iter().map(|output| match &output.alias {
                Some(alias) => column(&output.column).alias(alias),
                None => column(&output.column),
            });
            plan = LogicalPlan::Projection(Projection::try_new(outputs.collect(), Arc::new(plan)).ok()?);
        }
        if self.offset.is_some() || self.limit.is_some() {
            let mut count = |constant: &Option<Constant<'_>>| match constant {
                Some(constant) => parameters.typed(constant, &DataType::Int64).map(|count| Some(Box::new(count))),
                None => Some(None),
            };
            let fetch = count(&self.limit)?;
            plan = LogicalPlan::Limit(Limit { skip: count(&self.offset)?, fetch, input: Arc::new(plan) });
        }
        Some(plan)
    }
}

/// Evaluates the plan of a [`DirectQuery`] whose parameters have been substituted. Returns `None` if DataFusion must
/// execute it, because it reads too much or has an invalid limit.
///
/// # Errors
/// The table cannot be read.
pub fn read(session: &SessionState, plan: &LogicalPlan) -> Result<Option<RecordBatch>> {
    read_first(session, plan, None, None)
}

/// The caller needs only `count` rows, and sorts them by `key` first.
fn read_first(
    session: &SessionState,
    plan: &LogicalPlan,
    count: Option<usize>,
    key: Option<&SortExpr>,
) -> Result<Option<RecordBatch>> {
    let position = |input: &LogicalPlan, expr: &Expr| column_index_in(input, expr).expect("the plan has only columns");
    Ok(Some(match plan {
        LogicalPlan::Projection(Projection { expr, input, schema, .. }) => {
            let Some(rows) = read_first(session, input, count, None)? else { return Ok(None) };
            let columns = expr.iter().map(|expr| rows.column(position(input, expr)).clone());
            RecordBatch::try_new(schema.inner().clone(), columns.collect())?
        }
        LogicalPlan::Limit(Limit { skip, fetch, input }) => {
            let skip = skip.as_deref().map_or(Some(0), number);
            let Some((skip, fetch)) = skip.zip(fetch.as_deref().map_or(Some(usize::MAX), number)) else {
                return Ok(None);
            };
            let Some(rows) = read_first(session, input, Some(skip.saturating_add(fetch)), None)? else {
                return Ok(None);
            };
            let skip = skip.min(rows.num_rows());
            rows.slice(skip, fetch.min(rows.num_rows() - skip))
        }
        LogicalPlan::Sort(Sort { expr, input, .. }) => {
            let Some(rows) = read_first(session, input, count, expr.first())? else { return Ok(None) };
            let keys = expr.iter().map(|key| SortColumn {
                values: normalize_float_zero(rows.column(position(input, &key.expr))),
                options: Some(SortOptions { descending: !key.asc, nulls_first: key.nulls_first }),
            });
            take_record_batch(&rows, &lexsort_to_indices(&keys.collect::<Vec<_>>(), None)?)?
        }
        LogicalPlan::Filter(Filter { predicate, input, .. }) => {
            let first = count.zip(key).and_then(|(count, key)| {
                Some(FirstRows { column: &key.expr.try_as_col()?.name, ascends: key.asc, count })
            });
            let Some(predicate) = with_lists(predicate)? else {
                return Ok(Some(RecordBatch::new_empty(input.schema().inner().clone())));
            };
            let Some(rows) = scan(input, &predicate, first)? else { return Ok(None) };
            let test =
                create_physical_expr(&predicate, input.schema(), session.execution_props(), &Default::default())?;
            filter_record_batch(&rows, test.evaluate(&rows)?.into_array(rows.num_rows())?.as_boolean())?
        }
        _ => return Ok(None),
    }))
}

/// Turns the array of each `= ANY` into an `IN` list. Returns `None` if one has no value, so that no row passes.
fn with_lists(predicate: &Expr) -> Result<Option<Expr>> {
    let mut conditions = Vec::new();
    for condition in split_conjunction(predicate) {
        conditions.push(match condition {
            Expr::ScalarFunction(call) if let [Expr::Literal(ScalarValue::List(list), _), column] = &call.args[..] => {
                let elements = list.iter().next().flatten().unwrap_or_else(|| new_empty_array(&list.value_type()));
                let present = (0..elements.len()).filter(|index| elements.is_valid(*index));
                let values = present.map(|index| ScalarValue::try_from_array(&elements, index).map(lit));
                let values = values.collect::<Result<Vec<_>>>()?;
                if values.is_empty() {
                    return Ok(None);
                }
                column.clone().in_list(values, false)
            }
            other => other.clone(),
        });
    }
    Ok(conjunction(conditions))
}

/// Reads a superset of the rows that pass `predicate`, or of the `first` of them.
fn scan(plan: &LogicalPlan, predicate: &Expr, first: Option<FirstRows<'_>>) -> Result<Option<RecordBatch>> {
    let LogicalPlan::TableScan(scan) = plan else { return Ok(None) };
    let table = source_as_provider(&scan.source)?;
    let filters: Vec<Expr> = split_conjunction(predicate).into_iter().cloned().collect();
    let schema = scan.projected_schema.inner();
    if let Some(state) = table.downcast_ref::<StateTable>() {
        state.read_directly(scan.projection.as_ref(), schema, &filters, first)
    } else if let Some(boards) = table.downcast_ref::<LeaderboardsTable>() {
        boards.read_directly(scan.projection.as_ref(), schema, &filters, first)
    } else {
        Ok(None)
    }
}
