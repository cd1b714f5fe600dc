//! Rewrites the forms of `GROUP BY` that DataFusion lacks: `DISTINCT`, `()`, parenthesized lists, nested grouping sets,
//! and ordinals within them.

use std::{collections::HashSet, mem};

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{Expr, GroupByExpr, Select, SelectItem, UnaryOperator},
};

use super::{
    build::{self, Builder},
    references::References,
    scope::{self, Scope},
    tree::{self, at_most},
};
use crate::limits::GROUP_BY_DISTINCT;

/// Maximum number of grouping sets, as in PostgreSQL.
const SETS_MAX: usize = 4_096;
/// Maximum number of distinct expressions in grouping sets, as in DataFusion.
pub(super) const KEYS_MAX: usize = 64;

pub(super) fn normalize(select: &mut Select, build: &Builder) -> Result<()> {
    distinguish_items(select, build)?;
    let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return Ok(()) };
    let has_clause = !keys.is_empty();
    let is_distinct = keys.first().is_some_and(|key| tree::is_call(key, &[GROUP_BY_DISTINCT]));
    for key in mem::take(keys).into_iter().skip(usize::from(is_distinct)) {
        flatten(key, keys);
    }
    if keys.is_empty() {
        let has_aggregate = tree::contains(&select.projection, tree::is_aggregate)
            || tree::contains(&select.having, tree::is_aggregate);
        if (has_clause || select.having.is_some()) && !has_aggregate {
            keys.push(Expr::GroupingSets(vec![Vec::new()]));
        }
        return Ok(());
    }
    let needs_expansion = |key: &Expr| {
        let (Expr::Rollup(lists) | Expr::Cube(lists) | Expr::GroupingSets(lists)) = key else { return false };
        let is_special = |expr: &Expr| {
            matches!(expr, Expr::Tuple(_)) || tree::ordinal(expr).is_some() || tree::is_call(expr, &["rollup", "cube"])
        };
        is_distinct
            || lists.iter().flatten().any(is_special)
            || (!matches!(key, Expr::GroupingSets(_)) && lists.iter().any(|list| list.len() != 1))
    };
    if !keys.iter().any(needs_expansion) {
        return Ok(());
    }
    let mut expansion = Expansion { items: &select.projection, keys: Vec::new() };
    let mut sets = expansion.product(keys)?;
    if is_distinct {
        let mut seen = HashSet::new();
        sets.retain(|set| seen.insert(*set));
    }
    let members = |set: &u64| -> Result<Vec<Expr>> {
        let members = expansion.keys.iter().enumerate().filter(|(index, _)| (set >> index) & 1 == 1);
        members.map(|(_, key)| build.copy(key)).collect()
    };
    *keys = vec![Expr::GroupingSets(sets.iter().map(members).collect::<Result<_>>()?)];
    Ok(())
}

/// Rewrites the select items that `GROUP BY` refers to, where DataFusion would take them for other items.
fn distinguish_items(select: &mut Select, build: &Builder) -> Result<()> {
    let mut names = HashSet::new();
    let mut positions = HashSet::new();
    let mut has_sets = false;
    tree::inspect(&select.group_by, |expr| {
        names.extend(tree::identifier(expr));
        positions.extend(tree::ordinal(expr));
        has_sets |= matches!(expr, Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_));
    });
    let is_named = |item: &SelectItem| tree::item_name(item).is_some_and(|name| names.contains(&name));

    // DataFusion replaces an alias by its expression first, and then reads an integer as a position.
    for item in select.projection.iter_mut().filter(|item| is_named(item)) {
        if let SelectItem::ExprWithAlias { expr, .. } = item
            && is_integer(expr)
        {
            *expr = build.expr("CAST($1 AS BIGINT)", &[&*expr])?;
        }
    }
    if !has_sets {
        return Ok(());
    }

    // Two items with one expression are two keys, of which a set can omit one. A plain column stays as it is.
    let items = select.projection.iter_mut().enumerate();
    let mut keys: Vec<&mut SelectItem> = items
        .filter(|(index, item)| is_named(item) || positions.contains(&(index + 1)))
        .map(|(_, item)| item)
        .collect();
    keys.sort_by_key(|item| !tree::is_plain(item));
    let mut earlier: Vec<Expr> = Vec::new();
    for item in keys.into_iter().take(KEYS_MAX) {
        let (Some(expr), Some(name)) = (tree::item_expr(item).cloned(), tree::output_name(item)) else { continue };
        let repeats = earlier.iter().filter(|other| tree::same(other, &expr)).count();
        if repeats > 0 && !tree::is_plain(item) {
            let mut arguments = vec![build.copy(&expr)?];
            arguments.resize_with(repeats + 1, build::null);
            *item = build::aliased(build::call("coalesce", arguments), &name);
        }
        earlier.push(expr);
    }
    Ok(())
}

/// Adds the other columns of a table to a `GROUP BY` that has its primary key, so that the query can read them.
pub(super) fn add_dependent_columns(select: &mut Select, scope: &Scope, references: &References) {
    let items = &select.projection;
    let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return };
    let has_wildcard = items.iter().any(|item| scope::wildcard(item).is_some());
    for relation in scope.relations().filter(|relation| !relation.columns.key.is_empty()) {
        let Some(table) = relation.name() else { continue };
        let grouped: HashSet<String> = keys
            .iter()
            .filter_map(|key| tree::column(tree::item_at(items, key).unwrap_or(key)))
            .filter(|(qualifier, _)| qualifier.as_ref().is_none_or(|qualifier| *qualifier == table))
            .map(|(_, name)| name)
            .collect();
        if !relation.columns.key.iter().all(|name| grouped.contains(name)) {
            continue;
        }
        for name in relation.columns.names.iter().flatten() {
            if !grouped.contains(name) && (has_wildcard || references.has(name)) {
                keys.push(build::qualified(&table, name));
            }
        }
    }
}

fn is_integer(expr: &Expr) -> bool {
    match tree::bare(expr) {
        Expr::UnaryOp { op: UnaryOperator::Plus | UnaryOperator::Minus, expr } => is_integer(expr),
        other => tree::ordinal(other).is_some_and(|value| i64::try_from(value).is_ok()),
    }
}

fn flatten(key: Expr, keys: &mut Vec<Expr>) {
    match key {
        Expr::Tuple(members) => members.into_iter().for_each(|member| flatten(member, keys)),
        key => keys.push(key),
    }
}

/// Lists grouping sets. A set is a bit mask over `keys`.
struct Expansion<'a> {
    items: &'a [SelectItem],
    keys: Vec<Expr>,
}

impl Expansion<'_> {
    fn product(&mut self, factors: &[Expr]) -> Result<Vec<u64>> {
        factors.iter().try_fold(vec![0], |sets, factor| multiply(&sets, &self.sets(factor)?))
    }

    fn sets(&mut self, expr: &Expr) -> Result<Vec<u64>> {
        match expr {
            Expr::Tuple(members) => self.product(members),
            Expr::Rollup(units) => self.subsets(units, false),
            Expr::Cube(units) => self.subsets(units, true),
            Expr::GroupingSets(lists) => {
                let mut sets = Vec::new();
                for list in lists {
                    sets.extend(self.product(list)?);
                    at_most(sets.len(), SETS_MAX, "grouping sets")?;
                }
                Ok(sets)
            }
            // Within GROUPING SETS, the parser takes these for calls.
            Expr::Function(function) if tree::is_call(expr, &["rollup", "cube"]) => {
                let units = tree::arguments(function).iter().filter_map(tree::positional);
                let units: Vec<Vec<Expr>> = units.map(|unit| vec![unit.clone()]).collect();
                self.subsets(&units, tree::is_call(expr, &["cube"]))
            }
            _ => {
                let key = tree::item_at(self.items, expr).unwrap_or(expr);
                let index = self.keys.iter().position(|existing| tree::same(existing, key)).unwrap_or(self.keys.len());
                at_most(index + 1, KEYS_MAX, "expressions in grouping sets")?;
                if index == self.keys.len() {
                    self.keys.push(key.clone());
                }
                Ok(vec![1 << index])
            }
        }
    }

    /// Returns all subsets of `units` for a cube, and all prefixes for a rollup.
    fn subsets(&mut self, units: &[Vec<Expr>], is_cube: bool) -> Result<Vec<u64>> {
        let (mut sets, mut prefix) = (vec![0], 0);
        for unit in units {
            let unit = self.product(unit)?.into_iter().fold(0, |all, set| all | set);
            prefix |= unit;
            if is_cube {
                sets = multiply(&sets, &[unit, 0])?;
            } else {
                sets.insert(0, prefix);
                at_most(sets.len(), SETS_MAX, "grouping sets")?;
            }
        }
        Ok(sets)
    }
}

fn multiply(left: &[u64], right: &[u64]) -> Result<Vec<u64>> {
    at_most(left.len() * right.len(), SETS_MAX, "grouping sets")?;
    Ok(left.iter().flat_map(|left| right.iter().map(move |right| left | right)).collect())
}
