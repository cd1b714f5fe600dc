//! Shards merge into other shards' Raft groups during reads, writes and node failures.

use serde_json::Value;

use super::{
    Nodes, done, galoo,
    members::{shards, three_of},
    splits::{beside_players, expect_events},
    support::psql,
    wait_until,
};

fn groups(addr: &str) -> Vec<Value> {
    shards(addr).iter().map(|shard| shard["group"].clone()).collect()
}

#[test]
fn shards_are_merged_while_players_are_written_and_read() {
    let (mut nodes, _) = three_of(Nodes::new(3));
    let addr = nodes.grpc(1);
    let change = |addr: &str, more_are_stored: &dyn Fn()| {
        galoo(&["shard", "merge", "s3", "--into", "s2", "--dry-run", "--addr", addr]).expect("planned");
        assert_eq!(groups(addr), [2, 3, 4, 5]);
        for (shard, into, expected) in
            [("s3", "s2", [2, 2, 4, 5]), ("s4", "s3", [2, 2, 2, 5]), ("s5", "s2", [2, 2, 2, 2])]
        {
            galoo(&["shard", "merge", shard, "--into", into, "--addr", addr]).expect("merged");
            assert_eq!(groups(addr), expected);
            more_are_stored();
        }
        // A shard that is split off from a co-located shard gets its own group.
        galoo(&["shard", "split", "s4", "--addr", addr]).expect("split");
        assert_eq!(groups(addr).len(), 5);
    };
    beside_players(&mut nodes, "4", change, |nodes| {
        for node in 1..=3 {
            let dir = nodes.dir.path().join(format!("node{node}"));
            let checked = galoo(&["debug", "check", dir.to_str().expect("UTF-8")]);
            assert!(checked.is_ok(), "{checked:?}");
        }
    });
    for (arguments, words) in
        [(["--into", "s3"].as_slice(), "must be in different groups"), (&["--cancel"], "no merge")]
    {
        let merge = [&["shard", "merge", "s2", "--addr", &addr], arguments].concat();
        let (code, stderr) = galoo(&merge).expect_err("refused");
        assert!(code == Some(3) && stderr.contains(words), "{stderr}");
    }
}

/// Co-located shards are readable and empty before their first write, and each part of a batch reaches the right shard.
#[test]
fn shards_of_a_group_are_read_before_they_are_written() {
    let (nodes, _) = three_of(Nodes::new(3));
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "40", "--groups", "4", "--addr", &addr]).expect("created");
    assert_eq!(nodes.events(0, "g"), Ok("0".to_owned()));
    for player in ["ann", "bob", "cy"] {
        galoo(&["get", player, "--game", "g", "--addr", &addr]).expect("is read");
    }
    let file = nodes.dir.path().join("events.ndjson");
    let line = |player| format!(r#"{{"player_id":"p{player}","ts_ms":1700000000000,"event_type":"login"}}"#) + "\n";
    std::fs::write(&file, (0..30).map(line).collect::<String>()).expect("writes");
    // In the second import, every part is a duplicate.
    for _ in 0..2 {
        galoo(&["import", file.to_str().expect("UTF-8"), "--game", "g", "--addr", &addr]).expect("stored");
        (0..3).for_each(|node| assert_eq!(nodes.events(node, "g"), Ok("30".to_owned())));
    }
}

/// Batches from many producers to multi-shard groups are stored exactly once, across concurrent shard splits and a
/// crash of all nodes.
#[test]
#[ignore = "full tier: slow"]
fn batches_for_many_shards_survive_splits_and_kills() {
    const BATCH: u64 = 50;
    let (mut nodes, _) = three_of(Nodes::new(3));
    let addr = nodes.addrs().join(",");
    galoo(&["game", "create", "g", "--shards", "12", "--groups", "2", "--addr", &addr]).expect("created");
    let batch = BATCH.to_string();
    let load =
        ["bench", "append", "--game", "g", "--in-flight", "24", "--batch", &batch, "--rate", "200", "--addr", &addr];
    let load = [&load[..], &["--seconds", "2", "--warm-up-seconds", "0"]].concat();
    let mut calls = 0;
    std::thread::scope(|scope| {
        let splitting = scope.spawn(|| ["s2", "s3"].map(|shard| galoo(&["shard", "split", shard, "--addr", &addr])));
        galoo(&load).map(|report| calls = report["calls"].as_u64().unwrap_or(0)).expect("no call fails");
        splitting.join().expect("ends").into_iter().for_each(|split| drop(split.expect("split")));
    });
    done(nodes.kill(&[0, 1, 2]));
    done(nodes.start_again(&[0, 1, 2]));
    // Each producer numbers its events from 0, and every batch must be stored completely.
    let of_each = "select count(*) as events, count(distinct n) as numbers, max(n) + 1 as sent from events \
                   group by split_part(player_id, '-', 2)";
    let rows = psql(nodes.pg(0), "g", of_each).expect("answered");
    assert!(rows.len() == 24 && rows.iter().all(|row| row[0] == row[1] && row[0] == row[2]), "{rows:?}");
    let events: Vec<u64> = rows.iter().filter_map(|row| row[0].as_ref()?.parse().ok()).collect();
    assert!(
        events.iter().all(|events| events % BATCH == 0) && events.iter().sum::<u64>() >= calls * BATCH,
        "{events:?}"
    );
    expect_events(&nodes, events.iter().sum());
}

/// A merge is cancelled if a replica cannot confirm the freeze. The shard then accepts writes in its own group again.
#[test]
fn a_merge_is_cancelled_when_a_node_is_down() {
    let (mut nodes, _) = three_of(Nodes::new(3));
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &addr]).expect("created");
    nodes.kill9(2);
    let (code, stderr) = galoo(&["shard", "merge", "s3", "--into", "s2", "--addr", &addr]).expect_err("given up");
    assert!(code == Some(3) && stderr.contains("was cancelled"), "{stderr}");
    for player in 0..10 {
        galoo(&["append", &format!("p{player}"), "login", "--game", "g", "--addr", &addr]).expect("stored");
    }
    nodes.restart(2);
    galoo(&["shard", "merge", "s3", "--into", "s2", "--addr", &addr]).expect("merged");
    assert_eq!((groups(&addr), nodes.events(2, "g")), (vec![2.into(), 2.into()], Ok("10".to_owned())));
}

#[test]
#[ignore = "full tier: slow"]
fn a_small_cold_shard_is_merged_automatically() {
    let config = "[cluster]\nsplit_bytes = 1000000\nmerge_after_ms = 1000\n";
    let (nodes, _) = three_of(Nodes::with_config(3, config));
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &addr]).expect("created");
    galoo(&["shard", "split", "s2", "--at", "4000000000000000", "--addr", &addr]).expect("split");
    wait_until("it has joined the group of the shard that it was split off from", || {
        (groups(&addr) == [2, 3, 2]).then_some(())
    });
}
