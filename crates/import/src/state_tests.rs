use galoo_proto::{
    limits::CELL_BYTES_MAX,
    lossless,
    value::{Cell, value::Kind},
};
use proptest::prelude::*;

use super::*;
use crate::format::Store;

type Written = Result<Write, String>;

fn read_with(text: &str, options: &StateOptions) -> Result<Vec<Written>, SourceError> {
    let source = Source::from_reader("input", Box::new(std::io::Cursor::new(text.to_owned())), None, None)?;
    let mut input = StateInput::of_source(source, options)?;
    std::iter::from_fn(|| input.next_line().transpose()).map(|line| Ok(line?.write)).collect()
}

fn read(text: &str, family: Option<&str>) -> Result<Vec<Written>, SourceError> {
    read_with(text, &StateOptions { family: family.map(str::to_owned), ..StateOptions::default() })
}

/// Reads a table into the family `p`. Returns its cells as `player qualifier=value`, and its errors after a `!`.
fn cells_with(text: &str, change: impl FnOnce(&mut StateOptions)) -> String {
    let mut options = StateOptions { family: Some("p".to_owned()), ..StateOptions::default() };
    change(&mut options);
    let mut seen = SeenCells::default();
    let describe = |written: Written| match written.and_then(|write| seen.add(&write).map(|()| write)) {
        Err(reason) => format!("!{reason}"),
        Ok((player, puts)) => puts.iter().fold(player, |text, put| {
            let Some(Change::Put(value)) = &put.change else { panic!("{put:?}") };
            let family = if put.family == "p" { String::new() } else { format!("{}:", put.family) };
            format!("{text} {family}{}={}", put.qualifier, lossless::encode(value))
        }),
    };
    match read_with(text, &options) {
        Ok(lines) => lines.into_iter().map(describe).collect::<Vec<_>>().join("; "),
        Err(error) => format!("!{error}"),
    }
}

fn cells(text: &str) -> String {
    cells_with(text, |_| {})
}

#[track_caller]
fn assert_fails(found: String, words: &str) {
    assert!(found.split_once('!').is_some_and(|(_, error)| error.contains(words)), "no {words:?} in {found}");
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
        prop_assert_eq!(format!("{found:?}"), format!("{:?}", [Written::Ok((player, vec![expected]))]));
    }
}

#[test]
fn control_characters_that_json_does_not_escape_are_not_binary_data() {
    for letter in ["\u{7f}", "\u{80}", "\u{9f}"] {
        let value = Some(Value { kind: Some(Kind::String(letter.repeat(50))) });
        let cell = Cell { family: "f".into(), qualifier: "q".into(), value, ..Cell::default() };
        assert!(read(&lossless::cell_line("ann", &cell), None).unwrap()[0].is_ok(), "{letter:?}");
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

#[test]
fn every_layout_of_the_same_players_gives_the_same_cells() {
    let item = |id: &str, gold: u8| format!(r#"{{"PK":{{"S":"{id}"}},"Gold":{{"N":"{gold}"}},"x":{{"NULL":true}}}}"#);
    let document = |id: &str, gold: u8| {
        format!(r#"{{"name":"projects/x/documents/users/{id}","fields":{{"Gold":{{"integerValue":"{gold}"}}}}}}"#)
    };
    for text in [
        ",user_id,Gold\n0,12,120\n1,13,5\n",
        "Players, March, all regions\nExported,today\n\nPlayer ID,Gold\n12.0,120\n13.0,5\n",
        "Report\nid\tGold\r\n12\t120\r\n13\t 5 \r\n",
        "player, Gold\n12, 120\n13, 5",
        "{\"id\":12.0,\"Gold\":120,}\n// a comment\n{\"id\":13,\"Gold\":5,\"rate\":NaN}",
        r#"{"count":2,"players":[{"id":12,"Gold":120},{"id":13,"Gold":5}]}"#,
        r#"{"12":{"Gold":120},"13":{"Gold":5}}"#,
        r#"{"guilds":{"g":{"users":{"9":{"Gold":1}}}},"users":{"12":{"Gold":120},"13":{"Gold":5}}}"#,
        "{\"_id\":{\"$oid\":\"12\"},\"Gold\":{\"$numberInt\":\"120\"}}\n{\"_id\":13,\"Gold\":{\"$numberLong\":\"5\"}}",
        &format!("{{\"Item\":{}}}\n{{\"Item\":{}}}", item("12", 120), item("13", 5)),
        &format!(r#"{{"Items":[{},{}],"Count":2}}"#, item("12", 120), item("13", 5)),
        &format!(r#"{{"documents":[{},{}]}}"#, document("12", 120), document("13", 5)),
    ] {
        assert_eq!(cells(text), "12 Gold=120; 13 Gold=5", "{text}");
    }
    let saves = r#"{"saves":[{"id":12,"Gold":120}]}"#;
    assert_fails(cells(saves), "--rows-field");
    assert_eq!(cells_with(saves, |options| options.rows_field = Some("saves".into())), "12 Gold=120");
}

#[test]
fn nested_values_and_cells_that_look_like_names_are_values() {
    for (text, expected) in [
        (
            r#"{"user_id":"a","friends":[{"user_id":"k","type":"x","at":1740823200}]}"#,
            r#"a friends=[{"user_id":"k","type":"x","at":1740823200}]"#,
        ),
        ("{\n\"id\": \"a\",\n\"data\": [{\"id\": \"sword\"}]\n}", r#"a data=[{"id":"sword"}]"#),
        (r#"{"id":"g","players":[{"id":"a"}]}"#, r#"g players=[{"id":"a"}]"#),
        (",user,role,kind\n0,a,player,event\n", r#"a role="player" kind="event""#),
        ("id,tags\na,a|b|c|user_id2\nb,x|y|z\n", r#"a tags="a|b|c|user_id2"; b tags="x|y|z""#),
        ("id\tstars\na\t[3, 2, 3]\n", "a stars=[3, 2, 3]"),
    ] {
        assert_eq!(cells(text), expected, "{text}");
    }
    for text in [
        r#"{"nick":"a","items":[{"id":"sword"}]}"#,
        r#"{"profile":{"nick":"a"},"stats":{"xp":1}}"#,
        "nick,lang\na,id\n",
    ] {
        assert_fails(cells(text), "--player-field");
    }
    let wide: String = (0..3_000).map(|n| format!(",\"k{n}\":1")).collect();
    assert_eq!(cells(&format!("{{\"id\":1{wide}}}")).matches('=').count(), 3_000);
}

#[test]
fn text_stays_as_it_is_and_a_doubt_names_its_option() {
    let text =
        "id,steam_id,nick,save\nTotal,76561198000000001,null,\\x00ff\nsum,76561198000000002, xX ,\\x\nc,\\N,[1],\n";
    let expected = r#"Total steam_id="76561198000000001" nick="null" save={"$bytes":"AP8="}; sum steam_id="76561198000000002" nick=" xX " save={"$bytes":""}; c nick="[1]""#;
    assert_eq!(cells(text), expected);
    assert_eq!(cells("id,guild_id\n1.0,5.0\n"), r#"1 guild_id="5""#);
    let nested = r#"{"name":"projects/x/documents/users/a/inv/sword"}"#;
    assert_eq!(cells(nested), r#"a _path="inv/sword""#);
    for (text, words) in [
        ("id,nick\na,1337\nb,42\nc,cy\n", "--type nick=string"),
        ("id,nick\na,NULL\n", "--null NULL"),
        ("id,cards\na,\"1,2\"\n", "--type cards=string"),
        ("id,gold\na,12345678901234567.89\n", "would round"),
        ("id\tnote\na\tline\\nnext\n", "--from postgres"),
        (r#"{"id":"a","best":1e400}"#, "out of range"),
        (r#"{"user_id":{"0":7,"1":8},"gold":{"0":1,"1":2}}"#, "is the object"),
        (r#"{"playerName":"Ann","data":[{"id":1}]}"#, "--player-field"),
        (r#"{"level":3,"Items":[{"id":1}]}"#, "--player-field"),
        ("id,gold,gold\na,1,2\n", "twice"),
        ("id,gold\n7.65612E+15,1\n", "scientific notation"),
        ("id,guild_id\na,7.65612E+15\n", "scientific notation"),
        ("id,gold\na,1\nb,2\nTotal,3\n", "is no player"),
        ("id,gold\na,1\nb,2\na,3\n", "given twice"),
        (r#"{"id":"a","gold":1,"gold":2}"#, "given twice"),
    ] {
        assert_fails(cells(text), words);
    }

    let typed = |text, types: &[&str]| {
        cells_with(text, |options| options.types = types.iter().map(|given| given.parse().unwrap()).collect())
    };
    assert_eq!(
        typed("id,a,b,c,d_id\nx,7,1,1,07\n", &["a=string", "b=bool", "c=float", "d_id=int"]),
        r#"x a="7" b=true c=1.0 d_id=7"#
    );
    assert_eq!(
        typed(r#"{"id":1,"a":18446744073709551616,"b":"[1]","c":2.0}"#, &["a=string", "b=json", "c=int"]),
        r#"1 a="18446744073709551616" b=[1] c=2"#
    );
    assert_fails(typed("id,a\nx,1.5\n", &["a=int"]), "not of the type int");
    assert_fails(typed("id,a\nx,1\n", &["b=int"]), "--type names");
    let of_strings = |options: &mut StateOptions| options.family_kinds = [("p".into(), ValueKind::String)].into();
    assert_eq!(cells_with("id,nick,q:n\na,1337,1\n", of_strings), r#"a nick="1337" q:n=1"#);
    assert_eq!(cells_with("id,nick\na,NULL\n", |options| options.null = Some("NULL".into())), "a");
}

#[test]
fn the_qualifier_comes_from_a_column() {
    let by = |text, qualifiers: &[&str], value: Option<&str>| {
        cells_with(text, |options| {
            options.qualifier_fields = qualifiers.iter().map(|name| (*name).to_owned()).collect();
            options.value_field = value.map(str::to_owned);
        })
    };
    let items = "player_id,item,count\nann,sword,1\nann,potion,3\n";
    assert_fails(cells(items), "--qualifier-field");
    assert_eq!(by(items, &["item"], None), "ann sword=1; ann potion=3");
    assert_eq!(by("user_id,friend\nann,7\nann,8\n", &["friend"], None), "ann 7=true; ann 8=true");
    let nakama = "collection,key,user_id,value,read\nsaves,one,ann,\"{\"\"a\"\": 1}\",1\n";
    assert_eq!(by(nakama, &["collection", "key"], Some("value")), r#"ann saves:one={"a": 1}"#);
    assert_eq!(by(nakama, &["key"], None), r#"ann one={"collection":"saves","value":{"a": 1},"read":1}"#);
    assert_eq!(cells("player_id,family,qualifier,value\nann,bag,gold,5\n"), "ann bag:gold=5");
    assert_fails(by(items, &["itme"], None), "--qualifier-field names");
}

#[test]
fn backslashes_escape_quotes_as_cqlsh_writes_them() {
    let text = "id,save\na,{\\\"zone\\\": 1}\nb,\"{\\\"zone\\\": 1, \\\"x\\\": \\\"y\\\"}\"\n";
    assert_eq!(cells(text), r#"a save={"zone": 1}; b save={"zone": 1, "x": "y"}"#);
    let text = "id,note,blob\na,\"C:\\\\\\\\new, \\\"x\\\"\\\\nbye\\\\xa0\",0x00ff\n";
    let expected = "a note=\"C:\\\\new, \\\"x\\\"\\nbye\u{a0}\" blob={\"$bytes\":\"AP8=\"}";
    assert_eq!(cells_with(text, |options| options.format.store = Store::Cassandra), expected);
    assert_eq!(cells("id,path,n\na,\"C:\\dir\\\",1\n"), r#"a path="C:\\dir\\" n=1"#);

    let text = "id\tnote\tn\na\t\"x\"\\t\\\\new\\\nline\t\\N\n";
    assert_eq!(cells_with(text, |options| options.format.store = Store::Sql), r#"a note="\"x\"\t\\new\nline""#);
}

#[test]
fn the_parts_of_a_document_that_are_left_out_are_named() {
    for (text, words) in [
        (r#"{"users":{"a":{"gold":5}},"profiles":{"a":{"nick":"x"}}}"#, r#"key "profiles""#),
        (r#"{"Items":[{"id":{"S":"a"}}],"LastEvaluatedKey":{"id":{"S":"a"}}}"#, "one page"),
    ] {
        let source = Source::from_reader("input", Box::new(std::io::Cursor::new(text)), None, None).unwrap();
        let options = StateOptions { family: Some("p".to_owned()), ..StateOptions::default() };
        let warnings = StateInput::of_source(source, &options).unwrap().warnings();
        assert!(warnings.concat().contains(words), "{warnings:?}");
    }
}
