//! The cluster version: a rolling upgrade from the real binary of a release, and a rollback to it.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use galoo_client::{Client, Producer};
use galoo_harness::Galoo;
use galoo_proto::{ClusterVersion, data::AppendRequest, value::Event};
use serde_json::json;

use super::{
    Nodes, galoo,
    members::{StopOnDrop, shards, sums, three_of},
    rows, status,
    support::{self, done},
    wait_until,
};

const NEWEST: u32 = ClusterVersion::NEWEST.number();
const OLDEST: u32 = ClusterVersion::OLDEST.number();
/// The commit of release 0.4.0.
const PREVIOUS_RELEASE: &str = "fbc1263";
const BATCH_EVENTS: u64 = 20;

/// Returns the binary of a release, which is built into the cache on first use.
fn released(revision: &str) -> Galoo {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/release/build");
    let built = Command::new(script).arg(revision).stderr(Stdio::inherit()).output().expect("runs");
    assert!(built.status.success(), "cannot build release {revision}");
    Galoo::new(String::from_utf8(built.stdout).expect("UTF-8").trim().into())
}

/// Appends consecutive numbers, in batches that span all shards. `written` counts the acknowledged ones.
fn append_until(addrs: &str, ended: &AtomicBool, written: &AtomicU64) {
    done(async {
        let client = Client::connect(addrs).await?;
        let producer = Producer::register(&client, "g", "load").await?;
        for batch in (1..).take_while(|_| !ended.load(Ordering::Relaxed)) {
            let event = |n: u64| Event {
                player_id: format!("p{}", n % 100),
                event_type: "count".to_owned(),
                properties: format!(r#"{{"n":{n}}}"#),
                ..Default::default()
            };
            let events = ((batch - 1) * BATCH_EVENTS..batch * BATCH_EVENTS).map(event).collect();
            let producer = Some(producer.stamp(batch, batch));
            client.append(AppendRequest { game: "g".to_owned(), producer, events }).await?;
            written.store(batch * BATCH_EVENTS, Ordering::Relaxed);
        }
        Ok(())
    });
}

/// Restarts a node with the released binary, or with the current one for `None`.
fn replace(nodes: &mut Nodes, node: usize, binary: Option<&Galoo>, join: &str) {
    assert!(done(nodes.stop(node)).success());
    nodes.node_mut(node).binary = binary.cloned();
    nodes.launch_to_join(node, join);
    done(nodes.ready(node));
}

/// Writes metadata and state through every node, lets `leader` lead a shard, and reads everything on every node.
fn exercise(nodes: &Nodes, leader: usize, written: &AtomicU64) {
    let (addr, before) = (nodes.grpc(leader), written.load(Ordering::Relaxed));
    let (shard, to) = (shards(&addr)[leader]["shard"].to_string(), (leader + 1).to_string());
    wait_until("the node leads", || galoo(&["shard", "transfer-leader", &shard, "--to", &to, "--addr", &addr]).ok());
    wait_until("the load continues", || (written.load(Ordering::Relaxed) > before + 10 * BATCH_EVENTS).then_some(()));
    for node in 0..3 {
        let (addr, value) = (nodes.grpc(node), format!("{}{node}", before + 1));
        support::psql(nodes.pg(node), "g", &format!("create or replace view latest as select {value} as v"))
            .expect("DDL");
        galoo(&["put", "ann", "s:latest", &value, "--game", "g", "--addr", &addr]).expect("stored");
        let read = galoo(&["get", "ann", "s:latest", "--game", "g", "--addr", &nodes.grpc((node + 1) % 3)]);
        assert_eq!(read.expect("read")["value"].to_string(), value);
        assert!(nodes.events(node, "g").expect("answers").parse::<u64>().expect("a number") > before);
    }
}

/// Commits a transaction on all shards through `node`, and repeats its idempotency key on the other nodes.
///
/// `count` is the number of these transactions, including this one.
fn transact_once(nodes: &Nodes, node: usize, count: usize) {
    let key = format!("reward-{count}");
    let players: Vec<String> = (0..16).map(|number| format!("p{number}")).collect();
    for attempt in 0..3 {
        let addr = nodes.grpc((node + attempt) % 3);
        let mut arguments = vec!["transact", "g", "--idempotency-key", key.as_str(), "--addr", addr.as_str()];
        for player in &players {
            arguments.extend(["--increment", player.as_str(), "wallet:gold", "1"]);
        }
        let committed = galoo(&arguments).expect("committed");
        // The command retries by itself, so even its first use of the key can report a duplicate.
        assert!(attempt == 0 || committed["duplicate"] == true, "{committed}");
        let values: Vec<_> = rows(&committed, "cells").map(|cell| cell["value"].clone()).collect();
        assert_eq!(values, vec![json!(count); players.len()]);
    }
}

fn upgrade(nodes: &Nodes, node: usize) -> super::CliResult {
    galoo(&["cluster", "upgrade", "--addr", &nodes.grpc(node)])
}

/// Upgrades three nodes under load, rolls them back, upgrades them again and raises the cluster version.
#[test]
#[ignore = "full tier: builds and runs the previous release"]
fn a_rolling_upgrade_and_a_rollback_lose_nothing() {
    let old = released(PREVIOUS_RELEASE);
    let upgraded = json!({"previous_version": OLDEST, "cluster_version": NEWEST});
    let mut nodes = Nodes::new(4);
    (0..4).for_each(|node| nodes.node_mut(node).binary = Some(old.clone()));
    let (mut nodes, join) = three_of(nodes);
    galoo(&["game", "create", "g", "--shards", "3", "--addr", &join]).expect("created");
    let rollup = "create rollup daily as select time_bucket('1 day', event_time) as day, count(*) as events from events group by 1";
    support::psql(nodes.pg(0), "g", rollup).expect("created");
    // The release creates the basic metrics, and runs their native forms on the other nodes.
    support::psql(nodes.pg(0), "g", "create game metrics").expect("created");
    let count_players = |nodes: &Nodes, name: &str| {
        let select =
            "select date_trunc('day', event_time) as day, count(distinct player_id) as n from events group by 1";
        support::psql(nodes.pg(0), "g", &format!("create rollup if not exists {name} as {select}"))
    };
    count_players(&nodes, "estimated").expect("created");

    let (ended, written) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&ended);
        scope.spawn(|| append_until(&join, &ended, &written));
        let mut transaction_count = 0;
        for (pass, binary) in [None, Some(&old), None].into_iter().enumerate() {
            for node in 0..3 {
                replace(&mut nodes, node, binary, &join);
                exercise(&nodes, node, &written);
                transaction_count += 1;
                transact_once(&nodes, node, transaction_count);
                if pass == 0 && node == 1 {
                    let (_, refusal) = upgrade(&nodes, 0).expect_err("one node is too old");
                    assert!(refusal.contains("too old on n3"), "{refusal}");
                    assert_metrics_agree(&nodes);
                    // The old node applies a split that an upgraded node drives.
                    let shard = shards(&join)[1]["shard"].to_string();
                    galoo(&["shard", "split", &shard, "--addr", &nodes.grpc(1)]).expect("split");
                }
            }
        }
        assert_eq!(status(&nodes.grpc(0))["cluster_version"], OLDEST);
        count_players(&nodes, "estimated").expect("it exists");
        let refusal = count_players(&nodes, "exact").expect_err("the release cannot read it");
        assert!(refusal.contains("galoo cluster upgrade"), "{refusal}");
        assert_eq!(upgrade(&nodes, 0), Ok(upgraded));
        count_players(&nodes, "exact").expect("created");
        let approximate =
            support::psql(nodes.pg(0), "g", "select table_name from galoo.rollups where approximate = 'n'");
        assert_eq!(approximate, Ok(vec![vec![Some("estimated".to_owned())]]));
        exercise(&nodes, 0, &written);
        transact_once(&nodes, 0, transaction_count + 1);
    });

    let written = Some(written.into_inner().to_string());
    let totals = "select count(*), count(distinct n), max(n) + 1, (select sum(events) from daily) from events";
    (0..3).for_each(|node| assert_eq!(support::psql(nodes.pg(node), "g", totals), Ok(vec![vec![written.clone(); 4]])));
    wait_until("the replicas agree", || {
        (1..3).all(|node| sums(&nodes.grpc(node)) == sums(&nodes.grpc(0))).then_some(())
    });
    let ids: Vec<_> = rows(&status(&nodes.grpc(0)), "nodes").map(|node| node["id"].clone()).collect();
    assert_eq!(ids, [1, 2, 3], "no node was taken for a restored copy");

    assert_metrics_agree(&nodes);
    assert_release_is_refused(&mut nodes, old, &join);
}

/// Repeats the statement of the metrics on every node, which must count each player of the load.
fn assert_metrics_agree(nodes: &Nodes) {
    for node in 0..3 {
        support::psql(nodes.pg(node), "g", "create game metrics").expect("repeated");
        let players = support::psql(nodes.pg(node), "g", "select sum(players) from daily_players");
        assert_eq!(players, Ok(vec![vec![Some("100".to_owned())]]), "node {node}");
    }
}

/// Requires that the release can neither join the upgraded cluster as the fourth node nor open one of its directories.
fn assert_release_is_refused(nodes: &mut Nodes, old: Galoo, join: &str) {
    nodes.launch_to_join(3, join);
    wait_until("the old node is refused", || nodes.log(3).contains("upgrade its binary").then_some(()));
    assert!(done(nodes.stop(2)).success());
    let listing = |nodes: &Nodes| {
        let entries = fs::read_dir(nodes.nodes()[2].data.join("data")).expect("lists").flatten();
        let mut files: Vec<_> = entries.map(|entry| (entry.path(), entry.metadata().expect("exists").len())).collect();
        files.sort();
        files
    };
    let before = listing(nodes);
    nodes.node_mut(2).binary = Some(old);
    nodes.launch_to_join(2, join);
    let refusal = done(async { Ok(nodes.ready(2).await) }).expect_err("does not start").to_string();
    assert!(refusal.contains(&format!("has format {NEWEST}")), "{refusal}");
    assert_eq!(listing(nodes), before);
}

#[test]
fn a_new_cluster_starts_at_the_newest_version() {
    let nodes = Nodes::formed(3);
    for node in 0..3 {
        assert_eq!(upgrade(&nodes, node), Ok(json!({"previous_version": NEWEST, "cluster_version": NEWEST})));
        let identity = fs::read_to_string(nodes.nodes()[node].data.join("node.json")).expect("reads");
        assert!(identity.starts_with(&format!(r#"{{"format":{NEWEST},"#)), "{identity}");
    }
}
