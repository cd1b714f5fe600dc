//! Types and values of statement parameters (`$1`, `$2`, ...).
//!
//! A parameter has the type that the client declared, or else the type that the planner infers, or else text. Its value
//! is decoded as that type.

use std::{collections::HashSet, sync::Arc};

use arrow_pg::datatypes::{PG_OID_ALIAS_KEY, df::deserialize_parameters};
use bytes::Bytes;
use datafusion::{
    arrow::datatypes::{DataType, Field, Schema},
    common::{
        ParamValues, ScalarValue,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    logical_expr::{Expr, ExprSchemable, LogicalPlan, utils::merge_schema},
};
use galoo_pgtypes::{
    Type as SqlType, Value, Zone,
    arrow::{Builder, data_type_of},
    parse, sqlstate,
};
use galoo_sql::{
    Columns, SqlError,
    parse::{OutputNames, Parsed},
    write::decode_binary,
};
use pgwire::{
    api::{Type, portal::Portal, stmt::StoredStatement},
    messages::extendedquery,
};
use tokio_postgres::types::Kind;

use super::{
    values::sql_type,
    wire::{Bind, codec_error, violation},
};

/// The OID of the `unknown` type, which clients send to let the server infer the type.
const UNKNOWN_OID: u32 = 705;

/// The type information of one parameter.
#[derive(Debug, Clone)]
pub(super) struct Parameter {
    /// The type that the client specified, or else the type reported to it.
    pub(super) kind: Type,
    /// Whether the client specified the type.
    is_named: bool,
    /// Whether the plan expects an unsigned integer, which can exceed the reported `bigint`.
    is_unsigned: bool,
}

/// Passes the types that the client specified to the planner. `oids` has an entry for every parameter.
pub(super) fn declare(parsed: Parsed, oids: &[u32]) -> Parsed {
    let types = named(oids).into_iter().enumerate().map(|(index, parameter)| {
        if parameter.is_named {
            return sql_type(&parameter.kind);
        }
        sql_type(&Type::OID_ARRAY).filter(|_| parsed.oid_lists.contains(&format!("${}", index + 1)))
    });
    let types: Vec<_> = types.collect();
    parsed.with_parameter_types(types)
}

/// Returns the parameters of a plan. `oids` has the client's type for every parameter, with 0 for unspecified.
pub(super) fn of_plan(plan: &LogicalPlan, oids: &[u32], oid_lists: &[String]) -> Result<Vec<Parameter>, SqlError> {
    let mut parameters = named(oids);
    let of_oids = used_as_oids(plan)?;
    for (id, inferred) in plan.get_parameter_types()? {
        let number = id.strip_prefix('$').and_then(|number| number.parse::<usize>().ok());
        let parameter = match number.and_then(|number| number.checked_sub(1)) {
            Some(index) if index < parameters.len() => &mut parameters[index],
            _ => return Err(SqlError::new(sqlstate::UNDEFINED_PARAMETER, format!("there is no parameter {id}"))),
        };
        if parameter.is_named {
            continue;
        }
        parameter.is_unsigned = inferred == Some(DataType::UInt64);
        parameter.kind = match inferred {
            _ if oid_lists.contains(&id) => Type::OID_ARRAY,
            _ if of_oids.contains(&id) => Type::OID,
            Some(kind) => {
                let columns = Columns::new(&Schema::new(vec![Field::new(id, kind, true)]), &OutputNames::default());
                columns.fields.first().map_or(Type::TEXT, Columns::pg_type)
            }
            None => Type::TEXT,
        };
    }
    Ok(parameters)
}

/// Returns the parameters that are cast to `oid` or compared with one. To the planner, an OID is an `integer`.
fn used_as_oids(plan: &LogicalPlan) -> Result<HashSet<String>, SqlError> {
    let is_oid = |field: &Field| {
        *field.data_type() == DataType::Int32
            && field.metadata().get(PG_OID_ALIAS_KEY).is_some_and(|kind| kind == "oid")
    };
    let mut found = HashSet::new();
    plan.apply_with_subqueries(|node| {
        let mut note = |parameter: &Expr, other: &Expr| {
            let Expr::Placeholder(placeholder) = parameter else { return };
            let is_used_as_oid = match other {
                Expr::Cast(cast) => is_oid(&cast.field),
                other => other.to_field(&merge_schema(&node.inputs())).is_ok_and(|(_, field)| is_oid(&field)),
            };
            if is_used_as_oid {
                found.insert(placeholder.id.clone());
            }
        };
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                match expr {
                    Expr::Cast(cast) => note(&cast.expr, expr),
                    Expr::BinaryExpr(binary) => {
                        note(&binary.left, &binary.right);
                        note(&binary.right, &binary.left);
                    }
                    Expr::InList(list) => list.list.iter().for_each(|item| note(item, &list.expr)),
                    _ => {}
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(found)
}

/// Builds parameters from the client's type OIDs alone, without a plan.
pub(super) fn named(oids: &[u32]) -> Vec<Parameter> {
    let parameter_of = |oid: &u32| match Type::from_oid(*oid) {
        Some(kind) if *oid != UNKNOWN_OID => Parameter { kind, is_named: true, is_unsigned: false },
        _ => Parameter { kind: Type::TEXT, is_named: false, is_unsigned: false },
    };
    oids.iter().map(parameter_of).collect()
}

/// Whether the client specified all `count` types, so that no plan is needed to find them.
pub(super) fn are_named(oids: &[u32], count: usize) -> bool {
    oids.len() == count && named(oids).iter().all(|parameter| parameter.is_named)
}

/// Decodes the parameter values of a `Bind` message. `zone` is the session's time zone.
pub(super) fn decode(bind: &Bind, parameters: &[Parameter], zone: &Zone) -> Result<ParamValues, SqlError> {
    let formats = &bind.parameter_formats;
    if formats.len() > 1 && formats.len() != bind.parameters.len() {
        return Err(violation(format!(
            "bind message has {} parameter formats but {} parameters",
            formats.len(),
            bind.parameters.len()
        )));
    }
    if bind.parameters.len() != parameters.len() {
        return Err(violation(format!(
            "bind message supplies {} parameters, but prepared statement \"{}\" requires {}",
            bind.parameters.len(),
            bind.statement,
            parameters.len()
        )));
    }
    let values = bind.parameters.iter().zip(parameters).enumerate().map(|(index, (value, parameter))| {
        let is_binary = formats.get(index).or(formats.first()) == Some(&1);
        let value = match value {
            None => sql_type(&parameter.kind).map_or(Ok(ScalarValue::Null), |sql| scalar(Value::Null, sql)),
            Some(bytes) => decode_one(bytes, is_binary, parameter, zone),
        };
        value.map_err(|mut error| {
            error.message = format!("{} (parameter ${})", error.message, index + 1);
            error
        })
    });
    Ok(ParamValues::from(values.collect::<Result<Vec<_>, _>>()?))
}

fn decode_one(bytes: &Bytes, is_binary: bool, parameter: &Parameter, zone: &Zone) -> Result<ScalarValue, SqlError> {
    let kind = &parameter.kind;
    let Some(sql) = sql_type(kind) else { return decode_foreign(bytes, is_binary, kind) };
    if is_binary {
        return scalar(binary(bytes, kind, sql, zone)?, sql);
    }
    let text = utf8(bytes)?;
    match text.trim().parse::<u64>() {
        Ok(unsigned) if parameter.is_unsigned => Ok(ScalarValue::UInt64(Some(unsigned))),
        // The catalog stores the bits of an OID in a signed integer.
        Ok(oid @ ..=0xffff_ffff) if *kind == Type::OID => Ok(ScalarValue::Int32(Some(oid as i32))),
        _ => scalar(parse(text, sql, zone)?, sql),
    }
}

/// Converts a value to the default representation of its type.
fn scalar(value: Value<'_>, sql: SqlType) -> Result<ScalarValue, SqlError> {
    if let Value::Text(text) = value {
        return Ok(ScalarValue::Utf8(Some(text.into_owned())));
    }
    let mut builder = Builder::new(&data_type_of(sql), 1);
    builder.append(&value)?;
    Ok(ScalarValue::try_from_array(&builder.finish()?, 0)?)
}

/// Decodes the binary format of `kind`, whose values have the type `sql`.
fn binary<'a>(bytes: &'a [u8], kind: &Type, sql: SqlType, zone: &Zone) -> Result<Value<'a>, SqlError> {
    if let Kind::Array(element) = kind.kind() {
        let invalid = || {
            SqlError::new(
                sqlstate::INVALID_BINARY_REPRESENTATION,
                "incorrect binary data format for a one-dimensional array",
            )
        };
        let value = |bytes: Option<&'a [u8]>| {
            bytes.map_or(Ok(Value::Null), |bytes| binary(bytes, element, sql.element(), zone))
        };
        let values = elements(bytes).ok_or_else(invalid)?.into_iter().map(value);
        return Ok(Value::Array(values.collect::<Result<_, _>>()?));
    }
    match sql {
        SqlType::Text if *kind == Type::UUID => uuid(bytes),
        SqlType::Text | SqlType::Json => Ok(parse(utf8(bytes)?, sql, zone)?),
        // The first byte is a version number.
        SqlType::Jsonb => Ok(parse(utf8(bytes.get(1..).unwrap_or_default())?, sql, zone)?),
        _ => decode_binary(bytes, sql),
    }
}

/// Splits a binary array into its elements, of which `None` is null. Returns `None` if it is invalid.
fn elements(mut bytes: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    fn word(bytes: &mut &[u8]) -> Option<i32> {
        let (first, rest) = bytes.split_first_chunk::<4>()?;
        *bytes = rest;
        Some(i32::from_be_bytes(*first))
    }
    let dimensions = word(&mut bytes)?;
    let _has_nulls = word(&mut bytes)?;
    let _element = word(&mut bytes)?;
    let (count, _lower_bound) = match dimensions {
        0 => (0, 1),
        1 => (word(&mut bytes)?, word(&mut bytes)?),
        _ => return None,
    };
    let mut elements = Vec::new();
    for _ in 0..count {
        let mut element = None;
        if let Ok(length) = usize::try_from(word(&mut bytes)?) {
            let (value, rest) = bytes.split_at_checked(length)?;
            (element, bytes) = (Some(value), rest);
        }
        elements.push(element);
    }
    bytes.is_empty().then_some(elements)
}

/// Decodes a type that Galoo lacks, such as `inet`, as the nearest Arrow type.
fn decode_foreign(bytes: &Bytes, is_binary: bool, kind: &Type) -> Result<ScalarValue, SqlError> {
    let bind = extendedquery::Bind::new(None, None, vec![i16::from(is_binary)], vec![Some(bytes.clone())], Vec::new());
    let statement = StoredStatement::new(String::new(), (), vec![Some(kind.clone())]);
    let portal = Portal::try_new(&bind, Arc::new(statement)).map_err(codec_error)?;
    match deserialize_parameters(&portal, &[None]).map_err(codec_error)? {
        ParamValues::List(mut values) if values.len() == 1 => Ok(values.remove(0).value),
        _ => Err(SqlError::new(
            sqlstate::INVALID_BINARY_REPRESENTATION,
            format!("could not decode parameter of type {kind}"),
        )),
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, SqlError> {
    std::str::from_utf8(bytes).map_err(|_| {
        SqlError::new(sqlstate::CHARACTER_NOT_IN_REPERTOIRE, "invalid byte sequence for encoding \"UTF8\"")
    })
}

fn uuid(bytes: &[u8]) -> Result<Value<'static>, SqlError> {
    if bytes.len() != 16 {
        return Err(SqlError::new(
            sqlstate::INVALID_BINARY_REPRESENTATION,
            format!("invalid binary uuid: {} bytes, expected 16", bytes.len()),
        ));
    }
    let digits = hex::encode(bytes);
    Ok([&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-").into())
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::i256;

    use super::*;

    fn decoded(kind: Type, bytes: &[u8], is_binary: bool) -> Result<ScalarValue, SqlError> {
        let parameter = Parameter { kind, is_named: true, is_unsigned: false };
        decode_one(&Bytes::copy_from_slice(bytes), is_binary, &parameter, &Zone::for_session("Europe/Rome").unwrap())
    }

    fn value(kind: Type, text: &str) -> Result<ScalarValue, SqlError> {
        decoded(kind, text.as_bytes(), false)
    }

    fn seven_and_null() -> ScalarValue {
        ScalarValue::List(ScalarValue::new_list_nullable(&[7_i32.into(), ScalarValue::Int32(None)], &DataType::Int32))
    }

    #[test]
    fn text_values_are_read_as_postgres_reads_them() {
        assert_eq!(value(Type::INT2, "-7"), Ok(ScalarValue::Int16(Some(-7))));
        assert_eq!(value(Type::BOOL, "t"), Ok(ScalarValue::Boolean(Some(true))));
        let thousandth = Some(i256::from_i128(10_i128.pow(35)));
        assert_eq!(value(Type::NUMERIC, "0.001"), Ok(ScalarValue::Decimal256(thousandth, 76, 38)));
        for text in ["1970-01-01 02:00:00.5+02:00", "1970-01-01 01:00:00.5"] {
            let instant = ScalarValue::TimestampMicrosecond(Some(500_000), Some("+00:00".into()));
            assert_eq!(value(Type::TIMESTAMPTZ, text), Ok(instant));
        }
        assert_eq!(value(Type::INTERVAL, "1 mon 2 days"), Ok(ScalarValue::new_interval_mdn(1, 2, 0)));
        assert_eq!(value(Type::INT4_ARRAY, "{7,NULL}"), Ok(seven_and_null()));
        assert_eq!(value(Type::INT4, "x").unwrap_err().code, "22P02");
    }

    #[test]
    fn an_unsigned_value_may_exceed_bigint() {
        let parameter = Parameter { kind: Type::INT8, is_named: false, is_unsigned: true };
        let bytes = Bytes::from_static(b"18446744073709551615");
        assert_eq!(decode_one(&bytes, false, &parameter, &Zone::UTC), Ok(ScalarValue::UInt64(Some(u64::MAX))));
    }

    #[test]
    fn binary_arrays_are_decoded() {
        let bytes: Vec<u8> = [1_i32, 1, 26, 2, 1, 4, 7, -1].iter().flat_map(|word| word.to_be_bytes()).collect();
        assert_eq!(decoded(Type::OID_ARRAY, &bytes, true), Ok(seven_and_null()));
        assert_eq!(decoded(Type::OID_ARRAY, &bytes[..26], true).unwrap_err().code, "22P03");
    }

    #[test]
    fn a_binary_uuid_is_text() {
        assert_eq!(
            decoded(Type::UUID, &[0x12, 0x34, 0x56, 0x78, 0x9a, 0xbc, 0xde, 0xf0, 0, 1, 2, 3, 4, 5, 6, 7], true),
            Ok(ScalarValue::Utf8(Some("12345678-9abc-def0-0001-020304050607".to_owned())))
        );
    }
}
