//! Table tests. For JSON input, the expected results of PostgreSQL's functions are those of PostgreSQL 15.

use super::*;
use crate::{Call, Zone};

/// Runs `name type ; argument ; ...` with the overload whose first parameters are the listed types.
///
/// `NULL` is SQL null, and `<a|b>` is an array. An error is shown as its SQLSTATE.
fn run(case: &str) -> String {
    fn value(text: &str, of: Type) -> Value<'_> {
        match of {
            _ if text == "NULL" => Value::Null,
            Type::Int8 => Value::Int(text.parse().unwrap()),
            Type::Bool => Value::Bool(text == "true"),
            Type::Array(_) => Value::Array(
                text[1..text.len() - 1].split_terminator('|').map(|element| value(element, Type::Text)).collect(),
            ),
            _ => Value::Text(text.into()),
        }
    }
    fn show(value: &Value<'_>) -> String {
        match value {
            Value::Text(text) => text.to_string(),
            Value::Int(number) => number.to_string(),
            Value::Bool(value) => value.to_string(),
            Value::Array(values) => format!("<{}>", values.iter().map(show).collect::<Vec<_>>().join("|")),
            other => format!("{other:?}").to_uppercase(),
        }
    }
    let parts: Vec<_> = case.split(" ; ").collect();
    let (head, texts): (Vec<_>, _) = (parts[0].split(' ').collect(), &parts[1..]);
    let function = functions()
        .filter(|candidate| {
            candidate.name == head[0] && (candidate.is_variadic || candidate.parameters.len() == texts.len())
        })
        .find(|candidate| candidate.parameters.iter().zip(&head[1..]).all(|(of, name)| of.to_string() == *name))
        .unwrap();
    let types = function.parameters.iter().chain(std::iter::repeat(&Type::Text));
    let args: Vec<_> = texts.iter().zip(types).map(|(text, of)| value(text, *of)).collect();
    (function.kernel)(&Call { args: &args, zone: &Zone::default() }).map_or_else(|e| e.code.into(), |v| show(&v))
}

fn assert_table(table: &str) {
    for line in table.trim().lines() {
        let (case, expected) = line.trim().split_once(" => ").unwrap();
        assert_eq!(run(case).replace('\n', "\\n"), expected, "{case}");
    }
}

#[test]
fn input_is_checked_and_normalized() {
    for (text, expected) in [
        (r#" {"bb":1,"c":"\u00e9\/","bb":[]} "#, r#"{"c": "é/", "bb": []}"#),
        ("[1.50E+1,12e-5,-0.00,1e2,12345678901234567890123]", "[15.0, 0.00012, 0.00, 100, 12345678901234567890123]"),
        (r#""\\u0000""#, r#""\\u0000""#),
        (r#""\u0000""#, "22P05"),
        (r#""\ud800""#, "22P02"),
        ("1e999999", "22003"),
    ] {
        assert_eq!(check(text), Ok(()));
        assert_eq!(normalize(text).unwrap_or_else(|error| error.code.into()), expected);
    }
    for text in ["", "01", "[1,]", "1 2", "NaN", "{1:2}"] {
        assert_eq!([check(text).unwrap_err().code, normalize(text).unwrap_err().code], ["22P02"; 2], "{text}");
    }
}

#[test]
fn parts_are_extracted() {
    assert_table(
        r#"
        -> json text ; {"a":1,"\u0061":[1e1,2]} ; a => [1e1,2]
        -> jsonb text ; {"a":[1e1,2]} ; a => [10, 2]
        -> jsonb text ; [1] ; 0 => NULL
        -> jsonb bigint ; 7 ; 0 => 7
        ->> json bigint ; [1,"a\"b"] ; -1 => a"b
        ->> jsonb text ; {"a":null} ; a => NULL
        #>> jsonb ; {"a":[{"b":1}]} ; <a|0> => {"b": 1}
        #> json ; {"a":1} ; <NULL> => NULL
        json_extract_path_text ; {"a":[5,6]} ; a ; 1 => 6
        jsonb_typeof ; -1 => number
        json_array_length ; {} => 22023
        jsonb_array_elements_text ; ["a",null,[1,2]] => <a|NULL|[1, 2]>
        json_each.key ; {"bb":1,"a":2,"a":3} => <bb|a|a>
        jsonb_each.value ; {"bb":1,"a":2,"a":3} => <3|1>
        jsonb_object_keys ; [] => 22023
        text_array.from_json ; ["a",1,null] => <a|1|NULL>
        json_extract_scalar ; {"a":[{"b c":"x"}]} ; $.a[0]["b c"] => x
        json_extract_scalar ; {"a":[]} ; $.a => NULL
        json_extract ; {"a":{"b":"x"}} ; $['a'].b => "x"
        json_extract ; [] ; $[*] => 0A000
        json_size ; {"a":{"b":1,"c":2}} ; $.a => 2
        json_format ; [1, "a b"] => [1,"a b"]
        json_parse ; lost => 22P02
        "#,
    );
}

#[test]
fn text_that_is_not_json_is_null_or_a_string() {
    assert_table(
        r#"
        ->> json text ; {"a":1} lost ; a => NULL
        -> jsonb bigint ; lost ; 0 => NULL
        jsonb_typeof ; lost => NULL
        jsonb_array_length ; [lost] => NULL
        jsonb_array_elements ; [1,lost] => <>
        jsonb_each.key ; lost => <>
        jsonb_path_query ; lost ; $ => <>
        ? ; lost ; lost => NULL
        @> ; lost ; {} => NULL
        - jsonb text ; lost ; a => NULL
        json_build_array ; lost => ["lost"]
        "#,
    );
}

#[test]
fn values_are_built() {
    assert_table(
        r#"
        json_build_object ; 1.5 ; [1,2] ; "a" ; NULL => {"1.5" : [1,2], "a" : null}
        jsonb_build_object ; "b" ; 1 ; "a" ; 2 => {"a": 2, "b": 1}
        json_build_object ; NULL ; 1 => 22023
        json_build_object ; [1] ; 1 => 22023
        json_build_object ; 1 => 22023
        jsonb_build_array => []
        json_object ; <a|1|b|NULL> => {"a" : "1", "b" : null}
        jsonb_object ; <a> ; <> => 2202E
        row.json ; "a" ; 1 ; "b" ; NULL => {"a":1,"b":null}
        row_to_json ; {"a":1,"b":[1, 2]} ; true => {"a":1,\n "b":[1, 2]}
        json.member ; a ; NULL => "a" : null
        json.member ; NULL ; 1 => 22023
        json_agg.finish ; <1|NULL> => [1, null]
        json_agg.finish ; <[1]|NULL|[2]> ; true => [[1], null, \n [2]]
        jsonb_agg.finish ; <> => NULL
        json_object_agg.finish ; <"a" : 1|"a" : 2> => { "a" : 1, "a" : 2 }
        jsonb_object_agg.finish ; <"a" : 1|"a" : 2> => {"a": 2}
        "#,
    );
}

#[test]
fn values_are_edited_and_tested() {
    assert_table(
        r#"
        || ; {"a":1,"b":1} ; {"a":2} => {"a": 2, "b": 1}
        || ; {} ; [1] => [{}, 1]
        - jsonb text[] ; ["a","b",1] ; <a|1> => ["b", 1]
        - jsonb bigint ; [1,2] ; -1 => [1]
        #- ; {"a":[1,2]} ; <a|0> => {"a": [2]}
        #- ; [1] ; <a> => 22P02
        jsonb_set ; {"a":[1]} ; <a|-7> ; 0 => {"a": [0, 1]}
        jsonb_set ; {"a":1} ; <b> ; 0 ; false => {"a": 1}
        jsonb_insert ; [1,2] ; <0> ; 0 ; true => [1, 0, 2]
        jsonb_insert ; {"a":1} ; <a> ; 0 => 22023
        json_strip_nulls ; {"a":null, "c":[null, {"d":null}], "b":1e1} => {"c":[null,{}],"b":1e1}
        jsonb_strip_nulls ; [null,{"d":null}] => [null, {}]
        jsonb_pretty ; {"a":[],"b":1} => {\n    "a": [\n    ],\n    "b": 1\n}
        @> ; {"a":[1,2],"b":1} ; {"a":[2.0]} => true
        @> ; {"a":[1]} ; {"a":1} => false
        <@ ; 1 ; [1] => true
        ? ; ["a"] ; a => true
        ?| ; {"a":1} ; <b|a> => true
        ?& ; {"a":1} ; <b|a> => false
        "#,
    );
}

#[test]
fn paths_are_evaluated_in_lax_mode() {
    assert_table(
        r#"
        jsonb_path_query ; [{"a":1},{"a":[3,4]},[{"a":9}]] ; $.a => <1|[3, 4]>
        jsonb_path_query ; [1,2,3] ; lax $[last, 0 to last - 1, 9] => <3|1|2>
        jsonb_path_query_first ; {"b":1,"a b":2} ; $."a b"[0] => 2
        jsonb_path_query_array ; {"a":1,"b":[2,5,"x"]} ; $.* ? (@ > 1 && @ < 3 || @ == "x") => [2, "x"]
        jsonb_path_query_array ; [1,2,"x",null] ; $ ? (!(@ == 1)) => [2, null]
        @? ; {"a":{}} ; $ ? (exists(@.a.b)) => false
        @? ; [] ; $.size() => 0A000
        @? ; [] ; strict $ => 0A000
        @? ; [] ; $ ? (@ > $min) => 0A000
        "#,
    );
}

#[test]
fn keys_sort_like_jsonb() {
    let key = |text: &str| Node::parse(text).unwrap().unwrap().key().unwrap();
    let sorted = r#"[] null "" "a" "ab" "b" -10 -1.55 -1.5 0 12e-5 1 1.5 10 false true [null] [9] [[]] [1,1] {}
        {"a":2} {"aa":1} {"b":1} {"a":1,"b":1}"#;
    for pair in sorted.split_whitespace().collect::<Vec<_>>().windows(2) {
        assert!(key(pair[0]) < key(pair[1]), "{pair:?}");
    }
    assert_eq!(key(r#"{"a":1.0,"b":-0}"#), key(r#"{"b": 0, "a": 10e-1}"#));
    assert_eq!(run("jsonb.key ; lost"), run(r#"jsonb.key ; "lost""#));
}

#[test]
fn depth_size_and_work_are_limited() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let (deepest, too_deep) = (nested(DEPTH_MAX), nested(100_000));
    assert_eq!(run(&format!("@> ; {deepest} ; {deepest}")), "true");
    assert_eq!(normalize(&deepest), Ok(deepest));
    assert_eq!([check(&too_deep).unwrap_err().code, normalize(&too_deep).unwrap_err().code], ["54001"; 2]);
    assert_eq!(run(&format!("@? ; 1 ; $ ? {}", "(".repeat(10_000))), "54001");
    assert_eq!(run(&format!("jsonb_path_query ; \"{}\" ; $[0{}]", "x".repeat(1 << 16), ",0".repeat(600))), "54000");
    let long = format!("\"{}\"", "x".repeat(1 << 20));
    assert_eq!(run(&format!("@> ; [{long},1] ; [1{}]", ",1".repeat(10_000))), "54000");
}
