//! Compares direct reads with the same queries planned as usual.

use datafusion::common::ParamValues;
use galoo_proto::{
    command::command::Body,
    index::{self, Index, Indexes},
    value::{Leaderboard, Leaderboards},
};
use galoo_storage::shard::FORMAT_VERSION;

use super::*;
use crate::{
    ReadSnapshot,
    fixture::{Fixture, event},
    semantics,
};

fn game() -> Fixture {
    let mut world = Fixture::empty();
    world.format = FORMAT_VERSION;
    let [family, qualifier] = ["stats", "score"].map(str::to_owned);
    let board = Leaderboard { id: 1, name: "top".to_owned(), family, qualifier, ..Leaderboard::default() };
    world.apply(Body::DeclareLeaderboards(Leaderboards {
        leaderboards: vec![board],
        revision: 1,
        keeps_history: false,
    }));
    let guild = index::Column { family: "stats".to_owned(), qualifier: "guild".to_owned(), path: Vec::new() };
    let index = Index { id: 1, name: "by_guild".to_owned(), columns: vec![guild], ..Index::default() };
    world.apply(Body::DeclareIndexes(Indexes { revision: 1, indexes: vec![index] }));

    for n in 0..12 {
        world.put(&format!("p{n}"), &[("stats", "score", n * 7 % 5), ("stats", "guild", n % 3)]);
    }
    world.put("p3", &[("wallet", "gold", 5)]);
    world.put("p1", &[("mail", "1", 1), ("mail", "10", 2), ("mail", "2", 3), ("mail", "é", 4), ("mail", "z", 5)]);
    world.build_indexes();
    world
}

/// Returns the plan of a direct read.
async fn direct(world: &Fixture, sql: &str, declared: &[Option<Type>]) -> Option<LogicalPlan> {
    let statement = crate::limits::parser(sql).unwrap().parse_statement().unwrap();
    let snapshot = ReadSnapshot::of(&[world.view()]);
    Some(world.queries.plan_directly("g", snapshot, &DirectQuery::of(&statement)?, declared).await?.1)
}

#[tokio::test]
async fn a_direct_read_has_the_columns_and_rows_of_the_usual_plan() {
    let world = game();
    let session = world.context().state();
    for sql in [
        "SELECT * FROM players WHERE player_id = 'p3'",
        "SELECT * FROM players WHERE player_id = 'p3' AND \"wallet:gold\" = 5",
        "SELECT gold, p.score AS points FROM public.players p WHERE (player_id = 'p4')",
        "SELECT gold FROM players WHERE player_id = 'nobody'",
        "SELECT player_id FROM players WHERE player_id IN ('p1', 'p3', 'p1', 'x') ORDER BY gold DESC",
        "SELECT player_id FROM players WHERE player_id IN ('p1', 'p3') ORDER BY gold NULLS FIRST LIMIT 1",
        "SELECT player_id, score FROM players WHERE guild = 1 AND score > 0 ORDER BY score DESC, player_id",
        "SELECT player_id FROM players WHERE guild IN (0, 2) ORDER BY player_id LIMIT 3 OFFSET 2",
        "SELECT qualifier, value FROM state WHERE player_id = 'p1' AND family = 'mail' ORDER BY qualifier DESC LIMIT 3",
        "SELECT * FROM state WHERE family = 'mail' AND player_id = 'p1' ORDER BY qualifier LIMIT 2 OFFSET 1",
        "SELECT value FROM state WHERE player_id = 'p1' AND family = 'mail' AND value < '3' ORDER BY qualifier DESC \
         LIMIT 1",
        "SELECT value FROM state WHERE player_id = 'p1' AND family = 'mail' ORDER BY qualifier LIMIT 0",
        "SELECT value FROM state WHERE player_id = 'p1' AND family = 'mail' AND qualifier LIKE '1%' ORDER BY qualifier",
        "SELECT value FROM state WHERE player_id = 'p1' AND family = 'mail' AND qualifier = '1'",
        "SELECT value FROM state WHERE player_id = 'p1' AND family = 'mail' AND qualifier > '1' ORDER BY qualifier LIMIT 1",
        "SELECT value FROM state WHERE player_id = 'p1' AND family = 'mail' AND qualifier <= '2' ORDER BY qualifier DESC \
         LIMIT 2",
        "SELECT value FROM state WHERE player_id = 'p1' AND family = 'mail' AND qualifier > 'z' AND qualifier < '2'",
        "SELECT achieved_at AS t, rank FROM leaderboards WHERE rank < 3 ORDER BY rank LIMIT 1",
        "SELECT family, qualifier FROM state WHERE player_id = 'p1' ORDER BY qualifier DESC LIMIT 4",
        "SELECT rank, player_id, score FROM leaderboards WHERE leaderboard = 'top' ORDER BY rank LIMIT 4 OFFSET 1",
        "SELECT rank FROM leaderboards WHERE leaderboard = 'top' AND rank <= 9 AND score_int < 4 ORDER BY rank LIMIT 2",
        "SELECT rank FROM leaderboards WHERE rank < 6 ORDER BY rank DESC LIMIT 2",
        "SELECT rank, score_int FROM leaderboards WHERE player_id = 'p2'",
    ] {
        let plan = direct(&world, sql, &[]).await.expect(sql);
        let statement = crate::limits::parser(sql).unwrap().parse_statement().unwrap();
        let usual = semantics::plan(&session, statement).await.unwrap();
        assert_eq!(plan.schema().as_arrow(), usual.schema().as_arrow(), "{sql}");
        let rows = read(&session, &plan).unwrap().expect(sql);
        assert_eq!(Fixture::lines(&[rows]), world.planned(sql).await, "{sql}");
    }
}

#[tokio::test]
async fn a_scan_is_left_to_datafusion() {
    let world = game();
    let session = world.context().state();
    for sql in [
        "SELECT player_id FROM players WHERE score = 1",
        "SELECT value FROM state WHERE family = 'mail'",
        "SELECT rank FROM leaderboards WHERE score_int < 4 ORDER BY rank LIMIT 2",
        "SELECT rank FROM leaderboards WHERE leaderboard = 'top' ORDER BY rank DESC LIMIT 2",
    ] {
        let plan = direct(&world, sql, &[]).await.expect(sql);
        assert!(read(&session, &plan).unwrap().is_none(), "{sql}");
    }
}

#[tokio::test]
async fn anything_that_needs_a_rule_of_the_dialect_is_planned_as_usual() {
    let world = game();
    for sql in [
        "SELECT gold FROM players WHERE player_id = 1",
        "SELECT gold FROM players WHERE guild = '1'",
        "SELECT gold FROM players WHERE guild = 1.5",
        "SELECT gold AS score FROM players WHERE guild = 1 ORDER BY score",
        "SELECT DISTINCT gold FROM players WHERE guild = 1",
        "SELECT gold FROM players WHERE guild = 1 GROUP BY gold",
        "SELECT *, gold FROM players WHERE guild = 1",
        "SELECT players.gold FROM players p WHERE guild = 1",
        "SELECT unknown FROM players WHERE guild = 1",
        "SELECT gold FROM players WHERE guild = $1 AND player_id = $1",
        "SELECT rank FROM leaderboards WHERE rank = 1 AND achieved_at > '2020-01-01'",
        "SELECT value FROM state WHERE player_id = 'p1' AND qualifier LIKE '1_%'",
        "SELECT rank FROM leaderboards WHERE rank < 4 ORDER BY score",
        "SELECT seq FROM events WHERE player_id = 'p1'",
    ] {
        assert!(direct(&world, sql, &[]).await.is_none(), "{sql}");
    }
    assert!(direct(&world, "SELECT gold FROM players WHERE guild = $1", &[Some(Type::Numeric)]).await.is_none());
}

#[tokio::test]
async fn parameters_take_the_types_of_their_columns() {
    let world = game();
    let sql = "SELECT player_id FROM players WHERE guild = $1 AND player_id > $2 ORDER BY player_id LIMIT $3";
    let plan = direct(&world, sql, &[Some(Type::Int2)]).await.unwrap();
    let session = world.context().state();
    let usual = Fixture::plan(&session, sql).await.unwrap();
    assert_eq!(plan.get_parameter_types().unwrap(), usual.get_parameter_types().unwrap());

    let values = vec![1_i64.into(), ScalarValue::Utf8View(Some("p10".to_owned())), 1_i64.into()];
    let rows = read(&session, &plan.replace_params_with_values(&ParamValues::from(values)).unwrap()).unwrap().unwrap();
    assert_eq!(rows.column(0).as_string_view().iter().collect::<Vec<_>>(), [Some("p4")]);
}

#[tokio::test]
async fn an_array_parameter_names_the_rows() {
    let world = game();
    let sql = "SELECT player_id FROM players WHERE player_id = ANY ($1) ORDER BY player_id";
    let plan = direct(&world, sql, &[]).await.unwrap();
    let session = world.context().state();
    let usual = Fixture::plan(&session, sql).await.unwrap();
    assert_eq!(plan.get_parameter_types().unwrap(), usual.get_parameter_types().unwrap());

    for (ids, expected) in
        [(&[Some("p2"), None, Some("x"), Some("p1")][..], &["p1", "p2"][..]), (&[None], &[]), (&[], &[])]
    {
        let ids: Vec<_> = ids.iter().map(|id| ScalarValue::Utf8View(id.map(str::to_owned))).collect();
        let values = vec![ScalarValue::List(ScalarValue::new_list(&ids, &DataType::Utf8View, true))];
        let plan = plan.clone().replace_params_with_values(&ParamValues::from(values)).unwrap();
        let rows = read(&session, &plan).unwrap().unwrap();
        assert_eq!(rows.column(0).as_string_view().iter().flatten().collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn the_events_of_a_player_have_the_columns_and_rows_of_the_usual_plan() {
    let mut world = game();
    world.append((0..9).map(|n| event("p1", n, ["a", "b"][n as usize % 2], &format!(r#"{{"n":{n}}}"#))).collect());
    let session = world.context().state();
    for sql in [
        "SELECT event_time, n AS m, properties FROM events WHERE player_id = 'p1' ORDER BY event_time DESC LIMIT 3",
        "SELECT n FROM events e WHERE player_id = 'p1' AND event_type = 'b' ORDER BY event_time, seq LIMIT 2 OFFSET 1",
    ] {
        let plan = direct(&world, sql, &[]).await.expect(sql);
        let statement = crate::limits::parser(sql).unwrap().parse_statement().unwrap();
        let usual = semantics::plan(&session, statement).await.unwrap();
        assert_eq!(plan.schema().as_arrow(), usual.schema().as_arrow(), "{sql}");
        assert!(read(&session, &plan).unwrap().is_none(), "{sql}");
        let physical = crate::optimizer::fast_path::physical_plan(&session, &plan).await.unwrap();
        let rows = datafusion::physical_plan::collect(physical, session.task_ctx()).await.unwrap();
        assert_eq!(Fixture::lines(&rows), world.planned(sql).await, "{sql}");
    }
}
