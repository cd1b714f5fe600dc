//! Tests JSON paths on stored events. A property may be an object in one event and a plain string in the next.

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
