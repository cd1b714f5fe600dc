//! Expands references to a table's whole row, `t` or `t.*`, in `count`, in null tests and in conversions to JSON.
//!
//! The row that an outer join adds is null, whereas a row whose columns are all null is not. A joined table therefore
//! gets a marker column that tells the two apart.

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{
        DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, TableFactor, Value,
    },
};

use super::{Part, Scope};
use crate::{
    semantics::query_syntax::{
        build::{self, Builder},
        references::References,
        tree,
    },
    visit::SyntaxNode,
};

const JSON_FUNCTIONS: [&str; 5] = ["row_to_json", "to_json", "to_jsonb", "json_agg", "jsonb_agg"];

/// Returns the operand of an expression that accepts a whole row, if it is a name, and whether it has the form `t.*`.
pub(in crate::dialect::semantics::query_syntax) fn whole_row(expr: &Expr) -> Option<(String, bool)> {
    let operand = match expr {
        Expr::IsNull(operand) | Expr::IsNotNull(operand) => operand.as_ref(),
        Expr::Function(function) if tree::is_call(expr, &JSON_FUNCTIONS) || tree::is_call(expr, &["count"]) => {
            match tree::arguments(function) {
                [FunctionArg::Unnamed(FunctionArgExpr::Expr(operand))] => operand,
                [FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(path))] => {
                    return Some((tree::last_name(path)?, true));
                }
                _ => return None,
            }
        }
        _ => return None,
    };
    match tree::bare(operand) {
        Expr::QualifiedWildcard(path, _) => Some((tree::last_name(path)?, true)),
        other => Some((tree::identifier(other)?, false)),
    }
}

impl Scope {
    /// Adds the marker to `table`, whose scope this is, if the statement may refer to its whole row.
    pub(in crate::dialect::semantics::query_syntax) fn mark_rows(
        mut self,
        table: &mut TableFactor,
        references: &References,
        build: &Builder,
    ) -> Self {
        if let [Part::Relation(relation)] = self.parts.as_mut_slice()
            && let Some(name) = relation.name()
            && references.has_whole_row(&name)
            && !relation.has(&name)
            && relation.columns.all_names().is_some()
        {
            let marker = build.fresh_name();
            let mut inner = table.clone();
            let mut is_lateral = false;
            if let TableFactor::Derived { lateral, .. } = &mut inner {
                is_lateral = std::mem::take(lateral);
            }
            let items = vec![build::wildcard(), build::aliased(Expr::value(Value::Boolean(true)), &marker)];
            *table = TableFactor::Derived {
                lateral: is_lateral,
                subquery: Box::new(build::select_query(build::select(items, vec![inner]))),
                alias: Some(build::table_alias(&name, &[])),
                sample: None,
            };
            relation.path = Some(build::quoted(&name).into());
            relation.columns.extra.push(marker.clone());
            relation.marker = Some(marker);
        }
        self
    }

    /// Expands the whole rows of the tables whose columns are known. `outputs` has the names in the select list.
    pub(super) fn expand_whole_rows(
        &self,
        node: &mut impl SyntaxNode,
        outputs: &[Option<String>],
        build: &Builder,
    ) -> Result<()> {
        tree::walk(node, |expr| self.expand_whole_row(expr, outputs, build).map(|()| true))
    }

    fn expand_whole_row(&self, expr: &mut Expr, outputs: &[Option<String>], build: &Builder) -> Result<()> {
        let Some((table, has_star)) = whole_row(expr) else { return Ok(()) };
        let Some(relation) = self.relation(&table) else { return Ok(()) };
        let Some(names) = relation.columns.all_names() else { return Ok(()) };

        // A column takes precedence over a table of the same name.
        let is_json = tree::is_call(expr, &JSON_FUNCTIONS);
        let is_column = self.relations().any(|other| other.has(&table));
        let may_be_column = outputs.iter().flatten().any(|output| *output == table)
            || self.relations().any(|other| !other.columns.is_complete);
        let lacks_marker = relation.marker.is_none() && self.single().is_none();
        if lacks_marker || (!has_star && (is_column || (may_be_column && !is_json))) {
            return Ok(());
        }

        let columns: Vec<Expr> = names.iter().map(|name| build::qualified(&table, name)).collect();
        match expr {
            Expr::IsNull(operand) | Expr::IsNotNull(operand) => **operand = build.copy(&build::call("row", columns))?,
            Expr::Function(Function { args: FunctionArguments::List(list), .. }) => {
                let value = if is_json {
                    let members = names.iter().zip(columns).flat_map(|(name, column)| [build::text(name), column]);
                    build::call("row.json", members.collect())
                } else if list.duplicate_treatment == Some(DuplicateTreatment::Distinct) {
                    build::call("struct", columns)
                } else {
                    build::number(1)
                };
                let value = match &relation.marker {
                    Some(marker) => {
                        build.expr("CASE WHEN $1 THEN $2 END", &[&build::qualified(&table, marker), &value])
                    }
                    None => build.copy(&value),
                };
                list.args = vec![build::argument(value?)];
            }
            _ => {}
        }
        Ok(())
    }
}
