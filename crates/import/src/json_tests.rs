//! Tests that the parser accepts the same input as `serde_json` and finds the same members.

use proptest::prelude::*;

use super::*;

fn read(line: &str) -> Result<Members, JsonError> {
    let mut members = Members::default();
    members.read(line).map(|()| members)
}

/// Checks that [`Members`] and `serde_json` agree on one line.
fn agrees(line: &str) -> Result<(), TestCaseError> {
    let parsed: Result<serde_json::Value, _> = serde_json::from_str(line);
    match (read(line), parsed) {
        (Ok(members), Ok(serde_json::Value::Object(object))) => {
            prop_assert_eq!(members.list().len(), object.len());
            for member in members.list() {
                let value = member.value(line);
                let expected = &object[member.name(line).as_ref()];
                prop_assert_eq!(&serde_json::from_str::<serde_json::Value>(value.text).unwrap(), expected);
                let actual = value.string();
                prop_assert_eq!(actual.as_deref(), expected.as_str());
                prop_assert_eq!(members.position(line, &member.name(line)).is_some(), true);
            }
        }
        (Err(JsonError::NotAnObject { .. }), Ok(other)) => prop_assert!(!other.is_object()),
        (Err(JsonError::Syntax { .. }), Err(_)) => {}
        (ours, theirs) => prop_assert!(false, "{line:?}: {ours:?} and {theirs:?}"),
    }
    Ok(())
}

#[test]
fn syntax_errors_report_their_byte_offset() {
    let table = [
        ("", "invalid JSON at byte 0: EOF while parsing a value"),
        ("{\"a\":\"x", "invalid JSON at byte 7: EOF while parsing a string"),
        ("{a:1}", "invalid JSON at byte 2: key must be a string"),
        ("{\n\"a\" 1}", "invalid JSON at byte 7: expected `:`"),
        ("{\"a\":1}x", "invalid JSON at byte 8: trailing characters"),
        ("{\"a\":1e999}", "invalid JSON at byte 10: number out of range"),
        ("[1]", "expected a JSON object, found array"),
        ("null", "expected a JSON object, found null"),
        ("[1", "invalid JSON at byte 2: EOF while parsing a list"),
    ];
    for (line, expected) in table {
        assert_eq!(read(line).unwrap_err().to_string(), expected, "{line}");
        agrees(line).unwrap();
    }
}

#[test]
fn grammar_edge_cases_agree_with_serde_json() {
    for value in [
        "0",
        "-0",
        "-0.0",
        "0e0",
        "0e99999",
        "1E+2",
        "1e308",
        "1e309",
        "-1e309",
        "1e-999",
        "1.5e+",
        "+1",
        ".5",
        "0x1",
        "1_0",
        "\"\\u0000\"",
        "\"\\uD83D\\uDE00\"",
        "\"\\uD83D\\uD83D\"",
        "\"\\uDE00\"",
        "\"\\uD83Dx\"",
        "\"\\uD83D\\n\"",
        "\"\\u12g4\"",
        "\"\\u123\"",
        "\"\u{7f}\"",
        "\"\u{1f}\"",
        "\"ß\u{2028}\"",
        "\"\\/\"",
        "'a'",
        "{}",
        "[]",
        "[ ]",
        "{ }",
        "[,]",
        "{,}",
        "[[]",
        "[]]",
        "{\"a\":{\"a\":1,\"a\":2}}",
        "true1",
        "nul",
        "TRUE",
        "\u{a0}1",
        "//x",
        "1 /**/",
        "\u{feff}1",
    ] {
        agrees(&format!("{{\"a\":{value}}}")).unwrap();
        agrees(&format!(" {{ \"a\" : {value} , \"b\" : [ {value} ] }} ")).unwrap();
        agrees(value).unwrap();
    }
    for digits in [308, 309, 310, 400] {
        agrees(&format!("{{\"a\":{}}}", "9".repeat(digits))).unwrap();
        agrees(&format!("{{\"a\":0.{}}}", "9".repeat(digits))).unwrap();
    }
}

#[test]
fn nesting_is_bounded_where_serde_json_bounds_it() {
    for (open, close) in [("[", "]"), ("{\"a\":", "}"), ("[{\"a\":", "}]")] {
        for depth in 50..200 {
            let line = format!("{{\"a\":{}1{}}}", open.repeat(depth), close.repeat(depth));
            agrees(&line).unwrap();
        }
    }
    let line = "{\"a\":".to_owned() + &"[".repeat(1 << 20);
    assert!(read(&line).unwrap_err().to_string().ends_with("recursion limit exceeded"));
}

#[test]
fn a_duplicate_key_keeps_its_first_position_and_last_value() {
    let line = r#"{"a":1,"b":2,"\u0061":3,"c":{"x":1,"x":2}}"#;
    let members = read(line).unwrap();
    let found: Vec<_> = members.list().iter().map(|member| (member.name(line), member.value(line).text)).collect();
    assert_eq!(found, [("a".into(), "3"), ("b".into(), "2"), ("c".into(), r#"{"x":1,"x":2}"#)]);
    let nested = members.list()[2].value(line);
    assert_eq!(nested.member("x").map(|value| value.text), Some("2"));
    assert_eq!(nested.member("y"), None);
}

#[test]
fn a_line_of_too_many_keys_is_refused_at_once() {
    let line = |count: usize| {
        let members: Vec<String> = (0..count).map(|n| format!("\"k{n}\":{n}")).collect();
        format!("{{{}}}", members.join(","))
    };
    assert_eq!(read(&line(MEMBERS_MAX)).unwrap().list().len(), MEMBERS_MAX);
    assert_eq!(read(&line(MEMBERS_MAX + 1)).unwrap_err(), JsonError::Members { max: MEMBERS_MAX });
    let repeated = format!("{{{}\"a\":1}}", "\"a\":0,".repeat(100_000));
    assert_eq!(read(&repeated).unwrap().list().len(), 1);
}

/// Generates the text of a JSON value, with optional whitespace.
fn json() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        Just("null".to_owned()),
        any::<bool>().prop_map(|value| value.to_string()),
        any::<i64>().prop_map(|value| value.to_string()),
        any::<f64>()
            .prop_filter("JSON has finite numbers", |value| value.is_finite())
            .prop_map(|value| format!("{value:e}")),
        ".{0,8}".prop_map(|text| serde_json::to_string(&text).unwrap()),
        Just(r#""\u00e9\n\ud83d\ude00""#.to_owned()),
    ];
    leaf.prop_recursive(4, 40, 6, |inner| {
        let key = prop_oneof!["[a-c]", ".{0,4}", Just("\\u0061".to_owned())]
            .prop_map(|key| if key == "\\u0061" { format!("\"{key}\"") } else { serde_json::to_string(&key).unwrap() });
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..6).prop_map(|items| format!("[ {}]", items.join(" ,\t"))),
            proptest::collection::vec((key, inner), 0..6).prop_map(|members| {
                let members: Vec<_> = members.into_iter().map(|(key, value)| format!("{key} :{value}")).collect();
                format!("{{{} }}", members.join(", "))
            }),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn valid_values_agree_with_serde_json(line in json()) {
        agrees(&line)?;
    }

    #[test]
    fn corrupt_values_agree_with_serde_json(line in json(), position in any::<prop::sample::Index>(), with in "[\\[\\]{},:\"\\\\0-9eE.a-u \u{1}-]{0,2}") {
        // Delete or replace one character.
        let boundaries: Vec<usize> = line.char_indices().map(|(at, _)| at).collect();
        let at = boundaries[position.index(boundaries.len())];
        let next = line[at..].chars().next().map_or(at, |c| at + c.len_utf8());
        agrees(&format!("{}{}{}", &line[..at], with, &line[next..]))?;
        agrees(&line[..at])?;
    }

    #[test]
    fn random_json_characters_agree_with_serde_json(line in "[\\[\\]{},:\"\\\\0-2eE.+u truefalsn-]{0,12}") {
        agrees(&line)?;
        agrees(&format!("{{\"a\":{line}}}"))?;
    }
}
