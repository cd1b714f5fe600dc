//! The game metrics equal a model of the imported events, after late events, a split, an erasure and a restart, and on
//! a node that holds only some of the shards.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{BufWriter, Write},
    ops::Range,
    path::Path,
};

use crate::{
    scripts::run_script,
    support::{self, Server},
};

const DAY_MS: u64 = 86_400_000;
const DAYS: u64 = 35;

/// The active days of each player. On such a day, a player logs in, buys an item for 3 and logs out an hour later.
#[derive(Default)]
struct Model(BTreeMap<u64, BTreeSet<u64>>);

impl Model {
    /// Imports the events of `players` on `days`. Player `p` is active every `1 + p % 12` days from day `p % 5`.
    fn play(&mut self, dir: &Path, addr: &str, players: u64, days: Range<u64>) {
        let path = dir.join(format!("days-{}.ndjson", days.start));
        let mut file = BufWriter::new(File::create(&path).expect("creates"));
        for day in days {
            let is_active = |player: &u64| day >= player % 5 && (day - player % 5).is_multiple_of(1 + player % 12);
            for player in (0..players).filter(is_active) {
                self.0.entry(player).or_default().insert(day);
                for (minute, kind) in [(1, "login"), (2, "purchase"), (61, "logout")] {
                    let at_ms = (20_000 + day) * DAY_MS + minute * 60_000;
                    writeln!(file, r#"{{"player_id":"p{player}","ts_ms":{at_ms},"event_type":"{kind}","price":3}}"#)
                        .expect("writes");
                }
            }
        }
        file.flush().expect("flushes");
        support::report(support::import(addr, &path));
    }

    fn check(&self, pg_port: u16) {
        let expect = |sql: &str, expected: Vec<Vec<usize>>| {
            let rows = support::psql(pg_port, "g", sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
            let number = |cell: Option<String>| cell.expect("not null").parse::<usize>().expect("a count");
            let found: Vec<Vec<usize>> = rows.into_iter().map(|row| row.into_iter().map(number).collect()).collect();
            assert_eq!(found, expected, "{sql}");
        };
        let count = |is: &dyn Fn(&BTreeSet<u64>) -> bool| self.0.values().filter(|days| is(days)).count();
        let within =
            |day: u64, length: u64| count(&|days| days.range((day + 1).saturating_sub(length)..=day).next().is_some());
        let new = |day: u64| count(&|days| days.first() == Some(&day));
        let days = || (0..DAYS).filter(|day| within(*day, 1) > 0);
        expect(
            "select players, new_players, players_of_7_days, players_of_30_days from daily_players order by day",
            days().map(|day| vec![within(day, 1), new(day), within(day, 7), within(day, 30)]).collect(),
        );
        let back = |day: u64, after: u64| count(&|days| days.first() == Some(&day) && days.contains(&(day + after)));
        expect(
            "select players, cast(round(day_1 * players / 100) as bigint) as one, \
             cast(round(day_14 * players / 100) as bigint) as other from retention order by cohort",
            days().filter(|day| new(*day) > 0).map(|day| vec![new(day), back(day, 1), back(day, 14)]).collect(),
        );
        expect(
            "select players, payers, revenue from daily_revenue order by day",
            days().map(|day| within(day, 1)).map(|players| vec![players, players, 3 * players]).collect(),
        );
        expect(
            "select players from concurrent_players order by minute",
            days().flat_map(|day| [vec![within(day, 1)], vec![0]]).collect(),
        );
        let (players, cells) = (self.0.len(), self.0.values().map(BTreeSet::len).sum::<usize>());
        expect("select count(*), sum(events) from player_days", vec![vec![cells, 3 * cells]]);
        expect("select count(*), sum(events) from sessions", vec![vec![cells, 3 * cells]]);
        expect("select count(*), sum(active_days) from player_lifetimes", vec![vec![players, cells]]);
        expect("select count(*), sum(purchases) from player_revenue", vec![vec![players, cells]]);
        expect("select step, players from funnel order by step", vec![vec![1, players], vec![2, players]]);
    }
}

fn galoo(addr: &str, arguments: &[&str]) {
    let output = support::galoo(&[arguments, &["--addr", addr]].concat());
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

fn create_metrics(pg_port: u16) {
    let sql = "create game metrics with (price = 'price', funnel = 'login, purchase')";
    support::psql(pg_port, "g", sql).expect("creates");
}

fn follow_the_events(players: u64) {
    let (dir, mut model) = (tempfile::tempdir().expect("directory"), Model::default());
    let server = Server::start(&dir.path().join("data"), &[]);
    let (addr, pg_port) = (server.grpc().to_string(), server.pg().port());
    galoo(&addr, &["game", "create", "g", "--shards", "1"]);
    model.play(dir.path(), &addr, players, 10..DAYS);
    create_metrics(pg_port);
    model.check(pg_port);
    galoo(&addr, &["compact", "--game", "g"]);
    model.play(dir.path(), &addr, players, 0..10);
    model.check(pg_port);
    galoo(&addr, &["shard", "split", "s2", "--player", "p0"]);
    for player in [0, 1] {
        galoo(&addr, &["forget", &format!("p{player}"), "--game", "g"]);
        model.0.remove(&player);
    }
    create_metrics(pg_port);
    model.check(pg_port);
    server.kill9();
    let server = Server::start(&dir.path().join("data"), &[]);
    model.check(server.pg().port());
    assert!(server.stop().success());
}

#[test]
#[ignore = "full tier: slow"]
fn metrics_follow_late_events_a_split_and_erasure() {
    follow_the_events(60);
}

#[test]
#[ignore = "full tier: imports 2.6 million events"]
fn metrics_of_100_000_players_fit_in_the_default_memory() {
    follow_the_events(100_000);
}

#[test]
fn metrics_keep_their_history_through_updates_and_changed_options() {
    run_script("metrics/changes.py", "import psycopg", &["history"]);
}

#[test]
fn zones_builds_funnels_and_rates_mean_the_same_everywhere() {
    run_script("repair/meanings.py", "import psycopg", &[]);
}

fn run_scenario(scenario: &str) {
    run_script("metrics/run.py", "import duckdb, psycopg", &[scenario]);
}

#[test]
#[ignore = "full tier: slow"]
fn the_metrics_equal_plain_sql_on_duckdb() {
    run_scenario("oracle");
}

#[test]
#[ignore = "full tier: slow"]
fn a_dashboard_reads_no_more_with_a_longer_history_or_after_a_restart() {
    run_scenario("cost");
}

#[test]
#[ignore = "full tier: a dead node and a restore"]
fn the_metrics_survive_an_erasure_a_dead_node_and_a_restore() {
    run_scenario("faults");
}

#[test]
#[ignore = "full tier: slow"]
fn metrics_include_remote_shards() {
    let (dir, mut model) = (tempfile::tempdir().expect("directory"), Model::default());
    let mut cluster = support::cluster(dir.path(), 3);
    support::done(cluster.form());
    let addr = cluster.grpc(0);
    galoo(&addr, &["game", "create", "g", "--shards", "3", "--replicas", "1"]);
    model.play(dir.path(), &addr, 60, 0..DAYS);
    let pg_port = cluster.nodes()[0].pg.port();
    create_metrics(pg_port);
    model.check(pg_port);
}
