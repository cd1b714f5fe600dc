//! Tests of the statement, and of the stored SQL of the metrics.

use galoo_proto::{
    access::{CELL_EDIT_EVENT_TYPE, ROLLBACK_EVENT_TYPE},
    command::command::Body,
    rollup::Rollup,
    value::EntityKind,
};
use proptest::prelude::*;

use super::*;
use crate::{
    fixture::{Fixture, event},
    rollup,
};

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;

async fn resolve(world: &Fixture, sql: &str) -> Result<Option<Statement>, DefineError> {
    Statement::of_text(&world.context(), &[], &[], sql).await
}

/// Creates the rollups and views of a `CREATE GAME METRICS` statement in the fixture.
async fn with_metrics(world: &mut Fixture, sql: &str) {
    let Some(Statement::Create(parts)) = resolve(world, sql).await.expect("parses") else { panic!("{sql} makes none") };
    for (id, part) in (1..).zip(parts) {
        match part {
            MetricObject::Rollup(rollup) => world.create_rollup(id, &rollup).await.expect("a rollup"),
            MetricObject::View(view) => drop(world.create_view(&view).await.expect("a view")),
        }
    }
}

fn cells(row: &str) -> Vec<&str> {
    row.split('|').map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

/// There are 1,000 players over 30 days. Player p is active every (1 + p % 10) days.
#[tokio::test]
async fn daily_players_and_retention_match_player_activity() {
    let mut world = Fixture::empty();
    // A shard cannot be read before its first write.
    world.put("p0", &[("s", "gold", 1)]);
    with_metrics(&mut world, "CREATE GAME METRICS").await;
    assert!(world.rows("SELECT * FROM daily_players").await.is_empty(), "the game has no players yet");
    for day in 0..30 {
        let active = (0..1000).filter(|player| day % (1 + player % 10) == 0);
        world.append(active.map(|player| event(&format!("p{player}"), day * DAY_MS + player, "play", "")).collect());
    }
    for _ in 0..2 {
        let days = world.ordered("SELECT players FROM daily_players ORDER BY day").await;
        let players: Vec<_> = [0, 1, 2, 4, 6, 12, 24].iter().map(|day| cells(&days[*day])[0].to_owned()).collect();
        assert_eq!(players, ["1000", "100", "200", "300", "400", "500", "600"]);
        let last = world
            .ordered("SELECT players_of_30_days, new_players, returning_players FROM daily_players ORDER BY day DESC LIMIT 1")
            .await;
        assert_eq!(cells(&last[0]), ["1000", "0", "100"]);
        let retention = world.rows("SELECT players, day_1, day_3, day_7, day_14, day_28 FROM retention").await;
        assert_eq!(
            retention.iter().map(|row| cells(row)).collect::<Vec<_>>(),
            [["1000", "10.0", "20.0", "20.0", "30.0", "40.0"]]
        );
        let lapsed = "SELECT count(*), sum(active_days) FROM player_lifetimes WHERE last_event < '1970-01-24'";
        assert_eq!(cells(&world.rows(lapsed).await[0]), ["100", "300"]);
        world.materialize();
    }
}

/// Player p logs in at minute p and logs out an hour later.
#[tokio::test]
async fn concurrent_players_are_those_between_login_and_logout() {
    let mut world = Fixture::empty();
    let during =
        (0..1000).flat_map(|player| [(player, "in"), (player + 60, "out")].map(|(at, kind)| (player, at, kind)));
    world.append(during.map(|(player, at, kind)| event(&format!("p{player}"), at * MINUTE_MS, kind, "")).collect());
    with_metrics(&mut world, "CREATE GAME METRICS WITH (login = 'in, login', logout = 'out')").await;
    let found = world.ordered("SELECT players FROM concurrent_players ORDER BY minute").await;
    let found: Vec<i64> = found.iter().map(|row| cells(row)[0].parse().expect("a number")).collect();
    let expected = |minute: i64| if minute < 1000 { (minute + 1).min(60) } else { 1059 - minute };
    assert_eq!(found, (0..1060).map(expected).collect::<Vec<_>>());
}

/// Covers purchases, guild membership, scores, levels and funnels.
#[tokio::test]
async fn money_levels_scores_and_funnels_are_counted() {
    let mut world = Fixture::empty();
    let bought = [
        ("user1.comcast.com", "sabre", 6, 2),
        ("user1.comcast.com", "mirror_shield", 42, 1),
        ("user2.att.com", "katana", 10, 1),
        ("user2.att.com", "estoc", 7, 2),
        ("user2.comcast.com", "leather_shield", 5, 1),
    ];
    let buy = |(player, item, price, times): (&str, &str, i64, usize)| {
        let properties = format!(r#"{{"item":"{item}","price":{price}}}"#);
        vec![event(player, 5, "purchase", &properties); times * 52]
    };
    world.append(bought.into_iter().flat_map(buy).collect());
    // The game rejects leaving a guild that does not exist, but still logs the event.
    for (player, kind, guild, members, times) in [
        ("user1.comcast.com", "join_guild", "house_stark", 1, 4),
        ("user1.comcast.com", "leave_guild", "house_stark", -1, 3),
        ("anand.comcast.com", "join_guild", "grubs", 1, 2),
        ("dre.comcast.com", "join_guild", "grubs", 1, 1),
        ("dre.comcast.com", "join_guild", "secret_club", 1, 1),
        ("anand.comcast.com", "join_guild", "secret_club", 1, 1),
        ("user1.comcast.com", "leave_guild", "house_greyjoy", 0, 3),
    ] {
        let properties = format!(r#"{{"guild":"{guild}","members":{members}}}"#);
        world.append(vec![event(player, 5, kind, &properties); times * 52]);
    }
    let level = |player: &str, at_ms, kind: &str, level| event(player, at_ms, kind, &format!(r#"{{"level":{level}}}"#));
    let mut events = vec![
        level("ann", 1, "level_start", 1),
        level("ann", 2, "level_fail", 1),
        level("ann", 3, "level_start", 1),
        level("ann", 4, "level_complete", 1),
        level("bob", 5, "level_start", 1),
        event("ann", 6, "match", r#"{"points":7}"#),
        event("ann", 7, "match", r#"{"points":9}"#),
        event("bob", 7, "match", r#"{"points":9}"#),
        event("cid", 7, "match", r#"{"points":1}"#),
    ];
    // A step that occurs before the previous step does not count.
    events.extend([event("dan", 1, "level_complete", ""), event("dan", 2, "level_start", "")]);
    world.append(events);
    let options = "price = 'price', item = 'item', level = 'level', score = 'points', funnel = 'level_start, level_complete, match'";
    with_metrics(&mut world, &format!("CREATE GAME METRICS WITH ({options})")).await;
    for (sql, expected) in [
        (
            "SELECT player_id, purchases, revenue FROM player_revenue",
            vec![
                vec!["user1.comcast.com", "156", "2808.0"],
                vec!["user2.att.com", "156", "1248.0"],
                vec!["user2.comcast.com", "52", "260.0"],
            ],
        ),
        (
            "SELECT item, purchases FROM item_sales ORDER BY purchases DESC, item LIMIT 2",
            vec![vec!["estoc", "104"], vec!["sabre", "104"]],
        ),
        ("SELECT sum(purchases) FROM item_sales WHERE item NOT LIKE '%shield'", vec![vec!["260"]]),
        ("SELECT sum(events) FROM player_lifetimes WHERE player_id LIKE '%.com'", vec![vec!["1144"]]),
        ("SELECT count(guild) FROM events", vec![vec!["780"]]),
        (
            "SELECT guild, sum(members) FROM events WHERE members <> 0 GROUP BY 1",
            vec![vec!["grubs", "156"], vec!["house_stark", "52"], vec!["secret_club", "104"]],
        ),
        ("SELECT players, payers, purchases, revenue FROM daily_revenue", vec![vec!["9", "3", "364", "4316.0"]]),
        (
            "SELECT round(arpdau, 2), round(arppu, 2), round(conversion, 2) FROM daily_revenue",
            vec![vec!["479.56", "1438.67", "33.33"]],
        ),
        ("SELECT level, starts, fails, completions FROM levels WHERE level = 1", vec![vec!["1", "3", "1", "1"]]),
        ("SELECT * FROM leaderboard", vec![vec!["1", "ann", "9"], vec!["1", "bob", "9"], vec!["3", "cid", "1"]]),
        (
            "SELECT * FROM funnel",
            vec![vec!["1", "level_start", "3"], vec!["2", "level_complete", "1"], vec!["3", "match", "1"]],
        ),
    ] {
        let found = world.rows(sql).await;
        assert_eq!(found.iter().map(|row| cells(row)).collect::<Vec<_>>(), expected, "{sql}");
    }
}

#[tokio::test]
async fn pseudo_players_add_events_and_revenue_but_no_players() {
    let mut world = Fixture::empty();
    let buy = |player: &str, day: i64| event(player, day * DAY_MS, "purchase", r#"{"item":"gem","price":5}"#);
    world.append(vec![buy("anonymous-256", 0), buy("anonymous-0", 0), buy("anonymous-255", 1)]);
    let options = "price = 'price', item = 'item', score = 'price', funnel = 'purchase'";
    with_metrics(&mut world, &format!("CREATE GAME METRICS WITH ({options})")).await;
    for (sql, expected) in [
        ("SELECT players FROM daily_players", vec![vec!["1"]]),
        ("SELECT players FROM retention", vec![vec!["1"]]),
        ("SELECT players FROM funnel", vec![vec!["1"]]),
        ("SELECT player_id FROM sessions", vec![vec!["anonymous-256"]]),
        ("SELECT player_id FROM player_lifetimes", vec![vec!["anonymous-256"]]),
        ("SELECT player_id FROM player_revenue", vec![vec!["anonymous-256"]]),
        ("SELECT player_id FROM leaderboard", vec![vec!["anonymous-256"]]),
        ("SELECT purchases, buyers FROM item_sales ORDER BY day", vec![vec!["2", "1"], vec!["1", "0"]]),
        (
            "SELECT players, payers, revenue FROM daily_revenue ORDER BY day",
            vec![vec!["1", "1", "10.0"], vec!["0", "0", "5.0"]],
        ),
    ] {
        let found = world.ordered(sql).await;
        assert_eq!(found.iter().map(|row| cells(row)).collect::<Vec<_>>(), expected, "{sql}");
    }
}

#[tokio::test]
async fn buyers_and_the_players_of_levels_are_exact() {
    let mut world = Fixture::empty();
    let buy = |player: i64| event(&format!("p{}", player % 5_000), player, "purchase", r#"{"item":"gem","stage":1}"#);
    world.append((0..6_000).map(buy).collect());
    with_metrics(&mut world, "CREATE GAME METRICS WITH (item = 'item', level = 'stage', level_start = 'purchase')")
        .await;
    for _ in 0..2 {
        for sql in ["SELECT purchases, buyers FROM item_sales", "SELECT events, players FROM level_days"] {
            assert_eq!(cells(&world.rows(sql).await[0]), ["6000", "5000"], "{sql}");
        }
        world.materialize();
    }
}

#[tokio::test]
async fn the_events_of_support_tools_make_no_player_active() {
    let mut world = Fixture::empty();
    let of_support = [("bob", ROLLBACK_EVENT_TYPE), ("cid", CELL_EDIT_EVENT_TYPE), ("ann", ROLLBACK_EVENT_TYPE)];
    world.append(of_support.map(|(player, kind)| event(player, DAY_MS, kind, "")).to_vec());
    world.append(vec![event("ann", 0, "play", "")]);
    with_metrics(&mut world, "CREATE GAME METRICS").await;
    for sql in ["SELECT sum(players) FROM daily_players", "SELECT count(*) FROM sessions"] {
        assert_eq!(cells(&world.rows(sql).await[0]), ["1"], "{sql}");
    }
}

/// The kind is declared after the metrics have counted its events, and is then dropped.
#[tokio::test]
async fn the_metrics_ignore_the_events_of_entities() {
    let mut world = Fixture::empty();
    let buy = |player: &str| event(player, 5, "purchase", r#"{"item":"gem","price":5}"#);
    world.append(vec![buy("ann"), buy("guild:1"), buy("guild:2")]);
    let options = "price = 'price', item = 'item', level = 'price', level_start = 'purchase', score = 'price', \
funnel = 'purchase'";
    let sql = format!("CREATE GAME METRICS WITH ({options})");
    let Ok(Some(Statement::Create(parts))) = resolve(&world, &sql).await else { panic!("no metrics") };
    for (id, part) in (1..).zip(parts) {
        match part {
            MetricObject::Rollup(new) => {
                let planned = rollup::define::plan(&world.context(), &new).await.expect("a rollup");
                world.apply(Body::DefineRollup(Rollup { id, is_metric: true, ..planned }));
            }
            MetricObject::View(view) => drop(world.create_view(&view).await.expect("a view")),
        }
    }
    world.views.iter_mut().for_each(|view| view.is_metric = true);
    world.materialize();

    let guilds = EntityKind { name: "guilds".to_owned(), prefix: "guild:".to_owned() };
    for (kinds, count) in [(vec![], "3"), (vec![guilds], "1"), (vec![], "3")] {
        world.entity_kinds = kinds;
        for sql in [
            "SELECT players FROM daily_players",
            "SELECT players FROM retention",
            "SELECT players FROM funnel",
            "SELECT payers FROM daily_revenue",
            "SELECT purchases FROM daily_revenue",
            "SELECT count(*) FROM sessions",
            "SELECT count(*) FROM player_days",
            "SELECT count(*) FROM player_lifetimes",
            "SELECT count(*) FROM player_revenue",
            "SELECT count(*) FROM leaderboard",
            "SELECT buyers FROM item_sales",
            "SELECT CAST(revenue / 5 AS BIGINT) FROM item_revenue",
            "SELECT players FROM level_days",
            "SELECT starts FROM levels",
        ] {
            assert_eq!(cells(&world.rows(sql).await[0]), [count], "{sql} with {:?}", world.entity_kinds);
        }
        let of_events = "SELECT count(*) FROM (SELECT player_id, count(*) FROM events GROUP BY 1) AS ids";
        assert_eq!(cells(&world.rows(of_events).await[0]), ["3"], "a rollup must not change a query on events");
    }
}

/// The definitions have the forms that release 0.4.0 stored.
#[tokio::test]
async fn a_game_keeps_its_basic_metrics_unless_the_options_differ() {
    let rollup = |name: &str, statement: &str| Rollup {
        name: name.to_owned(),
        statement: statement.to_owned(),
        is_metric: true,
        ..Rollup::default()
    };
    let rollups = [
        rollup("player_days", "count(*) AS events"),
        rollup("player_purchases", r#"sum("price") AS revenue FROM events WHERE event_type IN ('buy', 'gift')"#),
    ];
    let query = "event_type IN ('login') AND lead(event_type) IN ('logout') > before + INTERVAL '1 month'".to_owned();
    let views = [ViewDefinition { name: "sessions".to_owned(), query, is_metric: true, ..ViewDefinition::default() }];
    let mut world = Fixture::empty();
    world.append(vec![event("ann", 1, "buy", r#"{"price":1,"cost":1}"#)]);
    let context = world.context();

    for (options, differing) in [
        ("", None),
        (", price = 'price', purchase = 'buy, gift'", None),
        (", price = 'price', purchase = 'buy'", Some("purchase")),
        (", price = 'cost', purchase = 'buy, gift'", Some("price")),
        (", login = 'enter'", Some("login")),
        (", score = 'price'", Some("score")),
        (", time_zone = 'UTC'", Some("time_zone")),
    ] {
        let sql = format!("CREATE GAME METRICS WITH (session_gap = '1 month'{options})");
        let resolved = Statement::of_text(&context, &rollups, &views, &sql).await.expect("is valid");
        assert_eq!(resolved, Some(Statement::Repeat { differing }), "{sql}");
    }
    let altered = Statement::of_text(&context, &rollups, &views, "ALTER GAME METRICS RESET (price)").await;
    assert!(altered.expect_err("is refused").to_string().contains("DROP GAME METRICS"));

    for (options, differing) in [("", None), ("WITH (session_gap = '1 month')", Some("login"))] {
        let without_sessions =
            Statement::of_text(&context, &rollups, &[], &format!("CREATE GAME METRICS {options}")).await;
        assert_eq!(without_sessions.expect("is valid"), Some(Statement::Repeat { differing }));
    }
}

#[tokio::test]
async fn repeating_the_statement_resets_no_option() {
    for (option, value) in [("session_gap", "1 minute"), ("score", "points"), ("funnel", "a, b"), ("passive", "gift")] {
        let mut world = Fixture::empty();
        world.append(vec![event("ann", 1, "a", r#"{"points":1}"#)]);
        let create = format!("CREATE GAME METRICS WITH ({option} = '{value}')");
        with_metrics(&mut world, &create).await;
        world.views.iter_mut().for_each(|view| view.is_metric = true);

        let repeat = async |sql: &str| Statement::of_text(&world.context(), &[], &world.views, sql).await.expect(sql);
        assert_eq!(repeat("CREATE GAME METRICS").await, Some(Statement::Omit(option)));
        assert!(matches!(repeat(&create).await, Some(Statement::Create(_))), "{create}");
    }
}

#[tokio::test]
async fn options_are_checked() {
    let mut world = Fixture::empty();
    world.put("p0", &[("s", "gold", 1)]);
    let parse = async |sql: &str| resolve(&world, sql).await;
    assert!(matches!(parse("drop game metrics").await, Ok(Some(Statement::Drop))));
    assert!(matches!(parse("CREATE GAME METRICS WITH (login = 'it''s', session_gap = '1 hour')").await, Ok(Some(_))));
    assert!(matches!(parse("CREATE ROLLUP game AS SELECT 1").await, Ok(None)));
    for options in [
        "x = 'y'",
        "login = ''",
        "funnel = 'a, b, a'",
        "login = 'a', login = 'b'",
        "session_gap = 'soon'",
        "session_gap = '1 month'",
        "login = 'a, b', logout = 'b'",
        "price = 5",
        "",
    ] {
        let sql = format!("CREATE GAME METRICS WITH ({options})");
        assert!(matches!(parse(&sql).await, Err(DefineError::Syntax(_))), "{options}");
    }
    // Option values are not expanded as placeholders or interpreted as SQL.
    let Ok(Some(Statement::Create(parts))) =
        parse("CREATE GAME METRICS WITH (login = '{logout}', logout = 'a''); DROP')").await
    else {
        panic!("no metrics")
    };
    let Ok(Some(Statement::Create(plain))) = parse("CREATE GAME METRICS").await else { panic!("no metrics") };
    assert!(parts.iter().map(MetricObject::name).eq(plain.iter().map(MetricObject::name)));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: galoo_harness::tier::pick(4, 24), ..ProptestConfig::default() })]

    /// Compares daily activity and sessions with a model that iterates over each player's events.
    #[test]
    fn days_and_sessions_match_a_reference_model(
        steps in prop::collection::vec((0usize..5, prop::sample::select(vec![1i64, 29, 30, 31, 200, 2_000, 12_000, 50_000]), 0usize..5), 1..80),
    ) {
        let kinds = ["login", "logout", "a", "b", "c"];
        let (mut now, mut events) = ([0i64; 5], Vec::new());
        for (player, minutes, kind) in steps {
            now[player] += minutes;
            events.push((player, now[player], kinds[kind]));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let mut world = Fixture::empty();
        let of = |(player, minute, kind): &(usize, i64, &str)| event(&format!("p{player}"), minute * MINUTE_MS, kind, "");
        world.append(events.iter().map(of).collect());
        runtime.block_on(with_metrics(&mut world, "CREATE GAME METRICS"));
        let read = |sql: &str| {
            let rows = runtime.block_on(world.ordered(sql));
            rows.iter().map(|row| cells(row).into_iter().map(|cell| cell.parse().expect("a number")).collect()).collect::<Vec<Vec<i64>>>()
        };

        let (mut sessions, marks) = (Vec::new(), ["login", "logout"]);
        for player in 0..5 {
            let mut before: Option<(i64, &str)> = None;
            let mut is_in = false;
            let player_events: Vec<_> = events.iter().filter(|event| event.0 == player).collect();
            for (position, (_, at, kind)) in player_events.iter().enumerate() {
                let next_marker = player_events[position..].iter().find(|(_, _, kind)| marks.contains(kind));
                let is_between = is_in && next_marker.is_some_and(|(_, _, kind)| *kind == "logout");
                let begins = before.is_none_or(|(then, previous_kind)| {
                    *kind == "login" || previous_kind == "logout" || (!is_between && at - then > 30)
                });
                if begins {
                    sessions.push(vec![player as i64, *at, *at, 0]);
                }
                let session = sessions.last_mut().expect("one has begun");
                (session[2], session[3]) = (*at, session[3] + 1);
                before = Some((*at, *kind));
                is_in = if marks.contains(kind) { *kind == "login" } else { is_in };
            }
        }
        let minutes = |column: &str| format!("CAST(date_part('epoch', {column}) AS BIGINT) / 60");
        let sql = format!(
            "SELECT CAST(substr(player_id, 2) AS BIGINT), {}, {}, events FROM sessions ORDER BY player_id, session",
            minutes("started"), minutes("ended"),
        );
        prop_assert_eq!(read(&sql), sessions);

        let active = |player: usize, days: std::ops::Range<i64>| {
            events.iter().any(|(of, at, _)| *of == player && days.contains(&(at / 1_440)))
        };
        let count = |is: &dyn Fn(usize) -> bool| (0..5).filter(|player| is(*player)).count() as i64;
        let all = events.iter().map(|(_, at, _)| at / 1_440);
        let days = all.clone().min().expect("a day")..=all.max().expect("a day");
        let days = days.filter(|day| count(&|player| active(player, *day..day + 1)) > 0);
        let expected: Vec<_> = days.map(|day| vec![
            day,
            count(&|player| active(player, day..day + 1)),
            count(&|player| active(player, day..day + 1) && !active(player, i64::MIN..day)),
            count(&|player| active(player, day - 6..day + 1)),
            count(&|player| active(player, day - 29..day + 1)),
        ]).collect();
        let sql = format!(
            "SELECT {} / 1440, players, new_players, players_of_7_days, players_of_30_days FROM daily_players ORDER BY day",
            minutes("day"),
        );
        prop_assert_eq!(read(&sql), expected);
    }
}

#[tokio::test]
async fn an_option_with_an_ambiguous_prefix_operator_is_refused() {
    let mut world = Fixture::empty();
    world.append(vec![event("ann", 1, "a", r#"{"n":1}"#)]);
    let create = |score: &str| format!("CREATE GAME METRICS WITH (score = '{score}')");
    for score in ["-n^2", "~n + 1", "@n - 1"] {
        let error = resolve(&world, &create(score)).await.expect_err(score).to_string();
        assert!(error.contains("use parentheses"), "{error}");
    }
    for score in ["(-n)^2", "-n * 2", "@n * 2"] {
        assert!(resolve(&world, &create(score)).await.is_ok(), "{score}");
    }
}
