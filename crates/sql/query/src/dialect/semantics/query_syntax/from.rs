//! Rewrites `WITH` and `FROM` clauses, and determines their columns.

use std::{mem, ops::ControlFlow};

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        JoinConstraint, JoinOperator, ObjectName, SetExpr, TableAlias, TableFactor, TableWithJoins, With,
    },
};
use galoo_pgtypes::sqlstate;

use super::{
    Rewriter, build,
    names::{Naming, Taken},
    order::Order,
    references::constraint,
    scope::{Columns, Scope},
    set_functions::{self, FromPosition},
    tree::{self, error, unsupported},
};
use crate::{
    dialect::syntax::spelled,
    visit::{visit_expressions, visit_relations},
};

/// A `WITH` query that is in scope.
pub(super) struct WithQuery {
    name: String,
    /// The name in the rewritten statement. DataFusion does not let a `WITH` query hide an outer one.
    planned_name: String,
    columns: Columns,
    /// DataFusion evaluates a `WITH` query once for each use, so the uses of a volatile one would see different rows.
    is_volatile: bool,
    uses: usize,
}

impl Rewriter<'_> {
    /// Rewrites the queries of a `WITH` clause and puts them in scope.
    pub(super) fn with_clause(&mut self, with: &mut With) -> Result<()> {
        let outer = self.with.len();
        for cte in &mut with.cte_tables {
            let name = spelled(&cte.alias.name);
            let planned_name = match self.with.iter().rposition(|enclosing| enclosing.name == name) {
                Some(index) if index >= outer => {
                    return Err(error(
                        sqlstate::DUPLICATE_ALIAS,
                        format!("WITH query name \"{name}\" specified more than once"),
                    ));
                }
                Some(_) => self.build.fresh_name(),
                None => name.clone(),
            };
            if planned_name != name {
                cte.alias.name = build::quoted(&planned_name);
            }
            let is_recursive = with.recursive
                && visit_relations(&cte.query, |table| stop_if(unqualified(table).as_ref() == Some(&name))).is_break();
            let is_volatile = visit_expressions(&cte.query, |expr| {
                stop_if(tree::is_call(expr, &["random", "gen_random_uuid", "uuid"]))
            });
            let naming = self.naming(Some(&cte.alias), &name);
            let mut with_query =
                WithQuery { name, planned_name, columns: Columns::default(), is_volatile: false, uses: 0 };
            let columns = if is_recursive {
                if cte.query.limit_clause.is_some() || cte.query.fetch.is_some() {
                    return Err(unsupported("LIMIT or OFFSET in a recursive query"));
                }
                let names = cte.alias.columns.iter().map(|column| spelled(&column.name));
                let columns = Columns { is_complete: false, ..Columns::of(names) };
                let (name, planned_name) = (with_query.name.clone(), with_query.planned_name.clone());
                self.with.push(WithQuery { name, planned_name, columns, is_volatile: false, uses: 0 });
                let columns = self.query(&mut cte.query, naming, Order::Ignored)?;
                self.with.pop();
                columns
            } else {
                let columns = self.query(&mut cte.query, naming, Order::Shown)?;
                // Under RECURSIVE, DataFusion drops the WITH, ORDER BY and LIMIT of any UNION.
                if with.recursive && matches!(cte.query.body.as_ref(), SetExpr::SetOperation { .. }) {
                    let query = build::take_query(&mut cte.query);
                    *cte.query = build::query(SetExpr::Query(Box::new(query)));
                }
                columns
            };
            with_query.columns = rename(columns, Some(&mut cte.alias));
            with_query.is_volatile = is_volatile.is_break();
            self.with.push(with_query);
        }
        Ok(())
    }

    fn naming(&self, alias: Option<&TableAlias>, name: &str) -> Naming {
        let has_column_list = alias.is_some_and(|alias| !alias.columns.is_empty());
        if has_column_list || self.references.needs_all_names(name) { Naming::All } else { Naming::Referenced }
    }

    /// Rewrites a `FROM` clause. `order` applies to a subquery that is the only table.
    pub(super) fn tables(&mut self, tables: &mut [TableWithJoins], order: Order) -> Result<Scope> {
        if let [TableWithJoins { relation, joins }] = &mut *tables
            && joins.is_empty()
        {
            return self.table(relation, FromPosition::Alone, order);
        }
        let mut scope = Scope::default();
        for table in tables {
            scope = scope.cross(self.joins(table)?);
        }
        Ok(scope)
    }

    fn joins(&mut self, table: &mut TableWithJoins) -> Result<Scope> {
        let mut scope = self.joined_table(&mut table.relation, FromPosition::Lateral)?;
        for join in &mut table.joins {
            let position = match join.join_operator {
                JoinOperator::Right(_) | JoinOperator::RightOuter(_) | JoinOperator::FullOuter(_) => {
                    FromPosition::Preserved
                }
                _ => FromPosition::Lateral,
            };
            let right = self.joined_table(&mut join.relation, position)?;
            self.subqueries(&mut join.join_operator)?;
            scope = scope.join(right, &mut join.join_operator, self.build)?;
        }
        Ok(scope)
    }

    fn joined_table(&mut self, table: &mut TableFactor, position: FromPosition) -> Result<Scope> {
        let scope = self.table(table, position, Order::Ignored)?;
        Ok(scope.mark_rows(table, &self.references, self.build))
    }

    fn table(&mut self, table: &mut TableFactor, position: FromPosition, order: Order) -> Result<Scope> {
        match table {
            TableFactor::Table { sample: Some(_), .. } | TableFactor::Derived { sample: Some(_), .. } => Err(error(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "TABLESAMPLE is not supported; filter with random() instead",
            )),
            TableFactor::Table { name, alias, args: None, .. } => {
                let columns = self.named_table(name, alias)?;
                Ok(Scope::of(path(alias.as_ref()).or_else(|| Some(name.clone())), rename(columns, alias.as_mut())))
            }
            TableFactor::Derived { subquery, alias, .. } => {
                let name = alias.as_ref().map(|alias| spelled(&alias.name)).unwrap_or_default();
                let columns = self.query(subquery, self.naming(alias.as_ref(), &name), order)?;
                Ok(Scope::of(path(alias.as_ref()), rename(columns, alias.as_mut())))
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => self.joins(table_with_joins),
            TableFactor::NestedJoin { table_with_joins, alias } => {
                let merges = table_with_joins.joins.iter().any(|join| {
                    matches!(constraint(&join.join_operator), Some(JoinConstraint::Using(_) | JoinConstraint::Natural))
                });
                if !merges {
                    self.joins(table_with_joins)?;
                    return Ok(Scope::of(path(alias.as_ref()), Columns::default()));
                }
                let mut select = build::select(vec![build::wildcard()], vec![table_with_joins.relation.clone()]);
                select.from[0].joins = mem::take(&mut table_with_joins.joins);
                let (subquery, alias) = (Box::new(build::select_query(select)), alias.take());
                *table = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
                self.table(table, position, Order::Ignored)
            }
            _ => {
                self.subqueries(table)?;
                set_functions::in_from(table, position, &self.references, self.catalog, self.build)
            }
        }
    }

    fn named_table(&mut self, name: &mut ObjectName, alias: &mut Option<TableAlias>) -> Result<Columns> {
        let written = unqualified(name);
        let Some(with) = self.with.iter_mut().rfind(|with| Some(&with.name) == written.as_ref()) else {
            let columns = self.catalog.columns(name).map(Columns::of).unwrap_or_default();
            return Ok(Columns { key: self.catalog.key(name), ..columns });
        };
        with.uses += 1;
        if with.is_volatile && with.uses > 1 {
            return Err(unsupported(format!("using the volatile WITH query \"{}\" more than once", with.name)));
        }
        if with.planned_name != with.name {
            *name = build::quoted(&with.planned_name).into();
            alias.get_or_insert_with(|| build::table_alias(&with.name, &[]));
        }
        Ok(with.columns.clone())
    }
}

pub(super) fn stop_if(condition: bool) -> ControlFlow<()> {
    if condition { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

fn unqualified(name: &ObjectName) -> Option<String> {
    tree::last_name(name).filter(|_| name.0.len() == 1)
}

pub(super) fn path(alias: Option<&TableAlias>) -> Option<ObjectName> {
    alias.map(|alias| alias.name.clone().into())
}

/// Applies a list of column aliases. Completes the list, because DataFusion requires an alias for every column.
fn rename(columns: Columns, alias: Option<&mut TableAlias>) -> Columns {
    let Some(alias) = alias.filter(|alias| !alias.columns.is_empty()) else { return columns };
    let mut taken = Taken::default();
    let mut names: Vec<String> = alias.columns.iter().map(|column| taken.unique(&spelled(&column.name))).collect();
    if columns.is_complete {
        let rest = columns.names.iter().skip(names.len());
        names.extend(rest.map(|name| taken.unique(name.as_deref().unwrap_or("?column?"))));
    }
    let renamed = |name: &String| {
        if columns.extra.contains(name) {
            return Some(name.clone());
        }
        let index = columns.names.iter().position(|column| column.as_ref() == Some(name))?;
        names.get(index).filter(|_| columns.is_complete).cloned()
    };
    let order: Option<Vec<_>> = columns.order.iter().map(|(name, options)| Some((renamed(name)?, *options))).collect();
    alias.columns = build::table_alias("", &[names.as_slice(), columns.extra.as_slice()].concat()).columns;
    Columns { extra: columns.extra, order: order.unwrap_or_default(), ..Columns::of(names) }
}
