//! Collects the column names that a statement uses, without regard to scope.
//!
//! An unaliased expression in a subquery keeps DataFusion's name, such as `count(*)`, unless the statement uses
//! PostgreSQL's name for it.

pub(super) mod used_columns;

use std::{
    collections::{HashMap, HashSet},
    ops::ControlFlow,
};

use datafusion::sql::sqlparser::ast::{
    Expr, Join, JoinConstraint, JoinOperator, OrderByExpr, Select, TableFactor, Visitor,
};

use super::{scope, tree};
use crate::{
    dialect::syntax::spelled,
    visit::{SyntaxNode, visit_tree},
};

#[derive(Default)]
pub(super) struct References {
    counts: HashMap<String, usize>,
    /// The qualified references, as table and column.
    qualified: HashSet<(String, String)>,
    /// The default names of the expressions that are referenced by DataFusion's name: `count` for `"count(*)"`.
    by_planner_name: HashSet<String>,
    /// The names that are used where a whole row is accepted.
    whole_rows: HashSet<String>,
    /// The aliases of each named table.
    aliases: HashMap<String, Vec<String>>,
    has_natural_join: bool,
}

impl References {
    pub(super) fn of(node: &impl SyntaxNode) -> Self {
        let mut references = Self::default();
        let _ = visit_tree(node, &mut references);
        references
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.counts.contains_key(name)
    }

    pub(super) fn has_qualified(&self, table: &str, name: &str) -> bool {
        self.qualified.contains(&(table.to_owned(), name.to_owned()))
    }

    pub(super) fn has_whole_row(&self, table: &str) -> bool {
        self.whole_rows.contains(table)
    }

    /// Whether the statement uses DataFusion's name for an expression with this default name.
    pub(super) fn has_planner_name(&self, name: &str) -> bool {
        self.by_planner_name.contains(name)
    }

    /// Whether the result depends on the names of all columns of a subquery or `WITH` query.
    pub(super) fn needs_all_names(&self, table: &str) -> bool {
        let is_whole_row = |name: &String| self.whole_rows.contains(name);
        self.has_natural_join
            || self.whole_rows.contains(table)
            || self.aliases.get(table).is_some_and(|aliases| aliases.iter().any(is_whole_row))
    }

    /// Returns the default names in a select list that the statement uses outside that `SELECT` and its sort keys.
    pub(super) fn outside(&self, select: &Select, keys: &[OrderByExpr]) -> HashSet<String> {
        let unnamed = select.projection.iter().filter(|item| tree::item_name(item).is_none());
        let mut names: HashSet<String> = unnamed.filter_map(tree::output_name).filter(|name| self.has(name)).collect();
        if !names.is_empty() {
            let mut inside = Self::of(select);
            for key in keys {
                let _ = visit_tree(key, &mut inside);
            }
            names.retain(|name| self.counts.get(name) > inside.counts.get(name));
        }
        names
    }

    fn add(&mut self, name: String) {
        if let Some((function, _)) = name.split_once('(') {
            self.by_planner_name.insert(function.to_lowercase());
        } else if let Some((_, column)) = name.rsplit_once('.') {
            self.by_planner_name.insert(column.to_owned());
        }
        *self.counts.entry(name).or_default() += 1;
    }

    fn add_joins(&mut self, joins: &[Join]) {
        for join in joins {
            match constraint(&join.join_operator) {
                Some(JoinConstraint::Using(names)) => {
                    for name in names.iter().filter_map(tree::last_name) {
                        self.add(name);
                    }
                }
                Some(JoinConstraint::Natural) => self.has_natural_join = true,
                _ => {}
            }
        }
    }
}

/// Returns the constraint of an inner or outer join.
pub(super) fn constraint(operator: &JoinOperator) -> Option<&JoinConstraint> {
    match operator {
        JoinOperator::Join(constraint)
        | JoinOperator::Inner(constraint)
        | JoinOperator::Left(constraint)
        | JoinOperator::LeftOuter(constraint)
        | JoinOperator::Right(constraint)
        | JoinOperator::RightOuter(constraint)
        | JoinOperator::FullOuter(constraint) => Some(constraint),
        _ => None,
    }
}

impl Visitor for References {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        for table in &select.from {
            self.add_joins(&table.joins);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        match table {
            TableFactor::NestedJoin { table_with_joins, .. } => self.add_joins(&table_with_joins.joins),
            TableFactor::Table { name, alias: Some(alias), .. } => {
                self.aliases.entry(tree::last_name(name).unwrap_or_default()).or_default().push(spelled(&alias.name));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if !matches!(expr, Expr::Nested(_))
            && let Some((table, name)) = tree::column(expr)
        {
            self.qualified.extend(table.map(|table| (table, name.clone())));
            self.add(name);
        }
        self.whole_rows.extend(scope::whole_row(expr).map(|(table, _)| table));
        ControlFlow::Continue(())
    }
}
