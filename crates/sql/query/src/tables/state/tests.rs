//! Tests of the columns and rows of `players` and of the tables of entities.

use arrow::{array::AsArray, datatypes::DataType};
use datafusion::{common::tree_node::TreeNodeRecursion, logical_expr::LogicalPlan};
use galoo_proto::{
    TokenRange,
    command::{MutatePlayer, command::Body},
    limits::{LISTED_CELLS_MAX, MUTATIONS_MAX},
    value::{EntityKind, Mutation, Value, ValueKind, mutation::Change, value::Kind},
};
use galoo_storage::{shard::FORMAT_VERSION, view::ValueBuilder};

use super::StateTable;
use crate::{fixture::Fixture, omissions::Omissions, views};

fn game() -> Fixture {
    let mut world = Fixture::empty();
    world.format = FORMAT_VERSION;
    world
}

/// Returns a query's sorted rows, each with its values separated by spaces. Nulls are left out.
async fn values(world: &Fixture, sql: &str) -> Vec<String> {
    let words = |row: &String| row.replace('|', " ").split_whitespace().collect::<Vec<_>>().join(" ");
    world.rows(sql).await.iter().map(words).collect()
}

async fn plan(world: &Fixture, sql: &str) -> LogicalPlan {
    Fixture::plan(&world.context().state(), sql).await.expect(sql)
}

async fn column_names(world: &Fixture, sql: &str) -> Vec<String> {
    plan(world, sql).await.schema().fields().iter().map(|field| field.name().clone()).collect()
}

/// Returns the number of columns with which the tables of a query are planned.
async fn planned_width(world: &Fixture, sql: &str) -> usize {
    let mut width = 0;
    let visited = plan(world, sql).await.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            width += scan.source.schema().fields().len();
        }
        Ok(TreeNodeRecursion::Continue)
    });
    visited.expect("the visitor cannot fail");
    width
}

/// Gives a player the cells `m0` and so on in `family`, each with its number.
fn put_numbered(world: &mut Fixture, player: &str, family: &str, count: usize) {
    let qualifiers: Vec<String> = (0..count).map(|number| format!("m{number}")).collect();
    let cells: Vec<_> = qualifiers.iter().zip(0..).map(|(name, value)| (family, name.as_str(), value)).collect();
    cells.chunks(MUTATIONS_MAX).for_each(|cells| world.put(player, cells));
}

/// A formatter that copies its output for each byte would copy about 10^12 bytes here.
#[test]
fn a_bytes_value_of_one_mebibyte_is_formatted_as_hex() {
    const REPEATS: usize = (1 << 20) / 4;
    let value = Kind::Bytes([0x00_u8, 0x0f, 0xa0, 0xff].repeat(REPEATS).into_iter().collect());

    let mut column = ValueBuilder::new(ValueKind::String, 1);
    column.append(Some(&value));
    let column = column.finish();
    let text = column.as_string_view().value(0);

    // `assert_eq!` would print megabytes on failure.
    assert!(text == format!("\\x{}", "000fa0ff".repeat(REPEATS)));
}

#[tokio::test]
async fn a_qualifier_stays_with_the_family_that_wrote_it_first() {
    let mut world = game();
    world.put("ann", &[("stats", "level", 7)]);
    assert_eq!(column_names(&world, "SELECT * FROM players").await, ["player_id", "level"]);
    assert_eq!(values(&world, r#"SELECT level, "stats:level" FROM players"#).await, ["7 7"]);

    world.put("ann", &[("guild", "level", 2)]);
    assert_eq!(values(&world, r#"SELECT level, "stats:level", "guild:level" FROM players"#).await, ["7 7 2"]);
    let all = column_names(&world, "SELECT * FROM players").await;
    assert_eq!(all, ["player_id", "guild:level", "level", "stats:level"]);
}

#[tokio::test]
async fn columns_from_before_the_upgrade_keep_their_names() {
    let mut world = Fixture::empty();
    world.put("ann", &[("a", "shared", 1), ("stats", "level", 7)]);
    world.put("ann", &[("b", "shared", 2)]);
    assert_eq!(column_names(&world, "SELECT * FROM players").await, ["player_id", "a:shared", "b:shared", "level"]);

    world.format = FORMAT_VERSION;
    world.put("ann", &[("guild", "level", 3), ("c", "shared", 4)]);
    world.put("ann", &[("stats", "level", 8)]);
    let sql = r#"SELECT level, "guild:level", "a:shared", "b:shared", "c:shared" FROM players"#;
    assert_eq!(values(&world, sql).await, ["8 3 1 2 4"]);
    assert!(Fixture::plan(&world.context().state(), "SELECT shared FROM players").await.is_err());
}

#[tokio::test]
async fn a_kind_has_its_own_rows_columns_and_types() {
    let mut world = game();
    world.put("guild:1", &[("info", "level", 3), ("info", "members", 20)]);
    world.put("ann", &[("stats", "level", 7), ("stats", "gold", 5)]);
    world.put("steam:9", &[("stats", "level", 9)]);
    let text = Some(Change::Put(Value { kind: Some(Kind::String("much".to_owned())) }));
    world.apply(Body::Mutate(MutatePlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "guild:1".to_owned(),
        mutations: vec![Mutation {
            family: "stats".into(),
            qualifier: "gold".into(),
            change: text,
            ..Default::default()
        }],
        ..Default::default()
    }));
    assert_eq!(values(&world, "SELECT count(*) FROM players").await, ["3"]);

    // The rows were written before the declaration.
    world.entity_kinds = vec![EntityKind { name: "guilds".to_owned(), prefix: "guild:".to_owned() }];
    assert_eq!(values(&world, "SELECT * FROM players").await, ["ann 5 7", "steam:9 9"]);
    assert_eq!(values(&world, "SELECT * FROM guilds").await, ["guild:1 3 20 much"]);
    assert_eq!(column_names(&world, "SELECT * FROM guilds").await, ["player_id", "level", "members", "gold"]);
    assert_eq!(plan(&world, "SELECT gold FROM players").await.schema().field(0).data_type(), &DataType::Int64);
    for (sql, count) in [
        ("SELECT count(*) FROM players WHERE player_id IN ('ann', 'guild:1')", "1"),
        ("SELECT count(*) FROM guilds WHERE player_id = 'ann'", "0"),
        ("SELECT count(DISTINCT player_id) FROM state", "3"),
        ("SELECT count(*) FROM information_schema.columns WHERE table_name = 'guilds'", "4"),
    ] {
        assert_eq!(values(&world, sql).await, [count], "{sql}");
    }

    let guilds = world.context().table_provider("guilds").await.expect("the table exists");
    let guilds = guilds.downcast_ref::<StateTable>().expect("a table of state");
    let family = |name: &str| guilds.resolve_column(name).expect("reads").map(|column| column.family);
    assert_eq!(["level", "player_id", "stats:level"].map(family), [Some("info".to_owned()), None, None]);
    assert_eq!(["guild:2", "ann"].map(|id| guilds.contains_id(id)), [true, false]);
}

#[tokio::test]
async fn a_wide_family_is_planned_only_with_the_columns_that_a_statement_names() {
    let mut world = game();
    world.put("ann", &[("stats", "level", 7)]);
    put_numbered(&mut world, "bob", "mail", LISTED_CELLS_MAX + 1);
    put_numbered(&mut world, "cid", "bag", 100);
    assert_eq!(planned_width(&world, "SELECT level FROM players WHERE player_id = 'ann'").await, 2);
    assert_eq!(planned_width(&world, "SELECT count(*) FROM players").await, 2);
    for sql in ["SELECT * FROM players", "SELECT p.* FROM players p", "SELECT row_to_json(p) FROM players p"] {
        assert_eq!(planned_width(&world, sql).await, 102, "{sql}");
    }

    // `mail` wrote `m5` first, although only `bag` is listed.
    let all = column_names(&world, "SELECT * FROM players").await;
    assert!(all.contains(&"bag:m5".to_owned()) && !all.contains(&"m5".to_owned()), "{all:?}");
    let Some(views::Statement::Create { view, .. }) =
        views::Statement::parse("CREATE VIEW everything AS SELECT * FROM players").expect("parses")
    else {
        panic!("no view")
    };
    world.create_view(&view).await.expect("a view");
    for (sql, expected) in [
        ("SELECT player_id, m5 + m1000 FROM players WHERE m5 = 5", "bob 1005"),
        (r#"SELECT player_id FROM players WHERE "bag:m5" = 5"#, "cid"),
        (r#"SELECT sum(p."mail:m700") FROM players p"#, "700"),
        ("SELECT sum(m700) FROM everything", "700"),
        ("SELECT a.player_id FROM players a JOIN players b USING (m900)", "bob"),
        ("SELECT count(*), count(level) FROM players", "3 1"),
        ("SELECT count(*) FROM state WHERE family = 'mail'", "10001"),
    ] {
        assert_eq!(values(&world, sql).await, [expected], "{sql}");
    }

    let session = world.context().state();
    assert!(Omissions::of(&session, &plan(&world, "SELECT level FROM players").await).is_none());
    let other_wildcard = "SELECT s.*, p.level FROM state s JOIN players p ON s.player_id = p.player_id";
    assert!(Omissions::of(&session, &plan(&world, other_wildcard).await).is_none());
    let omissions = Omissions::of(&session, &plan(&world, "SELECT * FROM players").await).expect("`mail` is omitted");
    let warnings = omissions.into_warnings().await;
    assert!(warnings.len() == 1 && warnings[0].contains("\"mail\""), "{warnings:?}");
}

#[tokio::test]
async fn a_catalog_of_items_is_listed_as_in_release_0_2_0() {
    let mut world = game();
    put_numbered(&mut world, "ann", "bag", 100);
    assert_eq!(world.rows("DESCRIBE players").await.len(), 101);

    put_numbered(&mut world, "ann", "bag", 3_000);
    let listed = "SELECT count(*) FROM information_schema.columns WHERE table_name = 'players'";
    assert_eq!(values(&world, listed).await, ["3001"]);
}

#[tokio::test]
async fn a_scan_that_skips_families_finds_every_row_and_cell() {
    let mut world = game();
    // More cells than a page has, in families before, between and after the wanted ones.
    for number in 0..30 {
        let player = format!("p{number}");
        ["a", "k", "z"].into_iter().for_each(|family| put_numbered(&mut world, &player, family, 200));
        if number % 3 > 0 {
            world.put(&player, &[("g", "gold", 1), ("s", "score", 2)]);
        }
    }
    assert_eq!(values(&world, "SELECT count(*), sum(gold), sum(score) FROM players").await, ["30 20 40"]);
    assert_eq!(values(&world, "SELECT count(*) FROM players").await, ["30"]);
    assert_eq!(values(&world, "SELECT count(*) FROM state WHERE family IN ('k', 's')").await, ["6020"]);
    assert_eq!(values(&world, "SELECT gold, score FROM players WHERE player_id = 'p1'").await, ["1 2"]);
}
