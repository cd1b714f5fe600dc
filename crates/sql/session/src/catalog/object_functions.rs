//! The functions that describe a type, a relation, an index or a constraint, given its OID.
//!
//! They read their arguments as text, so that every overload and every integer type works. As in PostgreSQL, an unknown
//! OID yields null.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use datafusion::{
    arrow::{
        array::{Array, AsArray, StringArray},
        compute::cast,
        datatypes::DataType,
    },
    error::Result,
    logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility},
    prelude::SessionContext,
};
use pgwire::api::Type;

use super::{PG_CATALOG, indexes::identifier, information_schema::INFORMATION_SCHEMA, objects::Objects};
use crate::{plan::SYSTEM, write::TEMP_SCHEMA};

/// Computes a function's result as text from its first and its second argument. A null first argument yields null.
type Evaluate = fn(&Objects, &str, Option<i32>) -> Option<String>;

/// Registers the functions for a statement that sees `objects`.
pub(super) fn register(context: &SessionContext, objects: &Arc<Objects>) {
    let functions: [(&'static str, DataType, Evaluate); 7] = [
        ("format_type", DataType::Utf8, |_, oid, modifier| Some(format_type(oid.parse().ok()?, modifier))),
        ("pg_get_constraintdef", DataType::Utf8, constraint_definition),
        ("pg_get_expr", DataType::Utf8, expression),
        ("pg_get_indexdef", DataType::Utf8, index_definition),
        ("pg_table_is_visible", DataType::Boolean, is_visible),
        // `parse::query::rewrite` replaces casts with calls of these two.
        ("catalog_relation_name", DataType::Utf8, relation_name),
        ("catalog_type_names", DataType::Utf8, type_names),
    ];
    for (name, result_type, evaluate) in functions {
        let signature = Signature::variadic_any(Volatility::Stable);
        let function = ObjectFunction { name, result_type, evaluate, objects: objects.clone(), signature };
        context.register_udf(ScalarUDF::new_from_impl(function));
    }
}

fn constraint_definition(objects: &Objects, oid: &str, _: Option<i32>) -> Option<String> {
    objects.constraint(oid.parse().ok()?)?.constraint_definition()
}

/// Only the expressions of indexes are SQL text. The syntax trees in the static tables cannot be decompiled.
fn expression(_: &Objects, text: &str, _: Option<i32>) -> Option<String> {
    (!text.trim_start_matches('(').starts_with('{')).then(|| text.to_owned())
}

/// Returns the statement that creates an index, or its key column `number`, which counts from 1.
fn index_definition(objects: &Objects, oid: &str, number: Option<i32>) -> Option<String> {
    let (table, index) = objects.index(oid.parse().ok()?)?;
    match usize::try_from(number.unwrap_or(0)).ok()?.checked_sub(1) {
        None => Some(index.definition(&table.schema, &table.name)),
        Some(at) => Some(index.elements.get(at).map(|element| element.text.clone()).unwrap_or_default()),
    }
}

/// Returns whether a relation needs no schema in its name. System tables count as visible, so that `\d` lists them.
fn is_visible(objects: &Objects, oid: &str, _: Option<i32>) -> Option<String> {
    let (schema, name) = objects.name_of(oid.parse().ok()?)?;
    let is_system = [PG_CATALOG, TEMP_SCHEMA, INFORMATION_SCHEMA, SYSTEM].contains(&schema.as_str());
    Some((is_system || objects.is_in_search_path(schema, name)).to_string())
}

/// Returns the text of a `regclass`.
fn relation_name(objects: &Objects, oid: &str, _: Option<i32>) -> Option<String> {
    Some(match oid.parse().ok().and_then(|oid| objects.name_of(oid)) {
        Some((schema, name))
            if [PG_CATALOG, TEMP_SCHEMA].contains(&schema.as_str()) || objects.is_in_search_path(schema, name) =>
        {
            identifier(name)
        }
        Some((schema, name)) => format!("{}.{}", identifier(schema), identifier(name)),
        None => oid.to_owned(),
    })
}

/// Returns the names of the types in an OID, an `oidvector` or an array of OIDs, separated by commas.
fn type_names(_: &Objects, oids: &str, _: Option<i32>) -> Option<String> {
    let oids = oids.split(|character: char| !character.is_ascii_digit()).filter_map(|oid| oid.parse().ok());
    Some(oids.map(|oid| format_type(oid, None)).collect::<Vec<_>>().join(","))
}

/// Returns the SQL name of a type with its modifier, as PostgreSQL prints it.
fn format_type(oid: u32, modifier: Option<i32>) -> String {
    let Some(kind) = Type::from_oid(oid) else { return if oid == 0 { "-" } else { "???" }.to_owned() };
    let (name, brackets) = kind.name().strip_prefix('_').map_or((kind.name(), ""), |element| (element, "[]"));
    let (standard, zone) = match name {
        "bool" => ("boolean", ""),
        "bpchar" => ("character", ""),
        "char" => ("\"char\"", ""),
        "float4" => ("real", ""),
        "float8" => ("double precision", ""),
        "int2" => ("smallint", ""),
        "int4" => ("integer", ""),
        "int8" => ("bigint", ""),
        "time" | "timestamp" => (name, " without time zone"),
        "timetz" | "timestamptz" => (name.trim_end_matches("tz"), " with time zone"),
        "varbit" => ("bit varying", ""),
        "varchar" => ("character varying", ""),
        other => (other, ""),
    };

    // The modifier of a type of variable length is offset by 4.
    let modifier = match (name, modifier) {
        ("numeric", Some(packed @ 4..)) => format!("({},{})", (packed - 4) >> 16, (packed - 4) & 0xffff),
        ("bpchar" | "varchar", Some(length @ 5..)) => format!("({})", length - 4),
        ("bit" | "varbit" | "time" | "timetz" | "timestamp" | "timestamptz", Some(size @ 0..)) => format!("({size})"),
        _ => String::new(),
    };
    format!("{standard}{modifier}{zone}{brackets}")
}

#[derive(Debug)]
struct ObjectFunction {
    name: &'static str,
    result_type: DataType,
    evaluate: Evaluate,
    objects: Arc<Objects>,
    signature: Signature,
}

impl PartialEq for ObjectFunction {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.objects, &other.objects) && self.name == other.name
    }
}

impl Eq for ObjectFunction {}

impl Hash for ObjectFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for ObjectFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result_type.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut arguments = Vec::new();
        for argument in args.args.iter().take(2) {
            arguments.push(cast(argument.to_array(args.number_rows)?.as_ref(), &DataType::Utf8)?);
        }
        let text = |argument: usize, row: usize| {
            let texts = arguments.get(argument)?.as_string::<i32>();
            texts.is_valid(row).then(|| texts.value(row))
        };
        let result = |row: usize| {
            let number = text(1, row).and_then(|number| number.parse::<i32>().ok());
            (self.evaluate)(&self.objects, text(0, row)?, number)
        };
        let results: StringArray = (0..args.number_rows).map(result).collect();
        Ok(ColumnarValue::Array(cast(&results, &self.result_type)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_named_as_in_postgres() {
        for (oid, modifier, name) in [
            (20, Some(-1), "bigint"),
            (1187, None, "interval[]"),
            (1184, Some(3), "timestamp(3) with time zone"),
            (1115, Some(-1), "timestamp without time zone[]"),
            (1043, Some(24), "character varying(20)"),
            (1700, Some(1_966_086), "numeric(30,2)"),
            (7, None, "???"),
        ] {
            assert_eq!(format_type(oid, modifier), name);
        }
    }
}
