//! Explicit casts: the SQL names of types, and their modifiers.

use arrow::datatypes::DataType as ArrowType;
use datafusion::{
    error::Result,
    sql::sqlparser::ast::{ArrayElemTypeDef, DataType},
};
use galoo_pgtypes::{Type, sqlstate};

use super::{
    Typer, failure,
    types::{SqlType, Typed},
};

/// Returns the type that a name denotes and its modifiers, or `None` if it is left to DataFusion.
pub(super) fn resolve(name: &DataType) -> Option<(Type, Vec<i64>)> {
    if let DataType::Array(ArrayElemTypeDef::SquareBracket(element, _) | ArrayElemTypeDef::AngleBracket(element)) = name
    {
        return Some((resolve(element)?.0.array()?, Vec::new()));
    }
    let written = name.to_string().to_lowercase().replace('"', "");
    let (words, modifiers) =
        match written.split_once('(').and_then(|(before, rest)| Some((before, rest.split_once(')')?))) {
            Some((before, (inside, after))) => (
                format!("{before}{after}"),
                inside.split(',').map(|modifier| modifier.trim().parse().ok()).collect::<Option<_>>()?,
            ),
            None => (written, Vec::new()),
        };
    let sql = match words.strip_prefix("pg_catalog.").unwrap_or(&words) {
        "bool" => Type::Bool,
        "int2" => Type::Int2,
        "int" | "int4" => Type::Int4,
        "int8" => Type::Int8,
        "decimal" | "dec" => Type::Numeric,
        "float4" => Type::Float4,
        "float" if modifiers.first().is_some_and(|bits| *bits <= 24) => Type::Float4,
        "float" | "float8" | "double" => Type::Float8,
        // Trailing spaces of `char(n)` are insignificant, so only the truncation remains.
        "char" | "character" if modifiers.is_empty() => return Some((Type::Text, vec![1])),
        "char" | "character" | "bpchar" | "varchar" | "character varying" | "char varying" | "name" | "string" => {
            Type::Text
        }
        "time" => Type::Time,
        "timestamp" => Type::Timestamp,
        "timestamptz" => Type::TimestampTz,
        other => Type::named(other)?,
    };
    Some((sql, modifiers))
}

impl Typer<'_> {
    /// Types a cast to the type named `target`. The arguments are the value and the type's modifiers.
    pub(super) fn explicit_cast(&self, target: &str, mut args: Vec<Typed>) -> Result<Typed> {
        let (Some(sql), false) = (Type::named(target), args.is_empty()) else {
            return Err(failure(sqlstate::UNDEFINED_OBJECT, format!("type \"{target}\" does not exist")));
        };
        let (value, mut modifiers) = (args.remove(0), args);
        let to = match sql {
            Type::Numeric if value.ty.arrow.is_integer() => SqlType::decimal(Some(0)),
            Type::Numeric if value.ty.is(sql) => SqlType::decimal(value.ty.digits()),
            Type::Numeric if value.as_text().is_some() => {
                SqlType::decimal(self.numeric_constant(value.clone())?.ty.digits())
            }
            Type::Timestamp if value.ty.is(sql) => value.ty.clone(),
            Type::Timestamp | Type::TimestampTz if value.ty.is_instant() => SqlType::new(sql, value.ty.arrow.clone()),
            Type::Jsonb if value.ty.is_sent_as_text => {
                return self.convert(self.coerce(value, Type::Text)?, &SqlType::of(sql));
            }
            _ => SqlType::of(sql),
        };
        let value = self.convert(value, &to)?;
        let numbers: Vec<i64> = modifiers.iter().filter_map(Typed::as_integer).collect();
        let (name, ty) = match (sql, numbers.as_slice()) {
            (Type::Numeric, [digits @ 1..=1_000, rest @ ..]) => {
                let scale = rest.first().copied().unwrap_or(0);
                modifiers = vec![Typed::constant(*digits), Typed::constant(scale)];
                let ty = match (u8::try_from(*digits), i8::try_from(scale)) {
                    (Ok(digits @ ..=38), Ok(scale @ 0..)) if scale.cast_unsigned() <= digits => {
                        ArrowType::Decimal128(digits, scale)
                    }
                    (Ok(digits @ ..=76), Ok(scale @ 0..)) if scale.cast_unsigned() <= digits => {
                        ArrowType::Decimal256(digits, scale)
                    }
                    _ => to.arrow,
                };
                ("numeric.modify", SqlType::of_arrow(ty))
            }
            (Type::Numeric, [_, ..]) => {
                return Err(failure(sqlstate::INVALID_PARAMETER_VALUE, "NUMERIC precision must be between 1 and 1000"));
            }
            (Type::Text, [_]) => ("varchar.modify", to),
            (Type::Time | Type::Timestamp | Type::TimestampTz | Type::Interval, [_]) => ("time.modify", to),
            _ => return Ok(value),
        };
        self.function_as(name, [value].into_iter().chain(modifiers).collect(), ty)
    }
}
