//! Rewrites the special syntax of expressions into function calls and operators, which the planner leaves pending.
//!
//! A name with a dot, such as `cast.date`, cannot collide with a SQL function.

use std::{mem, ops::ControlFlow};

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::ast::{
        AccessExpr, BinaryOperator, CaseWhen, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr,
        FunctionArgumentList, FunctionArguments, Ident, Interval, NamedWindowExpr, ObjectName, Select, Statement,
        Subscript, UnaryOperator, Value, VisitorMut, WindowFrame, WindowFrameBound, WindowSpec, WindowType,
    },
};
use galoo_pgtypes::{Type, sqlstate};

use super::{failure, overloads::unsupported, type_names};
use crate::visit::visit_tree_mut;

/// Marks a cast that DataFusion performs. Any other cast in its plan was inserted by its planner.
pub(super) const NATIVE_CAST: &str = "native.cast";
/// Marks a string constant that takes its type from the other results of a `CASE`.
pub(super) const UNTYPED_RESULT: &str = "case.untyped";

/// The parameter names of the functions that take named arguments.
const INTERVAL_FIELDS: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];
const BUCKET_PARAMETERS: [&str; 5] = ["bucket_width", "ts", "timezone", "origin", "offset"];

pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    visit_tree_mut(statement, &mut Rewriter::default()).break_value().map_or(Ok(()), Err)
}

#[derive(Default)]
struct Rewriter {
    /// The frames of the enclosing windows. They are set aside, because DataFusion reads their bounds as syntax.
    frames: Vec<Option<WindowFrame>>,
}

impl VisitorMut for Rewriter {
    type Break = DataFusionError;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Self::Break> {
        self.frames.extend(named_windows(select).map(|window| window.window_frame.take()));
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Self::Break> {
        named_windows(select).rev().for_each(|window| self.restore(window));
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        match expr {
            Expr::Function(Function { over: Some(WindowType::WindowSpec(window)), .. }) => {
                self.frames.push(window.window_frame.take());
            }
            // The smallest integer has no positive counterpart.
            Expr::UnaryOp { op: UnaryOperator::Minus, expr: operand } => {
                if let Some(negative) = digits_of(operand).map(|digits| format!("-{digits}")) {
                    *expr = Expr::value(Value::Number(negative, false));
                }
            }
            Expr::Cast { expr: operand, data_type, .. } => match type_names::resolve(data_type) {
                Some((Type::Int4, _)) => read_bits(operand, 32),
                Some((Type::Int8, _)) => read_bits(operand, 64),
                Some((Type::Numeric | Type::Array(Type::Numeric), _)) => super::long_constants::cast_within(operand),
                _ => {}
            },
            Expr::Interval(interval) => {
                let signed = match interval.value.as_ref() {
                    Expr::UnaryOp { op, expr } => digits_of(expr).map(|digits| format!("{op}{digits}")),
                    other => digits_of(other).map(str::to_owned),
                };
                signed.into_iter().for_each(|number| *interval.value = text(number));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        if let Expr::Function(Function { over: Some(WindowType::WindowSpec(window)), .. }) = expr {
            self.restore(window);
        }
        match lower(mem::replace(expr, Expr::value(Value::Null))) {
            Ok(lowered) => *expr = lowered,
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }
}

impl Rewriter {
    fn restore(&mut self, window: &mut WindowSpec) {
        window.window_frame = self.frames.pop().flatten();
        let Some(frame) = &mut window.window_frame else { return };
        for bound in [&mut frame.start_bound].into_iter().chain(&mut frame.end_bound) {
            let (WindowFrameBound::Preceding(Some(offset)) | WindowFrameBound::Following(Some(offset))) = bound else {
                continue;
            };
            if let Expr::Cast { expr, data_type, .. } = offset.as_ref()
                && matches!(type_names::resolve(data_type), Some((Type::Interval, _)))
            {
                let (leading_field, leading_precision, last_field, fractional_seconds_precision) = Default::default();
                let value = expr.clone();
                **offset = Expr::Interval(Interval {
                    value,
                    leading_field,
                    leading_precision,
                    last_field,
                    fractional_seconds_precision,
                });
            }
        }
    }
}

/// Replaces `text::bit(n)`, as the operand of a cast to an integer of `width` bits, by its value. There is no type for
/// bit strings, but `('x' || md5(id))::bit(32)::int` is PostgreSQL's idiom for a hash.
fn read_bits(operand: &mut Expr, width: i64) {
    match operand {
        Expr::Nested(inner) => read_bits(inner, width),
        Expr::Cast { expr, data_type: DataType::Bit(length), .. } => {
            let length = i64::try_from(length.unwrap_or(1)).unwrap_or(i64::MAX);
            let digits = mem::replace(expr.as_mut(), Expr::value(Value::Null));
            *operand = call("bits.integer", [digits, integer(length), integer(width)]);
        }
        _ => {}
    }
}

fn named_windows(select: &mut Select) -> impl DoubleEndedIterator<Item = &mut WindowSpec> {
    select.named_window.iter_mut().filter_map(|window| match &mut window.1 {
        NamedWindowExpr::WindowSpec(window) => Some(window),
        NamedWindowExpr::NamedWindow(_) => None,
    })
}

fn digits_of(expr: &Expr) -> Option<&str> {
    let Expr::Value(value) = expr else { return None };
    if let Value::Number(digits, _) = &value.value { Some(digits) } else { None }
}

/// Rewrites one expression whose operands are already rewritten.
fn lower(expr: Expr) -> Result<Expr> {
    Ok(match expr {
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) if digits.replace('_', "").parse::<i64>().is_err() => {
                call("numeric.literal", [text(digits.replace('_', ""))])
            }
            Value::NationalStringLiteral(string) | Value::UnicodeStringLiteral(string) => text(string.clone()),
            _ => Expr::Value(value),
        },
        Expr::Cast { kind: kind @ (CastKind::Cast | CastKind::DoubleColon), expr, data_type, array, format: None } => {
            match type_names::resolve(&data_type) {
                Some((sql, modifiers)) => cast(*expr, if array { sql.array().unwrap_or(sql) } else { sql }, modifiers),
                None if data_type.to_string().to_lowercase().starts_with("interval ") => {
                    return Err(unsupported("a cast to an interval with fields"));
                }
                None => call(NATIVE_CAST, [Expr::Cast { kind, expr, data_type, array, format: None }]),
            }
        }
        Expr::TypedString(typed) => match type_names::resolve(&typed.data_type) {
            Some((sql, modifiers)) => cast(Expr::Value(typed.value), sql, modifiers),
            None => call(NATIVE_CAST, [Expr::TypedString(typed)]),
        },
        Expr::Interval(Interval { value, leading_field: None, .. }) => cast(*value, Type::Interval, Vec::new()),
        Expr::Interval(Interval {
            value,
            leading_field,
            leading_precision,
            last_field,
            fractional_seconds_precision,
        }) => {
            let is_seconds = leading_field.as_ref().is_some_and(|field| field_name(field).starts_with("second"));
            let digits = fractional_seconds_precision.or(leading_precision.filter(|_| is_seconds));
            let name = |field: Option<_>| {
                field
                    .map_or(Expr::value(Value::Null), |field| text(field_name(&field).trim_end_matches('s').to_owned()))
            };
            let literal = call("interval.literal", [*value, name(leading_field), name(last_field)]);
            match digits {
                Some(digits) => cast(literal, Type::Interval, vec![digits.min(6).cast_signed()]),
                None => literal,
            }
        }
        Expr::Case { case_token, end_token, operand, mut conditions, else_result } => {
            mark_untyped_results(&mut conditions, else_result.as_deref());
            Expr::Case { case_token, end_token, operand, conditions, else_result }
        }
        Expr::AtTimeZone { timestamp, time_zone } => call("timezone", [*time_zone, *timestamp]),
        Expr::Extract { field, expr, .. } => call("extract", [text(field_name(&field)), *expr]),
        Expr::Substring { expr, substring_from, substring_for, shorthand, .. } => {
            let from = substring_from.map_or_else(|| integer(1), |from| *from);
            call(
                if shorthand { "substr" } else { "substring" },
                [*expr, from].into_iter().chain(substring_for.map(|count| *count)),
            )
        }
        Expr::Position { expr, r#in } => call("strpos", [*r#in, *expr]),
        Expr::Overlay { expr, overlay_what, overlay_from, overlay_for } => {
            call("overlay", [*expr, *overlay_what, *overlay_from].into_iter().chain(overlay_for.map(|count| *count)))
        }
        Expr::CompoundFieldAccess { root, mut access_chain } => {
            for access in &mut access_chain {
                if let AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, .. }) = access {
                    lower_bound.get_or_insert_with(|| integer(1));
                    upper_bound.get_or_insert_with(|| integer(i32::MAX.into()));
                }
            }
            Expr::CompoundFieldAccess { root, access_chain }
        }
        Expr::Array(array) => call("make_array", array.elem),
        Expr::SimilarTo { negated, expr, pattern, escape_char } => {
            let pattern = call("similar_to_escape", [*pattern].into_iter().chain(escape_char.map(Expr::Value)));
            operator(*expr, if negated { "!~" } else { "~" }, pattern)
        }
        Expr::IsDistinctFrom(left, right) => operator(*left, "IS DISTINCT FROM", *right),
        Expr::IsNotDistinctFrom(left, right) => operator(*left, "IS NOT DISTINCT FROM", *right),
        Expr::AnyOp { left, compare_op, right, .. } if !matches!(*right, Expr::Subquery(_)) => {
            quantified(*left, &compare_op.to_string(), false, *right)
        }
        Expr::AllOp { left, compare_op, right } if !matches!(*right, Expr::Subquery(_)) => {
            quantified(*left, &compare_op.to_string(), true, *right)
        }
        Expr::Like { negated, any, expr, pattern, escape_char: None } => like(negated, "~~", any, *expr, *pattern),
        Expr::ILike { negated, any, expr, pattern, escape_char: None } => like(negated, "~~*", any, *expr, *pattern),
        Expr::UnaryOp { op, expr } => match op {
            UnaryOperator::Plus => *expr,
            UnaryOperator::Minus => call("operator.-", [*expr]),
            UnaryOperator::PGSquareRoot => call("sqrt", [*expr]),
            UnaryOperator::PGCubeRoot => call("cbrt", [*expr]),
            UnaryOperator::PGAbs => call("abs", [*expr]),
            UnaryOperator::BitwiseNot => Expr::Nested(Box::new(operator(integer(-1), "-", *expr))),
            op => Expr::UnaryOp { op, expr },
        },
        Expr::Function(function) => Expr::Function(lower_function(function)?),
        Expr::QualifiedWildcard(table, _) => return Err(whole_row(&table)),
        other => other,
    })
}

/// Marks the string constants before the first computed result of a `CASE`. DataFusion gives a `CASE` the type of its
/// first result, and would reject `stddev(CASE WHEN a THEN 'NaN' ELSE price END)` before it is typed.
fn mark_untyped_results(branches: &mut [CaseWhen], otherwise: Option<&Expr>) {
    let mut results = branches.iter().map(|branch| &branch.result).chain(otherwise);
    let Some(first_computed) = results.position(|result| !is_untyped(result)) else { return };
    for branch in &mut branches[..first_computed] {
        if matches!(constant_of(&branch.result), Some(Value::Null | Value::Placeholder(_))) {
            continue;
        }
        let constant = mem::replace(&mut branch.result, Expr::value(Value::Null));
        branch.result = call(UNTYPED_RESULT, [constant]);
    }
}

/// Returns whether `expr` is a string constant, a null or a parameter.
fn is_untyped(expr: &Expr) -> bool {
    constant_of(expr).is_some_and(|value| !matches!(value, Value::Number(..) | Value::Boolean(_)))
}

fn constant_of(expr: &Expr) -> Option<&Value> {
    match expr {
        Expr::Nested(inner) => constant_of(inner),
        Expr::Value(value) => Some(&value.value),
        _ => None,
    }
}

/// Returns the error for a `t.*` that is still in an expression. DataFusion would take it for a constant.
fn whole_row(table: &ObjectName) -> DataFusionError {
    unsupported(format!("this use of the whole row {table}.*"))
}

fn field_name(field: &datafusion::sql::sqlparser::ast::DateTimeField) -> String {
    field.to_string().to_lowercase().replace(['\'', '"'], "")
}

/// Removes the schema `pg_catalog`, and turns named arguments into positional ones.
fn lower_function(mut function: Function) -> Result<Function> {
    if function.name.0.len() == 2 && function.name.0[0].to_string().replace('"', "").eq_ignore_ascii_case("pg_catalog")
    {
        function.name.0.remove(0);
    }
    let name = function.name.to_string().to_lowercase();
    let FunctionArguments::List(list) = &mut function.args else { return Ok(function) };
    for arg in &list.args {
        if let FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(table)) = arg {
            return Err(whole_row(table));
        }
    }
    if let ("pg_typeof", [FunctionArg::Unnamed(FunctionArgExpr::Expr(value))]) =
        (name.as_str(), list.args.as_mut_slice())
        && digits_of(value).is_some_and(|digits| digits.parse::<i32>().is_ok())
    {
        *value = cast(value.clone(), Type::Int4, Vec::new());
    }
    let parameters: &[&str] = match name.as_str() {
        "make_interval" => &INTERVAL_FIELDS,
        "time_bucket" => &BUCKET_PARAMETERS,
        _ => return Ok(function),
    };
    let mut given: Vec<Option<FunctionArgExpr>> = vec![None; parameters.len()];
    for (index, arg) in mem::take(&mut list.args).into_iter().enumerate() {
        let (index, arg) = match arg {
            FunctionArg::Unnamed(arg) => (Some(index), arg),
            FunctionArg::Named { name, arg, .. } | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
                (parameters.iter().position(|parameter| name.value.eq_ignore_ascii_case(parameter)), arg)
            }
            FunctionArg::ExprNamed { arg, .. } => (None, arg),
        };
        let Some(slot @ None) = index.and_then(|index| given.get_mut(index)) else {
            return Err(failure(
                sqlstate::UNDEFINED_FUNCTION,
                format!("function {name} takes the arguments {}", parameters.join(", ")),
            ));
        };
        *slot = Some(arg);
    }
    let default = if name == "make_interval" { integer(0) } else { Expr::value(Value::Null) };
    if name == "time_bucket" {
        if given[2].is_none() {
            given.retain(Option::is_some);
        }
        given.truncate(given.iter().rposition(Option::is_some).map_or(0, |last| last + 1));
    }
    list.args =
        given.into_iter().map(|arg| FunctionArg::Unnamed(arg.unwrap_or_else(|| default.clone().into()))).collect();
    Ok(function)
}

fn like(is_negated: bool, symbol: &str, is_any: bool, text: Expr, pattern: Expr) -> Expr {
    let symbol = format!("{}{symbol}", if is_negated { "!" } else { "" });
    match arguments_of(&pattern, "all").as_deref() {
        Some([patterns]) => quantified(text, &symbol, true, (*patterns).clone()),
        _ if is_any => quantified(text, &symbol, false, pattern),
        _ => operator(text, &symbol, pattern),
    }
}

/// Rewrites `left symbol ANY (array)`, or `ALL`. An `ARRAY[...]` becomes a list of conditions.
fn quantified(left: Expr, symbol: &str, is_all: bool, array: Expr) -> Expr {
    if let Expr::Nested(array) = array {
        return quantified(left, symbol, is_all, *array);
    }
    let elements = arguments_of(&array, "make_array").filter(|elements| !elements.is_empty());
    let is_match =
        symbol.contains('~') && matches!(left, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_));
    let is_list = symbol == if is_all { "<>" } else { "=" };
    let Some(elements) = elements.filter(|_| is_list || is_match) else {
        return call(&format!("{}.{symbol}", if is_all { "all" } else { "any" }), [left, array]);
    };
    let elements = elements.into_iter().cloned();
    if is_list {
        return Expr::InList { expr: Box::new(left), list: elements.collect(), negated: is_all };
    }
    let tests = call("make_array", elements.map(|pattern| operator(left.clone(), symbol, pattern)));
    call(if is_all { "all.=" } else { "any.=" }, [Expr::value(Value::Boolean(true)), tests])
}

/// Returns the arguments if `expr` calls the function `name`.
fn arguments_of<'a>(expr: &'a Expr, name: &str) -> Option<Vec<&'a Expr>> {
    let Expr::Function(Function { name: called, args: FunctionArguments::List(list), .. }) = expr else { return None };
    called.0.last()?.as_ident().filter(|called| called.value.eq_ignore_ascii_case(name))?;
    let args = list.args.iter().map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) => Some(arg),
        _ => None,
    });
    args.collect()
}

fn cast(value: Expr, sql: Type, modifiers: Vec<i64>) -> Expr {
    call(&format!("cast.{sql}"), [value].into_iter().chain(modifiers.into_iter().map(integer)))
}

fn operator(left: Expr, symbol: &str, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op: BinaryOperator::Custom(symbol.to_owned()), right: Box::new(right) }
}

pub(crate) fn text(text: String) -> Expr {
    Expr::value(Value::SingleQuotedString(text))
}

fn integer(value: i64) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}

pub(crate) fn call(name: &str, args: impl IntoIterator<Item = Expr>) -> Expr {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg))).collect();
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::with_quote('"', name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}
