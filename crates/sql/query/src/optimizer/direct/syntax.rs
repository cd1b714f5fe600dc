//! Recognizes a [direct read](super) in a syntax tree.
//!
//! The patterns name every field of their nodes, so that a clause that sqlparser gains cannot be ignored.

use std::borrow::Cow;

use datafusion::{
    logical_expr::Operator,
    sql::sqlparser::ast::{
        BinaryOperator, Expr, GroupByExpr, LimitClause, OrderBy, OrderByExpr, OrderByKind, Query, Select, SelectFlavor,
        SelectItem, SetExpr, Statement, TableAlias, TableFactor, TableWithJoins, Value, WildcardAdditionalOptions,
    },
};

use crate::{PUBLIC, spelled};

/// A query with the form of a direct read. Its names may not exist.
pub struct DirectQuery<'a> {
    /// The name of its table in the schema `public`.
    pub table: String,
    /// `None` for `*`.
    pub(super) columns: Option<Vec<Output>>,
    /// Each with its column. There is at least one.
    pub(super) conditions: Vec<(String, Test<'a>)>,
    pub(super) order: Vec<SortKey>,
    pub(super) limit: Option<Constant<'a>>,
    pub(super) offset: Option<Constant<'a>>,
}

pub(super) struct Output {
    pub(super) column: String,
    pub(super) alias: Option<String>,
}

pub(super) struct SortKey {
    pub(super) column: String,
    pub(super) ascends: bool,
    pub(super) has_nulls_first: bool,
}

pub(super) enum Test<'a> {
    Compare(Operator, Constant<'a>),
    In(Vec<Constant<'a>>),
    /// `= ANY ($n)`.
    InParameter(usize),
}

pub(super) enum Constant<'a> {
    Text(Cow<'a, str>),
    Integer(i64),
    /// The `n` of `$n`, which is at least 1.
    Parameter(usize),
}

impl<'a> DirectQuery<'a> {
    /// Returns `None` for a statement of any other form.
    pub fn of(statement: &'a Statement) -> Option<Self> {
        let Statement::Query(query) = statement else { return None };
        let Query {
            with: None,
            body,
            order_by,
            limit_clause,
            fetch: None,
            locks,
            for_clause: None,
            settings: None,
            format_clause: None,
            pipe_operators,
        } = &**query
        else {
            return None;
        };
        let (projection, from, selection) = clauses(body).filter(|_| locks.is_empty() && pipe_operators.is_empty())?;
        let (table, qualifier) = table(from)?;

        let columns = match projection {
            [SelectItem::Wildcard(options)] if *options == WildcardAdditionalOptions::default() => None,
            [] => return None,
            items => Some(items.iter().map(|item| output(item, &qualifier)).collect::<Option<Vec<_>>>()?),
        };
        let order: Vec<SortKey> = match order_by {
            None => Vec::new(),
            Some(OrderBy { kind: OrderByKind::Expressions(keys), interpolate: None }) => {
                keys.iter().map(|key| sort_key(key, &qualifier)).collect::<Option<_>>()?
            }
            Some(_) => return None,
        };
        // A sort key means an output column in the first place.
        let mut aliases = columns.iter().flatten().filter_map(|output| output.alias.as_ref());
        if aliases.any(|alias| order.iter().any(|key| key.column == *alias)) {
            return None;
        }

        let (limit, offset) = match limit_clause {
            None => (None, None),
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (limit.as_ref(), offset.as_ref().map(|offset| &offset.value))
            }
            Some(_) => return None,
        };
        let count = |expr: Option<&'a Expr>| expr.map_or(Some(None), |expr| constant(expr).map(Some));
        let conditions = conditions(selection, &qualifier)?;
        Some(Self { table, columns, conditions, order, limit: count(limit)?, offset: count(offset)? })
    }
}

/// Returns the select list, the `FROM` and the `WHERE` of a query that has nothing else.
fn clauses(body: &SetExpr) -> Option<(&[SelectItem], &[TableWithJoins], &Expr)> {
    let SetExpr::Select(select) = body else { return None };
    let Select {
        select_token: _,
        optimizer_hints: _,
        distinct: None,
        select_modifiers: None,
        top: None,
        top_before_distinct: _,
        projection,
        exclude: None,
        into: None,
        from,
        lateral_views,
        prewhere: None,
        selection: Some(selection),
        connect_by,
        group_by: GroupByExpr::Expressions(groups, modifiers),
        cluster_by,
        distribute_by,
        sort_by,
        having: None,
        named_window,
        qualify: None,
        window_before_qualify: _,
        value_table_mode: None,
        flavor: SelectFlavor::Standard,
    } = &**select
    else {
        return None;
    };
    let others = lateral_views.len() + connect_by.len() + groups.len() + modifiers.len() + named_window.len();
    (others + cluster_by.len() + distribute_by.len() + sort_by.len() == 0).then_some((projection, from, selection))
}

/// Returns the name of the only table, and the qualifier of its columns.
fn table(from: &[TableWithJoins]) -> Option<(String, String)> {
    let [TableWithJoins { relation, joins }] = from else { return None };
    let TableFactor::Table {
        name,
        alias,
        args: None,
        with_hints,
        version: None,
        with_ordinality: false,
        partitions,
        json_path: None,
        sample: None,
        index_hints,
    } = relation
    else {
        return None;
    };
    let table = match name.0.as_slice() {
        [table] => table,
        [schema, table] if spelled(schema.as_ident()?) == PUBLIC => table,
        _ => return None,
    };
    let table = spelled(table.as_ident()?);
    let qualifier = match alias {
        None => table.clone(),
        Some(TableAlias { explicit: _, name, columns, at: None }) if columns.is_empty() => spelled(name),
        Some(_) => return None,
    };
    (joins.len() + with_hints.len() + partitions.len() + index_hints.len() == 0).then_some((table, qualifier))
}

fn column(expr: &Expr, qualifier: &str) -> Option<String> {
    match expr {
        // These are functions.
        Expr::Identifier(name) => Some(spelled(name)).filter(|name| name != "current_role" && name != "current_schema"),
        Expr::CompoundIdentifier(parts) => match parts.as_slice() {
            [table, name] if spelled(table) == qualifier => Some(spelled(name)),
            _ => None,
        },
        _ => None,
    }
}

fn output(item: &SelectItem, qualifier: &str) -> Option<Output> {
    let (expr, alias) = match item {
        SelectItem::UnnamedExpr(expr) => (expr, None),
        SelectItem::ExprWithAlias { expr, alias } => (expr, Some(spelled(alias))),
        _ => return None,
    };
    Some(Output { column: column(expr, qualifier)?, alias })
}

fn sort_key(key: &OrderByExpr, qualifier: &str) -> Option<SortKey> {
    let OrderByExpr { expr, options, with_fill: None } = key else { return None };
    let ascends = options.asc.unwrap_or(true);
    let has_nulls_first = options.nulls_first.unwrap_or(!ascends);
    Some(SortKey { column: column(expr, qualifier)?, ascends, has_nulls_first })
}

fn constant(expr: &Expr) -> Option<Constant<'_>> {
    let Expr::Value(value) = expr else { return None };
    match &value.value {
        Value::SingleQuotedString(text) => Some(Constant::Text(text.into())),
        Value::Number(digits, false) => digits.parse().ok().map(Constant::Integer),
        Value::Placeholder(name) => name.strip_prefix('$')?.parse().ok().filter(|n| *n > 0).map(Constant::Parameter),
        _ => None,
    }
}

fn conditions<'a>(selection: &'a Expr, qualifier: &str) -> Option<Vec<(String, Test<'a>)>> {
    let mut conditions = Vec::new();
    let mut pending = vec![selection];
    while let Some(expr) = pending.pop() {
        match expr {
            Expr::Nested(inner) => pending.push(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => pending.extend([&**right, &**left]),
            Expr::BinaryOp { left, op, right } => {
                let op = match op {
                    BinaryOperator::Eq => Operator::Eq,
                    BinaryOperator::Lt => Operator::Lt,
                    BinaryOperator::LtEq => Operator::LtEq,
                    BinaryOperator::Gt => Operator::Gt,
                    BinaryOperator::GtEq => Operator::GtEq,
                    _ => return None,
                };
                conditions.push((column(left, qualifier)?, Test::Compare(op, constant(right)?)));
            }
            Expr::InList { expr, list, negated: false } => {
                let list = list.iter().map(constant).collect::<Option<_>>()?;
                conditions.push((column(expr, qualifier)?, Test::In(list)));
            }
            Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, is_some: _ } => {
                let Constant::Parameter(number) = constant(right)? else { return None };
                conditions.push((column(left, qualifier)?, Test::InParameter(number)));
            }
            Expr::Like { negated: false, any: false, expr, pattern, escape_char: None } => {
                let Constant::Text(pattern) = constant(pattern)? else { return None };
                let (start, end) = prefix_range(&pattern)?;
                for (op, bound) in [(Operator::GtEq, start), (Operator::Lt, end)] {
                    conditions.push((column(expr, qualifier)?, Test::Compare(op, Constant::Text(bound.into()))));
                }
            }
            _ => return None,
        }
    }
    Some(conditions)
}

/// Returns the range of the texts that match a `LIKE` pattern, if that is a prefix and `%`.
fn prefix_range(pattern: &str) -> Option<(String, String)> {
    let prefix = pattern.strip_suffix('%').filter(|prefix| !prefix.contains(['%', '_', '\\']))?;
    let mut end = prefix.to_owned();
    let last = end.pop()?;
    end.push(char::from_u32(u32::from(last) + 1)?);
    Some((prefix.to_owned(), end))
}
