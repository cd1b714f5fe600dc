//! Splits an expression into the part that the selection evaluates once, and the part that the job evaluates on a row's
//! current cells.
//!
//! The first part becomes the row's *inputs*: columns of other tables, subqueries that read tables, parameters, and
//! functions of the clock or the session. In `gold + s.bonus`, `s.bonus` is input 0, and the job evaluates
//! `gold + "galoo input 0"`. The job therefore reads no table, and needs nothing from the submitter's session.
//!
//! A parameter stays a parameter of the job's part, and input 0 is `$1`. As a column, a text parameter would no longer
//! take its type from its use, and `save::jsonb || $1` would join two texts.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, Query,
    TableFactor, Value, Visitor, VisitorMut,
};
use galoo_pgtypes::sqlstate;
use galoo_proto::job::Column;
use galoo_query::{
    spelled,
    visit::{visit_expressions, visit_tree, visit_tree_mut},
};

use crate::{SqlError, parse::unsupported, trees};

/// The start of the column name of each input.
pub(super) const INPUT: &str = "galoo input ";
/// The functions with arguments in parentheses that return the statement's time.
const CLOCK_FUNCTIONS: [&str; 7] = [
    "now",
    "current_timestamp",
    "transaction_timestamp",
    "statement_timestamp",
    "clock_timestamp",
    "localtimestamp",
    "localtime",
];
const VOLATILE_FUNCTIONS: [&str; 3] = ["random", "gen_random_uuid", "uuid"];
/// The prefixes of the table functions whose rows depend only on their arguments.
const PURE_TABLE_FUNCTIONS: [&str; 5] = ["json", "regexp_", "generate_", "string_to_table", "unnest"];

/// Looks up a column of the target table that is a cell.
pub(super) type Resolve<'a> = &'a dyn Fn(&str) -> Result<Option<Column>, SqlError>;

/// Collects the cells and the inputs of one statement's expressions.
pub(super) struct Splitter<'a> {
    /// The name by which the statement refers to its table.
    pub(super) alias: &'a str,
    /// The table's key columns, which never change.
    pub(super) keys: &'a [&'a str],
    pub(super) resolve: Resolve<'a>,
    pub(super) columns: Vec<Column>,
    pub(super) inputs: Vec<Expr>,
}

/// What a split expression depends on.
#[derive(Debug, Default)]
pub(super) struct Uses {
    /// The index of the column for each reference to a current cell.
    pub(super) cells: Vec<usize>,
    /// Whether any input is data from the selection's snapshot.
    pub(super) has_snapshot_input: bool,
    /// The names within those inputs that may refer to the target table.
    pub(super) snapshot_names: Vec<String>,
    /// Whether the job's part calls a function such as `random()`.
    pub(super) is_volatile: bool,
}

fn last_name(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(spelled).unwrap_or_default()
}

/// Returns the operands of an expression's top-level `AND` operators, in order.
pub(super) fn conjuncts(expr: Expr) -> Vec<Expr> {
    let mut found = Vec::new();
    let mut left_over = vec![expr];
    while let Some(expr) = left_over.pop() {
        match expr {
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => left_over.extend([*right, *left]),
            Expr::Nested(inner) => left_over.push(*inner),
            other => found.push(other),
        }
    }
    found
}

fn is_column(expr: &Expr, name: &str) -> bool {
    match expr {
        Expr::Identifier(column) => spelled(column) == name,
        Expr::CompoundIdentifier(parts) => parts.last().is_some_and(|column| spelled(column) == name),
        _ => false,
    }
}

/// Returns whether an expression has the form `name + amount`, `name - amount` or `coalesce(name, 0) + amount`.
pub(super) fn adds_to(expr: &Expr, name: &str) -> bool {
    match expr {
        Expr::Nested(inner) | Expr::BinaryOp { left: inner, op: BinaryOperator::Minus, .. } => adds_to(inner, name),
        Expr::BinaryOp { left, op: BinaryOperator::Plus, right } => adds_to(left, name) || adds_to(right, name),
        Expr::Function(Function { name: function, args: FunctionArguments::List(list), .. }) => {
            let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(first))) = list.args.first() else { return false };
            last_name(function) == "coalesce" && is_column(first, name)
        }
        other => is_column(other, name),
    }
}

/// Returns whether an expression's value is computed directly from a subquery's rows.
fn is_subquery(expr: &Expr) -> bool {
    match expr {
        Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => true,
        Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } => matches!(**right, Expr::Subquery(_)),
        Expr::Function(function) => matches!(function.args, FunctionArguments::Subquery(_)),
        _ => false,
    }
}

/// Returns whether an expression is `t.*`, or a call with such an argument.
fn has_wildcard(expr: &Expr) -> bool {
    let is_wildcard =
        |argument: &FunctionArg| matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_)));
    match expr {
        Expr::Function(Function { args: FunctionArguments::List(list), .. }) => list.args.iter().any(is_wildcard),
        other => matches!(other, Expr::QualifiedWildcard(..)),
    }
}

/// Describes the `FROM` items within an expression.
#[derive(Default)]
struct FromItems {
    reads_tables: bool,
    /// The names by which columns of the items can be qualified.
    names: Vec<String>,
}

impl Visitor for FromItems {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        let (function, alias) = match factor {
            TableFactor::Table { name, alias, args: Some(_), .. } | TableFactor::Function { name, alias, .. } => {
                (Some(last_name(name)), alias)
            }
            TableFactor::UNNEST { alias, .. } => (Some("unnest".to_owned()), alias),
            TableFactor::Derived { alias, .. } | TableFactor::NestedJoin { alias, .. } => (None, alias),
            _ => {
                self.reads_tables = true;
                return ControlFlow::Continue(());
            }
        };
        let is_pure = |function: &String| PURE_TABLE_FUNCTIONS.iter().any(|prefix| function.starts_with(prefix));
        self.reads_tables |= !function.as_ref().is_none_or(is_pure);
        self.names.extend(alias.as_ref().map(|alias| spelled(&alias.name)).or(function));
        ControlFlow::Continue(())
    }
}

impl Splitter<'_> {
    /// Returns the index of a column, which is added if the statement has not used it yet.
    pub(super) fn add_column(&mut self, column: Column) -> usize {
        self.columns.iter().position(|existing| existing.name == column.name).unwrap_or_else(|| {
            self.columns.push(column);
            self.columns.len() - 1
        })
    }

    /// Replaces the inputs in an expression with references to their columns.
    pub(super) fn split(&mut self, expr: &mut Expr) -> Result<Uses, SqlError> {
        let mut rewriter = Rewriter { splitter: self, uses: Uses::default(), depth: 0, local_names: Vec::new() };
        match visit_tree_mut(expr, &mut rewriter) {
            ControlFlow::Continue(()) => Ok(rewriter.uses),
            ControlFlow::Break(error) => Err(error),
        }
    }
}

/// Splits one expression, parents first.
struct Rewriter<'s, 'a> {
    splitter: &'s mut Splitter<'a>,
    uses: Uses,
    /// The number of enclosing subqueries. They read no tables, so the job evaluates them.
    depth: usize,
    /// The names of the `FROM` items of those subqueries.
    local_names: Vec<String>,
}

/// The side that evaluates an expression.
enum Side {
    Job,
    /// The selection, although the value is not stored data.
    Constant,
    Snapshot,
}

impl Rewriter<'_, '_> {
    /// Returns whether the target table has a column, and records its use if it is a cell.
    fn use_column(&mut self, name: &str) -> Result<bool, SqlError> {
        if self.splitter.keys.contains(&name) {
            return Ok(true);
        }
        let Some(column) = (self.splitter.resolve)(name)? else { return Ok(false) };
        self.uses.cells.push(self.splitter.add_column(column));
        Ok(true)
    }

    fn side_of_call(&mut self, function: &Function) -> Result<Side, SqlError> {
        let name = last_name(&function.name);
        if function.over.is_some() && self.depth == 0 {
            let message = "window functions are not allowed in a change of player state";
            return Err(SqlError::new(sqlstate::WINDOWING_ERROR, message).with_hint("use a subquery in FROM"));
        }
        self.uses.is_volatile |= VOLATILE_FUNCTIONS.contains(&name.as_str());
        // The job has no session, and must not act with more permissions than its submitter.
        let needs_session = ["pg_", "has_", "current_", "set_config"].iter().any(|prefix| name.starts_with(prefix));
        let is_keyword = matches!(function.args, FunctionArguments::None);
        Ok(match is_keyword || CLOCK_FUNCTIONS.contains(&name.as_str()) {
            true => Side::Constant,
            false if needs_session => Side::Snapshot,
            false => Side::Job,
        })
    }

    fn side_of(&mut self, expr: &Expr) -> Result<Side, SqlError> {
        if self.depth == 0 && has_wildcard(expr) {
            return Err(unsupported("a reference to all columns in a change of player state"));
        }
        if is_subquery(expr) {
            let mut items = FromItems::default();
            let _ = visit_tree(expr, &mut items);
            if items.reads_tables {
                return Ok(Side::Snapshot);
            }
            self.local_names.extend(items.names);
            return Ok(Side::Job);
        }

        let is_of_job = match expr {
            Expr::Value(literal) if matches!(literal.value, Value::Placeholder(_)) => return Ok(Side::Constant),
            Expr::Function(function) => return self.side_of_call(function),
            // Within a subquery, an unknown name belongs to one of its `FROM` items.
            Expr::Identifier(name) => {
                name.value.starts_with(INPUT) || self.use_column(&spelled(name))? || self.depth > 0
            }
            Expr::CompoundIdentifier(parts) => match parts.as_slice() {
                [.., table, _] if self.depth > 0 && self.local_names.contains(&spelled(table)) => true,
                [.., table, name] if spelled(table) == self.splitter.alias => self.use_column(&spelled(name))?,
                _ => false,
            },
            _ => true,
        };
        Ok(if is_of_job { Side::Job } else { Side::Snapshot })
    }

    fn rewrite(&mut self, expr: &mut Expr) -> Result<(), SqlError> {
        trees::qualify_subscripted(expr);
        match self.side_of(expr)? {
            Side::Job => return Ok(()),
            Side::Constant => {}
            Side::Snapshot => {
                self.uses.has_snapshot_input = true;
                let _ = visit_expressions(&*expr, |part| {
                    match part {
                        Expr::Identifier(name) => self.uses.snapshot_names.push(spelled(name)),
                        Expr::CompoundIdentifier(parts) => {
                            if let [.., table, name] = parts.as_slice()
                                && spelled(table) == self.splitter.alias
                            {
                                self.uses.snapshot_names.push(spelled(name));
                            }
                        }
                        _ => {}
                    }
                    ControlFlow::<()>::Continue(())
                });
            }
        }

        // Names are quoted, so that two spellings of a column share an input.
        if let Expr::CompoundIdentifier(parts) = expr {
            parts.iter_mut().for_each(|part| *part = Ident::with_quote('"', spelled(part)));
        }
        let inputs = &mut self.splitter.inputs;
        let index = inputs.iter().position(|existing| existing == expr).unwrap_or(inputs.len());
        if index == inputs.len() {
            inputs.push(expr.clone());
        }
        if let Expr::Value(literal) = expr {
            literal.value = Value::Placeholder(format!("${}", index + 1));
        } else {
            *expr = Expr::Identifier(Ident::with_quote('"', format!("{INPUT}{index}")));
        }
        Ok(())
    }
}

impl VisitorMut for Rewriter<'_, '_> {
    type Break = SqlError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<SqlError> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<SqlError> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        self.rewrite(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

#[cfg(test)]
mod tests {
    use galoo_query::text_of;

    use super::*;
    use crate::parse::{check_storable, expression};

    /// Returns the job's part of an expression with `#` for the start of an input's name, its inputs and its uses.
    fn split(text: &str) -> Result<(String, Vec<String>, Uses), SqlError> {
        let resolve = |name: &str| -> Result<Option<Column>, SqlError> {
            Ok(["gold", "save"].contains(&name).then(|| Column { name: name.to_owned(), ..Column::default() }))
        };
        let mut splitter =
            Splitter { alias: "p", keys: &["player_id"], resolve: &resolve, columns: Vec::new(), inputs: Vec::new() };
        let mut expr = expression(text);
        let uses = splitter.split(&mut expr)?;
        check_storable(&expr)?;
        Ok((text_of(&expr).replace(INPUT, "#").replace('"', ""), splitter.inputs.iter().map(text_of).collect(), uses))
    }

    #[test]
    fn only_current_cells_are_left_to_the_job() {
        for (text, expected, inputs, cells, has_snapshot_input) in [
            ("gold + 100", "gold + 100", vec![], 1, false),
            ("P.Gold + $1 * $1", "P.Gold + $1 * $1", vec!["$1"], 1, false),
            ("$3 + s.n + $1", "$1 + #1 + $3", vec!["$3", r#""s"."n""#, "$1"], 0, true),
            ("s.bonus + S.BONUS + rate", "#0 + #0 + #1", vec![r#""s"."bonus""#, "rate"], 0, true),
            ("player_id || now()", "player_id || #0", vec!["now()"], 0, false),
            ("s.items[gold]", "(#0)[gold]", vec![r#""s"."items""#], 1, true),
            ("gold IN (SELECT n FROM t)", "#0", vec!["gold IN (SELECT n FROM t)"], 0, true),
            ("gold > (SELECT max(n) FROM funnel(1))", "gold > #0", vec!["(SELECT max(n) FROM funnel(1))"], 1, true),
            ("pg_cancel_backend(gold)", "#0", vec!["pg_cancel_backend(gold)"], 0, true),
            (
                "(SELECT sum(i.n + value + s.k) FROM jsonb_each(save) AS i)",
                "(SELECT sum(i.n + value + #0) FROM jsonb_each(save) AS i)",
                vec![r#""s"."k""#],
                1,
                true,
            ),
        ] {
            let (job, found, uses) = split(text).unwrap();
            assert_eq!(job, expected);
            assert_eq!(found, inputs, "{text}");
            assert_eq!((uses.cells.len(), uses.has_snapshot_input), (cells, has_snapshot_input), "{text}");
        }
    }

    #[test]
    fn strings_keep_their_quotes() {
        assert_eq!(split(r"'a''''b\''c'").unwrap().0, r"'a''''b\''c'");
    }

    #[test]
    fn expressions_over_several_rows_or_all_columns_are_refused() {
        assert_eq!(split("rank() OVER (ORDER BY gold)").unwrap_err().code, "42P20");
        assert_eq!(split("to_jsonb(p.*)").unwrap_err().code, "0A000");
    }

    #[test]
    fn additions_are_recognized() {
        for (text, expected) in [
            ("gold + 1", true),
            ("1 + (p.gold - 2)", true),
            ("coalesce(gold, 0) + 1", true),
            ("1 - gold", false),
            ("gold * 2 + 1", false),
            ("greatest(gold, 0) + 1", false),
            ("coalesce(gold + NULL, 5)", false),
            ("level + 1", false),
        ] {
            assert_eq!(adds_to(&expression(text), "gold"), expected, "{text}");
        }
    }
}
