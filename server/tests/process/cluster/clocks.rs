//! Nodes whose wall clocks are shifted by libfaketime.

use std::{
    fmt::Write as _,
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use super::{
    Nodes, galoo, rows, status,
    support::{self, done},
    wait_until,
};

const EVENTS: usize = 3_000;
/// The events, the rollup's total and the cells that [`load`] stores.
const EVERYTHING: [usize; 3] = [EVENTS, EVENTS, 1];

/// Shifts a node's wall clock from its next start, by an offset such as `+365d`. `None` restores the real clock.
pub(super) fn set_clock(nodes: &mut Nodes, node: usize, offset: Option<&str>) {
    let shifted = |offset| galoo_harness::shifted_clock(offset).expect("run `make setup`");
    nodes.node_mut(node).variables = offset.map_or_else(Vec::new, shifted);
}

fn restart_with_clock(nodes: &mut Nodes, which: &[usize], offset: Option<&str>) {
    done(nodes.kill(which));
    which.iter().for_each(|node| set_clock(nodes, *node, offset));
    done(nodes.start_again(which));
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

/// Starts a cluster with fresh events, rollup buckets and a cell, which all expire after `days`.
fn load(count: usize, days: u32, cell_days: u32) -> Nodes {
    let mut nodes = Nodes::formed(count);
    let (addr, period) = (nodes.grpc(0), format!("{days}d"));
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &addr]).expect("created");
    galoo(&["game", "alter", "g", "--retention", &period, "--addr", &addr]).expect("altered");
    let (mut lines, file) = (String::new(), nodes.dir.path().join("events.ndjson"));
    for at in 0..EVENTS as u64 {
        writeln!(lines, r#"{{"player_id":"p{}","ts_ms":{},"event_type":"login"}}"#, at % 50, now_ms() - at)
            .expect("text");
    }
    fs::write(&file, lines).expect("writes");
    support::report(support::import(&addr, &file));
    let rollup = format!(
        "CREATE ROLLUP hourly AS SELECT time_bucket('1 hour', event_time) AS bucket, count(*) AS events FROM events \
         WHERE event_type = 'login' \
         GROUP BY 1 WITH (retention = '{days} days')"
    );
    support::psql(nodes.pg(0), "g", &rollup).expect("created");
    let ttl = format!("{cell_days}d");
    galoo(&["put", "ann", "s:boost", "1", "--ttl", &ttl, "--game", "g", "--addr", &addr]).expect("stored");
    nodes.all_run().expect("run");
    nodes
}

/// Returns what a node reads of the data from [`load`].
fn stored(nodes: &Nodes, node: usize) -> [usize; 3] {
    ["count(*) from events where event_type = 'login'", "coalesce(sum(events), 0) from hourly", "count(*) from state"]
        .map(|query| {
            let rows = support::psql(nodes.pg(node), "g", &format!("select {query}")).expect("answers");
            rows[0][0].as_deref().expect("not null").parse().expect("a number")
        })
}

/// Waits until the leader has run its expiry at least once since the call, and returns the newest ingest time.
///
/// Expiry also advances the garbage collection time, after which a read from before a write fails.
fn expire_once(nodes: &Nodes, node: usize) -> u64 {
    let addr = nodes.grpc(node);
    galoo(&["append", "bob", "tick", "--game", "g", "--addr", &addr]).expect("stored");
    let newest = "select cast(extract(epoch from max(ingest_time)) * 1000 as bigint), max(ingest_time) from events";
    let newest = support::psql(nodes.pg(node), "g", newest).expect("answers").remove(0);
    let past = format!("select count(*) from state as of '{}'", newest[1].as_deref().expect("not null"));
    // A clock that is far ahead makes this fail at once, and a right one after the history of one second.
    wait_until("the history is collected", || {
        galoo(&["put", "bob", "s:tick", "1", "--ttl", "1ms", "--game", "g", "--addr", &addr]).expect("stored");
        support::psql(nodes.pg(node), "g", &past).err()
    });
    newest[0].as_deref().expect("not null").parse().expect("a number")
}

fn clock_problem(nodes: &Nodes, node: usize) -> String {
    status(&nodes.grpc(node))["clock_problem"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn a_node_with_a_wrong_clock_neither_leads_nor_expires() {
    let mut nodes = load(3, 90, 30);
    let shard = rows(&status(&nodes.grpc(0)), "shards").next().expect("a shard")["shard"].to_string();
    restart_with_clock(&mut nodes, &[2], Some("+365d"));
    assert_eq!(stored(&nodes, 2), EVERYTHING, "the node does not judge expiry by its own clock");

    // Only the node with the wrong clock and one other node remain, so the usual election could choose either.
    let (running, leader) = (nodes.grpc(2), super::leader_of("g", &nodes.grpc(2)));
    let _refused = galoo(&["shard", "transfer-leader", &shard, "--to", "3", "--addr", &nodes.grpc(leader)]);
    nodes.kill9(0);
    assert!(expire_once(&nodes, 2) <= now_ms() + 2_000, "timestamps follow the majority");
    assert_eq!([stored(&nodes, 1), stored(&nodes, 2)], [EVERYTHING; 2]);
    assert_eq!(super::leader_of("g", &running), 1);
    assert!(clock_problem(&nodes, 2).contains("days ahead of the other nodes"), "{}", clock_problem(&nodes, 2));
    assert_eq!(clock_problem(&nodes, 1), "");
    assert!(support::get(nodes.nodes()[2].http, "/readyz").contains(" 503 "));
    assert_eq!(done(nodes.metric(2, "galoo_clock_trusted")), 0.0);
    assert!(galoo(&["cluster", "confirm-clock", "--addr", &running]).is_err(), "a minority cannot confirm its clock");

    restart_with_clock(&mut nodes, &[2], None);
    assert_eq!((clock_problem(&nodes, 2), stored(&nodes, 2)), (String::new(), EVERYTHING));
}

#[test]
fn a_jump_of_every_clock_deletes_nothing_until_it_is_confirmed() {
    for count in galoo_harness::tier::pick(&[1][..], &[1, 3]) {
        let (mut nodes, all) = (load(*count, 90, 30), (0..*count).collect::<Vec<_>>());
        restart_with_clock(&mut nodes, &all, Some("+365d"));
        assert!(expire_once(&nodes, 0) <= now_ms() + 2_000, "timestamps continue from the accepted time");
        assert_eq!(stored(&nodes, 0), EVERYTHING);
        assert!(clock_problem(&nodes, 0).contains("galoo cluster confirm-clock"), "{}", clock_problem(&nodes, 0));

        restart_with_clock(&mut nodes, &all, None);
        assert_eq!((clock_problem(&nodes, 0), stored(&nodes, 0)), (String::new(), EVERYTHING));

        restart_with_clock(&mut nodes, &all, Some("+365d"));
        galoo(&["cluster", "confirm-clock", "--addr", &nodes.grpc(0)]).expect("confirmed");
        wait_until("everything has expired", || (stored(&nodes, 0) == [0; 3]).then_some(()));
        wait_until("every node accepts the time", || {
            all.iter().all(|node| clock_problem(&nodes, *node).is_empty()).then_some(())
        });
    }
}

/// A clock that was ahead leaves future timestamps in a shard. An export of that shard is complete, and does not move
/// the node's clock there.
#[test]
fn future_timestamps_do_not_spread_to_other_games() {
    let mut nodes = Nodes::formed(1);
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "ahead", "--shards", "1", "--addr", &addr]).expect("created");
    restart_with_clock(&mut nodes, &[0], Some("+20d"));
    galoo(&["append", "bob", "tick", "--game", "ahead", "--addr", &addr]).expect("stored");
    restart_with_clock(&mut nodes, &[0], None);

    support::psql(nodes.pg(0), "ahead", "copy (select player_id from events) to 'out' (format csv)").expect("exported");
    assert!(fs::read_to_string(nodes.nodes()[0].data.join("copies/out/part-0.csv")).expect("reads").contains("bob"));
    galoo(&["game", "create", "later", "--shards", "1", "--addr", &addr]).expect("created");
    galoo(&["append", "bob", "tick", "--game", "later", "--addr", &addr]).expect("stored");
    let is_current = "select max(ingest_time) < now() + interval '1 minute' from events";
    assert_eq!(support::psql(nodes.pg(0), "later", is_current), Ok(vec![vec![Some("t".to_owned())]]));
}

/// A jump of a few days cannot be told from downtime, so timestamps follow it. Retention does not.
#[test]
fn retention_does_not_follow_a_small_jump_at_once() {
    let mut nodes = load(1, 2, 30);
    restart_with_clock(&mut nodes, &[0], Some("+5d"));
    let lag = || done(nodes.metric(0, "galoo_clock_expiry_lag_seconds"));
    galoo(&["append", "bob", "tick", "--game", "g", "--addr", &nodes.grpc(0)]).expect("stored");
    galoo(&["compact", "--game", "g", "--addr", &nodes.grpc(0)]).expect("the compactor has visited the shard");
    assert_eq!(stored(&nodes, 0), EVERYTHING);
    assert!(lag() > 4.0 * 86_400.0 && clock_problem(&nodes, 0).is_empty());
    galoo(&["cluster", "confirm-clock", "--addr", &nodes.grpc(0)]).expect("confirmed");
    wait_until("events and buckets have expired", || (stored(&nodes, 0) == [0, 0, 1]).then_some(()));
}
