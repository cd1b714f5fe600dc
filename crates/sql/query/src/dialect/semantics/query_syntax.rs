//! Rewrites the clauses of PostgreSQL queries that DataFusion's planner rejects, ignores or misreads.
//!
//! The rewrites work on the syntax tree, in three passes:
//!
//! 1. [`forms`] replaces the expressions that need no context, such as `COLLATE` and `ARRAY(subquery)`.
//! 2. [`Rewriter`] visits each query after the queries in it, so that it knows the columns of their results.
//! 3. [`rows`] expands comparisons of row values.
//!
//! A query that needs no rewrite is left as it is. Generated names start with `~`. The columns of a stored table are
//! known only if the caller supplies them; a rewrite that cannot do without them fails with SQLSTATE 0A000.

mod analysis;
pub mod build;
mod default_name;
mod forms;
mod from;
mod gapfill;
mod grouping;
mod inherit;
mod names;
mod order;
mod qualifiers;
mod references;
mod rows;
mod scope;
mod set_functions;
mod set_operations;
#[cfg(test)]
mod tests;
mod tree;
mod windows;

use std::{collections::HashSet, mem, ops::ControlFlow};

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::ast::{
        Expr, LimitClause, ObjectName, OrderBy, OrderByExpr, OrderByKind, Query, Select, SetExpr, SetOperator,
        SetQuantifier, Statement, VisitorMut,
    },
};
use galoo_pgtypes::sqlstate;

pub use self::default_name::default_name;
pub(crate) use self::references::used_columns::UsedColumns;
pub(super) use self::{analysis::expand_analyses, set_functions::returns_set};
use self::{
    build::Builder,
    from::WithQuery,
    names::{Inputs, Naming},
    order::{Keys, Order},
    references::References,
    scope::{Columns, Scope},
    tree::{error, unsupported},
};
use crate::{
    limits,
    visit::{SyntaxNode, visit_tree_mut},
};

/// The tables and functions that a statement can use.
pub(super) trait Catalog {
    /// Returns the column names of a table or view, in order.
    fn columns(&self, table: &ObjectName) -> Option<Vec<String>>;

    /// Returns the columns of a table's primary key, or none.
    fn key(&self, table: &ObjectName) -> Vec<String>;

    /// Returns whether a function in `FROM` returns one value rather than a table.
    fn is_scalar_function(&self, name: &str) -> bool;
}

/// Rewrites a query, or the `EXPLAIN` of one, and ignores other statements.
pub(super) fn rewrite(statement: &mut Statement, catalog: &dyn Catalog) -> Result<()> {
    let query = match statement {
        Statement::Query(query) => query.as_mut(),
        Statement::Explain { statement, .. } => return rewrite(statement, catalog),
        _ => return Ok(()),
    };
    qualifiers::check(query)?;
    let build = Builder::default();
    forms::rewrite(query, &build)?;
    let references = References::of(&*query);
    Rewriter { build: &build, references, catalog, with: Vec::new() }.query(query, Naming::Unchanged, Order::Shown)?;
    rows::rewrite(query, &build)?;
    if build.is_used() { limits::check_syntax(&*query) } else { Ok(()) }
}

struct Rewriter<'a> {
    build: &'a Builder,
    /// The names that the whole statement uses.
    references: References,
    catalog: &'a dyn Catalog,
    /// The `WITH` queries in scope, innermost last.
    with: Vec<WithQuery>,
}

/// The requirements for the result of a `SELECT`.
struct Request {
    naming: Naming,
    order: Order,
    /// The highest rank that `FETCH ... WITH TIES` returns.
    rank_max: Option<Expr>,
}

impl Rewriter<'_> {
    fn query(&mut self, query: &mut Query, naming: Naming, order: Order) -> Result<Columns> {
        let outer_with = self.with.len();
        if let Some(with) = &mut query.with {
            self.with_clause(with)?;
        }
        let rank_max = self.fetch(query)?;
        self.subqueries(&mut query.limit_clause)?;
        let mut keys = match query.order_by.take() {
            Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) => keys,
            other => {
                query.order_by = other;
                Vec::new()
            }
        };
        if rank_max.is_some() && keys.is_empty() {
            return Err(error(sqlstate::SYNTAX_ERROR, "WITH TIES cannot be specified without ORDER BY clause"));
        }
        let order = if order == Order::Ignored && query.limit_clause.is_some() { Order::Shown } else { order };
        let request = Request { naming, order, rank_max };
        let columns = match query.body.as_mut() {
            SetExpr::Select(select) => self.select(select, &mut keys, request)?,
            body => self.sorted_body(body, &mut keys, request)?,
        };
        if !keys.is_empty() {
            query.order_by = build::order_by(keys);
        }
        self.with.truncate(outer_with);
        Ok(columns)
    }

    /// Turns `FETCH ... ONLY` into `LIMIT`. For `WITH TIES` it returns the highest rank instead.
    fn fetch(&self, query: &mut Query) -> Result<Option<Expr>> {
        let Some(fetch) = query.fetch.take() else { return Ok(None) };
        if fetch.percent {
            return Err(unsupported("FETCH FIRST ... PERCENT"));
        }
        let count = fetch.quantity.unwrap_or_else(|| build::number(1));
        let empty = LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() };
        let LimitClause::LimitOffset { limit: limit @ None, offset, .. } = query.limit_clause.get_or_insert(empty)
        else {
            return Err(error(sqlstate::SYNTAX_ERROR, "multiple LIMIT clauses not allowed"));
        };
        if !fetch.with_ties {
            *limit = Some(count);
            return Ok(None);
        }
        let skipped = offset.as_ref().map_or_else(|| build::number(0), |offset| offset.value.clone());
        self.build.expr("CAST($1 AS BIGINT) + coalesce(CAST($2 AS BIGINT), 0)", &[&count, &skipped]).map(Some)
    }

    /// Rewrites a query body other than a `SELECT`, with the sort keys of its query.
    fn sorted_body(&mut self, body: &mut SetExpr, keys: &mut Vec<OrderByExpr>, request: Request) -> Result<Columns> {
        self.subqueries(keys)?;
        if request.rank_max.is_some() {
            let columns = self.body(body, Naming::All)?;
            let projection = columns.items();
            let name = self.build.fresh_name();
            let table = build::derived(build::query(build::take_body(body)), &name, &[]);
            let mut select = build::select(projection, vec![table]);
            let scope = Scope::of(Some(build::quoted(&name).into()), columns);
            let columns = self.outputs(&mut select, keys, &scope, &HashSet::new(), request)?;
            *body = SetExpr::Select(Box::new(select));
            return Ok(columns);
        }
        if let (SetExpr::Query(inner), true) = (&mut *body, keys.is_empty()) {
            return self.query(inner, request.naming, request.order);
        }
        let mut columns = self.body(body, request.naming.max(Naming::Referenced))?;
        columns.order = order::by_outputs(keys, &columns).unwrap_or_default();
        Ok(columns)
    }

    fn body(&mut self, body: &mut SetExpr, naming: Naming) -> Result<Columns> {
        match body {
            SetExpr::Select(select) => {
                self.select(select, &mut Vec::new(), Request { naming, order: Order::Ignored, rank_max: None })
            }
            SetExpr::Query(query) => self.query(query, naming, Order::Ignored),
            SetExpr::Values(values) => {
                self.subqueries(values)?;
                let count = values.rows.first().map_or(0, |row| row.content.len());
                Ok(Columns::of((1..=count).map(|number| format!("column{number}"))))
            }
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                let counts_rows = *op != SetOperator::Union && *set_quantifier == SetQuantifier::All;
                let is_by_name = matches!(
                    set_quantifier,
                    SetQuantifier::ByName | SetQuantifier::AllByName | SetQuantifier::DistinctByName
                );
                let naming = if counts_rows { Naming::All } else { naming.max(Naming::Referenced) };
                let columns = Columns { order: Vec::new(), ..self.body(left, naming)? };
                // DataFusion gives the unnamed columns on the right the names of the left, which can collide there.
                self.body(right, if is_by_name { naming } else { Naming::All })?;
                if counts_rows {
                    return set_operations::count_duplicates(body, &columns, self.build);
                }
                Ok(if is_by_name { Columns::default() } else { columns })
            }
            _ => Ok(Columns::default()),
        }
    }

    fn select(&mut self, select: &mut Select, keys: &mut Vec<OrderByExpr>, request: Request) -> Result<Columns> {
        let referenced = match request.naming {
            Naming::Referenced => self.references.outside(select, keys),
            Naming::Unchanged | Naming::All => HashSet::new(),
        };
        windows::inline(select, keys, self.build)?;
        grouping::normalize(select, self.build)?;
        gapfill::rewrite(select, keys, self.build)?;
        let inherits = request.order != Order::Ignored && keys.is_empty() && inherit::keeps_order(select);
        let order = if inherits || inherit::depends_on_order(select) { Order::Exposed } else { Order::Ignored };

        // The tables are set aside, so that the visitors below see only the other clauses.
        let mut tables = mem::take(&mut select.from);
        let scope = self.tables(&mut tables, order)?;
        self.subqueries(select)?;
        self.subqueries(keys)?;
        scope.resolve(select, keys, self.build)?;
        grouping::add_dependent_columns(select, &scope, &self.references);
        if order == Order::Exposed {
            let inherited = inherit::apply(select, &scope, self.build)?;
            if inherits {
                *keys = inherited;
            }
        }
        select.from = tables;
        self.outputs(select, keys, &scope, &referenced, request)
    }

    /// Names the select list and binds the sort keys to it.
    fn outputs(
        &self,
        select: &mut Select,
        order_by: &mut Vec<OrderByExpr>,
        scope: &Scope,
        referenced: &HashSet<String>,
        request: Request,
    ) -> Result<Columns> {
        let inputs = Inputs::of(select, scope);
        // In a query with aggregates, DataFusion cannot sort by every select item that has no alias.
        let is_sorted = !order_by.is_empty();
        let mut keys = Keys::resolve(select, mem::take(order_by), &inputs)?;
        let is_wanted = |name: &str| is_sorted || request.naming == Naming::All || referenced.contains(name);
        names::name_columns(select, &inputs, request.naming);
        names::name_expressions(select, &inputs, &keys.columns(), &self.references, is_wanted)?;
        set_functions::expand(&mut select.projection)?;
        set_functions::expand(&mut select.group_by)?;
        for expr in keys.expressions_mut() {
            set_functions::expand(expr)?;
        }
        names::separate_casts(select, &mut keys, &inputs)?;
        let mut columns = scope.output(&select.projection);
        *order_by = keys.finish(select, &inputs, request, &mut columns, self.build)?;
        Ok(columns)
    }

    /// Rewrites the outermost queries in `node`.
    fn subqueries(&mut self, node: &mut impl SyntaxNode) -> Result<()> {
        tree::result(visit_tree_mut(node, &mut Subqueries { rewriter: self, depth: 0 }))
    }
}

struct Subqueries<'a, 'b> {
    rewriter: &'a mut Rewriter<'b>,
    depth: usize,
}

impl VisitorMut for Subqueries<'_, '_> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Self::Break> {
        self.depth -= 1;
        if self.depth > 0 {
            return ControlFlow::Continue(());
        }
        tree::flow(self.rewriter.query(query, Naming::Unchanged, Order::Ignored).map(drop))
    }
}
