//! The arithmetic operators of numbers.
//!
//! A result keeps the cheapest representation that is right: integers stay integers until they are divided as
//! `numeric`, and only an operand that is a decimal makes the result one.

use arrow::datatypes::DataType;
use datafusion::{error::Result, logical_expr::Expr};
use galoo_pgtypes::{
    Type,
    arrow::{Operation, Routine},
};

use super::{
    Typer,
    coerce::common,
    kernel,
    types::{SqlType, Typed},
};

/// Maximum display scale of a `numeric` that is represented as a float.
const FLOAT_SCALE_MAX: u8 = 30;

impl Typer<'_> {
    /// Types one of `+ - * / %`. At least one operand is a number, and the other is a number or has no type yet.
    pub(super) fn arithmetic(&self, symbol: &str, left: Typed, right: Typed) -> Result<Typed> {
        let operand_type = left.ty.known_type().or(right.ty.known_type()).unwrap_or(Type::Numeric);
        let typed = |value: Typed| if value.ty.is_unknown { self.coerce(value, operand_type) } else { Ok(value) };
        let (left, right) = (typed(left)?, typed(right)?);
        let ty = result_type(symbol, &left, &right);
        let (left, right) = if ty.is_decimal() { (self.exact(left)?, self.exact(right)?) } else { (left, right) };
        let domain = ty.sql.unwrap_or(operand_type);
        // A long chain becomes one call, because DataFusion takes quadratic time on deep expressions.
        if let Some(Routine { operation: Operation::Arithmetic(before), arguments, zone }) =
            kernel::routine_of(&left.expr)
            && (left.ty.sql, &left.ty.arrow) == (ty.sql, &ty.arrow)
        {
            let operation = Operation::Arithmetic(format!("{before}{symbol}"));
            let routine = Routine { operation, arguments: arguments.clone(), zone: zone.clone() };
            let args = if let Expr::ScalarFunction(call) = left.expr { call.args } else { Vec::new() };
            let args = args.into_iter().skip(1).chain([right.expr]).collect();
            return Ok(Typed::new(kernel::call(routine, args, ty.arrow.clone()), ty));
        }
        Ok(self.apply(Operation::Arithmetic(symbol.to_owned()), &[domain, domain], vec![left, right], ty))
    }

    pub(super) fn negate(&self, value: Typed) -> Result<Typed> {
        let value = if value.ty.is_unknown { self.coerce(value, Type::Numeric)? } else { value };
        let Some(sql) = value.ty.sql.filter(|sql| sql.is_number()) else { return self.operator("-", vec![value]) };
        let arrow = if value.ty.arrow.is_unsigned_integer() { DataType::Int64 } else { value.ty.arrow.clone() };
        let ty = SqlType { arrow, ..value.ty };
        Ok(self.apply(Operation::Arithmetic("*".to_owned()), &[sql, sql], vec![value, Typed::constant(-1_i64)], ty))
    }
}

fn result_type(symbol: &str, left: &Typed, right: &Typed) -> SqlType {
    let widest = common(&[&left.ty, &right.ty]).and_then(|ty| ty.sql).unwrap_or(Type::Float8);
    let either = |test: fn(&SqlType) -> bool| test(&left.ty) || test(&right.ty);
    match widest {
        Type::Float4 if !either(|ty| !ty.is(Type::Float4)) => SqlType::of(Type::Float4),
        Type::Float4 | Type::Float8 => SqlType::of(Type::Float8),
        Type::Numeric => {
            let scale = left.ty.digits().zip(right.ty.digits()).and_then(|(left_scale, right_scale)| match symbol {
                "*" => left_scale.checked_add(right_scale),
                "/" => None,
                _ => Some(left_scale.max(right_scale)),
            });
            if either(SqlType::is_decimal) {
                SqlType::decimal(scale)
            } else if symbol == "/" || either(|ty| !ty.arrow.is_integer()) {
                SqlType::inexact(scale.filter(|scale| *scale <= FLOAT_SCALE_MAX))
            } else {
                SqlType::new(Type::Numeric, DataType::Int64)
            }
        }
        // Integer constants have 64 bits, but with a narrower operand they overflow where PostgreSQL's do.
        Type::Int8 => {
            let is_small = |value: &Typed| value.as_integer().is_some_and(|value| i32::try_from(value).is_ok());
            let is_narrow = |value: &Typed| value.ty.is(Type::Int4) || value.ty.is(Type::Int2);
            let has_32_bits = is_narrow(left) && is_small(right) || is_small(left) && is_narrow(right);
            SqlType::new(if has_32_bits { Type::Int4 } else { Type::Int8 }, DataType::Int64)
        }
        narrow if either(|ty| ty.arrow == DataType::Int64) => SqlType::new(narrow, DataType::Int64),
        narrow => SqlType::of(narrow),
    }
}
