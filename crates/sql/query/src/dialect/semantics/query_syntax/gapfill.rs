//! TimescaleDB's `time_bucket_gapfill`, `locf` and `interpolate`.
//!
//! The grouped query moves into a subquery with `time_bucket`. Its rows are joined with a grid of all buckets and all
//! combinations of the other group keys. Window functions then find the neighbours of each gap.

use std::mem;

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        BinaryOperator, Distinct, Expr, Function, FunctionArg, FunctionArgExpr, GroupByExpr, OrderByExpr, Query,
        Select, SelectItem, Value,
    },
};
use galoo_pgtypes::sqlstate;

use super::{
    build::{self, ASCENDING, Builder},
    grouping::KEYS_MAX,
    tree::{self, error, unsupported},
};
use crate::dialect::{
    semantics::instants::{FROM_SERIES, TO_SERIES},
    syntax::spelled,
};

const BUCKET: &str = "~bucket";

fn is_gapfill(expr: &Expr) -> bool {
    tree::is_call(expr, &["time_bucket_gapfill"])
}

fn is_fill(expr: &Expr) -> bool {
    tree::is_call(expr, &["locf", "interpolate"])
}

pub(super) fn rewrite(select: &mut Select, order_by: &mut Vec<OrderByExpr>, build: &Builder) -> Result<()> {
    if !tree::contains(&select.projection, is_gapfill) && !tree::contains(&select.group_by, is_gapfill) {
        if tree::contains(&select.projection, is_fill) {
            return Err(error(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "locf and interpolate need time_bucket_gapfill in GROUP BY",
            ));
        }
        return Ok(());
    }
    let (calls, groups): (Vec<Expr>, Vec<Expr>) = group_keys(select, build)?.into_iter().partition(is_gapfill);
    let [Expr::Function(call)] = calls.as_slice() else {
        return Err(error(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "time_bucket_gapfill must be exactly one of the GROUP BY keys",
        ));
    };
    let (bucket, series) = buckets(call, select.selection.as_ref(), build)?;

    let mut lifted = Lifted { groups: &groups, aggregates: Vec::new(), fills: Vec::new(), build };
    let mut names = Vec::new();
    for item in &mut select.projection {
        let name = tree::output_name(item).ok_or_else(|| unsupported("SELECT * with time_bucket_gapfill"))?;
        build::set_alias(item, &name);
        names.push(name);
    }
    tree::walk(&mut select.projection, |expr| lifted.lift(expr))?;
    tree::walk(&mut select.qualify, |expr| lifted.lift(expr))?;
    let distinct_on = if let Some(Distinct::On(keys)) = &mut select.distinct { keys.as_mut_slice() } else { &mut [] };
    for key in order_by.iter_mut().map(|key| &mut key.expr).chain(distinct_on) {
        if !tree::identifier(key).is_some_and(|name| names.contains(&name)) {
            tree::walk(key, |expr| lifted.lift(expr))?;
        }
    }
    let Lifted { aggregates, fills, .. } = lifted;
    let group_names: Vec<String> = (0..groups.len()).map(group_name).collect();
    if order_by.is_empty() && select.distinct.is_none() {
        let names = group_names.iter().map(String::as_str).chain([BUCKET]);
        order_by.extend(names.map(|name| build::sort_key(build::column(name), ASCENDING)));
    }

    let template = template(&group_names, aggregates.len());
    let mut items = vec![build::aliased(bucket, BUCKET)];
    items.extend(groups.into_iter().zip(&group_names).map(|(key, name)| build::aliased(key, name)));
    let mut grouped = build::select(Vec::new(), Vec::new());
    grouped.group_by = GroupByExpr::Expressions((1..=items.len()).map(build::number).collect(), Vec::new());
    items.push(build::aliased(build::number(1), "~found"));
    items.extend(aggregates);
    grouped.projection = items;
    (grouped.selection, grouped.having) = (select.selection.take(), select.having.take());
    grouped.from = mem::take(&mut select.from);

    let joined = build.query(&template, &[], vec![("grouped", build::select_query(grouped)), ("series", series)])?;
    let items = [build::wildcard()].into_iter().chain(fills).collect();
    let filled = build::select(items, vec![build::derived(joined, "~joined", &[])]);
    let outer = build::select(Vec::new(), vec![build::derived(build::select_query(filled), "~filled", &[])]);
    (select.from, select.group_by) = (outer.from, outer.group_by);
    Ok(())
}

/// Returns the expressions of the group keys, with ordinals and output names resolved.
fn group_keys(select: &Select, build: &Builder) -> Result<Vec<Expr>> {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else {
        return Err(unsupported("GROUP BY ALL with time_bucket_gapfill"));
    };
    tree::at_most(keys.len(), KEYS_MAX, "group keys with time_bucket_gapfill")?;
    let mut resolved = Vec::new();
    for key in keys {
        if matches!(key, Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_)) {
            return Err(unsupported("a grouping set with time_bucket_gapfill"));
        }
        let name = tree::identifier(key);
        let named = select.projection.iter().find(|item| name.is_some() && tree::output_name(item) == name);
        // An expression that uses the name shows that it is an input column, which takes precedence.
        let is_meant = |expr: &&Expr| is_gapfill(expr) || !tree::contains(*expr, |part| tree::same(part, key));
        let item = named.and_then(tree::item_expr).filter(is_meant).or_else(|| tree::item_at(&select.projection, key));
        resolved.push(build.copy(tree::bare(item.unwrap_or(key)))?);
    }
    Ok(resolved)
}

fn group_name(index: usize) -> String {
    format!("~group{index}")
}

/// Returns the window over the buckets of one group.
fn window(groups: usize, run: Option<&str>, direction: &str) -> String {
    let keys = (0..groups).map(group_name).chain(run.map(str::to_owned));
    let keys: Vec<String> = keys.map(|name| format!("\"{name}\"")).collect();
    let partition = if keys.is_empty() { String::new() } else { format!("PARTITION BY {}", keys.join(", ")) };
    format!(r#"OVER ({partition} ORDER BY "~bucket" {direction} ROWS UNBOUNDED PRECEDING)"#)
}

/// Returns the join of `grouped` with the grid. `~before` numbers the runs of a found bucket and the gaps that follow
/// it, and `~after` those of a found bucket and the gaps that precede it.
fn template(groups: &[String], aggregates: usize) -> String {
    let keys = || [BUCKET].into_iter().chain(groups.iter().map(String::as_str));
    let mut columns: Vec<String> = keys().map(|key| format!(r#"coalesce(d."{key}", g."{key}") AS "{key}""#)).collect();
    columns.extend((0..aggregates).map(|index| format!(r#"d."~aggregate{index}""#)));
    let on: Vec<String> = keys().map(|key| format!(r#"(d."{key}" IS NOT DISTINCT FROM g."{key}")"#)).collect();
    let mut grid = "series AS s".to_owned();
    if !groups.is_empty() {
        grid += &format!(r#" CROSS JOIN (SELECT DISTINCT "{}" FROM "~data") AS k"#, groups.join(r#"", ""#));
    }
    format!(
        r#"WITH "~data" AS (SELECT * FROM grouped AS a)
        SELECT *, count("~found") {forward} AS "~before", count("~found") {backward} AS "~after"
        FROM (SELECT {columns}, d."~found" FROM (SELECT * FROM {grid}) AS g FULL JOIN "~data" AS d ON {on}) AS j"#,
        forward = window(groups.len(), None, "ASC"),
        backward = window(groups.len(), None, "DESC"),
        columns = columns.join(", "),
        on = on.join(" AND "),
    )
}

/// Assigns the arguments of a call to the parameters in `names`. A null argument counts as absent.
fn bind<'a, const N: usize>(call: &'a Function, names: [&str; N]) -> Result<[Option<&'a Expr>; N]> {
    let mut values = [None; N];
    for (position, argument) in tree::arguments(call).iter().enumerate() {
        let (name, value) = match argument {
            FunctionArg::Unnamed(value) => (names.get(position).map(|name| (*name).to_owned()), value),
            FunctionArg::Named { name, arg, .. } => (Some(spelled(name)), arg),
            FunctionArg::ExprNamed { name, arg, .. } => (tree::identifier(name), arg),
        };
        let index = names.iter().position(|parameter| Some(*parameter) == name.as_deref());
        let (Some(index), FunctionArgExpr::Expr(value)) = (index, value) else {
            return Err(error(
                sqlstate::UNDEFINED_FUNCTION,
                format!("{} takes the arguments {}", call.name, names.join(", ")),
            ));
        };
        values[index] = Some(value).filter(|value| **value != build::null());
    }
    Ok(values)
}

/// Returns the expression of a row's bucket, and a query of all buckets in the range.
fn buckets(call: &Function, filter: Option<&Expr>, build: &Builder) -> Result<(Expr, Query)> {
    let positional = tree::arguments(call).iter().filter_map(tree::positional).count();
    let [width, time, zone, start, finish] = if positional == 3 || positional == 5 {
        bind(call, ["bucket_width", "ts", "timezone", "start", "finish"])?
    } else {
        let [width, time, start, finish, zone] = bind(call, ["bucket_width", "ts", "start", "finish", "timezone"])?;
        [width, time, zone, start, finish]
    };
    let (Some(width), Some(time)) = (width, time) else {
        return Err(error(sqlstate::INVALID_PARAMETER_VALUE, "time_bucket_gapfill needs a bucket width and a time"));
    };
    if tree::ordinal(width).is_some() {
        return Err(unsupported("time_bucket_gapfill of integers"));
    }
    let mut bounds = Bounds::default();
    if let Some(filter) = filter {
        bounds.collect(filter, time);
    }
    let starts = start.map_or(bounds.starts, |start| vec![start]);
    let ends = finish.map_or(bounds.ends, |finish| vec![(BinaryOperator::Lt, finish)]);
    if starts.is_empty() || ends.is_empty() {
        let message =
            "time_bucket_gapfill needs a start and a finish: pass them, or bound the time in the WHERE clause";
        return Err(error(sqlstate::INVALID_PARAMETER_VALUE, message));
    }

    // The series is generated in local time, so that buckets of days follow daylight saving time.
    let convert = |function: &str, time: &Expr| {
        build.expr(&format!(r#""{function}"($1, (SELECT "{BUCKET}" FROM "~data"))"#), &[time])
    };
    let local = |bound: &Expr| match zone {
        Some(zone) => build.expr("CAST($1 AS TIMESTAMPTZ) AT TIME ZONE $2", &[bound, zone]),
        None => convert(TO_SERIES, bound),
    };
    let at = build::column("~at");
    let first = build::call("greatest", starts.into_iter().map(local).collect::<Result<_>>()?);
    let last = build::call("least", ends.iter().map(|(_, end)| local(end)).collect::<Result<_>>()?);
    let is_before = ends.iter().map(|(op, end)| Ok(build::binary(at.clone(), op.clone(), local(end)?)));
    let is_before = build::combine(&BinaryOperator::And, is_before.collect::<Result<_>>()?);
    let (bucket, value) = match zone {
        Some(zone) => (
            build.expr("time_bucket($1, $2, $3)", &[width, time, zone])?,
            build.expr("$1 AT TIME ZONE $2", &[&at, zone])?,
        ),
        None => (build.expr("time_bucket($1, $2)", &[width, time])?, convert(FROM_SERIES, &at)?),
    };
    let series = r#"SELECT DISTINCT $4 AS "~bucket"
        FROM (SELECT unnest(generate_series(time_bucket($1, $2), $3, CAST($1 AS INTERVAL))) AS "~at") AS s WHERE $5"#;
    Ok((bucket, build.query(series, &[width, &first, &last, &value, &is_before], Vec::new())?))
}

/// The bounds that a `WHERE` clause puts on the time.
#[derive(Default)]
struct Bounds<'a> {
    starts: Vec<&'a Expr>,
    /// The upper bounds, each with `<` or `<=`.
    ends: Vec<(BinaryOperator, &'a Expr)>,
}

impl<'a> Bounds<'a> {
    fn collect(&mut self, filter: &'a Expr, time: &Expr) {
        use BinaryOperator::{And, Gt, GtEq, Lt, LtEq};

        let mut pending = vec![filter];
        while let Some(condition) = pending.pop() {
            match tree::bare(condition) {
                Expr::BinaryOp { left, op: And, right } => pending.extend([left.as_ref(), right.as_ref()]),
                Expr::BinaryOp { left, op: op @ (Lt | LtEq), right } => self.add(left, op.clone(), right, time),
                Expr::BinaryOp { left, op: Gt, right } => self.add(right, Lt, left, time),
                Expr::BinaryOp { left, op: GtEq, right } => self.add(right, LtEq, left, time),
                Expr::Between { expr, negated: false, low, high } => {
                    self.add(low, LtEq, expr, time);
                    self.add(expr, LtEq, high, time);
                }
                _ => {}
            }
        }
    }

    fn add(&mut self, lower: &'a Expr, op: BinaryOperator, upper: &'a Expr, time: &Expr) {
        let is_constant = |expr: &Expr| !tree::contains(expr, |part| tree::column(part).is_some());
        if tree::same(lower, time) && is_constant(upper) {
            self.ends.push((op, upper));
        } else if tree::same(upper, time) && is_constant(lower) {
            self.starts.push(lower);
        }
    }
}

/// The parts of the outer query that the subqueries compute.
struct Lifted<'a> {
    groups: &'a [Expr],
    aggregates: Vec<SelectItem>,
    fills: Vec<SelectItem>,
    build: &'a Builder,
}

impl Lifted<'_> {
    /// Replaces a group key, aggregate or fill by its column. Returns whether `expr` is none of them.
    fn lift(&mut self, expr: &mut Expr) -> Result<bool> {
        let name = if is_gapfill(expr) {
            BUCKET.to_owned()
        } else if let Some(index) = self.groups.iter().position(|key| tree::same(key, expr)) {
            group_name(index)
        } else if tree::is_aggregate(expr) {
            let name = format!("~aggregate{}", self.aggregates.len());
            self.aggregates.push(build::aliased(build::take(expr), &name));
            name
        } else if is_fill(expr)
            && let Expr::Function(call) = expr
        {
            tree::walk(&mut call.args, |expr| self.lift(expr))?;
            let name = format!("~fill{}", self.fills.len());
            let fill = self.fill(call)?;
            self.fills.push(build::aliased(fill, &name));
            name
        } else {
            return Ok(true);
        };
        *expr = build::column(&name);
        Ok(false)
    }

    fn fill(&self, call: &Function) -> Result<Expr> {
        let groups = self.groups.len();
        let (before, after) = (window(groups, Some("~before"), "ASC"), window(groups, Some("~after"), "DESC"));
        if tree::last_name(&call.name).as_deref() == Some("interpolate") {
            let [Some(value), None, None] = bind(call, ["value", "prev", "next"])? else {
                return Err(unsupported("interpolate with other arguments than the value"));
            };
            let value = self.build.expr("CAST($1 AS DOUBLE PRECISION)", &[value])?;
            let time = self.build.expr(r#"CAST(EXTRACT(EPOCH FROM "~bucket") AS DOUBLE PRECISION)"#, &[])?;
            let template = format!(
                r#"CASE WHEN "~found" IS NOT NULL THEN $1
                ELSE first_value($1) {before} + (first_value($1) {after} - first_value($1) {before})
                    * ($2 - first_value($2) {before}) / nullif(first_value($2) {after} - first_value($2) {before}, 0)
                END"#
            );
            return self.build.expr(&template, &[&value, &time]);
        }
        let [Some(value), previous, skips_nulls] = bind(call, ["value", "prev", "treat_null_as_missing"])? else {
            return Err(error(sqlstate::INVALID_PARAMETER_VALUE, "locf needs a value"));
        };
        let is_literal = |expr: &Expr, truth: bool| *expr == Expr::value(Value::Boolean(truth));
        let template = match skips_nulls {
            Some(option) if is_literal(option, true) => {
                format!("coalesce(last_value($1) IGNORE NULLS {}, $2)", window(groups, None, "ASC"))
            }
            Some(option) if !is_literal(option, false) => {
                return Err(error(sqlstate::INVALID_PARAMETER_VALUE, "treat_null_as_missing must be true or false"));
            }
            _ => format!(r#"CASE WHEN "~before" = 0 THEN $2 ELSE first_value($1) {before} END"#),
        };
        self.build.expr(&template, &[value, previous.unwrap_or(&build::null())])
    }
}
