//! Binds `ORDER BY` and `DISTINCT ON` to the select list by PostgreSQL's rules, and implements `WITH TIES`.
//!
//! A key that is an ordinal or a bare output name refers to a select item. In any other key, a name is an input
//! column. DataFusion prefers an alias there, which stays possible where PostgreSQL would report an error.
//!
//! If an alias hides an input column that is needed, the `SELECT` is split: a subquery computes the items and the keys
//! under generated names, and the outer query sorts and restores the names.

use std::{
    collections::{HashMap, HashSet},
    mem,
};

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        BinaryOperator, Distinct, Expr, GroupByExpr, OrderByExpr, OrderByOptions, Select, SelectItem, WindowSpec,
        WindowType,
    },
};
use galoo_pgtypes::sqlstate;

use super::{
    Request,
    build::{self, ASCENDING, Builder},
    grouping,
    names::{Inputs, Naming, Taken},
    scope::Columns,
    tree::{self, error, unsupported},
};

/// Maximum number of keys in `ORDER BY` and `DISTINCT ON` together.
const KEYS_MAX: usize = 4_096;

/// How the order of a query's rows is used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ignored,
    /// It is visible, but the result cannot have additional columns.
    Shown,
    /// The enclosing query repeats the sort, so each key must be a column of the result.
    Exposed,
}

#[derive(Clone)]
enum Target {
    /// An index into the select list.
    Item(usize),
    Expr(Box<Expr>),
}

#[derive(Clone)]
struct Key {
    target: Target,
    /// The direction, or `None` for a key of `DISTINCT ON`.
    options: Option<OrderByOptions>,
}

impl Key {
    fn expr(&self) -> Option<&Expr> {
        match &self.target {
            Target::Item(_) => None,
            Target::Expr(expr) => Some(expr),
        }
    }
}

/// The keys of the `ORDER BY` and `DISTINCT ON` of one `SELECT`.
#[derive(Clone)]
pub(super) struct Keys(Vec<Key>);

impl Keys {
    pub(super) fn resolve(select: &mut Select, order_by: Vec<OrderByExpr>, inputs: &Inputs) -> Result<Self> {
        let mut written = Vec::new();
        for OrderByExpr { expr, options, .. } in order_by {
            match expr {
                Expr::Tuple(fields) => written.extend(fields.into_iter().map(|field| (field, Some(options)))),
                expr => written.push((expr, Some(options))),
            }
        }
        if let Some(Distinct::On(exprs)) = &mut select.distinct {
            written.extend(exprs.drain(..).map(|expr| (expr, None)));
        }
        tree::at_most(written.len(), KEYS_MAX, "keys in ORDER BY and DISTINCT ON")?;
        let items = select.projection.as_slice();
        let names: Vec<Option<String>> = items.iter().map(tree::output_name).collect();
        let mut keys = Vec::new();
        for (expr, options) in written {
            let index = match tree::identifier(&expr) {
                Some(name) => by_name(items, &names, &name, inputs)?,
                None if tree::ordinal(&expr).is_some() => {
                    tree::item_at(items, &expr).and(tree::ordinal(&expr)).map(|position| position - 1)
                }
                None => None,
            };
            let is_equal = |item: &SelectItem| tree::item_expr(item).is_some_and(|own| tree::same(own, &expr));
            let index = index.or_else(|| items.iter().position(is_equal).filter(|_| tree::ordinal(&expr).is_none()));
            keys.push(Key { target: index.map_or_else(|| Target::Expr(Box::new(expr)), Target::Item), options });
        }
        Ok(Self(keys))
    }

    /// Returns the keys that are not select items.
    pub(super) fn expressions_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        self.0.iter_mut().filter_map(|key| match &mut key.target {
            Target::Item(_) => None,
            Target::Expr(expr) => Some(expr.as_mut()),
        })
    }

    /// Returns the names of the columns in the keys that are not select items.
    pub(super) fn columns(&self) -> HashSet<String> {
        let mut names = HashSet::new();
        for key in self.0.iter().filter_map(Key::expr) {
            tree::inspect(key, |expr| names.extend(tree::column(expr).map(|(_, name)| name)));
        }
        names
    }

    /// Writes the keys back in a form that DataFusion plans correctly, and records the order in `columns`. Returns the
    /// `ORDER BY` clause.
    pub(super) fn finish(
        mut self,
        select: &mut Select,
        inputs: &Inputs,
        request: Request,
        columns: &mut Columns,
        build: &Builder,
    ) -> Result<Vec<OrderByExpr>> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }
        let has_expression = self.0.iter().any(|key| key.expr().is_some());
        let has_ordinal = self.0.iter().filter_map(Key::expr).any(|key| tree::ordinal(key).is_some());
        let alters_distinct = has_expression && select.distinct == Some(Distinct::Distinct) && !inputs.has_wildcard();
        let can_add_keys = !has_ordinal && !alters_distinct;
        if matches!(select.distinct, Some(Distinct::On(_))) {
            self.spell_out_unnamed(&select.projection, build)?;
        }

        let mut inlined = self.clone();
        let mut aliases = Aliases::of(select, inputs, build);
        inlined.expressions_mut().try_for_each(|key| aliases.inline(key))?;
        let is_input_hidden = aliases.is_input_hidden;
        // DataFusion cannot sort the rows of `unnest` by anything that is not selected.
        let is_unnest = |expr: &Expr| tree::is_call(expr, &["unnest"]);
        let unnests = tree::contains(&select.projection, is_unnest)
            || self.0.iter().filter_map(Key::expr).any(|key| tree::contains(key, is_unnest));
        let is_wildcard = |item: &SelectItem| tree::item_expr(item).is_none();
        let wildcard_runs = select.projection.chunk_by(|left, right| is_wildcard(left) == is_wildcard(right));
        let splits = (is_input_hidden || (unnests && has_expression) || request.rank_max.is_some())
            && can_add_keys
            && wildcard_runs.filter(|run| run.iter().any(is_wildcard)).count() < 2;
        if request.rank_max.is_some() && !splits {
            return Err(unsupported("WITH TIES with sort keys that are neither named nor selected"));
        }

        let visible = select.projection.len();
        // A list of column aliases renames by position, which a wildcard can hide.
        let has_usable_names = request.naming != Naming::All || columns.is_complete;
        let named_order = self.by_name(&select.projection, inputs).filter(|_| has_usable_names);
        let exposes = request.order == Order::Exposed && can_add_keys && named_order.is_none();
        columns.order = named_order.unwrap_or_default();
        if splits || exposes {
            self = inlined;
            self.add_to(&mut select.projection, exposes, build)?;
        }
        if exposes {
            columns.extra = select.projection[visible..].iter().filter_map(tree::item_name).collect();
            columns.order = self.by_name(&select.projection, inputs).unwrap_or_default();
        }
        if !splits {
            return self.write(select, build);
        }
        self.split(select, inputs, if exposes { usize::MAX } else { visible }, request.rank_max, build)
    }

    /// Replaces the references to unaliased expressions, which DataFusion cannot resolve under `DISTINCT ON`.
    fn spell_out_unnamed(&mut self, items: &[SelectItem], build: &Builder) -> Result<()> {
        for key in &mut self.0 {
            if let Target::Item(index) = key.target
                && let (None, Some(expr)) = (tree::item_name(&items[index]), tree::item_expr(&items[index]))
            {
                key.target = Target::Expr(Box::new(build.copy(expr)?));
            }
        }
        Ok(())
    }

    /// Returns the sort keys as names of output columns, if each has one.
    fn by_name(&self, items: &[SelectItem], inputs: &Inputs) -> Option<Vec<(String, OrderByOptions)>> {
        let name = |key: &Key| match &key.target {
            Target::Item(index) => tree::item_name(&items[*index]),
            Target::Expr(expr) => tree::identifier(expr).filter(|_| inputs.are_all_shown()),
        };
        let sort_keys = self.0.iter().filter_map(|key| Some((key, key.options?)));
        sort_keys.map(|(key, options)| Some((name(key)?, options))).collect()
    }

    /// Appends the keys to the select list. Only `repeats_items` adds those that are select items already.
    fn add_to(&mut self, items: &mut Vec<SelectItem>, repeats_items: bool, build: &Builder) -> Result<()> {
        let visible = items.len();
        for key in &mut self.0 {
            let expr = match &key.target {
                Target::Item(index) => tree::item_expr(&items[*index]).filter(|_| repeats_items),
                Target::Expr(expr) => Some(expr.as_ref()),
            };
            let Some(expr) = expr.map(|expr| build.copy(expr)).transpose()? else { continue };
            let is_equal = |item: &SelectItem| tree::item_expr(item).is_some_and(|own| tree::same(own, &expr));
            let index = items[visible..].iter().position(is_equal).map_or(items.len(), |index| visible + index);
            if index == items.len() {
                items.push(build::aliased(expr, &build.fresh_name()));
            }
            key.target = Target::Item(index);
        }
        Ok(())
    }

    /// Restores `DISTINCT ON`, and returns the `ORDER BY` clause.
    fn write(self, select: &mut Select, build: &Builder) -> Result<Vec<OrderByExpr>> {
        let items = select.projection.as_slice();
        let (mut order_by, mut distinct_on) = (Vec::new(), Vec::new());
        for key in self.0 {
            let expr = match key.target {
                Target::Expr(expr) => *expr,
                Target::Item(index) => {
                    let (item, position) = (&items[index], build::number(index + 1));
                    match (tree::item_name(item), tree::item_expr(item)) {
                        (Some(name), _) if !tree::is_plain(item) => build::column(&name),
                        (None, _) if tree::item_at(items, &position).is_some() => position,
                        (_, Some(expr)) => build.copy(expr)?,
                        (_, None) => position,
                    }
                }
            };
            match key.options {
                Some(options) => order_by.push(build::sort_key(expr, options)),
                None if tree::ordinal(&expr).is_some() => return Err(unsupported("this position in DISTINCT ON")),
                None => distinct_on.push(expr),
            }
        }
        if let Some(Distinct::On(exprs)) = &mut select.distinct {
            *exprs = align(distinct_on, &mut order_by);
        }
        Ok(order_by)
    }

    /// Moves a `SELECT`, in which all keys are items, into a subquery. The outer query returns the first `shown` items.
    fn split(
        self,
        select: &mut Select,
        inputs: &Inputs,
        shown: usize,
        rank_max: Option<Expr>,
        build: &Builder,
    ) -> Result<Vec<OrderByExpr>> {
        let table = build.fresh_name();
        let (mut taken, mut used) = (Taken::of(&select.projection), HashSet::new());
        let mut items = Vec::new();
        let mut inner_names = Vec::new();
        let mut wildcard_at = None;
        for (index, item) in select.projection.iter_mut().enumerate() {
            let Some(name) = tree::output_name(item) else {
                wildcard_at.get_or_insert(items.len());
                continue;
            };
            let is_named = tree::item_name(item).is_some();
            // GROUP BY, HAVING and QUALIFY may use an alias that hides nothing.
            let inner = if is_named && !inputs.has(&name) { name.clone() } else { build.fresh_name() };
            build::set_alias(item, &inner);
            if index < shown {
                let name = if is_named && used.insert(name.clone()) { name } else { taken.unique(&name) };
                items.push(build::aliased(build::qualified(&table, &inner), &name));
            }
            inner_names.push(inner);
        }
        if let Some(index) = wildcard_at {
            items.insert(index, SelectItem::Wildcard(build::except(&inner_names)));
        }
        let order = self.by_name(&select.projection, inputs).unwrap_or_default();
        let order_by: Vec<OrderByExpr> =
            order.iter().map(|(name, options)| build::sort_key(build::qualified(&table, name), *options)).collect();
        let inner_order = self.write(select, build)?;
        let needs_inner_order = matches!(select.distinct, Some(Distinct::On(_)));
        let mut inner = build::select_query(mem::replace(select, build::select(Vec::new(), Vec::new())));
        if needs_inner_order {
            inner.order_by = build::order_by(inner_order);
        }
        *select = build::select(items, vec![build::derived(inner, &table, &[])]);
        select.qualify = rank_max.map(|rank_max| {
            let mut rank = build::call("rank", Vec::new());
            if let Expr::Function(function) = &mut rank {
                let order_by = order_by.clone();
                let window = WindowSpec { window_name: None, partition_by: Vec::new(), order_by, window_frame: None };
                function.over = Some(WindowType::WindowSpec(window));
            }
            build::binary(rank, BinaryOperator::LtEq, rank_max)
        });
        Ok(order_by)
    }
}

/// Finds the select item that a bare name refers to. An alias or column takes precedence over a default name.
fn by_name(items: &[SelectItem], names: &[Option<String>], name: &str, inputs: &Inputs) -> Result<Option<usize>> {
    let matching = (0..items.len()).filter(|index| names[*index].as_deref() == Some(name));
    let (named, unnamed): (Vec<usize>, Vec<usize>) =
        matching.partition(|index| tree::item_name(&items[*index]).is_some());
    let matching = if named.is_empty() && !inputs.is_shown(None, name) { unnamed } else { named };
    let mut exprs = matching.iter().filter_map(|index| tree::item_expr(&items[*index]));
    if let Some(first) = exprs.next()
        && !exprs.all(|other| tree::same(first, other))
    {
        return Err(error(sqlstate::AMBIGUOUS_COLUMN, format!("ORDER BY \"{name}\" is ambiguous")));
    }
    Ok(matching.first().copied())
}

/// Orders the keys of `DISTINCT ON` as in `ORDER BY`, and appends those that it lacks, as DataFusion requires.
fn align(mut rest: Vec<Expr>, order_by: &mut Vec<OrderByExpr>) -> Vec<Expr> {
    let mut aligned = Vec::new();
    for key in order_by.iter() {
        if !rest.iter().any(|expr| tree::same(expr, &key.expr)) {
            break;
        }
        rest.retain(|expr| !tree::same(expr, &key.expr));
        aligned.push(key.expr.clone());
    }
    if !aligned.is_empty() && aligned.len() == order_by.len() {
        order_by.extend(rest.iter().map(|expr| build::sort_key(expr.clone(), ASCENDING)));
    }
    aligned.extend(rest);
    aligned
}

/// Returns the sort keys of a set operation as names of its columns, if each has one.
pub(super) fn by_outputs(keys: &[OrderByExpr], columns: &Columns) -> Option<Vec<(String, OrderByOptions)>> {
    let name = |key: &Expr| match tree::ordinal(key) {
        Some(position) => columns.names.get(position.checked_sub(1)?).filter(|_| columns.is_complete)?.clone(),
        None => tree::identifier(key).filter(|name| columns.names.iter().flatten().any(|output| output == name)),
    };
    keys.iter().map(|key| Some((name(&key.expr)?, key.options))).collect()
}

/// Decides whether a name in an expression is an alias or an input column.
struct Aliases<'a> {
    values: HashMap<String, &'a Expr>,
    group_keys: Vec<&'a Expr>,
    is_grouped: bool,
    inputs: &'a Inputs,
    build: &'a Builder,
    /// Whether an expression has used an input column that has the name of an alias.
    is_input_hidden: bool,
}

impl<'a> Aliases<'a> {
    fn of(select: &'a Select, inputs: &'a Inputs, build: &'a Builder) -> Self {
        let items = select.projection.iter().filter(|item| !tree::is_plain(item));
        let values = items.filter_map(|item| tree::item_name(item).zip(tree::item_expr(item))).collect();
        let written = if let GroupByExpr::Expressions(keys, _) = &select.group_by { keys.as_slice() } else { &[] };
        let group_keys = written.iter().take(grouping::KEYS_MAX);
        let group_keys = group_keys.map(|key| tree::item_at(&select.projection, key).unwrap_or(key)).collect();
        Self { values, group_keys, is_grouped: tree::is_grouped(select), inputs, build, is_input_hidden: false }
    }

    /// Replaces the aliases in `node` by their expressions.
    fn inline(&mut self, node: &mut Expr) -> Result<()> {
        if self.values.is_empty() {
            return Ok(());
        }
        tree::walk(node, |expr| {
            if tree::is_aggregate(expr) || self.group_keys.iter().any(|key| tree::same(key, expr)) {
                return tree::walk(expr, |expr| self.bind(expr, true)).map(|()| false);
            }
            self.bind(expr, !self.is_grouped)
        })
    }

    fn bind(&mut self, expr: &mut Expr, allows_input: bool) -> Result<bool> {
        let Some((table, name)) = tree::column(expr) else { return Ok(true) };
        let Some(value) = self.values.get(&name) else { return Ok(false) };
        if table.is_some() || (allows_input && self.inputs.has(&name)) {
            self.is_input_hidden = true;
        } else {
            *expr = self.build.copy::<Expr>(value)?;
        }
        Ok(false)
    }
}
