//! Builds syntax trees, and limits how much of a statement the rewrites copy.
//!
//! A template is SQL text that contains nothing from the statement. Subtrees are substituted after it is parsed.

use std::{cell::Cell, fmt::Display, mem, ops::ControlFlow};

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::{
        ast::{
            BinaryOperator, ExceptSelectItem, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
            FunctionArguments, GroupByExpr, Ident, OrderBy, OrderByExpr, OrderByKind, OrderByOptions, Query, Select,
            SelectFlavor, SelectItem, SetExpr, TableAlias, TableAliasColumnDef, TableFactor, TableWithJoins, Value,
            Values, VisitorMut, WildcardAdditionalOptions, helpers::attached_token::AttachedToken,
        },
        dialect::PostgreSqlDialect,
        parser::{Parser, ParserError},
    },
};

use super::tree::{self, at_most};
use crate::visit::visit_tree_mut;

/// Maximum size of all copies that the rewrites of one statement make, measured as SQL text.
const COPIED_BYTES_MAX: usize = 1 << 20;

pub(super) const ASCENDING: OrderByOptions = OrderByOptions { asc: None, nulls_first: None };

/// The state that the rewrites of one statement share.
#[derive(Default)]
pub(super) struct Builder {
    copied_bytes: Cell<usize>,
    names: Cell<usize>,
}

impl Builder {
    /// Whether the statement may have grown.
    pub(super) fn is_used(&self) -> bool {
        self.copied_bytes.get() + self.names.get() > 0
    }

    /// Returns a name that no other call returns.
    pub(super) fn fresh_name(&self) -> String {
        self.names.set(self.names.get() + 1);
        format!("~{}", self.names.get())
    }

    /// Clones a subtree that stays in the statement. Nested copies would otherwise grow exponentially.
    pub(super) fn copy<T: Clone + Display>(&self, node: &T) -> Result<T> {
        self.copied_bytes.set(self.copied_bytes.get() + node.to_string().len());
        at_most(self.copied_bytes.get(), COPIED_BYTES_MAX, "bytes of expressions that must be repeated")?;
        Ok(node.clone())
    }

    /// Parses an expression template. `$1` stands for the first argument.
    pub(super) fn expr(&self, template: &str, arguments: &[&Expr]) -> Result<Expr> {
        let mut expr = template_parser(template)?.parse_expr()?;
        tree::result(visit_tree_mut(&mut expr, &mut Substitution { build: self, arguments, tables: Vec::new() }))?;
        Ok(expr)
    }

    /// Parses a query template. Each of `tables` replaces the first table of that name, under its alias.
    pub(super) fn query(&self, template: &str, arguments: &[&Expr], tables: Vec<(&str, Query)>) -> Result<Query> {
        let mut query = *template_parser(template)?.parse_query()?;
        tree::result(visit_tree_mut(&mut query, &mut Substitution { build: self, arguments, tables }))?;
        Ok(query)
    }
}

/// Creates a parser in sqlparser's own dialect, which has no budget. Use it only for text of a bounded depth.
///
/// # Errors
/// The text cannot be tokenized.
pub fn template_parser(template: &str) -> Result<Parser<'static>, ParserError> {
    Ok(Parser::new(&PostgreSqlDialect {}).with_tokens_with_locations(galoo_tokens::tokenize(template)?))
}

/// Substitutes after visiting a node's children, so the statement's own parameters are never visited.
struct Substitution<'a> {
    build: &'a Builder,
    arguments: &'a [&'a Expr],
    tables: Vec<(&'a str, Query)>,
}

impl VisitorMut for Substitution<'_> {
    type Break = DataFusionError;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        if let Expr::Value(value) = &*expr
            && let Value::Placeholder(name) = &value.value
            && let Ok(number) = name.trim_start_matches('$').parse::<usize>()
            && let Some(argument) = self.arguments.get(number.wrapping_sub(1))
        {
            return tree::flow(self.build.copy::<Expr>(argument).map(|copy| *expr = copy));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<Self::Break> {
        if let TableFactor::Table { name, alias, .. } = table
            && let Some(name) = tree::last_name(name)
            && let Some(index) = self.tables.iter().position(|(placeholder, _)| *placeholder == name)
        {
            let (subquery, alias) = (Box::new(self.tables.swap_remove(index).1), alias.take());
            *table = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
        }
        ControlFlow::Continue(())
    }
}

/// Returns a quoted identifier.
pub fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// Returns a reference to a column.
pub fn column(name: &str) -> Expr {
    Expr::Identifier(quoted(name))
}

/// Returns a reference to a column of a table.
pub fn qualified(table: &str, name: &str) -> Expr {
    Expr::CompoundIdentifier(vec![quoted(table), quoted(name)])
}

/// Returns an integer constant.
pub fn number(value: usize) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}

/// Returns a string constant.
pub fn text(value: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(value.to_owned()))
}

/// Returns `NULL`.
pub fn null() -> Expr {
    Expr::value(Value::Null)
}

pub(super) fn take(expr: &mut Expr) -> Expr {
    mem::replace(expr, null())
}

pub(super) fn take_body(body: &mut SetExpr) -> SetExpr {
    mem::replace(body, SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: Vec::new() }))
}

pub(super) fn take_query(from: &mut Query) -> Query {
    let empty = query(SetExpr::Select(Box::new(select(Vec::new(), Vec::new()))));
    mem::replace(from, empty)
}

/// Applies an operator. The operands need no parentheses unless the result is printed.
pub fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

/// Joins conditions with `AND` or `OR` into a balanced tree.
pub fn combine(op: &BinaryOperator, mut conditions: Vec<Expr>) -> Expr {
    if conditions.len() < 2 {
        return conditions.pop().unwrap_or_else(|| Expr::value(Value::Boolean(*op == BinaryOperator::And)));
    }
    let right = conditions.split_off(conditions.len() / 2);
    binary(combine(op, conditions), op.clone(), combine(op, right))
}

/// Returns an unnamed argument.
pub fn argument(value: Expr) -> FunctionArg {
    FunctionArg::Unnamed(FunctionArgExpr::Expr(value))
}

/// Calls a function with unnamed arguments.
pub fn call(name: &str, arguments: Vec<Expr>) -> Expr {
    call_with(name, arguments.into_iter().map(argument).collect())
}

pub(super) fn call_with(name: &str, args: Vec<FunctionArg>) -> Expr {
    Expr::Function(Function {
        name: (if name.contains('.') { quoted(name) } else { Ident::new(name) }).into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

/// Returns `expr AS name`.
pub fn aliased(expr: Expr, name: &str) -> SelectItem {
    SelectItem::ExprWithAlias { expr, alias: quoted(name) }
}

/// Gives a select item a name. Does nothing to a wildcard.
pub(super) fn set_alias(item: &mut SelectItem, name: &str) {
    if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
        let expr = take(expr);
        *item = aliased(expr, name);
    }
}

/// Returns the options of a wildcard that omits the given columns.
pub(super) fn except<'a>(names: impl IntoIterator<Item = &'a String>) -> WildcardAdditionalOptions {
    let mut names = names.into_iter().map(|name| quoted(name));
    let first = names.next();
    let opt_except =
        first.map(|first_element| ExceptSelectItem { first_element, additional_elements: names.collect() });
    WildcardAdditionalOptions { opt_except, ..WildcardAdditionalOptions::default() }
}

/// Returns `*`.
pub fn wildcard() -> SelectItem {
    SelectItem::Wildcard(WildcardAdditionalOptions::default())
}

pub(super) fn sort_key(expr: Expr, options: OrderByOptions) -> OrderByExpr {
    OrderByExpr { expr, options, with_fill: None }
}

pub(super) fn order_by(keys: Vec<OrderByExpr>) -> Option<OrderBy> {
    (!keys.is_empty()).then_some(OrderBy { kind: OrderByKind::Expressions(keys), interpolate: None })
}

/// Returns `AS name (columns)`.
pub fn table_alias(name: &str, columns: &[String]) -> TableAlias {
    let columns = columns.iter().map(|name| TableAliasColumnDef { name: quoted(name), data_type: None }).collect();
    TableAlias { explicit: true, name: quoted(name), columns, at: None }
}

/// Returns `(query) AS name (columns)`.
pub fn derived(query: Query, name: &str, columns: &[String]) -> TableFactor {
    let alias = Some(table_alias(name, columns));
    TableFactor::Derived { lateral: false, subquery: Box::new(query), alias, sample: None }
}

/// Returns `SELECT projection FROM tables`.
pub fn select(projection: Vec<SelectItem>, tables: Vec<TableFactor>) -> Select {
    Select {
        select_token: AttachedToken::empty(),
        optimizer_hints: Vec::new(),
        distinct: None,
        select_modifiers: None,
        top: None,
        top_before_distinct: false,
        projection,
        exclude: None,
        into: None,
        from: tables.into_iter().map(|relation| TableWithJoins { relation, joins: Vec::new() }).collect(),
        lateral_views: Vec::new(),
        prewhere: None,
        selection: None,
        connect_by: Vec::new(),
        group_by: GroupByExpr::Expressions(Vec::new(), Vec::new()),
        cluster_by: Vec::new(),
        distribute_by: Vec::new(),
        sort_by: Vec::new(),
        having: None,
        named_window: Vec::new(),
        qualify: None,
        window_before_qualify: false,
        value_table_mode: None,
        flavor: SelectFlavor::Standard,
    }
}

/// Returns a query without further clauses.
pub fn query(body: SetExpr) -> Query {
    Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// Like [`query`], for a `SELECT`.
pub fn select_query(select: Select) -> Query {
    query(SetExpr::Select(Box::new(select)))
}
