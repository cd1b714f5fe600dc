//! Tests that the native forms of the metrics equal their stored SQL, whatever the age of the summaries.

use std::sync::Arc;

use galoo_proto::{
    RollupId, Seq, Token, TokenRange,
    access::{CELL_EDIT_EVENT_TYPE, ROLLBACK_EVENT_TYPE},
    command::{DeleteEvents, ForgetPlayer, command::Body},
    rollup::Rollup,
};
use galoo_storage::{
    deletion::encode_seqs,
    engine::{Family, WriteBatch},
    key,
    rollup::{
        read::cache::RollupCache,
        summary::{ALL_DAYS, DAY_MS, Subject, Summary, funnel::Funnel},
    },
    scan::{EventFilter, ReadStats, Step},
    shard::FORMAT_VERSION,
};

use crate::{
    fixture::{Fixture, event},
    metrics::{MetricObject, Statement, summaries},
    rollup::define::{self, DefineError},
};

const OPTIONS: &str = "time_zone = 'America/New_York', country = 'country', build = 'build', passive = 'gift', \
    exclude = 'tester', session_max = '3 hours', price = 'price', refund = 'refund', currency = 'USD', \
    price_currency = 'currency', funnel = 'login, play, purchase', funnel_window = '5 days', \
    score = 'price'";

/// New York's clocks went forward on day 115, 1970-04-26.
const QUERIES: [&str; 14] = [
    "SELECT * FROM metric_totals",
    "SELECT * FROM metric_totals WHERE day > '1970-04-24' AND day <= '1970-04-27'",
    "SELECT * FROM player_lifetimes",
    "SELECT * FROM player_lifetimes WHERE player_id IN ('p1', 'p2')",
    "SELECT * FROM sessions",
    "SELECT player_id, started, ended, events FROM sessions WHERE ended >= '1970-04-26 05:10'",
    "SELECT * FROM concurrent_players",
    "SELECT * FROM concurrent_players WHERE minute >= '1970-04-26'",
    "SELECT * FROM daily_sessions WHERE day >= '1970-04-25' AND day < '1970-04-28'",
    "SELECT * FROM funnel",
    "SELECT * FROM leaderboard",
    "SELECT * FROM leaderboard ORDER BY rank, player_id LIMIT 2",
    "SELECT * FROM metric_minutes",
    "SELECT * FROM metric_minutes WHERE minute >= '1970-04-25 23:02:30' AND minute < '1970-04-27 01:02'",
];

/// A game with metrics and a source of scattered events.
struct Game {
    world: Fixture,
    visits: i64,
}

impl Game {
    fn empty() -> Self {
        let mut world = Fixture::empty();
        world.format = FORMAT_VERSION;
        Self { world, visits: 0 }
    }

    async fn new(options: &str) -> Self {
        let mut game = Self::empty();
        game.play(30);
        game.define(options).await;
        game
    }

    async fn define(&mut self, options: &str) {
        let sql = format!("CREATE GAME METRICS WITH ({options})");
        let resolved = Statement::of_text(&self.world.context(), &[], &[], &sql).await.expect("parses");
        let Some(Statement::Create(objects)) = resolved else { panic!("no metrics") };
        for (id, object) in (1..).zip(objects) {
            match object {
                MetricObject::Rollup(new) => {
                    let planned = define::plan(&self.world.context(), &new).await.expect("a rollup");
                    self.world.apply(Body::DefineRollup(Rollup { id, is_metric: true, ..planned }));
                }
                MetricObject::View(view) => drop(self.world.create_view(&view).await.expect("a view")),
            }
        }
        self.use_native(true);
    }

    fn use_native(&mut self, is_native: bool) {
        for view in &mut self.world.views {
            view.is_metric = is_native;
            view.has_zoned_times = is_native;
        }
    }

    /// Appends visits of six events around midnight in UTC or New York, on days in no order.
    fn play(&mut self, visits: i64) {
        let mut events = Vec::new();
        for visit in self.visits..self.visits + visits {
            let pick = |salt: i64, end: i64| (visit * 37 + salt + 100).pow(3) % 10_007 % end;
            let player = if pick(1, 10) == 0 { "anonymous-1".to_owned() } else { format!("p{}", pick(2, 7)) };
            let day = if pick(3, 2) == 0 { 114 + pick(4, 3) } else { 90 + pick(5, 60) };
            let mut time_ms = day * DAY_MS + (pick(6, 7) - 2) * 3_600_000;
            for step in 0..6 {
                time_ms += [0, 20, 30, 45, 100][pick(10 + step, 5) as usize] * 60_000;
                let types = ["login", "logout", "play", "play", "gift", "purchase", "refund"];
                let properties = [
                    r#"{"country":"DE","price":2.5,"currency":"eur"}"#,
                    r#"{"country":"JP","build":10,"price":-1}"#,
                    r#"{"build":8,"tester":true,"price":9}"#,
                    r#"{"tester":false,"price":4}"#,
                    "",
                ];
                let event_type = types[pick(20 + step, 7) as usize];
                events.push(event(&player, time_ms, event_type, properties[pick(30 + step, 5) as usize]));
            }
        }
        self.visits += visits;
        self.world.append(events);
    }

    /// Stores the summaries, and returns how many have changed.
    fn summarize(&self) -> usize {
        let refreshes = self.for_each_summary(&RollupCache::default(), |summary| summary.prepare(&|_| Step::Continue));
        let refreshes: Vec<_> = refreshes.into_iter().filter_map(Result::transpose).collect();
        let count = refreshes.len();
        for refresh in refreshes {
            assert!(refresh.expect("prepares").commit(self.world.engine.as_ref()).expect("commits"));
        }
        count
    }

    fn for_each_summary<T>(&self, cache: &RollupCache, work: impl Fn(&Summary<'_>) -> T) -> Vec<T> {
        let view = self.world.view();
        summaries::for_each(&view, &self.world.views, &[], cache, work).expect("opens")
    }

    fn forget(&mut self, player: &str) {
        let forget =
            ForgetPlayer { range: Some(TokenRange::FULL.into()), player_id: player.to_owned(), ..Default::default() };
        self.world.apply(Body::ForgetPlayer(forget));
    }

    /// Deletes a player's events of one type, and replaces every second one with a login.
    fn correct(&mut self, player: &str, event_type: &str) {
        let filter = EventFilter { event_types: Some(vec![event_type.to_owned()]), ..EventFilter::player(player) };
        let found: Vec<_> = self.world.view().events_after(Seq(0), filter).map(|event| event.expect("reads")).collect();
        let originals = found.iter().step_by(2).filter_map(|stored| stored.event.as_ref());
        self.world.apply(Body::DeleteEvents(DeleteEvents {
            range: Some(TokenRange::FULL.into()),
            seqs: encode_seqs(found.iter().map(|stored| Seq(stored.seq))),
            replacements: originals.map(|original| event(player, original.event_time_ms, "login", "")).collect(),
            tokens: vec![Token::of(player).0],
            ..DeleteEvents::default()
        }));
        assert!(found.len() > 1 && self.world.view().deleted() == self.world.view().hlc());
    }

    fn has_usable_summary(&self) -> bool {
        let (view, cache) = (self.world.view(), RollupCache::default());
        let summary = Summary::open(&view, RollupId(1), &[], Subject::Days, &cache).expect("opens");
        summary.read_stored(ALL_DAYS, &|_| Step::Continue).expect("reads").is_some()
    }

    /// Runs a query with the stack of a node's query thread, which the stored SQL of the funnel needs.
    fn stored_rows(&mut self, sql: &str) -> Vec<String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let world = &mut self.world;
        let run = move || runtime.block_on(world.rows(sql));
        let builder = std::thread::Builder::new().stack_size(crate::limits::STACK_BYTES);
        std::thread::scope(|scope| builder.spawn_scoped(scope, run).expect("a thread").join().expect("runs"))
    }

    async fn check(&mut self, queries: &[&str], step: &str) {
        for sql in queries {
            self.use_native(false);
            let stored = self.stored_rows(sql);
            self.use_native(true);
            assert!(!stored.is_empty(), "{sql} {step}");
            assert_eq!(self.world.rows(sql).await, stored, "{sql} {step}");
        }
    }
}

#[tokio::test]
async fn the_native_funnel_of_first_attempts_equals_its_stored_sql() {
    let mut game =
        Game::new("funnel = 'login, play, purchase', funnel_window = '2 hours', funnel_attempt = 'first'").await;
    game.check(&["SELECT * FROM funnel"], "without summaries").await;
}

#[tokio::test]
async fn native_views_equal_their_stored_sql_with_and_without_summaries() {
    let mut game = Game::new(OPTIONS).await;

    // The times reach the scans.
    for (sql, scan) in [
        ("SELECT * FROM daily_revenue WHERE day >= '1970-01-02'", "metric totals of 1 shards from 86400000"),
        ("SELECT * FROM lifetime_value WHERE cohort >= '1970-01-02'", "metric totals of 1 shards from 86400000"),
        ("SELECT * FROM concurrent_players WHERE minute >= '1970-01-02'", "metric minutes of 1 shards from 86400000"),
        ("SELECT * FROM metric_minutes WHERE minute >= '1970-01-02'", "metric activity of 1 shards from 86400000"),
        ("SELECT count(*) FROM sessions WHERE started >= '1970-01-02'", "metric sessions of 1 shards from 86400000"),
    ] {
        let plan = game.world.ordered(&format!("EXPLAIN {sql}")).await.concat();
        assert!(plan.contains(scan), "{plan}");
    }
    assert!(!game.has_usable_summary());
    game.check(&QUERIES, "without summaries").await;

    // The first changes are in the cells, and the later ones only in the events.
    assert_eq!(game.summarize(), 5);
    assert_eq!(game.summarize(), 0);
    game.play(20);
    game.world.build();
    game.world.materialize();
    game.play(20);
    assert!(game.has_usable_summary());
    let summarized =
        [QUERIES[0], QUERIES[1], QUERIES[6], QUERIES[7], QUERIES[8], QUERIES[9], QUERIES[11], QUERIES[12], QUERIES[13]];
    game.check(&summarized, "with late events").await;

    assert_eq!(game.summarize(), 5);
    game.check(&[QUERIES[0], QUERIES[6]], "after an incremental refresh").await;

    let totals = [QUERIES[0], QUERIES[6], QUERIES[9], QUERIES[11], QUERIES[12], QUERIES[13]];
    game.forget("p3");
    game.correct("p1", "purchase");
    game.correct("p2", "play");
    game.play(5);
    game.forget("p2");
    assert!(game.has_usable_summary());
    game.check(&totals, "before the cells are corrected").await;
    game.world.materialize();
    assert!(game.has_usable_summary());
    assert_eq!(game.summarize(), 5);
    game.check(&totals, "after erasures and corrections").await;

    game.world.drop_before(115 * DAY_MS);
    game.correct("p0", "play");
    assert!(game.has_usable_summary());
    game.check(&totals, "after expiry").await;

    // The player's oldest cells have outlived their events.
    game.forget("p6");
    assert!(!game.has_usable_summary());
    assert_eq!(game.summarize(), 5);
    game.check(&totals, "after an erasure under retention").await;
}

#[tokio::test]
async fn active_players_are_counted_once_when_events_arrive_between_earlier_ones() {
    let mut game = Game::new("passive = 'gift'").await;
    for minutes in [[0, 9, 700], [4, 9, 20], [-4, 2, 703], [15, 16, 698]] {
        game.summarize();
        let times_ms = minutes.map(|minute| 114 * DAY_MS + minute * 60_000 + minute * 13);
        game.world.append(times_ms.map(|time_ms| event("regular", time_ms, "play", "")).into());
        game.check(&[QUERIES[12]], &format!("after {minutes:?}")).await;
    }
}

#[tokio::test]
async fn a_reader_continues_the_cached_changes_that_its_view_has_reached() {
    let mut game = Game::new(OPTIONS).await;
    game.summarize();
    let cache = RollupCache::default();
    let read = |summary: &Summary<'_>| {
        let mut rows = Vec::new();
        let totals = summary.read_stored(ALL_DAYS, &|_| Step::Continue).expect("reads").expect("is stored");
        let push = |day, group: &[u8], measures: &[i128]| {
            rows.push((day, group.to_vec(), measures.to_vec()));
            Ok(())
        };
        totals.for_each(push).expect("decodes");
        rows
    };

    let mut earlier = Vec::new();
    for round in 0..6 {
        game.play(4);
        match round {
            1 => game.forget("p3"),
            2 => game.correct("p1", "purchase"),
            3 => assert_eq!(game.summarize(), 5),
            _ => game.world.materialize(),
        }
        game.for_each_summary(&cache, |summary| summary.warm(&|_| Step::Continue).expect("warms"));
        game.play(2);
        earlier.push((game.world.view(), game.for_each_summary(&RollupCache::default(), read)));
        for (view, expected) in earlier.iter().rev() {
            let rows = summaries::for_each(view, &game.world.views, &[], &cache, read);
            assert_eq!(&rows.expect("opens"), expected, "round {round}");
        }
    }

    // A second read of one view looks only at the stored summary.
    game.play(4);
    let [first, second] = [(); 2].map(|()| {
        let reads = Arc::new(ReadStats::default());
        let view = game.world.view().counting(reads.clone());
        Summary::open(&view, RollupId(1), &[], Subject::Days, &cache)
            .expect("opens")
            .read(0..1, &|_| Step::Continue)
            .expect("reads");
        reads.counts().filter(|(name, _)| *name == "bytes_read").map(|(_, bytes)| bytes).sum::<u64>()
    });
    assert!(first > 0 && second == 0, "{first} and {second} bytes");
}

#[tokio::test]
async fn the_default_metrics_use_summaries() {
    let mut game = Game::new("price = 'price'").await;
    assert_eq!(game.summarize(), 3);
    game.play(20);
    game.world.materialize();
    assert!(game.has_usable_summary());
    let daily = ["SELECT * FROM daily_players", "SELECT * FROM retention", "SELECT * FROM daily_revenue"];
    game.check(&daily, "with late events").await;
    game.check(&QUERIES[5..8], "with late events").await;
}

/// Release 0.4.0 wrote summaries of version 1, which can count the events of an undone import.
#[tokio::test]
async fn the_summaries_of_an_earlier_release_are_computed_again() {
    let game = Game::new("price = 'price'").await;
    game.summarize();
    let key = [key::rollup_summaries(game.world.view().keyspace(), RollupId(1)).start, vec![0]].concat();
    let mut header = game.world.engine.get(Family::Rollups, &key).expect("reads").expect("a header");
    header[0] = 1;
    let mut batch = WriteBatch::default();
    batch.put(Family::Rollups, key, header);
    game.world.engine.write(batch).expect("writes");

    assert!(!game.has_usable_summary());
    assert_eq!(game.summarize(), 1);
    assert!(game.has_usable_summary());
}

#[tokio::test]
async fn support_events_are_activity_only_if_listed() {
    for (options, is_activity) in
        [("time_zone = 'UTC'", false), ("passive = 'gift'", false), ("active = 'play, galoo.cell_edit'", true)]
    {
        let mut game = Game::new(options).await;
        let queries = ["SELECT * FROM daily_players", "SELECT * FROM daily_sessions"];
        let mut before = Vec::new();
        for sql in queries {
            before.push(game.world.rows(sql).await);
        }
        let types = [CELL_EDIT_EVENT_TYPE, ROLLBACK_EVENT_TYPE];
        game.world.append(types.map(|event_type| event("p1", 200 * DAY_MS, event_type, "")).into());
        for (sql, before) in queries.into_iter().zip(before) {
            assert_eq!(game.world.rows(sql).await != before, is_activity, "{sql} with {options}");
        }
        game.check(&queries, options).await;
    }
}

#[tokio::test]
async fn a_range_of_days_costs_the_same_after_more_history() {
    let mut game = Game::new("time_zone = 'UTC', country = 'country'").await;
    let mut read_bytes = Vec::new();
    for days in [0..1, 1..60] {
        let history =
            days.flat_map(|day| (0..20).map(move |player| event(&format!("old{player}"), day * DAY_MS, "play", "")));
        game.world.append(history.collect());
        game.world.materialize();
        game.summarize();

        let reads = Arc::new(ReadStats::default());
        let view = game.world.view().counting(reads.clone());
        let cache = RollupCache::default();
        let summary = Summary::open(&view, RollupId(1), &[], Subject::Days, &cache).expect("opens");
        summary.read(110..120, &|_| Step::Continue).expect("reads");
        read_bytes.extend(reads.counts().filter(|(name, _)| *name == "bytes_read").map(|(_, bytes)| bytes));
    }
    assert!(read_bytes[0] > 0 && read_bytes[0] == read_bytes[1], "{read_bytes:?}");
}

/// Appends a login and a score for each of some players. The scores are scattered, and three players share each.
fn compete(game: &mut Game, players: std::ops::Range<i64>) {
    let events = players.flat_map(|player| {
        let (id, score) = (format!("c{player}"), format!(r#"{{"points":{}}}"#, player / 3 * 7_919 % 10_007));
        [event(&id, DAY_MS, "login", ""), event(&id, (2 + player % 3) * DAY_MS, "play", &score)]
    });
    game.world.append(events.collect());
}

/// Returns metrics with more players than a summary of scores lists.
async fn competition() -> Game {
    let mut game = Game::empty();
    compete(&mut game, 0..900);
    game.define("score = 'points', funnel = 'login, play'").await;
    game.world.build();
    game.world.materialize();
    assert_eq!(game.summarize(), 5);
    game
}

#[tokio::test]
async fn only_a_query_of_the_first_ranks_reads_only_the_leading_players() {
    let mut game = competition().await;
    for (sql, rank_max) in [
        ("SELECT * FROM leaderboard ORDER BY rank, player_id LIMIT 10", Some(10)),
        ("SELECT * FROM leaderboard ORDER BY rank, player_id DESC LIMIT 4 OFFSET 600", Some(604)),
        ("SELECT player_id FROM leaderboard ORDER BY score DESC, player_id LIMIT 4", Some(4)),
        ("SELECT * FROM leaderboard WHERE rank <= 5 AND player_id LIKE 'c%'", Some(5)),
        ("SELECT * FROM leaderboard WHERE rank = 4", Some(4)),
        ("SELECT * FROM leaderboard WHERE rank > 890", None),
        ("SELECT * FROM leaderboard WHERE score < 50", None),
        ("SELECT * FROM leaderboard WHERE player_id LIKE '%7' ORDER BY rank, player_id LIMIT 3", None),
        ("SELECT score FROM leaderboard WHERE player_id IN ('c5', 'c9') ORDER BY score DESC LIMIT 1", None),
        ("SELECT * FROM leaderboard ORDER BY rank DESC, player_id LIMIT 3", None),
        ("SELECT * FROM leaderboard ORDER BY score, player_id LIMIT 3", None),
        ("SELECT rank, count(*) OVER () FROM leaderboard ORDER BY rank LIMIT 3", None),
        ("SELECT rank() OVER (ORDER BY score) AS own, score FROM leaderboard ORDER BY own LIMIT 3", None),
    ] {
        let plan = game.world.ordered(&format!("EXPLAIN {sql}")).await.concat();
        let scan = rank_max.map_or_else(|| " to rank".to_owned(), |rank| format!("scores of 1 shards to rank {rank}"));
        assert_eq!(plan.contains(&scan), rank_max.is_some(), "{sql}: {plan}");
        game.check(&[sql], "at rest").await;
    }
}

#[tokio::test]
async fn the_best_scores_and_the_funnel_follow_new_and_lost_events() {
    let mut game = competition().await;
    let queries = ["SELECT * FROM leaderboard WHERE rank <= 7", "SELECT * FROM funnel"];
    for round in 0..4 {
        let rows = game.world.ordered("SELECT player_id FROM leaderboard ORDER BY rank, player_id LIMIT 200").await;
        let leaders: Vec<&str> = rows.iter().map(|row| row.trim_matches(['|', ' '])).collect();
        let (erased, corrected) = leaders.split_at(if round < 2 { 2 } else { 190 });
        erased.iter().for_each(|player| game.forget(player));
        game.world.append(vec![event(corrected[0], 0, "play", r#"{"points":1}"#)]);
        game.correct(corrected[0], "play");
        compete(&mut game, 900 + 9 * round..909 + 9 * round);
        game.check(&queries, "before a refresh").await;
        game.world.materialize();
        assert_eq!(game.summarize(), 5);
        game.check(&queries, "after a refresh").await;
    }
}

#[tokio::test]
async fn the_best_scores_and_the_funnel_cost_the_same_with_more_players() {
    let mut game = competition().await;
    let funnel =
        Funnel { steps: vec!["login".to_owned(), "play".to_owned()], window_ms: None, counts_best_attempt: true };
    let mut read_bytes = Vec::new();
    for players in [900..901, 901..9_000] {
        let count = players.end;
        compete(&mut game, players);
        game.world.build();
        game.world.materialize();
        game.summarize();

        let (reads, cache) = (Arc::new(ReadStats::default()), RollupCache::default());
        let view = game.world.view().counting(reads.clone());
        let scores = view.rollups().expect("reads").iter().find(|rollup| rollup.name == "score_facts").map(|r| r.id);
        let open = |rollup, subject| Summary::open(&view, RollupId(rollup), &[], subject, &cache).expect("opens");
        let totals = open(1, Subject::Funnel(&funnel)).read(ALL_DAYS, &|_| Step::Continue).expect("reads");
        assert_eq!(funnel.players(&totals).expect("decodes"), [count, count]);
        let leading = open(scores.expect("exists"), Subject::Scores).leading_scores(9, &|_| Step::Continue);
        assert_eq!(leading.expect("reads").len(), 9);
        read_bytes.extend(reads.counts().filter(|(name, _)| *name == "bytes_read").map(|(_, bytes)| bytes));
    }
    assert!(read_bytes[0] > 0 && read_bytes[1] < read_bytes[0] * 11 / 10, "{read_bytes:?}");
}

#[tokio::test]
async fn options_that_do_not_fit_are_rejected_by_name() {
    let mut game = Game::empty();
    game.play(1);
    for (options, cause) in [
        ("time_zone = 'Mars/Base'", "time zone"),
        ("refund = 'refund'", "requires the option \"price\""),
        ("price = 'p', rates = 'fx'", "requires the option \"price_currency\""),
        ("price = 'p', currency = 'U S'", "a code"),
        ("price = 'p', refund = 'purchase'", "in both"),
        ("active = 'a', passive = 'b'", "cannot be combined"),
        ("session_max = '1 month'", "without months"),
        ("exclude = 'a) OR (b'", "a condition"),
        ("rates = 'fx; DROP TABLE fx'", "the name of a table"),
    ] {
        let sql = format!("CREATE GAME METRICS WITH ({options})");
        let parsed = Statement::of_text(&game.world.context(), &[], &[], &sql).await;
        assert!(
            matches!(&parsed, Err(DefineError::Syntax(message)) if message.contains(cause)),
            "{options}: {parsed:?}"
        );
    }
}
