//! Table tests. The expected results are those of PostgreSQL 15, except for limits and refusals.

use serde_json::{Value as Json, json};

use super::*;
use crate::{Call, Type, Zone};

fn to_json(value: &Value) -> Json {
    match value {
        Value::Bool(value) => json!(value),
        Value::Int(value) => json!(value),
        Value::Numeric(value) => json!(value.to_plain_string()),
        Value::Text(value) => json!(value),
        Value::Bytes(value) => json!(value),
        Value::Array(values) => values.iter().map(to_json).collect(),
        _ => Json::Null,
    }
}

/// Reads an argument. A number with a fraction is a `numeric`, `{"float": x}` a float, and an array a `bytea`.
fn argument(json: &Json) -> (Type, Value<'_>) {
    match json {
        Json::String(text) => (Type::Text, borrowed(text)),
        Json::Number(number) => match number.as_i64() {
            Some(number) => (Type::Int8, Value::Int(number)),
            None => (Type::Numeric, Value::Numeric(number.to_string().parse().unwrap())),
        },
        Json::Object(fields) => (Type::Float8, Value::Float(fields["float"].as_f64().unwrap())),
        Json::Array(bytes) => {
            (Type::Bytea, Value::Bytes(bytes.iter().map(|byte| byte.as_u64().unwrap() as u8).collect()))
        }
        _ => (Type::Text, Value::Null),
    }
}

/// Checks rows of a function name, arguments and the result. An error is `!` and its SQLSTATE.
fn check(table: &Json) {
    let zone = Zone::default();
    for row in table.as_array().unwrap() {
        let [name, args @ .., expected] = row.as_array().unwrap().as_slice() else { panic!("{row}") };
        let (types, args): (Vec<_>, Vec<_>) = args.iter().map(argument).unzip();
        let fits = |function: &Function| function.parameters == types || function.parameters.contains(&Type::AnyAsText);
        let function = functions().find(|function| function.name == name && fits(function)).unwrap();
        let result = (function.kernel)(&Call { args: &args, zone: &zone });
        let result = result.map_or_else(|error| json!(format!("!{}", error.code)), |value| to_json(&value));
        assert_eq!(&result, expected, "{:.200}", row.to_string());
    }
}

#[test]
fn patterns_are_translated() {
    check(&json!([
        ["regex.translate", "^level_(a|b)$", "", "^level_(a|b)$"],
        ["regex.translate", "a.b", "i", "(?is)a.b"],
        ["regex.translate", r"\ma\M\y\b", "", "\\b{start}a\\b{end}\\b\x08"],
        ["regex.translate", "[]&[:digit:]-]{x", "", r"[\]\&0-9\-]\{x"],
        ["regex.translate", "***=a.", "", r"a\."],
        ["regex.translate", r"(?P<x>\p{Greek})[\pL](?i:a)\z", "", r"(?P<x>\p{Greek})[\pL](?i:a)\z"],
        ["regex.translate", r"(a)\1", "", "!0A000"],
        ["regex.translate", "a(?=b)", "", "!0A000"],
        ["regex.translate", "a**", "", "!2201B"],
        ["regex.translate", "a{2,1}", "", "!2201B"],
        ["regex.translate", "[b-a]", "", "!2201B"],
        ["similar_to_escape", "a_(b|.)%[%]", r"^(?:a.(?:b|\.).*[%])$"],
        ["similar_to_escape", "a", "##", "!22025"],
    ]));
}

#[test]
fn regular_expressions_match_as_in_postgres() {
    check(&json!([
        ["substring", "xabc", "a|ab|abc", "abc"],
        ["substring", "foobar", "o(.)b", "o"],
        ["substring", "foobar", "%#\"o+#\"%", "#", "oo"],
        ["regexp_match", "abc0123x", r"(.*?)(\d+)(.*)", ["abc", "0", ""]],
        ["regexp_match", "ab", "(a|ab)(x)?", ["ab", null]],
        ["regexp_match", "a", "a", "g", "!22023"],
        ["regexp_matches.json", "a1\"", r"(\D)(\d)?", "g", [r#"["a","1"]"#, r#"["\"",null]"#]],
        ["regexp_replace", "abc", "b*", "X", "g", "XaXXcX"],
        ["regexp_replace", "ab", "(a)", r"\&\1\2\\$1", r"aa\$1b"],
        ["regexp_replace", "éaAa", "a", "X", 2, 2, "i", "éaXa"],
        ["regexp_split_to_array", "a  bé", r"\s*", ["a", "b", "é"]],
        ["regexp_count", "aaa", "a", 2, 2],
        ["regexp_instr", "éabab", "a(b)", 1, 2, 1, "", 1, 6],
        ["regexp_substr", "ab", "a", 0, "!22023"],
        ["regexp_like", "a\nb", "a.b", true],
        ["regexp_like", "a\nb", "a.b", "n", false],
    ]));
}

#[test]
fn numbers_are_formatted_and_read() {
    check(&json!([
        ["to_char", 1234567.891, "9,999,999.99", " 1,234,567.89"],
        ["to_char", -0.5, "99.99", "  -.50"],
        ["to_char", -0.004, "0.99", " 0.00"],
        ["to_char", 0, "FM9.99", "0."],
        ["to_char", 12.5, "FM990.00\"%\"", "12.50%"],
        ["to_char", 2.5, "9", " 3"],
        ["to_char", {"float": 2.5}, "9", " 2"],
        ["to_char", 1234, "99.9", " ##.#"],
        ["to_char", -12, "S0999", "-0012"],
        ["to_char", -12, "999MI", " 12-"],
        ["to_char", -12, "999PR", " <12>"],
        ["to_char", 112, "FM999th", "112th"],
        ["to_char", 12.45, "99V9", " 125"],
        ["to_char", 0.0004859, "9.99EEEE", " 4.86e-04"],
        ["to_char", 1994, "FMRN", "MCMXCIV"],
        ["to_char", 1, "9.9.9", "!42601"],
        ["to_number", "12,454.8-", "99G999D9S", "-12454.8"],
        ["to_number", "1234", "99.9", "!22003"],
        ["to_number", "x", "9", "!22P02"],
        ["pg_size_pretty", 10239, "10239 bytes"],
        ["pg_size_pretty", -10485248, "-10 MB"],
    ]));
}

#[test]
fn strings_are_built_and_split() {
    check(&json!([
        ["format", "%s|%I|%L|%L|%%", null, "user", r"it's\", null, r#"|"user"|E'it''s\\'|NULL|%"#],
        ["format", "%2$-3s|%1$3s|%*s", "é", "2", "x", "2  |  é| x"],
        ["format", "%s", "!22023"],
        ["format", "%I", null, "!22004"],
        ["quote_nullable", null, "NULL"],
        ["concat_ws", ",", null, "", "a", ",a"],
        ["num_nulls", null, "a", null, 2],
        ["string_to_table", "a,,b", ",", "", ["a", null, "b"]],
        ["string_to_table", "aé", null, ["a", "é"]],
        ["split_part", "aaa", "aa", -1, "a"],
        ["upper", "straße", "STRAßE"],
        ["lower", "İΟΣ", "iοσ"],
        ["initcap", "o'NEIL 1st", "O'Neil 1st"],
        ["chr", 0, "!54000"],
        ["length", [195, 169], 2],
        ["encode", [97], "base64", "YQ=="],
        ["encode", [0, 92, 255], "escape", r"\000\\\377"],
        ["decode", r"\000\\a", "escape", [0, 92, 97]],
        ["decode", "61 6", "hex", "!22023"],
        ["convert_from", [255], "utf-8", "!22021"],
    ]));
}

#[test]
fn results_and_patterns_are_limited() {
    let (large, many) = ("a".repeat(1 << 20), "a".repeat(40));
    check(&json!([
        ["format", "%2000000000s", "a", "!54000"],
        ["format", "%1$s".repeat(40), large, "!54000"],
        ["regexp_replace", many, "a", large, "g", "!54000"],
        ["regexp_like", "a", large, "!54000"],
        ["regexp_like", "a", "(".repeat(50_000) + &")".repeat(50_000), "!2201B"],
        ["regexp_like", "a", r"\w".repeat(5_000), "!2201B"],
        ["regexp_like", "a", "((a{255}){255}){255}", "!2201B"],
        ["to_char", 1, "9".repeat(1_001), "!54000"],
    ]));
}
