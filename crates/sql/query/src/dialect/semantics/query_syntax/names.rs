//! Gives the items of a select list the aliases that DataFusion needs.
//!
//! DataFusion names an unaliased expression after its text without casts, and requires the names in a select list, and
//! among the group keys and aggregates, to be unique. An item gets an alias only if its name would collide, or if
//! PostgreSQL's name for it is used. A duplicate name gets a suffix, as in `price:1`.

use std::{
    collections::{HashMap, HashSet},
    ops::ControlFlow,
};

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{DataType, Expr, GroupByExpr, Select, SelectItem, WildcardAdditionalOptions},
};

use super::{
    build, grouping,
    order::Keys,
    references::References,
    scope::{self, Scope},
    set_functions, tree,
};
use crate::visit::visit_expressions_mut;

/// Maximum number of types in the casts of a `SELECT` that [`separate_casts`] rewrites.
const CAST_TYPES_MAX: usize = 64;

/// Which unaliased expressions get PostgreSQL's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Naming {
    /// None, because no other query refers to the columns by name.
    Unchanged,
    /// Those whose name the statement uses.
    Referenced,
    All,
}

/// A set of names that can make a name unique.
#[derive(Default)]
pub(super) struct Taken(HashMap<String, usize>);

impl Taken {
    /// Starts with the aliases and plain columns of a select list.
    pub(super) fn of(items: &[SelectItem]) -> Self {
        Self(items.iter().filter_map(tree::item_name).map(|name| (name, 0)).collect())
    }

    /// Takes `name`, with a suffix if it is taken already.
    pub(super) fn unique(&mut self, name: &str) -> String {
        let mut unique = name.to_owned();
        while self.0.contains_key(&unique) {
            let suffix = self.0.entry(name.to_owned()).or_default();
            *suffix += 1;
            unique = format!("{name}:{suffix}");
        }
        self.0.insert(unique.clone(), 0);
        unique
    }
}

/// The known input columns of a `SELECT`: those of its scope, and those that it uses where an alias is not allowed.
pub(super) struct Inputs {
    /// The tables that are known to have a column, by its name.
    tables: HashMap<String, HashSet<String>>,
    wildcards: Vec<(Option<String>, WildcardAdditionalOptions)>,
    has_one_table: bool,
}

impl Inputs {
    pub(super) fn of(select: &Select, scope: &Scope) -> Self {
        let mut tables: HashMap<String, HashSet<String>> = HashMap::new();
        for relation in scope.relations() {
            for name in relation.columns.names.iter().flatten() {
                tables.entry(name.clone()).or_default().extend(relation.name());
            }
        }
        let mut add = |expr: &Expr| {
            if let Some((table, name)) = tree::column(expr) {
                tables.entry(name).or_default().extend(table);
            }
        };
        tree::inspect(&select.projection, &mut add);
        tree::inspect(&select.selection, &mut add);
        let wildcards = select.projection.iter().filter_map(scope::wildcard);
        let wildcards = wildcards.map(|(table, options)| (table, options.clone())).collect();
        Self { tables, wildcards, has_one_table: scope.single().is_some() }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.tables.contains_key(name)
    }

    pub(super) fn has_wildcard(&self) -> bool {
        !self.wildcards.is_empty()
    }

    /// Whether a wildcard outputs all input columns.
    pub(super) fn are_all_shown(&self) -> bool {
        self.has_one_table && self.wildcards.iter().any(|(_, options)| options.opt_except.is_none())
    }

    /// Whether a wildcard outputs a column of this name, from `table` if one is given.
    pub(super) fn is_shown(&self, table: Option<&String>, name: &str) -> bool {
        let Some(tables) = self.tables.get(name) else { return false };
        self.wildcards.iter().any(|(shown, options)| {
            let has_column = |shown: &String| table.map_or(tables.contains(shown), |table| table == shown);
            !scope::omits(options, name) && (self.has_one_table || shown.as_ref().is_none_or(has_column))
        })
    }
}

/// Renames the aliases and plain columns that repeat a name.
pub(super) fn name_columns(select: &mut Select, inputs: &Inputs, naming: Naming) {
    let mut taken = Taken::of(&select.projection);
    let mut seen: HashMap<String, Vec<Option<String>>> = HashMap::new();
    for item in &mut select.projection {
        let Some(name) = tree::item_name(item) else { continue };
        let table = tree::item_expr(item).and_then(tree::column).filter(|_| tree::is_plain(item)).and_then(|own| own.0);
        // A final result can have `a.x` and `b.x`.
        let is_apart = |other: &Option<String>| {
            naming == Naming::Unchanged && table.is_some() && other.is_some() && *other != table
        };
        let earlier = seen.entry(name.clone()).or_default();
        if inputs.is_shown(table.as_ref(), &name) || !earlier.iter().all(is_apart) {
            build::set_alias(item, &taken.unique(&name));
        } else {
            earlier.push(table);
        }
    }
}

/// Aliases the unaliased expressions that need it. `sorted_by` has the columns in sort keys that are not select items.
pub(super) fn name_expressions(
    select: &mut Select,
    inputs: &Inputs,
    sorted_by: &HashSet<String>,
    references: &References,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<()> {
    let mut grouped_by = HashSet::new();
    tree::inspect(&select.group_by, |expr| grouped_by.extend(tree::identifier(expr).filter(|name| !inputs.has(name))));
    let mut taken = Taken::of(&select.projection);
    let mut planner_names = HashSet::new();
    for item in &mut select.projection {
        let (SelectItem::UnnamedExpr(expr), None) = (&*item, tree::item_name(item)) else { continue };
        let name = tree::output_name(item).unwrap_or_default();
        let planned = as_planned(expr, inputs);
        let is_shown = inputs.is_shown(None, &name);
        let is_column_repeated =
            tree::column(&planned).is_some() && (is_shown || taken.0.contains_key(&name) || sorted_by.contains(&name));
        let is_wanted = (is_wanted(&name) || grouped_by.contains(&name)) && !references.has_planner_name(&name);
        let is_repeated = !planner_names.insert(planned.to_string().to_lowercase());
        if is_repeated || is_column_repeated || is_wanted || set_functions::is_expanded(expr)? {
            if is_shown {
                taken.0.entry(name.clone()).or_default();
            }
            build::set_alias(item, &taken.unique(&name));
        }
    }
    Ok(())
}

/// Removes from an expression what DataFusion omits from its name.
fn as_planned(expr: &Expr, inputs: &Inputs) -> Expr {
    let mut expr = expr.clone();
    let _ = visit_expressions_mut(&mut expr, |expr| {
        let replacement = match expr {
            Expr::Cast { expr: inner, .. } | Expr::Nested(inner) => Some(build::take(inner)),
            Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => Some(build::text("subquery")),
            Expr::CompoundIdentifier(parts) if inputs.has_one_table => parts.pop().map(Expr::Identifier),
            _ => None,
        };
        if let Some(replacement) = replacement {
            *expr = replacement;
        }
        ControlFlow::<()>::Continue(())
    });
    expr
}

/// Makes the casts of a `SELECT` visible in DataFusion's names, if group keys, aggregates or window functions differ
/// only in casts. Each cast is wrapped in a `coalesce` whose number of nulls identifies the type.
pub(super) fn separate_casts(select: &mut Select, keys: &mut Keys, inputs: &Inputs) -> Result<()> {
    let mut signatures: HashMap<String, Vec<DataType>> = HashMap::new();
    let mut collides = false;
    let mut add = |expr: &Expr| {
        let mut types = Vec::new();
        tree::inspect(expr, |expr| types.extend(cast_type(expr).cloned()));
        let name = as_planned(expr, inputs).to_string().to_lowercase();
        collides |= *signatures.entry(name).or_insert_with(|| types.clone()) != types;
    };
    let has_cast = |expr: &Expr| cast_type(expr).is_some();
    if !tree::contains(&*select, has_cast) && !keys.expressions_mut().any(|expr| tree::contains(&*expr, has_cast)) {
        return Ok(());
    }
    if let GroupByExpr::Expressions(group_keys, _) = &select.group_by {
        for key in group_keys.iter().take(grouping::KEYS_MAX) {
            let name = tree::identifier(key).filter(|name| !inputs.has(name));
            let named = select.projection.iter().find(|item| name.is_some() && tree::item_name(item) == name);
            add(named.and_then(tree::item_expr).or_else(|| tree::item_at(&select.projection, key)).unwrap_or(key));
        }
    }
    let mut add_call = |expr: &Expr| {
        if tree::is_aggregate(expr) || tree::is_window(expr) {
            add(expr);
        }
    };
    tree::inspect(&select.projection, &mut add_call);
    tree::inspect(&select.having, &mut add_call);
    for expr in keys.expressions_mut() {
        tree::inspect(&*expr, &mut add_call);
    }
    if !collides {
        return Ok(());
    }
    let mut types = Vec::new();
    tree::walk(&mut select.projection, |expr| mark_cast(expr, &mut types))?;
    tree::walk(&mut select.group_by, |expr| mark_cast(expr, &mut types))?;
    tree::walk(&mut select.having, |expr| mark_cast(expr, &mut types))?;
    tree::walk(&mut select.qualify, |expr| mark_cast(expr, &mut types))?;
    keys.expressions_mut().try_for_each(|key| tree::walk(key, |expr| mark_cast(expr, &mut types)))
}

/// Returns the type of a cast of anything other than a literal or parameter.
fn cast_type(expr: &Expr) -> Option<&DataType> {
    match expr {
        Expr::Cast { expr, data_type, .. } if !matches!(tree::bare(expr), Expr::Value(_)) => Some(data_type),
        _ => None,
    }
}

fn mark_cast(expr: &mut Expr, types: &mut Vec<DataType>) -> Result<bool> {
    let Some(data_type) = cast_type(expr) else { return Ok(true) };
    let index = types.iter().position(|existing| existing == data_type).unwrap_or(types.len());
    tree::at_most(index + 1, CAST_TYPES_MAX, "types in the casts of a grouped query")?;
    if index == types.len() {
        types.push(data_type.clone());
    }
    if let Expr::Cast { expr: operand, .. } = expr {
        tree::walk(operand, |expr| mark_cast(expr, types))?;
    }
    let mut arguments = vec![build::take(expr)];
    arguments.resize_with(index + 2, build::null);
    *expr = build::call("coalesce", arguments);
    Ok(false)
}
