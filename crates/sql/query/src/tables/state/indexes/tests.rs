//! Compares queries that use an index with those that scan.

use galoo_proto::{
    Hlc, TokenRange,
    command::{MutatePlayer, command::Body},
    index::{Column, Indexes},
    value::{EntityKind, Mutation, mutation::Change},
};
use galoo_storage::shard::FORMAT_VERSION;

use super::*;
use crate::{ReadSnapshot, fixture::Fixture};

fn string(text: &str) -> Kind {
    Kind::String(text.to_owned())
}

fn json(text: &str) -> Kind {
    Kind::Json(text.to_owned())
}

/// Defines an index on the family `a`. A column is a qualifier, followed by its path after dots.
fn index(name: &str, columns: &[&str]) -> Index {
    let column = |spelled: &&str| {
        let mut names = spelled.split('.').map(str::to_owned);
        Column { family: "a".to_owned(), qualifier: names.next().expect("a qualifier"), path: names.collect() }
    };
    Index { name: name.to_owned(), columns: columns.iter().map(column).collect(), ..Index::default() }
}

/// Returns a game in which `indexes` have been declared but not built.
fn declared(indexes: Vec<Index>) -> Fixture {
    let mut world = Fixture::empty();
    world.format = FORMAT_VERSION;
    let indexes: Vec<Index> = indexes.into_iter().zip(1..).map(|(index, id)| Index { id, ..index }).collect();
    world.apply(Body::DeclareIndexes(Indexes { revision: indexes.len() as u64, indexes }));
    world
}

fn put(world: &mut Fixture, player: &str, qualifier: &str, kind: Kind, ttl_ms: Option<u64>) {
    let change = Some(Change::Put(Value { kind: Some(kind) }));
    let mutation = Mutation { family: "a".into(), qualifier: qualifier.into(), change, ttl_ms, ..Default::default() };
    world.apply(Body::Mutate(MutatePlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: player.to_owned(),
        mutations: vec![mutation],
        ..Default::default()
    }));
}

/// Checks that a filter selects `count` rows, the same as in a scan, and that it uses `index` or else none.
async fn check(world: &Fixture, table: &str, filter: &str, count: usize, index: Option<&str>) {
    let sql = format!("SELECT player_id FROM {table} WHERE {filter}");
    // The subquery's LIMIT prevents all pushdown.
    let scan = format!("SELECT player_id FROM (SELECT * FROM {table} LIMIT 1000000) AS scanned WHERE {filter}");
    let expected = world.rows(&scan).await;
    assert_eq!(expected.len(), count, "{scan}: {expected:?}");
    assert_eq!(world.rows(&sql).await, expected, "{sql}");

    let plan = world.ordered(&format!("EXPLAIN {sql}")).await.concat();
    let used = plan.split_once(", index ").and_then(|(_, rest)| rest.split(':').next());
    assert_eq!(used, index, "{sql}: {plan}");
}

#[tokio::test]
async fn a_filter_that_uses_an_index_equals_a_scan() {
    let long = "x".repeat(300);
    let names = ["", "ann", "Ann", "Alice", "ALİCE", "Ж", "Ɫ", long.as_str()].map(string).to_vec();
    let documents = [
        r#"{"k":"v","p":5,"q":1.5,"in":{"k":"v"}}"#,
        r#"{"k":7,"p":"7","q":1e-5,"in":"{\"k\":\"v\"}"}"#,
        r#"{"k":"7","p":10,"q":"1"}"#,
        r#"{"k":true,"p":null,"q":2}"#,
        r#"{"k":[1]}"#,
        r#"{"k":18446744073709551615}"#,
        r#"{"k":null}"#,
    ];
    let mut mixed = vec![string("7"), Kind::Int(7), Kind::Bool(true), string("true"), string("x")];
    mixed.extend([Kind::Bytes(vec![1]), json(" 8"), json("null"), json(r#""x""#), Kind::Float(f64::INFINITY)]);
    // The row `pN` has the Nth value of each column.
    let columns = [
        ("n", [-1, 0, 2, (1 << 53) + 1, i64::MAX].map(Kind::Int).to_vec()),
        ("f", vec![Kind::Int(1), Kind::Float(-0.0), Kind::Float(1.5), Kind::Float(f64::NAN), Kind::Float(-f64::NAN)]),
        ("flag", [true, false, true].map(Kind::Bool).to_vec()),
        ("s", names.clone()),
        ("nick", names),
        ("mixed", mixed),
        ("doc", documents.map(json).to_vec()),
        ("stringly", vec![json(r#"{"k":"v"}"#), string(r#"{"k":"v"}"#)]),
        ("item", vec![string("axe"); 3]),
        ("price", [5, 9].map(Kind::Int).to_vec()),
    ];
    let single = ["n", "f", "flag", "s", "mixed", "doc.k", "doc.p", "doc.q", "doc.in.k", "stringly.k"];
    let mut indexes = single.map(|column| index(column, &[column])).to_vec();
    indexes.extend([Index { ignore_case: true, ..index("nick", &["nick"]) }, index("offer", &["item", "price"])]);
    let mut world = declared(indexes);
    for (qualifier, values) in columns {
        for (number, value) in values.into_iter().enumerate() {
            put(&mut world, &format!("p{number}"), qualifier, value, None);
        }
    }
    check(&world, "players", "n = 2", 1, None).await;
    world.build_indexes();

    let equals_long = format!("s = '{long}'");
    let above_long = format!("s >= '{long}'");
    for (filter, count, index) in [
        ("n = 2", 1, Some("n")),
        ("n = 3", 0, Some("n")),
        ("n = 9007199254740993", 1, Some("n")),
        ("n IN (0, 2)", 2, Some("n")),
        ("n IN (-1, 0, 2, 4, 6, NULL)", 3, Some("n")),
        ("0 < n", 3, Some("n")),
        ("n BETWEEN 0 AND 2", 2, Some("n")),
        ("n > 1.5", 3, Some("n")),
        ("n::float8 = 9007199254740992", 1, Some("n")),
        ("n IS NOT NULL", 5, Some("n")),
        ("n > -5 AND s = 'ann'", 1, Some("s")),
        ("n <> 2", 4, None),
        ("n IS NULL", 5, None),
        ("n = 2 OR s = 'ann'", 2, None),
        ("n = 2 AND player_id = 'p2'", 1, None),
        ("f = 0", 1, Some("f")),
        ("f IN (0, 1)", 2, Some("f")),
        ("f > 1 AND f < 2", 1, Some("f")),
        ("flag", 2, Some("flag")),
        ("flag = false", 1, Some("flag")),
        ("s = 'ann'", 1, Some("s")),
        ("s > 'Ann' AND s <= 'y'", 2, Some("s")),
        (equals_long.as_str(), 1, Some("s")),
        (above_long.as_str(), 3, None),
        ("lower(s) = 'ann'", 2, None),
        ("nick = 'ann'", 1, Some("nick")),
        ("lower(nick) = 'ann'", 2, Some("nick")),
        ("lower(nick) = lower('ALICE')", 2, Some("nick")),
        ("lower(nick) = 'ж'", 1, Some("nick")),
        ("lower(nick) = 'ɫ'", 1, None),
        ("nick < 'a'", 4, None),
        ("mixed = 'x'", 1, Some("mixed")),
        ("mixed = '7'", 2, Some("mixed")),
        ("mixed IN ('true', ' 8', 'inf')", 4, Some("mixed")),
        ("mixed = 'null'", 1, None),
        (r#"mixed = '"x"'"#, 1, None),
        (r"mixed = '\x01'", 1, None),
        ("mixed < '8'", 4, None),
        ("mixed IS NOT NULL", 10, None),
        ("doc->>'k' = 'v'", 1, Some("doc.k")),
        ("doc::jsonb->>'k' = '7'", 2, Some("doc.k")),
        ("doc->>'k' IN ('true', '18446744073709551615')", 2, Some("doc.k")),
        ("doc->>'k' < 'u'", 5, Some("doc.k")),
        ("doc->>'k' = '[1]'", 1, None),
        ("(doc->'k') IS NOT NULL", 7, None),
        ("(doc->>'p')::int >= 7", 2, Some("doc.p")),
        ("(doc->>'p')::bigint = 7", 1, Some("doc.p")),
        ("(doc->>'q')::float8 < 2", 3, Some("doc.q")),
        ("(doc->>'q')::numeric > 1", 2, Some("doc.q")),
        ("doc->'in'->>'k' = 'v'", 1, Some("doc.in.k")),
        ("doc->>'in'->>'k' = 'v'", 2, None),
        ("stringly->>'k' = 'v'", 2, None),
        ("item = 'axe' AND price > 5", 1, Some("offer")),
        ("item >= 'a' AND price IS NOT NULL", 2, Some("offer")),
        ("item = 'axe'", 3, None),
        ("price = 5", 1, None),
    ] {
        check(&world, "players", filter, count, index).await;
    }

    // The order of a negative NaN is DataFusion's choice.
    let below_one = world.rows("SELECT 1 FROM (SELECT * FROM players LIMIT 100) AS scanned WHERE f < 1").await;
    check(&world, "players", "f < 1", below_one.len(), Some("f")).await;
}

#[tokio::test]
async fn an_index_serves_the_current_rows_of_its_ids_up_to_a_limit() {
    let of_guilds = Index { id_prefix: "guild:".to_owned(), ..index("guild_rank", &["rank"]) };
    let mut world = declared(vec![of_guilds, index("level", &["level"])]);
    world.entity_kinds = vec![EntityKind { name: "guilds".to_owned(), prefix: "guild:".to_owned() }];
    world.build_indexes();
    put(&mut world, "bob", "level", Kind::Int(1), Some(2));
    for id in ["ann", "guild:1"] {
        world.put(id, &[("a", "level", 1), ("a", "rank", 1)]);
    }
    for number in 0..ROWS_MAX {
        world.put(&format!("p{number}"), &[("a", "level", 2)]);
    }
    for (table, filter, count, index) in [
        ("players", "level = 1", 1, Some("level")),
        ("guilds", "level = 1", 1, Some("level")),
        ("guilds", "rank = 1", 1, Some("guild_rank")),
        ("players", "rank = 1", 1, None),
        ("players", "level = 2", ROWS_MAX, Some("level")),
        ("players", "level > 0", ROWS_MAX + 1, None),
    ] {
        check(&world, table, filter, count, index).await;
    }

    let as_of: Hlc = world.view().hlc();
    world.put("ann", &[("a", "level", 3)]);
    let past = ReadSnapshot { as_of: Some(as_of), ..ReadSnapshot::of(&[world.view()]) };
    let session = world.queries.context("g", past).expect("a context").state();
    let plan = Fixture::plan(&session, "SELECT player_id FROM players WHERE level = 1").await.expect("plans");
    let plan = crate::physical_plan(&session, &plan).await.expect("plans");
    let batches = datafusion::physical_plan::collect(plan, session.task_ctx()).await.expect("runs");
    // This snapshot has no kinds, so the guild counts too.
    assert_eq!(batches.iter().map(|batch| batch.num_rows()).sum::<usize>(), 2);
}

/// A new version of Unicode can add a capital outside the blocks that an index folds.
#[test]
fn sql_and_an_index_agree_on_the_capitals_of_the_accepted_letters() {
    let index = Index { unique: true, ignore_case: true, ..index("name", &["name"]) };
    let folded = |character: char| {
        let equals = vec![Value { kind: Some(Kind::String(character.to_string())) }];
        let selection = Selection::new(&index, &query(equals, None, None)).expect("valid");
        selection.unique_values().expect("one value").to_vec()
    };
    let disagrees = |capital: &char| {
        let lower = capital.to_lowercase().next().expect("a character");
        lower != *capital && folds_alike(lower) && folded(lower) != folded(*capital)
    };
    assert_eq!(('\0'..=char::MAX).filter(disagrees).collect::<String>(), "İ");
}
