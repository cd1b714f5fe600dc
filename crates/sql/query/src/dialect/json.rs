//! `json_extract_path` and `json_extract_path_text`, which the plans of nodes of release 0.1.0 call. This release plans
//! its own JSON functions with the [`semantics`](crate::semantics) layer.
//!
//! A path step is an object key or an array index. Indexes start at 0, and negative indexes count from the end. A
//! missing value yields null. So does input that is not JSON, because a property may be an object in one event and a
//! plain string in the next. Numbers keep all their digits.

use std::{borrow::Cow, collections::HashMap, sync::Arc};

use arrow::{
    array::{Array, AsArray, StringViewArray},
    datatypes::DataType,
};
use datafusion::{
    common::plan_err,
    error::Result,
    logical_expr::{
        ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, registry::FunctionRegistry,
    },
};
use serde_json::value::RawValue;

/// Registers the functions.
pub(crate) fn register(session: &mut dyn FunctionRegistry) -> Result<()> {
    for gives in [ReturnKind::Json, ReturnKind::Text] {
        session.register_udf(Arc::new(function(gives)))?;
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ReturnKind {
    Json,
    /// Strings are unquoted, and JSON null becomes SQL null.
    Text,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ExtractPath {
    gives: ReturnKind,
    signature: Signature,
}

fn function(gives: ReturnKind) -> ScalarUDF {
    ScalarUDF::new_from_impl(ExtractPath { gives, signature: Signature::user_defined(Volatility::Immutable) })
}

impl ScalarUDFImpl for ExtractPath {
    fn name(&self) -> &str {
        match self.gives {
            ReturnKind::Json => "json_extract_path",
            ReturnKind::Text => "json_extract_path_text",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8View)
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let is_text = |data_type: &DataType| data_type.is_string() || data_type.is_null();
        let is_step = |data_type: &DataType| is_text(data_type) || data_type.is_integer();
        if types.len() < 2 || !is_text(&types[0]) || !types.iter().all(is_step) {
            return plan_err!("{} takes a JSON text followed by keys or array indexes", self.name());
        }
        Ok(vec![DataType::Utf8View; types.len()])
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let columns: Vec<_> = arrays.iter().map(AsArray::as_string_view).collect();
        let found = |row: usize| {
            let mut texts = columns.iter().map(|column| column.is_valid(row).then(|| column.value(row)));
            let json = texts.next()??;
            match (texts.try_fold(json, |json, step| within(json, step?))?, self.gives) {
                ("null", ReturnKind::Text) => None,
                (value, ReturnKind::Text) if value.starts_with('"') => serde_json::from_str(value).ok().map(Cow::Owned),
                (value, _) => Some(Cow::Borrowed(value)),
            }
        };
        let rows = columns.first().map_or(0, |column| column.len());
        Ok(ColumnarValue::Array(Arc::new((0..rows).map(found).collect::<StringViewArray>())))
    }
}

/// Returns the object member or array element that `step` selects.
fn within<'a>(json: &'a str, step: &str) -> Option<&'a str> {
    if json.trim_start().starts_with('{') {
        return serde_json::from_str::<HashMap<String, &RawValue>>(json).ok()?.remove(step).map(RawValue::get);
    }
    let (number, elements): (isize, Vec<&RawValue>) = (step.parse().ok()?, serde_json::from_str(json).ok()?);
    let from = if number < 0 { elements.len() } else { 0 };
    elements.get(from.checked_add_signed(number)?).copied().map(RawValue::get)
}

#[cfg(test)]
mod tests {
    use crate::fixture::{Fixture, event};

    #[tokio::test]
    async fn nested_values_are_found_in_chunks_and_segments() {
        let mut world = Fixture::empty();
        let nested =
            r#"{"bag":{"items":[{"name":"a\"xe"},{"name":"bow"}],"gold":12345678901234567890123,"pet":null,"n":4}}"#;
        world.append(vec![event("ann", 1, "save", nested), event("bob", 2, "save", r#"{"bag":"lost"}"#)]);
        for is_built in [false, true] {
            if is_built {
                world.build();
            }
            for (expr, expected) in [
                ("bag -> 'items' -> 0 ->> 'name'", "a\"xe"),
                ("bag -> 'items' -> -1 -> 'name'", "\"bow\""),
                ("properties -> 'bag' ->> 'gold'", "12345678901234567890123"),
                ("json_extract_path_text(properties, 'bag', 'items', '1')", r#"{"name":"bow"}"#),
                ("(bag ->> 'n')::bigint + 1", "5"),
                ("bag ->> 'n' = '4'", "true"),
                ("bag -> 'pet'", "null"),
                ("bag ->> 'pet'", ""),
                ("bag -> 'items' -> -3", ""),
                ("bag -> 'n' -> 'deeper'", ""),
            ] {
                let rows = world.ordered(&format!("SELECT {expr} AS v FROM events ORDER BY event_time")).await;
                let found: Vec<_> = rows.iter().map(|row| row.trim_matches(['|', ' '])).collect();
                assert_eq!(found, [expected, ""], "{expr}");
            }
        }
    }
}
