//! Tests that a query over two nodes returns the same result as on one, wherever its fragments run.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use arrow::util::pretty::pretty_format_batches;
use datafusion::{
    common::tree_node::{Transformed, TreeNode, TreeNodeRecursion::Jump},
    datasource::object_store::ObjectStoreUrl,
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{ExecutionPlan, collect, stream::RecordBatchStreamAdapter},
    prelude::SessionContext,
};
use datafusion_distributed::{NetworkCoalesceExec, Worker, grpc::BoxCloneSyncChannel};
use futures::TryStreamExt;
use galoo_proto::{Keyspace, NodeId, RollupId, ShardId};
use galoo_storage::{
    rollup::read::remote::fold_for_peer,
    scan::Step,
    view::{RemoteLocation, View},
};
use tokio::{net::TcpListener, sync::oneshot, time::timeout};
use tonic::transport::{Channel, Endpoint, Server, server::TcpIncoming};

use super::{Cluster, sweep};
use crate::{
    Engine, Options, ReadSnapshot,
    fixture::{Fixture, KEYSPACE, event},
    pass_through::{PassThrough, PassThroughExec},
};

const SNAPSHOT: u64 = 7;

/// A mock cluster member, with an optional connection to the other node and the shards that it serves.
struct Node {
    number: u64,
    other: Option<Channel>,
    served: Mutex<Vec<View>>,
}

impl Cluster for Node {
    fn here(&self) -> NodeId {
        NodeId(self.number)
    }

    fn channel(&self, node: NodeId) -> Result<BoxCloneSyncChannel> {
        let other = self.other.clone().filter(|_| node != self.here());
        other.map(BoxCloneSyncChannel::new).ok_or_else(|| DataFusionError::Internal(format!("no way to {node}")))
    }

    fn served(&self, snapshot_id: u64, keyspaces: &[Keyspace]) -> galoo_storage::Result<Vec<View>> {
        assert_eq!((snapshot_id, keyspaces), (SNAPSHOT, [KEYSPACE].as_slice()));
        Ok(self.served.lock().expect("the lock is not poisoned").clone())
    }
}

fn engine(node: Node, partitions: usize) -> (Engine, Worker) {
    // Every aggregate is shuffled with three partitions.
    let shuffle_rows_min = if partitions == 3 { 0 } else { u64::MAX };
    let options = Options { partitions, shuffle_rows_min, ..Options::default() };
    let engine = Engine::new(options, Arc::default(), Vec::new()).expect("engine");
    let (engine, worker) = engine.in_cluster(&(Arc::new(node) as Arc<dyn Cluster>));
    tokio::spawn(sweep(worker.clone()));
    (engine, worker)
}

/// Returns a listener on a free port, and a channel to it.
async fn listen() -> (TcpListener, Channel) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = format!("http://{}", listener.local_addr().expect("an address"));
    (listener, Endpoint::from_shared(address).expect("an address").connect_lazy())
}

/// A game with two shards, with one session that has both locally and one that reads a shard remotely.
struct TwoNodeFixture {
    local: SessionContext,
    distributed: SessionContext,
    engines: [Engine; 2],
}

impl TwoNodeFixture {
    /// Creates the fixture, with `partitions` partitions per query.
    async fn new(partitions: usize) -> Self {
        Self::with_build(partitions, true).await
    }

    async fn with_build(partitions: usize, is_same_build: bool) -> Self {
        let (here, mut there) = (Fixture::new(), Fixture::empty_shard(ShardId(3)));
        let events = (0..500i64).map(|i| {
            let properties = format!(r#"{{"item":"{}","price":{}.5}}"#, ["axe", "bow"][i as usize % 2], i % 9);
            event(&format!("q{}", i % 11), i * 73_000, ["login", "buy"][i as usize % 2], &properties)
        });
        there.append(events.collect());
        there.put("q1", &[("s", "gold", 5)]);
        let [(first, to_first), (second, to_second)] = [listen().await, listen().await];
        let (coordinator, first_worker) =
            engine(Node { number: 1, other: Some(to_second), served: Mutex::default() }, partitions);
        let (remote_engine, second_worker) =
            engine(Node { number: 2, other: Some(to_first), served: Mutex::new(vec![there.view()]) }, partitions);
        for (worker, listener) in [(first_worker, first), (second_worker, second)] {
            let service = worker.into_worker_server();
            tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpIncoming::from(listener)));
        }
        let remote_location =
            RemoteLocation { node: NodeId(2), snapshot_id: SNAPSHOT, keyspace: KEYSPACE, is_same_build };
        let spread = [here.view(), there.view().of(remote_location)];
        let distributed = coordinator.context("g", ReadSnapshot::of(&spread)).expect("context");
        let local = coordinator.context("g", ReadSnapshot::of(&[here.view(), there.view()])).expect("context");
        Self { local, distributed, engines: [coordinator, remote_engine] }
    }
}

async fn run_query(context: &SessionContext, sql: &str) -> Vec<String> {
    let rows =
        async { context.execute_logical_plan(Fixture::plan(&context.state(), sql).await?).await?.collect().await }
            .await;
    let rows = rows.unwrap_or_else(|error| panic!("{sql}: {error}"));
    let text = pretty_format_batches(&rows).expect("prints").to_string();
    let mut lines: Vec<_> = text.lines().filter(|line| line.starts_with('|')).map(str::to_owned).collect();
    // An ORDER BY inside parentheses does not order the result.
    let is_ordered = sql.rsplit(')').next().is_some_and(|end| end.contains("ORDER BY"));
    if !is_ordered && !sql.starts_with("EXPLAIN") {
        lines.sort();
    }
    lines
}

#[tokio::test]
async fn distributed_results_equal_local_results() {
    for partitions in [1, 2, 3] {
        assert_same_results(TwoNodeFixture::new(partitions).await).await;
    }
    assert_same_results(TwoNodeFixture::with_build(2, false).await).await;
}

/// Queries in which every result row comes from one player.
const BY_PLAYER: [&str; 14] = [
    "SELECT player_id, count(*), sum(price), max(item) FROM events GROUP BY 1",
    "SELECT player_id, item, avg(price) FROM events GROUP BY 1, 2 HAVING count(*) > 22",
    "SELECT player_id, count(DISTINCT price) FROM events GROUP BY 1",
    "SELECT DISTINCT player_id FROM events WHERE price > 1",
    "SELECT player_id, count(*) AS n FROM events GROUP BY 1 ORDER BY n DESC, player_id",
    "SELECT * FROM (SELECT player_id, seq, row_number() OVER (PARTITION BY player_id ORDER BY seq) AS n FROM events) WHERE n = 2",
    "SELECT * FROM (SELECT player_id, seq, lag(item) OVER (PARTITION BY player_id ORDER BY seq) AS previous FROM events) WHERE seq % 50 = 0",
    "SELECT * FROM (SELECT seq, lead(price, 2, -1) OVER (PARTITION BY item, player_id ORDER BY seq) AS later FROM events) WHERE seq % 50 = 0",
    "SELECT * FROM (SELECT seq, sum(price) OVER (PARTITION BY player_id ORDER BY seq ROWS 2 PRECEDING) AS s FROM events) WHERE s > 17",
    "SELECT * FROM (SELECT seq, count(*) OVER (PARTITION BY player_id) AS n FROM events) WHERE seq % 50 = 0 AND n > 1",
    "SELECT a.player_id, count(*) FROM events a JOIN events b ON a.player_id = b.player_id AND a.seq < b.seq GROUP BY 1",
    "SELECT e.player_id, count(p.gold) FROM events e LEFT JOIN players p USING (player_id) GROUP BY 1",
    "SELECT DISTINCT player_id FROM events WHERE player_id IN (SELECT player_id FROM state)",
    "SELECT DISTINCT player_id FROM events e WHERE NOT EXISTS (SELECT FROM state s WHERE s.player_id = e.player_id)",
];

/// Queries that mention the player, but cannot finish on the nodes or must not be sent as they are.
const NOT_BY_PLAYER: [&str; 22] = [
    "SELECT count(*) FROM events GROUP BY player_id UNION ALL SELECT 1",
    "SELECT player_id, (SELECT price FROM events WHERE player_id = 'q1' AND seq = 2) FROM players",
    "SELECT player_id, (SELECT price FROM events WHERE seq < 0) FROM players",
    "SELECT player_id, count(*) FROM events GROUP BY ROLLUP (player_id)",
    "SELECT length(player_id), count(*) FROM events GROUP BY 1",
    "SELECT n, count(*) FROM (SELECT player_id, count(*) AS n FROM events GROUP BY 1) GROUP BY 1",
    "SELECT sum(n) FROM (SELECT player_id, count(*) AS n FROM (SELECT * FROM events LIMIT 300) GROUP BY 1)",
    "SELECT player_id, count(*) AS n FROM events GROUP BY 1 ORDER BY n DESC, player_id LIMIT 3 OFFSET 1",
    "SELECT p.player_id, count(*) FROM events e LEFT JOIN players p USING (player_id) GROUP BY 1",
    "SELECT p.player_id, count(*) FROM players p RIGHT JOIN events e USING (player_id) GROUP BY 1",
    "SELECT p.player_id, e.player_id, count(*) FROM events e FULL JOIN players p USING (player_id) GROUP BY 1, 2",
    "SELECT count(*) FROM events a JOIN events b ON a.player_id = b.item OR a.seq = b.seq",
    "SELECT count(*) FROM events a JOIN events b USING (seq)",
    "SELECT count(*) FROM events WHERE player_id NOT IN (SELECT nullif(player_id, 'q1') FROM state)",
    "SELECT * FROM (SELECT player_id, count(*) FROM events GROUP BY 1) JOIN (VALUES ('q3'), ('p3')) v (player_id) USING (player_id)",
    "SELECT count(*), max(n) FROM (SELECT player_id, count(*) AS n FROM events GROUP BY 1 UNION ALL SELECT player_id, count(*) FROM state GROUP BY 1) GROUP BY player_id",
    "SELECT player_id, seq, row_number() OVER (ORDER BY player_id, seq) FROM events",
    "SELECT player_id, seq, count(*) FILTER (WHERE price > 4) OVER (PARTITION BY player_id ORDER BY seq) FROM events",
    "SELECT player_id, seq, lag(nullif(item, 'axe')) IGNORE NULLS OVER (PARTITION BY player_id ORDER BY seq) FROM events",
    "SELECT player_id, seq, lag(seq) OVER (PARTITION BY player_id ORDER BY seq), lag(seq) OVER (PARTITION BY player_id ORDER BY seq DESC) FROM events",
    "SELECT player_id, seq, string_agg(item, '') OVER (PARTITION BY player_id ORDER BY seq ROWS 1 PRECEDING) FROM events",
    "SELECT player_id, n, string_agg(item, '') OVER (PARTITION BY player_id ORDER BY item) FROM (SELECT player_id, item, count(*) AS n FROM events GROUP BY 1, 2)",
];

#[tokio::test]
#[ignore = "full tier: slow"]
async fn queries_about_players_have_the_same_results_on_two_nodes() {
    for partitions in [1, 2, 3] {
        let TwoNodeFixture { local, distributed, engines: _engines } = TwoNodeFixture::new(partitions).await;
        for sql in BY_PLAYER.iter().chain(&NOT_BY_PLAYER) {
            assert_eq!(run_query(&distributed, sql).await, run_query(&local, sql).await, "{sql}");
        }
    }
}

#[tokio::test]
async fn a_scalar_subquery_with_several_rows_fails_on_two_nodes() {
    let context = TwoNodeFixture::new(2).await;
    let state = context.distributed.state();
    let plan = Fixture::plan(&state, "SELECT player_id, (SELECT price FROM events) FROM players").await.expect("plans");
    let rows = context.distributed.execute_logical_plan(plan).await.expect("plans").collect().await;
    assert!(rows.expect_err("has too many rows").to_string().contains("more than one row"));
}

/// Runs a query, and returns the rows of its result and the rows that all tasks have sent to the coordinator.
async fn count_rows(context: &SessionContext, sql: &str) -> (usize, usize) {
    let state = context.state();
    let plan = crate::physical_plan(&state, &Fixture::plan(&state, sql).await.expect("plans")).await.expect("plans");
    let received = Arc::new(AtomicUsize::new(0));
    let count = |operator: Arc<dyn ExecutionPlan>| {
        Ok(match operator.is::<NetworkCoalesceExec>() {
            true => Transformed::new(PassThroughExec::wrap(operator, CountRows(received.clone())), true, Jump),
            false => Transformed::no(operator),
        })
    };
    let plan = plan.transform_down(count).expect("is rewritten").data;
    let batches = collect(plan, context.task_ctx()).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    (batches.iter().map(|batch| batch.num_rows()).sum(), received.load(Ordering::Relaxed))
}

#[derive(Debug)]
struct CountRows(Arc<AtomicUsize>);

impl PassThrough for CountRows {
    const NAME: &'static str = "CountRows";

    fn for_new_input(&self) -> Self {
        Self(self.0.clone())
    }

    fn execute(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let count = self.0.clone();
        let batches = input.execute(partition, context)?.inspect_ok(move |batch| {
            count.fetch_add(batch.num_rows(), Ordering::Relaxed);
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), batches)))
    }
}

#[tokio::test]
async fn only_the_result_of_a_query_by_player_reaches_the_coordinator() {
    let fixture = TwoNodeFixture::new(2).await;
    for sql in BY_PLAYER {
        let (result, received) = count_rows(&fixture.distributed, sql).await;
        let plan = run_query(&fixture.distributed, &format!("EXPLAIN {sql}")).await.join("\n");
        assert!(result > 0 && received == result, "{received} rows for a result of {result}: {sql}\n{plan}");
    }
}

#[tokio::test]
async fn analyses_run_on_the_nodes_that_hold_the_players() {
    let funnel = "SELECT * FROM analyze_funnel(steps => ARRAY['login', price > 3, 'login'], breakdown => item)";
    let others = [
        "SELECT * FROM analyze_retention(periods => 1, player_breakdown => gold)",
        "SELECT * FROM analyze_paths(start_event => 'buy', step_name => item, player_filter => gold IS NULL)",
    ];
    for (partitions, is_same_build) in [(2, true), (3, true), (2, false)] {
        let fixture = TwoNodeFixture::with_build(partitions, is_same_build).await;
        for sql in others.into_iter().chain([funnel]) {
            assert_eq!(run_query(&fixture.distributed, sql).await, run_query(&fixture.local, sql).await, "{sql}");
        }
        let (_, received) = count_rows(&fixture.distributed, funnel).await;
        assert!(received < 50, "{received} rows");
    }
}

#[tokio::test]
async fn the_nodes_share_the_groups_of_a_large_aggregate() {
    let sql = "SELECT price, count(*) FROM events GROUP BY 1";
    let (result, received) = count_rows(&TwoNodeFixture::new(3).await.distributed, sql).await;
    assert_eq!(received, result);
    let fixture = TwoNodeFixture::with_build(3, false).await;
    let plan = run_query(&fixture.distributed, &format!("EXPLAIN {sql}")).await.join("\n");
    assert!(!plan.contains("NetworkShuffleExec"), "another build may hash differently: {plan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_query_releases_its_views() {
    let (distributed, world) = (TwoNodeFixture::new(2).await, Fixture::new());
    let (sender, released) = oneshot::channel::<()>();
    let here = world
        .view()
        .with_cancel_check(Arc::new(move || if sender.is_closed() { Step::Cancel } else { Step::Continue }));
    let there = world.view().of(RemoteLocation {
        node: NodeId(2),
        snapshot_id: SNAPSHOT,
        keyspace: KEYSPACE,
        is_same_build: true,
    });
    let context = distributed.engines[0].context("g", ReadSnapshot::of(&[here, there])).expect("context");
    run_query(&context, "SELECT sum(seq) FROM events").await;
    drop(context);
    assert!(timeout(Duration::from_secs(60), released).await.is_ok());
}

async fn assert_same_results(TwoNodeFixture { local, distributed, engines: _engines }: TwoNodeFixture) {
    for sql in [
        "SELECT count(*) FROM events",
        "SELECT event_type, count(*), sum(price), avg(price), min(event_time) FROM events GROUP BY event_type",
        "SELECT count(DISTINCT player_id) FROM events WHERE event_type = 'buy'",
        "SELECT time_bucket('1 hour', event_time) AS hour, approx_quantile(price, 0.5) FROM events GROUP BY 1 ORDER BY 1",
        "SELECT player_id, event_time, item FROM events WHERE player_id IN ('q3', 'p3') ORDER BY event_time DESC LIMIT 7",
        "SELECT * FROM events WHERE price > 5 ORDER BY event_time, player_id, seq",
        "SELECT seq, player_id FROM events ORDER BY event_time DESC, player_id LIMIT 5",
        "SELECT count(*) FROM (SELECT * FROM events LIMIT 700)",
        "SELECT count(*) FROM (SELECT item FROM events WHERE price >= 0 LIMIT 40)",
        "SELECT count(*) FROM events a JOIN events b ON a.player_id = b.player_id AND a.event_type = 'login' AND b.item = 'bow'",
        "SELECT player_id, row_number() OVER (PARTITION BY player_id ORDER BY event_time, seq) AS n FROM events WHERE item = 'axe'",
        "SELECT count(*) FROM events WHERE price > (SELECT avg(price) FROM events)",
        "SELECT event_type FROM events UNION SELECT item FROM events",
        "SELECT event_type, count(*) FROM events GROUP BY ROLLUP (event_type)",
        "SELECT count(*) FROM events WHERE properties ->> 'item' = 'axe'",
        "SELECT sum(gold) FROM players",
        "WITH RECURSIVE r (n, c) AS (SELECT 1::bigint, count(*) FROM events UNION ALL SELECT n + 1, e.c FROM r \
         JOIN (SELECT player_id, count(*) AS c FROM events GROUP BY 1) AS e ON player_id = 'q' || n WHERE n < 6) \
         SELECT * FROM r",
        "SELECT player_id, value FROM state",
        "SELECT upper(item), length(player_id) FROM events WHERE event_time >= '1970-01-01 05:00:00' AND item IS NOT NULL",
    ] {
        assert_eq!(run_query(&distributed, sql).await, run_query(&local, sql).await, "{sql}");
    }
}

/// prost decodes at most 100 levels of messages, so an operator with a deeper expression must stay on the coordinator.
#[test]
fn long_and_deep_expressions_work_across_nodes() {
    let compare = async || {
        let TwoNodeFixture { local, distributed, engines: _engines } = TwoNodeFixture::new(2).await;
        let terms: Vec<_> = (0..200).map(|n| format!("seq % 401 > {}", 400 - n)).collect();
        let long = format!("SELECT count(*) FROM events WHERE {}", terms.join(" OR "));
        let deep = format!("SELECT sum(seq{}) FROM events", "::int::bigint".repeat(30));
        let sum = format!("SELECT sum(seq{}) FROM events", " + price".repeat(100));
        for sql in [&long, &deep, &sum] {
            assert_eq!(run_query(&distributed, sql).await, run_query(&local, sql).await, "{sql}");
        }
    };
    let run = move || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(compare());
    std::thread::Builder::new().stack_size(crate::limits::STACK_BYTES).spawn(run).unwrap().join().unwrap();
}

/// A plan received from another node could name any file.
#[tokio::test]
async fn no_plan_reads_files() {
    let (engine, _) = engine(Node { number: 1, other: None, served: Mutex::default() }, 2);
    let files = ObjectStoreUrl::parse("file://").expect("a url");
    assert!(engine.session.runtime_env().object_store(files).is_err());
}

/// Only the aggregated groups cross the network, not the events.
#[tokio::test]
async fn partial_aggregates_run_on_the_remote_node() {
    let TwoNodeFixture { local, distributed, engines: _engines } = TwoNodeFixture::new(2).await;
    let counts = "SELECT event_type, count(*) FROM events WHERE price > 1 GROUP BY event_type";
    let plan = run_query(&distributed, &format!("EXPLAIN {counts}")).await.join("\n");
    let (coordinator_part, fragment) = plan.split_once("NetworkCoalesceExec").expect("a part is sent");
    assert!(coordinator_part.contains("mode=Final") && !coordinator_part.contains("mode=Partial"), "{plan}");
    assert!(fragment.contains("mode=Partial") && fragment.contains("FilterExec"), "{plan}");
    assert!(!run_query(&local, &format!("EXPLAIN {counts}")).await.join("\n").contains("Network"));
    let moved = async |sql: &str| {
        let ran = run_query(&distributed, &format!("EXPLAIN ANALYZE {sql}")).await.join("\n");
        let (_, transferred) = ran.split_once("bytes_transferred=").expect("the metric is reported");
        let (number, unit) = transferred.trim_start_matches("{0:").split_once(' ').expect("a size");
        let number: f64 = number.parse().unwrap_or_else(|_| panic!("{ran}"));
        if unit.starts_with('K') { number * 1_024.0 } else { number }
    };
    let (groups, events) = (moved(counts).await, moved("SELECT * FROM events WHERE price > 1").await);
    assert!(groups > 0.0 && groups * 4.0 < events, "{groups} bytes of groups, {events} of events");
}

#[tokio::test]
async fn a_peer_declines_to_fold_events_into_too_many_cells() {
    let mut world = Fixture::empty();
    world.append((0..60_000).map(|minute| event("ann", minute * 60_000, "login", "{}")).collect());
    let by_minute = "SELECT time_bucket('1 minute', event_time) AS minute, count(*) AS n FROM events GROUP BY 1";
    world.define(1, "r", by_minute).await.expect("defined");
    let cells = |seqs| fold_for_peer(&world.view(), RollupId(1), seqs).expect("folds").map(|folded| folded.cells.len());
    // Each bucket has an extra cell for its checksum.
    assert_eq!([cells(11..=20), cells(1..=60_000)], [Some(2 * 10), None]);
}
