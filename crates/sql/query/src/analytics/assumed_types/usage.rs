//! Guesses the type of each name in a query from the expressions around it, without regard to scope.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Select,
    Statement, UnaryOperator, Value, Visitor,
};

use crate::{dialect::syntax::spelled, tables::events::property_name, visit::visit_tree};

/// The functions whose arguments are numbers.
const NUMERIC: &str = "sum avg approx_quantile approx_percentile number_bucket median stddev stddev_pop stddev_samp \
    variance var_pop var_samp corr abs sign round trunc ceil ceiling floor sqrt exp ln log log10 power pow mod";
/// The functions that return one of their arguments.
const PRESERVING: &str = "min max least greatest coalesce nullif any_value first_value last_value";
/// The numeric types, as the first word of a cast's target.
const NUMERIC_TYPES: &str =
    "smallint int integer bigint int2 int4 int8 real float float4 float8 double numeric decimal";

/// The way in which a query uses a name. A later variant is the stronger evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    /// No use implies a type.
    Any,
    /// The query takes its minimum or maximum.
    Ordered,
    /// The query casts it to a number.
    Cast,
    /// It is a condition.
    Bool,
    /// It is computed with or compared with a number.
    Number,
    /// It is grouped in ranges with a fractional width.
    Fraction,
}

/// The strongest usage of each name that can be a property, by property name.
#[derive(Debug, Default)]
pub(crate) struct Usages(BTreeMap<String, Usage>);

impl Usages {
    pub(crate) fn of(statement: &Statement) -> Self {
        let mut usages = Self::default();
        usages.add(statement);
        usages
    }

    pub(crate) fn add(&mut self, statement: &Statement) {
        let _all = visit_tree(statement, self);
    }

    pub(crate) fn get(&self, name: &str) -> Option<Usage> {
        self.0.get(name).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, Usage)> {
        self.0.iter().map(|(name, usage)| (name.as_str(), *usage))
    }

    /// Returns the names that are computed with or compared with a number.
    pub(crate) fn numbers(&self) -> Vec<String> {
        self.iter().filter(|(_, usage)| *usage == Usage::Number).map(|(name, _)| name.to_owned()).collect()
    }

    /// Returns the names that are used as numbers, or whose minimum or maximum is taken.
    pub(crate) fn numbers_and_extremes(&self) -> BTreeSet<String> {
        let is_numeric = |usage: &Usage| matches!(usage, Usage::Ordered | Usage::Number | Usage::Fraction);
        self.iter().filter(|(_, usage)| is_numeric(usage)).map(|(name, _)| name.to_owned()).collect()
    }

    fn note_name(&mut self, name: &Ident, usage: Usage) {
        if let Some(property) = property_name(&spelled(name)) {
            let strongest = self.0.entry(property.to_owned()).or_insert(usage);
            *strongest = usage.max(*strongest);
        }
    }

    /// Records a usage for each name whose value `expr` can return.
    fn note(&mut self, expr: &Expr, usage: Usage) {
        match expr {
            Expr::Identifier(name) => self.note_name(name, usage),
            Expr::CompoundIdentifier(names) => {
                if let Some(name) = names.last() {
                    self.note_name(name, usage);
                }
            }
            Expr::Nested(inner) => self.note(inner, usage),
            Expr::Case { conditions, else_result, .. } => {
                self.note_all(conditions.iter().map(|when| &when.result).chain(else_result.as_deref()), usage);
            }
            Expr::Function(call) if is_one_of(call, PRESERVING) => self.note_all(arguments(call), usage),
            _ => {}
        }
    }

    fn note_all<'a>(&mut self, exprs: impl IntoIterator<Item = &'a Expr>, usage: Usage) {
        for expr in exprs {
            self.note(expr, usage);
        }
    }

    /// Gives operands that must have one type the type of a constant among them.
    fn note_alike(&mut self, operands: Vec<&Expr>) {
        if let Some(usage) = operands.iter().copied().find_map(of_constant) {
            self.note_all(operands, usage);
        }
    }

    fn note_call(&mut self, call: &Function) {
        let arguments = arguments(call);
        self.note_all(call.filter.as_deref(), Usage::Bool);
        let ordered = if is_one_of(call, "percentile_cont") { Usage::Number } else { Usage::Ordered };
        if is_one_of(call, "percentile_cont percentile_disc") {
            self.note_all(call.within_group.iter().map(|key| &key.expr), ordered);
        }
        if is_one_of(call, "number_bucket") && arguments.first().is_some_and(|width| width.to_string().contains('.')) {
            self.note_all(arguments, Usage::Fraction);
        } else if is_one_of(call, NUMERIC) {
            self.note_all(arguments, Usage::Number);
        } else if is_one_of(call, "min max") {
            self.note_all(arguments, Usage::Ordered);
        } else if is_one_of(call, PRESERVING) {
            self.note_alike(arguments);
        }
    }
}

impl Visitor for Usages {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        self.note_all(select.selection.iter().chain(&select.having), Usage::Bool);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        use BinaryOperator::{And, Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Modulo, Multiply, NotEq, Or, Plus};
        match expr {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => self.note(expr, Usage::Any),
            Expr::BinaryOp { left, op: And | Or, right } => self.note_all([&**left, &**right], Usage::Bool),
            Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right } => {
                self.note_all([&**left, &**right], Usage::Number);
            }
            Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
            | Expr::IsDistinctFrom(left, right)
            | Expr::IsNotDistinctFrom(left, right) => self.note_alike(vec![&**left, &**right]),
            Expr::Between { expr, low, high, .. } => self.note_alike(vec![&**expr, &**low, &**high]),
            Expr::InList { expr, list, .. } => self.note_alike(list.iter().chain([&**expr]).collect()),
            Expr::UnaryOp { op: UnaryOperator::Not, expr }
            | Expr::IsTrue(expr)
            | Expr::IsNotTrue(expr)
            | Expr::IsFalse(expr)
            | Expr::IsNotFalse(expr) => self.note(expr, Usage::Bool),
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } | Expr::Ceil { expr, .. } | Expr::Floor { expr, .. } => {
                self.note(expr, Usage::Number);
            }
            Expr::Cast { kind: CastKind::Cast | CastKind::DoubleColon, expr, data_type, .. }
                if is_numeric_type(&data_type.to_string()) =>
            {
                self.note(expr, Usage::Cast);
            }
            Expr::Case { operand, conditions, .. } => {
                let tests = conditions.iter().map(|when| &when.condition);
                match operand {
                    Some(operand) => self.note_alike(tests.chain([&**operand]).collect()),
                    None => self.note_all(tests, Usage::Bool),
                }
            }
            Expr::Function(call) => self.note_call(call),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Returns the usage of a name that is compared with `expr`, if that is a numeric or boolean constant.
fn of_constant(expr: &Expr) -> Option<Usage> {
    match expr {
        Expr::Nested(inner) | Expr::UnaryOp { op: UnaryOperator::Minus, expr: inner } => of_constant(inner),
        Expr::Value(constant) => match &constant.value {
            Value::Number(..) => Some(Usage::Number),
            Value::Boolean(_) => Some(Usage::Bool),
            _ => None,
        },
        _ => None,
    }
}

fn is_numeric_type(name: &str) -> bool {
    let first_word = name.split([' ', '(']).next().unwrap_or_default();
    NUMERIC_TYPES.split(' ').any(|numeric| numeric.eq_ignore_ascii_case(first_word))
}

/// Returns whether the name of the called function is among the space-separated `names`.
fn is_one_of(call: &Function, names: &str) -> bool {
    let name = call.name.0.last().and_then(|part| part.as_ident()).map(spelled).unwrap_or_default();
    names.split(' ').any(|listed| listed == name)
}

/// Returns the unnamed arguments of a call.
fn arguments(call: &Function) -> Vec<&Expr> {
    let FunctionArguments::List(list) = &call.args else { return Vec::new() };
    let unnamed = list.args.iter().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    unnamed.collect()
}
