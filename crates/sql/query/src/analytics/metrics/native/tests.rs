//! Tests that the native form of each view returns the same rows and column types as its stored SQL.

use arrow::{datatypes::DataType, util::pretty::pretty_format_batches};
use datafusion::physical_plan::collect;
use galoo_proto::{
    TokenRange,
    command::{ForgetPlayer, command::Body},
    meta::ViewDefinition,
};
use galoo_storage::{rollup::summary::DAY_MS, view::View};

use crate::{
    ReadSnapshot,
    fixture::{Fixture, event},
    metrics::{MetricObject, Statement},
};

const VIEWS: [&str; 7] =
    ["daily_players", "retention", "daily_revenue", "player_lifetimes", "sessions", "concurrent_players", "funnel"];
const OF_DAYS: [&str; 2] = ["daily_players", "retention"];

/// A game with metrics and a seeded source of events.
struct Game {
    world: Fixture,
    random: u64,
}

impl Game {
    async fn new() -> Self {
        let mut game = Self { world: Fixture::empty(), random: 7 };
        game.play(200);
        let sql = "CREATE GAME METRICS WITH (login = 'login, both', logout = 'it''s over, both', price = 'price', \
                   session_gap = '20 minutes', funnel = 'login, play, purchase')";
        let Some(Statement::Create(parts)) = Statement::parse(sql).expect("parses") else { panic!("no metrics") };
        for (id, part) in (1..).zip(parts) {
            match part {
                MetricObject::Rollup(rollup) => game.world.create_rollup(id, &rollup).await.expect("a rollup"),
                MetricObject::View(view) => drop(game.world.create_view(&view).await.expect("a view")),
            }
        }
        game
    }

    fn random_below(&mut self, end: u64) -> i64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((self.random >> 33) % end).cast_signed()
    }

    /// Appends bursts of four events on random days, so most are late. Some have equal times or lie in the future.
    fn play(&mut self, count: usize) {
        let mut events = Vec::new();
        while events.len() < count {
            let player = match self.random_below(40) {
                number @ 37.. => format!("anonymous-{number}"),
                number => format!("p{number}"),
            };
            let day = if self.random_below(30) == 0 {
                80_000
            } else {
                self.random_below(45) + 40 * self.random_below(2) * self.random_below(3)
            };
            for _ in 0..4 {
                let kind = ["login", "it's over", "both", "play", "play", "purchase"][self.random_below(6) as usize];
                events.push(event(&player, day * DAY_MS + self.random_below(8) * 600_000, kind, r#"{"price":3}"#));
            }
        }
        self.world.append(events);
    }

    /// Returns the column types and the sorted rows of a query.
    async fn run_query(&self, view: &View, is_metric: bool, sql: &str) -> (Vec<DataType>, Vec<String>) {
        let views = self.world.views.iter().map(|view| ViewDefinition { is_metric, ..view.clone() }).collect();
        let snapshot = ReadSnapshot { views, ..ReadSnapshot::of(std::slice::from_ref(view)) };
        let session = self.world.queries.context("g", snapshot).expect("context").state();
        let plan = crate::dialect::syntax::plan(&session, sql).await.expect(sql);
        let plan = crate::physical_plan(&session, &plan).await.expect(sql);
        let shown = datafusion::physical_plan::displayable(plan.as_ref()).indent(false).to_string();
        assert_eq!(shown.contains("TableExec: metric"), is_metric, "{shown}");
        let plain = |kind: &DataType| match kind {
            DataType::Utf8View => DataType::Utf8,
            DataType::Timestamp(_, zone) => DataType::Timestamp(arrow::datatypes::TimeUnit::Second, zone.clone()),
            other => other.clone(),
        };
        let types = plan.schema().fields().iter().map(|field| plain(field.data_type())).collect();
        let batches = collect(plan, session.task_ctx()).await.expect(sql);
        let mut rows: Vec<_> =
            pretty_format_batches(&batches).expect("prints").to_string().lines().map(str::to_owned).collect();
        rows.sort();
        (types, rows)
    }

    async fn check_at(&self, view: &View, names: &[&str], step: &str) {
        for name in names {
            let sql = format!("SELECT * FROM {name}");
            assert_eq!(
                self.run_query(view, true, &sql).await,
                self.run_query(view, false, &sql).await,
                "{name} {step}"
            );
        }
    }

    async fn check(&self, names: &[&str], step: &str) {
        self.check_at(&self.world.view(), names, step).await;
    }
}

#[tokio::test]
async fn native_views_equal_their_stored_sql() {
    let mut game = Game::new().await;
    game.check(&VIEWS, "before materialization").await;
    game.world.build();
    game.world.materialize();
    game.play(200);
    game.world.build();
    game.play(200);
    game.check(&VIEWS, "with late events").await;
    game.world
        .apply(Body::ForgetPlayer(ForgetPlayer { range: Some(TokenRange::FULL.into()), player_id: "p3".to_owned() }));
    game.check(&VIEWS, "after an erasure").await;
    game.play(200);
    game.world.materialize();
    game.world.drop_before(20 * DAY_MS);
    game.check(&VIEWS, "after events expired").await;
    let view = game.world.view();
    for sql in ["SELECT * FROM sessions WHERE player_id IN ('p1', 'p2')", "SELECT count(*) FROM sessions"] {
        assert_eq!(game.run_query(&view, true, sql).await, game.run_query(&view, false, sql).await, "{sql}");
    }
}

#[tokio::test]
async fn an_older_snapshot_does_not_see_later_events() {
    let mut game = Game::new().await;
    let older = game.world.view();
    game.play(40);
    game.check(&OF_DAYS, "when newest").await;
    game.check_at(&older, &OF_DAYS, "when older").await;
}
