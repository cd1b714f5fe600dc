//! Decimal constants with more digits than a float holds.
//!
//! A decimal constant is represented as a float, and clients receive it as one. A long constant therefore also carries
//! its digits ([`Typed::unrounded`]), and they replace the float wherever the constant becomes a decimal, an integer or
//! text. Under a cast to `numeric`, a long constant is a decimal from the start.

use std::mem;

use datafusion::{
    error::Result,
    sql::sqlparser::ast::{BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, Value},
};
use galoo_pgtypes::Type;

use super::{
    Typer,
    types::{SqlType, Typed},
};

/// The number of decimal digits that a float always preserves.
pub(super) const FLOAT_DIGITS: usize = 15;
/// The number of digits that a `numeric` holds on each side of the decimal point.
const NUMERIC_DIGITS: u32 = 38;

/// Returns whether a constant has a fraction or an exponent, and digits that a `numeric` holds but a float may not.
pub fn exceeds_float(constant: &str) -> bool {
    let constant = constant.trim().replace('_', "");
    let mantissa = constant.split(['e', 'E']).next().unwrap_or_default();
    let digits: String = mantissa.chars().filter(char::is_ascii_digit).collect();
    let is_in_range = |value: f64| value.abs().log10().abs() < f64::from(NUMERIC_DIGITS);
    constant.contains(['.', 'e', 'E'])
        && digits.trim_matches('0').len() > FLOAT_DIGITS
        && constant.parse::<f64>().is_ok_and(is_in_range)
}

/// Casts the long constants from which the operand of a cast to `numeric` is computed. Conditions and the arguments of
/// functions keep their types.
pub(super) fn cast_within(operand: &mut Expr) {
    use BinaryOperator::{Divide, Minus, Modulo, Multiply, Plus};
    let parts: Vec<&mut Expr> = match operand {
        Expr::Nested(inner) => return cast_within(inner),
        Expr::UnaryOp { expr, .. } => vec![expr.as_mut()],
        Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right } => {
            vec![left.as_mut(), right.as_mut()]
        }
        Expr::Array(array) => array.elem.iter_mut().collect(),
        Expr::Case { conditions, else_result, .. } => {
            conditions.iter_mut().map(|branch| &mut branch.result).chain(else_result.as_deref_mut()).collect()
        }
        // A constant that is the whole operand carries its digits to the cast.
        _ => Vec::new(),
    };
    for part in parts {
        if !is_long_constant(part) {
            cast_within(part);
            continue;
        }
        let expr = Box::new(mem::replace(part, Expr::value(Value::Null)));
        let data_type = DataType::Numeric(ExactNumberInfo::None);
        *part = Expr::Cast { kind: CastKind::Cast, expr, data_type, array: false, format: None };
    }
}

fn is_long_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) => is_long_constant(inner),
        Expr::Value(constant) => matches!(&constant.value, Value::Number(digits, _) if exceeds_float(digits)),
        _ => false,
    }
}

impl Typer<'_> {
    /// Returns a long constant as a decimal, and any other value unchanged.
    pub(super) fn exact(&self, value: Typed) -> Result<Typed> {
        match &value.unrounded {
            Some(digits) => self.convert(Typed::constant(digits.to_string()), &SqlType::decimal(None)),
            None => Ok(value),
        }
    }

    /// Returns the value from which a long constant is converted to `to`, if the float would lose digits there.
    pub(super) fn unrounded_for(&self, value: &Typed, to: &SqlType) -> Result<Option<Typed>> {
        let Some(digits) = &value.unrounded else { return Ok(None) };
        if to.is_decimal() || to.is(Type::Text) {
            return Ok(Some(Typed::constant(digits.to_string())));
        }
        // Text with a fraction is not valid input for an integer.
        to.arrow.is_integer().then(|| self.exact(value.clone())).transpose()
    }
}
