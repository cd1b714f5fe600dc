//! Distributed queries and rollups, including node failures and cancellation.

use std::{
    fmt::Write as _,
    fs,
    thread::{self, JoinHandle},
    time::Duration,
};

use super::{
    Nodes, galoo, rows, status,
    support::{self, Row, done},
    wait_until,
};

/// A query that counts all events. It takes seconds of CPU time on the node that stores them and sends nothing until it
/// finishes.
const SLOW: &str = if cfg!(debug_assertions) {
    // The function is not optimised in a development build, so shorter strings take as long.
    "SELECT count(*) FROM events WHERE levenshtein(repeat(player_id, 6), repeat(event_type, 6)) > 0"
} else {
    "SELECT count(*) FROM events WHERE levenshtein(repeat(player_id, 25), repeat(event_type, 25)) > 0"
};
/// Enough events for dozens of record batches.
const SLOW_EVENTS: u64 = 300_000;
/// More CPU time than starting a query takes, in ticks of 10 ms.
const BEGUN_TICKS: u64 = 10;
/// Threads that use no CPU tick during this interval count as idle.
const IDLE: Duration = Duration::from_millis(500);

/// Creates the game `g` with three replicas per shard and imports purchases that are one second apart.
fn load(nodes: &Nodes, shards: &str, events: u64) {
    galoo(&["game", "create", "g", "--shards", shards, "--replicas", "3", "--addr", &nodes.grpc(0)]).expect("created");
    let mut lines = String::new();
    for at in 0..events {
        let (player, time) = (at % 100, at * 1_000);
        writeln!(lines, r#"{{"player_id":"p{player}","ts_ms":{time},"event_type":"buy","price":{at}}}"#)
            .expect("a text");
    }
    let file = nodes.dir.path().join("events.ndjson");
    fs::write(&file, lines).expect("writes");
    support::report(support::import(&nodes.addresses(), &file));
}

fn run_sql(nodes: &Nodes, node: usize, sql: &str) -> Vec<Row> {
    support::psql(nodes.pg(node), "g", sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

/// Parses the first cell of a result as a number.
fn number(result: &[Row]) -> u64 {
    result[0][0].as_deref().expect("not null").parse().expect("a number")
}

/// Starts four nodes and also returns the index of the one that has no replica of the game.
fn cluster_with_remote_game() -> (Nodes, usize) {
    let mut nodes = Nodes::with_config(4, "[cluster]\nbalance = false\n");
    done(nodes.form());
    load(&nodes, "1", SLOW_EVENTS);
    let report = status(&nodes.grpc(0));
    let shard = rows(&report, "shards").find(|shard| shard["game"] == "g").expect("a shard");
    let holds = |node: usize| rows(shard, "voters").any(|voter| voter.as_u64() == Some(node as u64 + 1));
    let gateway = (0..4).find(|node| !holds(*node)).expect("a node without it");
    (nodes, gateway)
}

/// Returns the CPU time of a node's SQL threads in ticks (`utime` in proc(5)).
fn query_ticks(nodes: &Nodes, node: usize) -> u64 {
    let threads = fs::read_dir(format!("/proc/{}/task", nodes.process_id(node).expect("runs"))).expect("its threads");
    let ticks = |task: fs::DirEntry| -> Option<u64> {
        let stat = fs::read_to_string(task.path().join("stat")).ok()?;
        stat.split_once("(sql) ")?.1.split(' ').nth(11)?.parse().ok()
    };
    threads.map_while(Result::ok).filter_map(ticks).sum()
}

/// Starts the slow query on node `gateway`, waits until another node is executing it, and returns that node's index.
fn begin(nodes: &Nodes, gateway: usize) -> (JoinHandle<Result<Vec<Row>, String>>, usize) {
    let before: Vec<u64> = (0..nodes.count()).map(|node| query_ticks(nodes, node)).collect();
    let port = nodes.pg(gateway);
    let query = thread::spawn(move || support::psql(port, "g", SLOW));
    let working = wait_until("another node works on the query", || {
        assert!(!query.is_finished(), "the query ended before another node worked on it");
        (0..nodes.count()).find(|&node| node != gateway && query_ticks(nodes, node) > before[node] + BEGUN_TICKS)
    });
    (query, working)
}

/// If a node fails before the first row, another replica runs the query again.
#[test]
#[ignore = "full tier: slow"]
fn a_query_that_loses_a_node_before_its_first_row_is_repeated() {
    let (mut nodes, gateway) = cluster_with_remote_game();
    let (query, working) = begin(&nodes, gateway);
    nodes.kill9(working);
    assert_eq!(number(&query.join().expect("ends").expect("succeeds")), SLOW_EVENTS);
    assert!(done(nodes.metric(gateway, "galoo_query_retries_total")) >= 1.0);
    assert_eq!(number(&run_sql(&nodes, gateway, "SELECT sum(price) FROM events")), (0..SLOW_EVENTS).sum::<u64>());
}

/// Cancelling a query stops its work on a remote node, even while that node has no rows to send.
#[test]
#[ignore = "full tier: slow"]
fn a_cancelled_query_ends_on_the_other_nodes_too() {
    let (nodes, gateway) = cluster_with_remote_game();
    let (query, working) = begin(&nodes, gateway);
    assert_eq!(number(&query.join().expect("ends").expect("answers")), SLOW_EVENTS);
    let total_ticks = query_ticks(&nodes, working);

    let (query, working) = begin(&nodes, gateway);
    let cancel =
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE state = 'active' AND pid <> pg_backend_pid()";
    run_sql(&nodes, gateway, cancel);
    let stderr = query.join().expect("ends").expect_err("is cancelled");
    assert!(stderr.contains("canceling statement"), "{stderr}");
    let cancelled = query_ticks(&nodes, working);
    let after = wait_until("the node is idle", || {
        let ticks = query_ticks(&nodes, working);
        thread::sleep(IDLE);
        (query_ticks(&nodes, working) == ticks).then_some(ticks.saturating_sub(cancelled))
    });
    assert!(after < total_ticks / 3, "{after} ticks after it was cancelled; the whole query takes {total_ticks}");
}

/// Unmaterialized events are aggregated on the node that stores them, so only rollup cells cross the network.
#[test]
#[ignore = "full tier: slow"]
fn a_remote_rollup_read_transfers_cells_instead_of_events() {
    let (nodes, gateway) = cluster_with_remote_game();
    run_sql(
        &nodes,
        gateway,
        "CREATE ROLLUP r AS SELECT time_bucket('1 day', event_time), sum(price) AS revenue FROM events GROUP BY 1",
    );
    assert_eq!(number(&run_sql(&nodes, gateway, "SELECT sum(revenue) FROM r")), (0..SLOW_EVENTS).sum::<u64>());
    let bytes_read = |of: &str| done(nodes.metric(gateway, &format!(r#"galoo_remote_read_bytes_total{{of="{of}"}}"#)));
    let [cells, rows, segments] = ["cells", "rows", "segments"].map(bytes_read);
    assert!(
        cells > 0.0 && cells + rows + segments < 10_000.0,
        "bytes of cells {cells}, rows {rows}, segments {segments}"
    );
}

/// The node that received `ALTER ROLLUP` crashes during the backfill. The rollup matches the raw events during the
/// outage, and on every node afterwards.
#[test]
#[ignore = "full tier: slow"]
fn an_altered_rollup_is_backfilled_despite_a_node_failure() {
    const EVENTS: u64 = 60_000;
    let mut nodes = Nodes::formed(3);
    load(&nodes, "3", EVENTS);
    let select = "SELECT time_bucket('1 minute', event_time) AS minute, player_id, count(*) AS n";
    let wait_until_behind = |nodes: &Nodes, node: usize, events_max: u64| {
        let lag_query = "SELECT max(events_behind) FROM galoo.rollups";
        wait_until("the rollup is filled", || (number(&run_sql(nodes, node, lag_query)) <= events_max).then_some(()));
    };
    let equals_the_events = |nodes: &Nodes, node: usize| {
        // The filter on `seq` prevents the rollup rewrite.
        let raw = format!("{select}, sum(price) FROM events WHERE seq > 0 GROUP BY 1, 2 ORDER BY 1, 2");
        run_sql(nodes, node, "SELECT minute, player_id, n, revenue FROM r ORDER BY 1, 2") == run_sql(nodes, node, &raw)
    };
    run_sql(&nodes, 0, &format!("CREATE ROLLUP r AS {select} FROM events GROUP BY 1, 2"));
    // Events in open chunks stay unmaterialized.
    let open_max = EVENTS / 10;
    wait_until_behind(&nodes, 0, open_max);
    run_sql(&nodes, 0, "ALTER ROLLUP r ADD sum(price) AS revenue");
    wait_until_behind(&nodes, 0, EVENTS - 1);
    nodes.kill9(0);
    galoo(&["append", "--game", "g", "p0", "buy", "--time", "5", "--addr", &nodes.grpc(1)]).expect("stored");
    assert!(equals_the_events(&nodes, 1), "while a node is away");
    nodes.restart(0);
    for node in 0..3 {
        wait_until_behind(&nodes, node, open_max);
        assert!(equals_the_events(&nodes, node), "on node {node}");
        let proof = run_sql(&nodes, node, "VERIFY ROLLUP r").remove(0);
        let (events, different) = (proof[1].as_deref(), proof[3].as_deref());
        assert_eq!((events, different), (Some("60001"), Some("0")), "on node {node}");
    }
}
