//! Finds the equality filters that an index on an event property can serve.
//!
//! A lookup names its values as text. The index finds every value that a column of any type converts to that text, so
//! unlike a [condition](super::properties), a lookup also works for ids that look like numbers or have mixed spellings.

use datafusion::{
    common::ScalarValue,
    logical_expr::{BinaryExpr, Expr, Operator, expr::InList},
};
use galoo_proto::{limits::LOOKUP_VALUES_MAX, peer::PropertyLookup};
use galoo_storage::scan::{Column, Condition, Scalar, Test};

use super::{column, literal};
use crate::EventsTable;

/// Returns the lookup that finds every event that passes `filter`, if `filter` compares an indexed property with
/// constants.
pub(crate) fn lookup(table: &EventsTable, indexed: &[String], filter: &Expr) -> Option<PropertyLookup> {
    if indexed.is_empty() {
        return None;
    }
    let (compared, values) = alternatives(filter)?;
    let Column::Property { name, .. } = table.column(compared)? else { return None };
    (indexed.contains(name) && values.len() <= LOOKUP_VALUES_MAX)
        .then(|| PropertyLookup { property: name.clone(), values })
}

/// Converts a lookup to its storage form.
pub(crate) fn condition(lookup: &PropertyLookup) -> Condition {
    let values = lookup.values.iter().cloned().map(Scalar::String).collect();
    Condition { property: lookup.property.clone(), test: Test::Is(values) }
}

/// Returns the column and the values if `filter` holds only where one column equals one of several constants.
fn alternatives(filter: &Expr) -> Option<(&str, Vec<String>)> {
    match filter {
        // The optimizer rewrites a short IN list as an OR.
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let (left_column, mut values) = alternatives(left)?;
            let (right_column, right_values) = alternatives(right)?;
            values.extend(right_values);
            (left_column == right_column).then_some((left_column, values))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            let (operand, constant) = if literal(left).is_some() { (right, left) } else { (left, right) };
            equals_any(operand, std::slice::from_ref(&**constant))
        }
        Expr::InList(InList { expr, list, negated: false }) => equals_any(expr, list),
        _ => None,
    }
}

fn equals_any<'e>(operand: &'e Expr, constants: &[Expr]) -> Option<(&'e str, Vec<String>)> {
    let name = column(operand)?;
    let mut values = Vec::with_capacity(constants.len());
    for constant in constants {
        values.push(match literal(constant)? {
            // Null equals nothing.
            value if value.is_null() => continue,
            ScalarValue::Int64(Some(int)) => int.to_string(),
            ScalarValue::Decimal128(Some(int), _, 0) => int.to_string(),
            ScalarValue::Float64(Some(float)) => format!("{float:e}"),
            value => value.try_as_str().flatten()?.to_owned(),
        });
    }
    Some((name, values))
}

#[cfg(test)]
mod tests {
    use galoo_proto::{command::command::Body, value::PropertyDeclarations};
    use galoo_storage::{compaction::property_indexes::choose, scan::Step};

    use crate::fixture::{Fixture, event};

    /// Two segments and a chunk. Each indexed property has values of several spellings, and another column type.
    fn indexed_world() -> Fixture {
        let mut world = Fixture::empty();
        let indexed = ["float", "int", "text", "wide"].map(str::to_owned).to_vec();
        world.apply(Body::DeclareProperties(PropertyDeclarations { properties: Vec::new(), revision: 1, indexed }));
        let floats = ["7", "7.0", r#""7e0""#, "-0.0", "0", "0.1", "null"];
        let ints = ["7", r#""7""#, "8", "9007199254740993", "9007199254740992"];
        let texts = ["7", "7.0", r#""7""#, r#""\u0061xe""#, r#""axe""#, "true", "[1]", r#""7f3a""#];
        let wides = ["18446744073709551001", r#""18446744073709551001""#, "18446744073709551002"];
        for part in 0..3 {
            let events = (0..60).map(|number: usize| {
                let pick = |values: &[&'static str]| values[number % values.len()];
                let [float, int, text, wide] = [pick(&floats), pick(&ints), pick(&texts), pick(&wides)];
                let properties = format!(r#"{{"float":{float},"int":{int},"text":{text},"wide":{wide},"plain":7}}"#);
                event(&format!("p{}", number % 11), number as i64, "hit", &properties)
            });
            world.append(events.collect());
            if part < 2 {
                world.build();
            }
        }
        while let Some(task) = choose(&world.view(), u64::MAX).expect("chooses") {
            assert!(task.run(world.view(), &mut |_| Step::Continue).expect("builds"));
        }
        world
    }

    #[tokio::test]
    async fn equality_on_an_indexed_property_uses_the_index_and_equals_a_scan() {
        let world = indexed_world();
        for (filter, uses_index) in [
            (r#""text" = 'axe'"#, true),
            (r#"'7' = "text""#, true),
            (r#""text" IN ('7.0', '7f3a')"#, true),
            (r#""text" IN ('true', '[1]', 'a', 'b', 'c', 'd')"#, true),
            (r#""int" = 7 AND event_type = 'hit'"#, true),
            (r#""int" = 9007199254740993"#, true),
            (r#""float" = 7"#, true),
            (r#""float" IN (0, 0.1)"#, true),
            ("wide = '18446744073709551001'", true),
            (r#""int" <> 7"#, false),
            (r#""int" = 8 OR "text" = 'axe'"#, false),
            (r#"upper("text") = 'AXE'"#, false),
            ("plain = 7", false),
        ] {
            for columns in ["seq", "*"] {
                let sql = format!("SELECT {columns} FROM events AS e WHERE {filter}");
                // The subquery's LIMIT prevents all pushdown.
                let expected = world.rows(&sql.replace("events", "(SELECT * FROM events LIMIT 1000000)")).await;
                assert!(!expected.is_empty(), "{sql}");
                assert_eq!(world.rows(&sql).await, expected, "{sql}");
                let plan = world.ordered(&format!("EXPLAIN ANALYZE {sql}")).await.concat();
                assert_eq!(plan.contains("index on "), uses_index, "{sql}: {plan}");
                assert_eq!(plan.contains("index_lookups=3"), uses_index, "{sql}: {plan}");
            }
        }
    }
}
