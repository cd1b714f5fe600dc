//! Chooses among the overloads of a function, and falls back to DataFusion's function of the same name.
//!
//! The choice follows PostgreSQL's rules in effect: exact matches win, then conversions to the preferred type of each
//! category (`double precision`, `timestamptz`, `text`).

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::{
    error::{DataFusionError, Result},
    logical_expr::{Expr, ReturnFieldArgs, ScalarUDF, type_coercion::functions::fields_with_udf},
};
use galoo_pgtypes::{Function, Type, arrow::Operation, overloads, sqlstate};

use super::{
    Typer,
    coerce::widens,
    failure, raised,
    types::{SqlType, Typed},
};

/// The JSON functions whose results released versions sent as `text`.
const SENT_AS_TEXT: [&str; 3] = ["->", "json_extract_path", "json_build_object"];

/// Returns the cost of passing an argument to a parameter, or `None` if that is impossible. `other` is the type of an
/// operator's other operand.
fn cost(arg: &SqlType, parameter: Type, other: Option<Type>) -> Option<u32> {
    let is_preferred = matches!(parameter, Type::Float8 | Type::TimestampTz | Type::Jsonb);
    if arg.is_unknown {
        return Some(match parameter {
            _ if other == Some(parameter) => 0,
            Type::Text | Type::AnyAsText | Type::AnyAsJson => 1,
            _ if is_preferred => 2,
            Type::Interval => 3,
            _ => 4,
        });
    }
    match (arg.sql, parameter) {
        (Some(from), _) if from == parameter => Some(0),
        (Some(from), Type::Int8) if from.is_integer() => Some(1),
        (_, Type::AnyAsText | Type::AnyAsJson) => Some(50),
        (Some(from), _) if widens(from, parameter) => {
            Some(if parameter.is_json() { 100 } else { 10 } + u32::from(!is_preferred))
        }
        (Some(from), Type::Text | Type::Json) if from.is_json() => Some(110),
        // A sum of integers is a `numeric` that released versions accepted as an integer.
        (Some(_), Type::Int8) if arg.arrow.is_integer() => Some(120),
        _ => None,
    }
}

/// Returns the best overload of `name`, with the parameter type of each argument.
pub(super) fn choose(name: &str, args: &[Typed]) -> Option<(&'static Function, Vec<Type>)> {
    let is_operator = !name.starts_with(|first: char| first.is_ascii_alphabetic());
    let other = args.iter().find_map(|arg| arg.ty.known_type()).filter(|sql| is_operator && !sql.is_json());
    let candidates = overloads(name).iter().filter_map(|function| {
        let parameters = function.parameters_for(args.len())?;
        let costs = args.iter().zip(&parameters).map(|(arg, parameter)| cost(&arg.ty, *parameter, other));
        Some((costs.sum::<Option<u32>>()?, *function, parameters))
    });
    candidates.min_by_key(|(cost, ..)| *cost).map(|(_, function, parameters)| (function, parameters))
}

/// Returns the error for a call that has no overload.
pub(super) fn no_function(name: &str, args: &[Typed]) -> DataFusionError {
    let types: Vec<String> = args.iter().map(|arg| arg.ty.to_string()).collect();
    let message = match types.as_slice() {
        _ if name.starts_with(|first: char| first.is_ascii_alphabetic()) => {
            format!("function {name}({}) does not exist", types.join(", "))
        }
        [left, right] => format!("operator does not exist: {left} {name} {right}"),
        _ => format!("operator does not exist: {name} {}", types.join(" ")),
    };
    raised(
        galoo_pgtypes::Error::new(sqlstate::UNDEFINED_FUNCTION, message)
            .with_hint("you might need to add explicit type casts"),
    )
}

/// Returns the fields of a call's arguments.
pub(super) fn fields_of(args: &[Typed]) -> Vec<FieldRef> {
    args.iter().map(|arg| Arc::new(Field::new("", arg.ty.arrow.clone(), true))).collect()
}

impl Typer<'_> {
    /// Calls an overload that [`choose`] returned. `result` overrides the representation of the result.
    pub(super) fn call(
        &self,
        (function, parameters): (&'static Function, Vec<Type>),
        args: Vec<Typed>,
        result: Option<SqlType>,
    ) -> Result<Typed> {
        let coerced = args.into_iter().zip(&parameters).map(|(arg, parameter)| match parameter {
            Type::Int8 if arg.ty.arrow.is_integer() => Ok(arg),
            _ => self.coerce(arg, *parameter),
        });
        let args = coerced.collect::<Result<Vec<_>>>()?;
        let ty = result.unwrap_or_else(|| result_type(function, &args));
        Ok(self.apply(Operation::Function(function), &parameters, args, ty))
    }

    /// Calls a function of `galoo-pgtypes`, whose result is represented as `result`.
    pub(super) fn function_as(&self, name: &str, args: Vec<Typed>, result: SqlType) -> Result<Typed> {
        self.call(choose(name, &args).ok_or_else(|| no_function(name, &args))?, args, Some(result))
    }

    /// Calls DataFusion's function `name`.
    pub(super) fn builtin(&self, name: &str, args: Vec<Typed>) -> Result<Typed> {
        self.call_builtin(self.functions.scalar(name).ok_or_else(|| no_function(name, &args))?, args)
    }

    pub(super) fn call_builtin(&self, function: Arc<ScalarUDF>, args: Vec<Typed>) -> Result<Typed> {
        let name = function.name();
        let fields = fields_with_udf(&fields_of(&args), function.as_ref()).map_err(|_| no_function(name, &args))?;
        let args = self.with_parameter_types(args, &fields)?;
        let scalar_arguments: Vec<_> = args.iter().map(|arg| arg.expr.as_literal()).collect();
        let field = function
            .return_field_from_args(ReturnFieldArgs { arg_fields: &fields, scalar_arguments: &scalar_arguments })?;
        let ty = match inherited(name, &args, field.data_type()) {
            // DataFusion does not know that the argument has a zone, and so gives the result none.
            ty if ty.is(Type::Timestamp) && args.iter().any(|arg| arg.ty.is_instant()) => {
                SqlType::new(Type::TimestampTz, ty.arrow)
            }
            ty => ty,
        };
        let args = args.into_iter().map(|arg| arg.expr).collect();
        Ok(Typed::new(
            Expr::ScalarFunction(datafusion::logical_expr::expr::ScalarFunction::new_udf(function, args)),
            ty,
        ))
    }

    /// Gives untyped parameters the types to which DataFusion coerces the arguments.
    pub(super) fn with_parameter_types(&self, args: Vec<Typed>, fields: &[FieldRef]) -> Result<Vec<Typed>> {
        let typed = |(arg, field): (Typed, &FieldRef)| match (&arg.expr, arg.ty.arrow.is_null()) {
            (Expr::Placeholder(_), true) if !field.data_type().is_null() => {
                self.convert(arg, &SqlType::of_field(field))
            }
            _ => self.resolve_untyped(arg),
        };
        args.into_iter().zip(fields).map(typed).collect()
    }
}

/// Returns the type of a result of DataFusion's function `name`. Some functions return values of their first argument.
pub(super) fn inherited(name: &str, args: &[Typed], arrow: &DataType) -> SqlType {
    let Some(first) = args.first().map(|arg| &arg.ty).filter(|ty| !ty.is_unknown) else {
        return SqlType::of_arrow(arrow.clone());
    };
    let ty = match name {
        "abs" | "min" | "max" | "any_value" | "first_value" | "last_value" | "nth_value" | "lag" | "lead"
        | "array_slice" | "array_sort" | "array_distinct" | "array_reverse" | "array_remove_all" | "array_concat"
        | "array_append" => Some(first.clone()),
        "array_element" | "array_min" | "array_max" => first.element(),
        "array_agg" => Some(first.array()),
        _ => None,
    };
    ty.map_or_else(|| SqlType::of_arrow(arrow.clone()), |ty| ty.represented_as(arrow))
}

/// Chooses the representation of a function's result.
fn result_type(function: &Function, args: &[Typed]) -> SqlType {
    let digits = |index: usize| args.get(index).and_then(|arg| arg.ty.digits());
    match function.returns {
        Type::Numeric => {
            let scale = match (function.name, args) {
                ("round" | "trunc", [_, digits]) => {
                    digits.as_integer().and_then(|digits| u8::try_from(digits.max(0)).ok())
                }
                ("round" | "trunc" | "floor" | "ceil" | "ceiling" | "sign" | "div" | "factorial", _) => Some(0),
                _ => None,
            };
            let is_exact =
                args.iter().any(|arg| arg.ty.is_decimal()) || ["to_number", "factorial"].contains(&function.name);
            if is_exact { SqlType::decimal(scale) } else { SqlType::inexact(scale) }
        }
        Type::Array(Type::Numeric) => {
            let scale =
                digits(0).zip(if args.len() > 2 { digits(2) } else { Some(0) }).map(|(start, step)| start.max(step));
            SqlType::inexact(scale).array()
        }
        json if json.is_json() && SENT_AS_TEXT.contains(&function.name) => {
            let is_sent_as_text =
                function.name == "json_build_object" || args.first().is_some_and(|arg| arg.ty.is_sent_as_text);
            SqlType { is_sent_as_text, ..SqlType::of(json) }
        }
        other => SqlType::of(other),
    }
}

/// Returns the arguments of a call that takes exactly `N`.
pub(super) fn exactly<const N: usize>(name: &str, args: Vec<Typed>) -> Result<[Typed; N]> {
    args.try_into().map_err(|args: Vec<Typed>| no_function(name, &args))
}

/// Returns the error for a construct that PostgreSQL has and Galoo lacks.
pub(super) fn unsupported(feature: impl std::fmt::Display) -> DataFusionError {
    failure(sqlstate::FEATURE_NOT_SUPPORTED, format!("{feature} is not supported"))
}
