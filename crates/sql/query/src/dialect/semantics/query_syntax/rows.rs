//! Expands comparisons of row values into comparisons of their fields.
//!
//! DataFusion compares rows as structs, for which a null field equals another one. In SQL the result is unknown.

use std::ops::ControlFlow;

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::ast::{BinaryOperator, Expr, Query, Select, SelectItem, UnaryOperator, VisitorMut},
};
use galoo_pgtypes::sqlstate;

use super::{
    build::{self, Builder},
    tree::{self, error, unsupported},
};
use crate::visit::visit_tree_mut;

/// Maximum number of fields in rows that are compared with `<` or `>`. Each adds two levels to the expression.
const ORDERED_FIELDS_MAX: usize = 64;

pub(super) fn rewrite(query: &mut Query, build: &Builder) -> Result<()> {
    tree::result(visit_tree_mut(query, &mut Rows { build }))
}

/// Returns the fields of `(a, b)` or `ROW(a, b)`.
pub(super) fn fields(expr: &Expr) -> Option<Vec<&Expr>> {
    match tree::bare(expr) {
        Expr::Tuple(fields) => Some(fields.iter().collect()),
        call @ Expr::Function(function) if tree::is_call(call, &["row"]) => {
            tree::arguments(function).iter().map(tree::positional).collect()
        }
        _ => None,
    }
}

struct Rows<'a> {
    build: &'a Builder,
}

impl VisitorMut for Rows<'_> {
    type Break = DataFusionError;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Self::Break> {
        tree::flow(select.selection.as_mut().map_or(Ok(()), |condition| self.filter(condition)))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        // The result for rows of one field can be a comparison of rows again, which the visitor would skip.
        loop {
            match self.expand(expr) {
                Ok(Some(expanded)) => *expr = expanded,
                other => return tree::flow(other.map(drop)),
            }
        }
    }
}

impl Rows<'_> {
    /// Expands the conjuncts of `WHERE`. Null and false are alike there, so `IN` needs only one `EXISTS`.
    fn filter(&self, condition: &mut Expr) -> Result<()> {
        tree::walk(condition, |expr| {
            if let Expr::InSubquery { expr: row, subquery, negated } = &*expr
                && let Some(row) = fields(row)
            {
                let (template, negated) = (if *negated { "$1 IS NOT FALSE" } else { "$1" }, *negated);
                let subquery = self.matches(&row, &BinaryOperator::Eq, subquery, template)?;
                *expr = Expr::Exists { subquery, negated };
            }
            Ok(matches!(expr, Expr::Nested(_) | Expr::BinaryOp { op: BinaryOperator::And, .. }))
        })
    }

    fn expand(&self, expr: &Expr) -> Result<Option<Expr>> {
        use BinaryOperator::{And, Eq, GtEq, LtEq, Or};

        // A tuple that DataFusion cannot plan, as in `count(DISTINCT (a + 1, b))`.
        if let Expr::Tuple(fields) = expr
            && let Some(first) = fields.first()
            && !matches!(first, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_))
        {
            return Ok(Some(build::call("struct", fields.clone())));
        }
        let operand = match expr {
            Expr::BinaryOp { left, op, .. } if is_comparison(op) => left,
            Expr::AnyOp { left, .. } | Expr::AllOp { left, .. } => left,
            Expr::IsDistinctFrom(left, _) | Expr::IsNotDistinctFrom(left, _) => left,
            Expr::IsNull(row) | Expr::IsNotNull(row) => row,
            Expr::InList { expr, .. } | Expr::InSubquery { expr, .. } | Expr::Between { expr, .. } => expr,
            _ => return Ok(None),
        };
        let Some(row) = fields(operand) else { return Ok(None) };
        let each = |template: &str| row.iter().map(|field| self.build.expr(template, &[*field])).collect::<Result<_>>();
        Ok(Some(match expr {
            Expr::BinaryOp { op, right, .. } => match (fields(right), tree::bare(right)) {
                (Some(right), _) => self.compare(&row, op, &right)?,
                (None, Expr::Subquery(query)) => {
                    let (mut select, comparison) = self.compare_with(&row, op, query)?;
                    select.projection = vec![build::aliased(comparison, "?column?")];
                    Expr::Subquery(Box::new(build::select_query(select)))
                }
                _ => return Ok(None),
            },
            Expr::IsNull(_) => build::combine(&And, each("$1 IS NULL")?),
            Expr::IsNotNull(_) => build::combine(&And, each("$1 IS NOT NULL")?),
            Expr::IsDistinctFrom(_, right) | Expr::IsNotDistinctFrom(_, right) => {
                let Some(right) = fields(right) else { return Ok(None) };
                let equal =
                    self.pairs(&row, &right, |left, right| Expr::IsNotDistinctFrom(left.into(), right.into()))?;
                negate_if(matches!(expr, Expr::IsDistinctFrom(..)), build::combine(&And, equal))
            }
            Expr::Between { negated, low, high, .. } => {
                let (Some(low), Some(high)) = (fields(low), fields(high)) else { return Ok(None) };
                let lower_bound = self.compare(&row, &GtEq, &low)?;
                let upper_bound = self.compare(&row, &LtEq, &high)?;
                negate_if(*negated, build::binary(lower_bound, And, upper_bound))
            }
            Expr::InList { list, negated, .. } => {
                let Some(list) = list.iter().map(fields).collect::<Option<Vec<_>>>() else { return Ok(None) };
                let equal = list.iter().map(|other| self.compare(&row, &Eq, other)).collect::<Result<_>>()?;
                negate_if(*negated, build::combine(&Or, equal))
            }
            Expr::InSubquery { subquery, negated, .. } => negate_if(*negated, self.any(&row, &Eq, subquery, "$1")?),
            Expr::AnyOp { compare_op, right, .. } | Expr::AllOp { compare_op, right, .. } => {
                let (Expr::Subquery(query), true) = (tree::bare(right), is_comparison(compare_op)) else {
                    return Ok(None);
                };
                let is_all = matches!(expr, Expr::AllOp { .. });
                negate_if(is_all, self.any(&row, compare_op, query, if is_all { "NOT $1" } else { "$1" })?)
            }
            _ => return Ok(None),
        }))
    }

    fn pairs(&self, left: &[&Expr], right: &[&Expr], join: impl Fn(Expr, Expr) -> Expr) -> Result<Vec<Expr>> {
        if left.len() != right.len() {
            return Err(error(sqlstate::SYNTAX_ERROR, "unequal number of entries in row expressions"));
        }
        let copy = |field: &Expr| self.build.copy(field);
        left.iter().zip(right).map(|(left, right)| Ok(join(copy(left)?, copy(right)?))).collect()
    }

    fn compare(&self, left: &[&Expr], op: &BinaryOperator, right: &[&Expr]) -> Result<Expr> {
        use BinaryOperator::{And, Eq, Gt, Lt, LtEq, NotEq, Or};

        let each = |op: &BinaryOperator| self.pairs(left, right, |left, right| build::binary(left, op.clone(), right));
        let strict = match op {
            Eq => return Ok(build::combine(&And, each(op)?)),
            NotEq => return Ok(build::combine(&Or, each(op)?)),
            Lt | LtEq => Lt,
            _ => Gt,
        };
        tree::at_most(left.len(), ORDERED_FIELDS_MAX, "fields in an ordering comparison of rows")?;
        let last = each(op)?.pop().ok_or_else(|| unsupported("comparing rows without fields"))?;
        let earlier = each(&strict)?.into_iter().zip(each(&Eq)?).rev().skip(1);
        Ok(earlier.fold(last, |rest, (decides, ties)| build::binary(decides, Or, build::binary(ties, And, rest))))
    }

    /// Returns a `SELECT` from `query`, and the comparison of `row` with its current row.
    fn compare_with(&self, row: &[&Expr], op: &BinaryOperator, query: &Query) -> Result<(Select, Expr)> {
        if row.iter().any(|field| tree::contains(*field, |expr| tree::is_aggregate(expr) || tree::is_window(expr))) {
            return Err(unsupported("comparing a row that has an aggregate or window function with a subquery"));
        }
        let table = self.build.fresh_name();
        let names: Vec<String> = row.iter().map(|_| self.build.fresh_name()).collect();
        let columns: Vec<Expr> = names.iter().map(|name| build::qualified(&table, name)).collect();
        let comparison = self.compare(row, op, &columns.iter().collect::<Vec<_>>())?;
        let table = build::derived(self.build.copy(query)?, &table, &names);
        Ok((build::select(vec![SelectItem::UnnamedExpr(build::number(1))], vec![table]), comparison))
    }

    /// Selects the rows of `query` whose comparison with `row`, as `$1`, satisfies `condition`.
    fn matches(&self, row: &[&Expr], op: &BinaryOperator, query: &Query, condition: &str) -> Result<Box<Query>> {
        let (mut select, comparison) = self.compare_with(row, op, query)?;
        select.selection = Some(self.build.expr(condition, &[&comparison])?);
        Ok(Box::new(build::select_query(select)))
    }

    /// Returns true if a row of `query` satisfies `condition`, or else null if a comparison is null, or else false.
    fn any(&self, row: &[&Expr], op: &BinaryOperator, query: &Query, condition: &str) -> Result<Expr> {
        let found = Expr::Exists { subquery: self.matches(row, op, query, condition)?, negated: false };
        let unknown = Expr::Exists { subquery: self.matches(row, op, query, "$1 IS NULL")?, negated: false };
        self.build.expr("CASE WHEN $1 THEN true WHEN $2 THEN NULL ELSE false END", &[&found, &unknown])
    }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};

    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq)
}

fn negate_if(negates: bool, expr: Expr) -> Expr {
    if negates { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) } } else { expr }
}
