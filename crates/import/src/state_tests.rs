use galoo_proto::value::Cell;
use proptest::prelude::*;

use super::*;

type Write = Result<(String, Vec<Mutation>), String>;

fn read(text: &str, family: Option<&str>) -> Result<Vec<Write>, SourceError> {
    let source = Source::from_reader("input", Box::new(std::io::Cursor::new(text.to_owned())), None, None)?;
    let options = TableOptions { family: family.map(str::to_owned), ..TableOptions::default() };
    let mut input = StateInput::of_source(source, options)?;
    std::iter::from_fn(|| input.next_line().transpose()).map(|line| Ok(line?.write)).collect()
}

fn any_kind() -> impl Strategy<Value = Kind> {
    let documents = prop::sample::select(vec!["null", "1.50", "[1e999]", "{\n}", r#"{"$bytes":"AA=="}"#, r#""a""#]);
    prop_oneof![
        Just(Kind::Null(0)),
        any::<bool>().prop_map(Kind::Bool),
        any::<i64>().prop_map(Kind::Int),
        any::<u64>().prop_map(f64::from_bits).prop_map(Kind::Float),
        prop::sample::select(vec![-0.0, 15.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY]).prop_map(Kind::Float),
        "(?s).{0,12}".prop_map(Kind::String),
        any::<Vec<u8>>().prop_map(Kind::Bytes),
        (documents, "[ \r\n]?").prop_map(|(document, space)| Kind::Json(format!("{space}{document}"))),
    ]
}

proptest! {
    #[test]
    fn an_exported_cell_is_read_unchanged(
        [player, family, qualifier] in prop::array::uniform3("(?s).{1,8}"),
        kind in any_kind(),
        expires_at_ms in prop::option::of(1..u64::MAX),
    ) {
        let value = Value { kind: Some(kind) };
        let ttl_ms = expires_at_ms.is_none().then_some(0);
        let expected = Mutation { ttl_ms, expires_at_ms, ..put(family.clone(), qualifier.clone(), value.clone()) };
        let cell = Cell { family, qualifier, value: Some(value), version: 7, expires_ms: expires_at_ms.unwrap_or(0) };
        let found = read(&lossless::cell_line(&player, &cell), None).unwrap();

        // The debug form tells -0.0 from 0.0, and has equal NaNs.
        prop_assert_eq!(format!("{found:?}"), format!("{:?}", [Write::Ok((player, vec![expected]))]));
    }
}

#[test]
fn the_longest_cell_is_read_and_a_longer_line_is_skipped() {
    let line = |bytes| {
        let value = Some(Value { kind: Some(Kind::String("\0".repeat(bytes))) });
        lossless::cell_line("ann", &Cell { family: "f".into(), qualifier: "q".into(), value, ..Cell::default() })
    };
    let found = read(&[CELL_BYTES_MAX, 2 * CELL_BYTES_MAX, 1].map(line).join("\r\n"), None).unwrap();
    assert_eq!(found.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
}

#[test]
fn an_export_is_never_read_as_a_table() {
    let line = r#"{"player_id":"ann","family":"bag","qualifier":"gold","value":5}"#;
    let expected = read(line, None).unwrap();
    for text in [line.to_owned(), format!("[\n{line}\n]")] {
        assert_eq!(read(&text, Some("other")).unwrap(), expected, "{text}");
    }
}

#[test]
fn a_row_becomes_a_cell_for_each_column_with_a_value() {
    let cell = |family: &str, qualifier: &str, kind| put(family.into(), qualifier.into(), Value { kind: Some(kind) });
    let expected = [
        Ok(("7".into(), vec![cell("bag", "gold", Kind::Int(5)), cell("stats", "zip", Kind::String("007".into()))])),
        Ok(("8".into(), vec![cell("bag", "gold", Kind::Int(6))])),
    ];
    let rows = r#"[{"id":7,"bag:gold":5,"zip":"007"},{"id":"8","bag:gold":6,"zip":null}]"#;
    for text in ["id;bag:gold;zip\n7;5;007\n8;6;\n", rows] {
        assert_eq!(read(text, Some("stats")).unwrap(), expected, "{text}");
    }
}

#[test]
fn a_table_is_refused_if_its_player_or_its_family_is_in_doubt() {
    for (text, family, option) in [
        ("id,user_id,gold\n1,2,3\n", Some("bag"), "--player-field"),
        ("nick,gold\nann,3\n", Some("bag"), "--player-field"),
        ("player_id,gold\nann,3\n", None, "--family"),
    ] {
        assert!(read(text, family).unwrap_err().to_string().contains(option), "{text}");
    }
}
