//! Finds the columns of a table that a statement may use, for tables that are too wide to plan with all of them.

use std::{collections::BTreeSet, ops::ControlFlow};

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, Statement, TableFactor, Visitor,
    },
};
use galoo_pgtypes::sqlstate;

use super::{References, tree};
use crate::visit::visit_tree;

/// The columns that a statement may use. It ignores scopes, so it may list too many.
#[derive(Default)]
pub(crate) struct UsedColumns {
    /// All column names in the statement.
    pub(crate) names: BTreeSet<String>,
    /// Whether the statement also uses columns without naming them, as `SELECT *` and `DESCRIBE` do.
    pub(crate) has_unnamed: bool,
    has_natural_join: bool,
}

impl UsedColumns {
    /// Analyzes a statement that reads `table`.
    pub(crate) fn of(statement: &Statement, table: &str) -> Self {
        let references = References::of(statement);
        let aliases = references.aliases.get(table).map(Vec::as_slice).unwrap_or_default();
        let has_unnamed = matches!(statement, Statement::ExplainTable { .. })
            || references.needs_all_names(table)
            || visit_tree(statement, &mut UnnamedUse { table, aliases }).is_break();
        Self {
            names: references.counts.into_keys().collect(),
            has_unnamed,
            has_natural_join: references.has_natural_join,
        }
    }

    /// Returns the use of the listed columns and of `names`, or of only `names`.
    pub(crate) fn named(names: impl IntoIterator<Item = String>, has_unnamed: bool) -> Self {
        Self { names: names.into_iter().collect(), has_unnamed, has_natural_join: false }
    }

    /// Fails if the statement would silently join on too few columns, because `table` does not list all.
    pub(crate) fn check_join(&self, table: &str) -> Result<()> {
        if !self.has_natural_join {
            return Ok(());
        }
        let message = format!("{table} has too many columns for a NATURAL JOIN; name the columns with USING");
        Err(crate::semantics::failure(sqlstate::TOO_MANY_COLUMNS, message))
    }
}

/// Breaks at a wildcard over the table, at `TABLE name`, and at an alias that renames the table's columns by position.
struct UnnamedUse<'a> {
    table: &'a str,
    /// The table's aliases anywhere in the statement, because a wildcard may name one of an enclosing query.
    aliases: &'a [String],
}

impl UnnamedUse<'_> {
    fn may_be_table(&self, relation: &TableFactor) -> bool {
        match relation {
            TableFactor::Table { name, .. } => tree::last_name(name).as_deref() == Some(self.table),
            TableFactor::NestedJoin { .. } => true,
            _ => false,
        }
    }
}

fn break_if(is_found: bool) -> ControlFlow<()> {
    if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

impl Visitor for UnnamedUse<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let mut bodies = vec![query.body.as_ref()];
        while let Some(body) = bodies.pop() {
            match body {
                SetExpr::Table(_) => return ControlFlow::Break(()),
                SetExpr::SetOperation { left, right, .. } => bodies.extend([left.as_ref(), right.as_ref()]),
                // The visitor reaches the other forms on its own.
                _ => {}
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let has_table = select.from.iter().any(|from| {
            self.may_be_table(&from.relation) || from.joins.iter().any(|join| self.may_be_table(&join.relation))
        });
        let is_wildcard = |item: &SelectItem| match item {
            SelectItem::Wildcard(_) => has_table,
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(path), _) => {
                tree::last_name(path).is_none_or(|name| name == self.table || self.aliases.contains(&name))
            }
            SelectItem::QualifiedWildcard(..) => true,
            _ => false,
        };
        break_if((has_table && select.projection.is_empty()) || select.projection.iter().any(is_wildcard))
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        break_if(match table {
            TableFactor::Table { alias: Some(alias), .. } => self.may_be_table(table) && !alias.columns.is_empty(),
            TableFactor::NestedJoin { alias, .. } => alias.is_some(),
            _ => false,
        })
    }
}
