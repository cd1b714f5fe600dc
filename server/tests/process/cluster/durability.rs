//! Acknowledged writes survive rolling crashes under load, a long outage of one node and a crash of all nodes. The
//! module also tests segment repair, retention, segment merges and player erasure on real nodes.

use std::{fs, path::Path};

use serde_json::Value;

use super::{
    Nodes, galoo, leader_of, rows, status,
    support::{self, done, import, report},
    wait_until,
};

const LINES: u64 = 60_000;

/// Writes `lines` deterministic events of 500 players.
fn write_events(path: &Path, lines: u64) {
    let mut state = 7u64;
    let mut next = |n: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % n
    };
    let line = |line| {
        format!(
            "{{\"player\":\"p{}\",\"ts_ms\":{},\"event\":\"e{}\",\"gold\":{}}}\n",
            next(500),
            1_700_000_000_000u64 + line * 10,
            next(4),
            next(1_000)
        )
    };
    fs::write(path, (0..lines).map(line).collect::<String>()).expect("writes");
}

fn stored(addr: &str) -> u64 {
    rows(&status(addr), "shards").filter_map(|shard| shard["events"].as_u64()).sum()
}

/// Returns the index of the node that leads the most shards, according to the node at `addr`.
fn leader(addr: &str) -> usize {
    let status = status(addr);
    let most = rows(&status, "nodes").max_by_key(|node| node["leads"].as_u64()).expect("nodes");
    usize::try_from(most["id"].as_u64().expect("an id") - 1).expect("small")
}

/// Returns the shard id, applied index and checksum of each replica on a node.
fn replicas(addr: &str) -> Vec<(u64, u64, String)> {
    let shards = galoo(&["checksum", "--addr", addr, "--game", "g", "--local"]).unwrap_or_default();
    let of = |shard: &Value| (shard["shard"].as_u64(), shard["applied"].as_u64(), shard["checksum"].to_string());
    let shards = shards.as_array().cloned().unwrap_or_default();
    shards.iter().map(of).map(|(shard, applied, sum)| (shard.unwrap_or(0), applied.unwrap_or(0), sum)).collect()
}

/// Returns the number of events and the sum of their `gold` property.
fn totals(nodes: &Nodes, node: usize) -> Result<(String, String), String> {
    let rows = support::psql(nodes.pg(node), "g", "select count(*), sum(gold) from events")?;
    Ok((rows[0][0].clone().unwrap_or_default(), rows[0][1].clone().unwrap_or_default()))
}

#[test]
#[ignore = "full tier: slow"]
fn an_import_survives_the_death_of_every_node_in_turn() {
    let mut nodes = Nodes::formed(3);
    let addrs = nodes.addrs();
    let events = nodes.dir.path().join("events.ndjson");
    write_events(&events, LINES);
    let created = galoo(&["game", "create", "g", "--shards", "3", "--replicas", "3", "--addr", &addrs[1]]);
    assert_eq!(created.expect("created")["replicas"], 3);

    // Each node is killed once during the import, after the previous victim has restarted.
    let running = import(&nodes.addresses(), &events);
    let mut victim = leader(&addrs[0]);
    for part in [6, 3, 2] {
        let witness = &addrs[(victim + 1) % 3];
        wait_until("events are stored", || (stored(witness) >= LINES / part).then_some(()));
        nodes.kill9(victim);
        nodes.restart(victim);
        victim = (victim + 1) % 3;
    }
    assert_eq!(report(running)["lines"], LINES);
    let again = report(import(&addrs[2], &events));
    assert_eq!((again["events_stored"].as_u64(), again["duplicates"].as_u64()), (Some(0), Some(LINES)));

    // Every node returns the complete result, whichever node leads.
    let text = fs::read_to_string(&events).expect("reads");
    let gold = |line: &str| serde_json::from_str::<Value>(line).expect("JSON")["gold"].as_u64().expect("gold");
    let expected = (LINES.to_string(), text.lines().map(gold).sum::<u64>().to_string());
    for node in 0..3 {
        assert_eq!(totals(&nodes, node).as_ref(), Ok(&expected));
    }
    let value =
        |addr: &str| galoo(&["get", "ann", "s:gold", "--game", "g", "--addr", addr]).expect("gets")["value"].clone();
    for (at, addr) in addrs.iter().enumerate() {
        galoo(&["put", "ann", "s:gold", "--increment", "5", "--game", "g", "--addr", addr]).expect("puts");
        assert_eq!(value(&addrs[(at + 1) % 3]), 5 * (at + 1), "a read at another node sees the write");
    }

    // Replicas at the same applied index have the same content.
    wait_until("replicas agree", || {
        let all: Vec<_> = addrs.iter().map(|addr| replicas(addr)).collect();
        let applied = |of: &[(u64, u64, String)]| of.iter().map(|(shard, at, _)| (*shard, *at)).collect::<Vec<_>>();
        let same = all
            .iter()
            .all(|replicas_of_node| replicas_of_node.len() == 3 && applied(replicas_of_node) == applied(&all[0]));
        same.then(|| {
            assert!(all.iter().all(|replicas_of_node| *replicas_of_node == all[0]), "replicas differ: {all:?}")
        })
    });

    // All nodes crash at once and restart.
    done(nodes.kill(&[0, 1, 2]));
    done(nodes.start_again(&[0, 1, 2]));
    for node in 0..3 {
        assert_eq!(wait_until("SQL is answered", || totals(&nodes, node).ok()), expected);
    }
    for node in 0..3 {
        assert!(done(nodes.stop(node)).success());
    }
}

/// A node that was down while the others truncated their logs catches up through a snapshot transfer.
#[test]
fn a_node_catches_up_from_a_snapshot_after_log_truncation() {
    let mut nodes = Nodes::formed(3);
    let addrs = nodes.addrs();
    let events = nodes.dir.path().join("events.ndjson");
    write_events(&events, 4 * LINES);
    galoo(&["game", "create", "g", "--shards", "1", "--replicas", "3", "--addr", &addrs[0]]).expect("created");
    let applied = wait_until("replicas agree", || {
        let first = replicas(&addrs[0]).into_iter().next()?;
        addrs.iter().all(|addr| replicas(addr).contains(&first)).then_some(first.1)
    });
    // Killing the leader is the harder case, because a new leader initially waits for all voters.
    let away = leader_of("g", &addrs[0]);
    nodes.kill9(away);
    let (survivor, other) = ((away + 1) % 3, (away + 2) % 3);
    let others = format!("{},{}", addrs[survivor], addrs[other]);
    assert_eq!(report(import(&others, &events))["events_stored"], 4 * LINES);
    // Group 1 is the meta group.
    let has_truncated = |node| done(nodes.metric(node, "galoo_log_cut_index{group=\"2\"}")) > applied as f64;
    wait_until("the others have cut what it would need", || {
        (has_truncated(survivor) && has_truncated(other)).then_some(())
    });
    nodes.restart(away);
    wait_until("the replica has everything", || {
        let all: Vec<_> = addrs.iter().map(|addr| replicas(addr)).collect();
        (all[away].len() == 1 && all.iter().all(|replica| *replica == all[0])).then_some(())
    });
    let log = nodes.log(away);
    assert!(log.contains("snapshot fetched") && log.contains("snapshot installed"), "it needed no snapshot");
    let expected = totals(&nodes, survivor).expect("answers");
    assert_eq!(wait_until("SQL is answered", || totals(&nodes, away).ok()), expected);
    // The installed snapshot survives a crash.
    nodes.kill9(away);
    nodes.restart(away);
    assert_eq!(wait_until("SQL is answered", || totals(&nodes, away).ok()), expected);
    assert!(done(nodes.stop(away)).success());
}

/// A node detects corrupt and missing segment files and rebuilds the affected shards from other replicas.
#[test]
fn corrupt_segments_are_repaired_from_other_nodes() {
    let mut nodes = Nodes::formed(3);
    let addrs = nodes.addrs();
    let events = nodes.dir.path().join("events.ndjson");
    write_events(&events, LINES);
    galoo(&["game", "create", "g", "--shards", "3", "--replicas", "3", "--addr", &addrs[0]]).expect("created");
    assert_eq!(report(import(&nodes.addresses(), &events))["events_stored"], LINES);
    addrs.iter().for_each(|addr| drop(galoo(&["compact", "--game", "g", "--addr", addr]).expect("compacts")));
    let expected = totals(&nodes, 0).expect("answers");
    let agree = || {
        let all: Vec<_> = addrs.iter().map(|addr| replicas(addr)).collect();
        (all[0].len() == 3 && all.iter().all(|replica| *replica == all[0])).then_some(())
    };
    wait_until("replicas agree", agree);

    // Deletes one file and flips a bit in each of the others. The node must restart, because it can still read a
    // deleted file that is open. A clean stop flushes all state, and the next start removes unused files, so every
    // remaining file is live.
    let hurt = 1;
    assert!(done(nodes.stop(hurt)).success());
    nodes.restart(hurt);
    assert!(done(nodes.stop(hurt)).success());
    let dir = nodes.nodes()[hurt].data.join("segments");
    let keyspaces = fs::read_dir(dir).expect("lists").map(|entry| entry.expect("lists").path());
    let files = keyspaces.flat_map(|dir| fs::read_dir(dir).expect("lists")).map(|file| file.expect("lists").path());
    let files: Vec<_> = files.filter(|file| file.extension().is_some_and(|extension| extension == "parquet")).collect();
    assert!(files.len() >= 3, "each shard has a segment: {files:?}");
    for (at, file) in files.iter().enumerate() {
        let mut bytes = fs::read(file).expect("reads");
        let offset = bytes.len() * (at + 1) / (files.len() + 2);
        bytes[offset] ^= 1 << (at % 8);
        if at == 0 { fs::remove_file(file) } else { fs::write(file, bytes) }.expect("changes");
    }
    nodes.restart(hurt);
    let corrupt_files = || rows(&status(&addrs[hurt]), "damaged").count();
    wait_until("a read detects the corruption, and no read returns wrong data", || {
        let found = totals(&nodes, hurt);
        assert!(found.is_err() || found.as_ref() == Ok(&expected), "{found:?}");
        (agree().is_some() && found.is_ok() && corrupt_files() == 0).then_some(())
    });
    let log = nodes.log(hurt);
    assert!(log.contains("the file is missing") && log.contains("CRC"), "{log}");
    assert!(log.matches("snapshot installed").count() >= 3, "{log}");
    assert_eq!(totals(&nodes, hurt).as_ref(), Ok(&expected));
    assert!(done(nodes.stop(hurt)).success());
}

/// Expired events become unreadable on every node, and their files are deleted once rollups have materialized them. The
/// rollups keep their aggregates.
#[test]
#[ignore = "full tier: slow"]
fn events_are_dropped_everywhere_after_their_retention() {
    let mut nodes = Nodes::formed(3);
    let addrs = nodes.addrs();
    let events = nodes.dir.path().join("events.ndjson");
    write_events(&events, LINES);
    galoo(&["game", "create", "g", "--shards", "2", "--replicas", "3", "--addr", &addrs[0]]).expect("created");
    let rollup = "create rollup daily as select time_bucket('1 minute', event_time) as minute, count(*) as events, \
                  approx_quantile(gold, 0.5) as median from events group by 1 with (tiers = '1 minute, 1 day')";
    assert_eq!(report(import(&nodes.addresses(), &events))["events_stored"], LINES);
    support::psql(nodes.pg(1), "g", rollup).expect("created");
    let verify = |node: usize, table: &str| galoo(&["rollup", "verify", table, "--game", "g", "--addr", &addrs[node]]);
    for (node, table) in [(0, "daily"), (1, "daily_1d"), (2, "daily")] {
        let verified = verify(node, table).expect("the rollup is what the events give");
        assert_eq!((verified["events"].as_u64(), verified["different"].as_u64()), (Some(LINES), Some(0)), "{table}");
    }
    assert!(verify(0, "nothing").expect_err("no such rollup").1.contains("nothing"));
    let listed = wait_until("every node has covered what is sealed", || {
        let listed = addrs.iter().map(|addr| galoo(&["rollup", "list", "--game", "g", "--addr", addr]).ok());
        let listed: Vec<_> = listed.collect::<Option<_>>()?;
        let daily = |output: &serde_json::Value| {
            let rollup = output["rollups"].as_array()?.iter().find(|rollup| rollup["tables"][0] == "daily")?;
            (rollup["covered"].as_u64()? > 0).then(|| rollup.clone())
        };
        listed.iter().map(daily).collect::<Option<Vec<_>>>()
    });
    assert_eq!(listed[1]["tables"], serde_json::json!(["daily", "daily_1d"]));
    assert_eq!(listed[2]["events"].as_u64(), Some(LINES));
    let refused = galoo(&["game", "alter", "g", "--retention", "5ms", "--addr", &addrs[0]]).expect_err("too short");
    assert!(refused.1.contains("events_retention_ms") && refused.1.contains("at least 1000"), "{refused:?}");
    // This retention expires half of the imported events, but not an event appended now.
    let now_ms = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_millis();
    let middle_ms = 1_700_000_000_000 + u128::from(LINES) * 10 / 2;
    let retention = format!("{}ms", now_ms - middle_ms);
    let altered = galoo(&["game", "alter", "g", "--retention", &retention, "--addr", &addrs[2]]).expect("altered");
    assert_eq!(altered["events_retention_ms"].as_u64().map(u128::from), Some(now_ms - middle_ms));
    append_now(&addrs[0]);
    let left = |node| support::psql(nodes.pg(node), "g", "select count(*), min(event_time) from events");
    let half = wait_until("half of them are dropped", || {
        let rows = left(0).ok()?;
        let count: u64 = rows[0][0].as_ref()?.parse().ok()?;
        (count <= LINES / 2 + 1).then_some(count)
    });
    assert!(half > 1, "no more than what is too old");
    galoo(&["game", "alter", "g", "--retention", "1h", "--addr", &addrs[1]]).expect("altered");
    for node in 0..3 {
        wait_until("all but the new one are dropped", || {
            (left(node).ok()?[0][0].as_deref() == Some("1")).then_some(())
        });
        let rollup_total = support::psql(nodes.pg(node), "g", "select sum(events) from daily").expect("answers");
        assert_eq!(rollup_total[0][0], Some((LINES + 1).to_string()), "the rollup keeps what it holds");
    }
    wait_until("files go", || {
        let of =
            |addr: &String| rows(&status(addr), "shards").filter_map(|shard| shard["segments"].as_u64()).sum::<u64>();
        addrs.iter().all(|addr| of(addr) <= 2).then_some(())
    });
    wait_until("replicas agree", || {
        let all: Vec<_> = addrs.iter().map(|addr| replicas(addr)).collect();
        (all[0].len() == 2 && all.iter().all(|replica| *replica == all[0])).then_some(())
    });
    // The dropped events do not reappear after a crash.
    done(nodes.kill(&[0, 1, 2]));
    done(nodes.start_again(&[0, 1, 2]));
    assert_eq!(wait_until("SQL is answered", || nodes.events(2, "g").ok()), "1");
    (0..3).for_each(|node| assert!(done(nodes.stop(node)).success()));
}

/// The segments of an idle shard are merged when the result is twice as large as each input.
#[test]
fn segments_of_an_idle_shard_are_merged() {
    let config = "[storage]\nseal_age_ms = 1\nsegment_age_ms = 1\nmerge_rest_ms = 300\n";
    let mut nodes = Nodes::with_config(1, config);
    done(nodes.form());
    let addr = nodes.addrs().remove(0);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &addr]).expect("created");
    let has = |events: u64, segments: Option<u64>| {
        let report = status(&addr);
        let shard = rows(&report, "shards").find(|shard| shard["game"] == "g")?.clone();
        let built = shard["events"] == events && shard["chunk_bytes"] == 0;
        (built && segments.is_none_or(|segments| shard["segments"] == segments)).then_some(())
    };
    // Each event becomes a segment. The first two merge, the third stays separate, and the fourth merges all of them.
    for (event, segments) in [(1, Some(1)), (2, Some(1)), (3, Some(2)), (4, Some(1))] {
        galoo(&["append", "p1", "login", "--game", "g", "--addr", &addr]).expect("stored");
        wait_until("it is in a segment", || has(event, segments));
    }
    assert_eq!(nodes.events(0, "g").expect("answers"), "4");
    assert!(done(nodes.stop(0)).success());
}

/// A forgotten player becomes unreadable on every node and later disappears from all files. Other players are
/// unaffected.
#[test]
fn a_forgotten_player_is_gone_from_every_node() {
    support::bare_because("it lists the rollups of the receipt");
    let mut nodes = Nodes::formed(3);
    let addrs = nodes.addrs();
    let events = nodes.dir.path().join("events.ndjson");
    write_events(&events, LINES);
    galoo(&["game", "create", "g", "--shards", "1", "--replicas", "3", "--addr", &addrs[0]]).expect("created");
    let rollup = |name: &str, group: &str, erasure: &str| {
        let select =
            format!("select time_bucket('1 day', event_time) as day, {group}, count(*) as n from events group by 1, 2");
        let with = format!("with (tiers = '1 day, 7 days', erasure = '{erasure}')");
        support::psql(nodes.pg(1), "g", &format!("create rollup {name} as {select} {with}")).expect("created");
    };
    rollup("by_type", "event_type", "keep");
    rollup("by_player", "player_id", "keep");
    rollup("taken_out", "event_type", "subtract");
    rollup("made_anew", "event_type", "recompute");
    assert_eq!(report(import(&nodes.addresses(), &events))["events_stored"], LINES);
    galoo(&["append", "somebody-to-forget", "login", "--game", "g", "--addr", &addrs[0]]).expect("stored");
    galoo(&["put", "somebody-to-forget", "s:gold", "5", "--game", "g", "--addr", &addrs[0]]).expect("put");
    addrs.iter().for_each(|addr| drop(galoo(&["compact", "--game", "g", "--addr", addr]).expect("compacts")));
    let exported = |addr: &str, player: &str| {
        let printed = support::galoo(&["export", player, "--game", "g", "--addr", addr]);
        assert!(printed.status.success(), "{printed:?}");
        String::from_utf8(printed.stdout).expect("UTF-8").lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let before = exported(&addrs[2], "somebody-to-forget");
    let kinds: Vec<_> = before.iter().filter_map(|line| line.split('"').nth(1)).collect();
    assert_eq!(kinds, ["cell", "event", "rollup_row", "rollup_row"], "{before:?}");
    let others = exported(&addrs[1], "p7");

    let receipt = galoo(&["forget", "somebody-to-forget", "--game", "g", "--addr", &addrs[1]]).expect("forgotten");
    let locations = receipt["places"].as_array().expect("places").iter();
    let summary: Vec<_> = locations
        .map(|location| format!("{}: {} {}", location["place"], location["count"], location["done"]))
        .collect();
    let expected = [
        r#""state": 1 "removed""#,
        r#""events": 1 "hidden""#,
        r#""rollup by_type": null "kept: it names nobody""#,
        r#""rollup by_player": 2 "removed""#,
        r#""rollup taken_out": null "subtracted""#,
        r#""rollup made_anew": null "recomputed without the player""#,
    ];
    assert_eq!(summary[..6], expected, "{receipt}");
    for (node, addr) in addrs.iter().enumerate() {
        assert_eq!(exported(addr, "somebody-to-forget"), Vec::<String>::new());
        assert_eq!(exported(addr, "p7"), others);
        let count = |table: &str, expression: &str, player: &str| {
            let sql = format!("select {expression} from {table} where player_id = '{player}'");
            support::psql(nodes.pg(node), "g", &sql).expect("answers")[0][0].clone()
        };
        assert_eq!(count("by_player", "count(*)", "somebody-to-forget").as_deref(), Some("0"));
        assert_eq!(count("by_player", "sum(n)", "p7"), count("events", "count(*)", "p7"));
        let all = support::psql(nodes.pg(node), "g", "select sum(n) from by_type").expect("answers");
        assert_eq!(all[0][0], Some((LINES + 1).to_string()), "a rollup without player ids is unchanged");
    }
    wait_until("nothing is left to remove", || {
        let pending = galoo(&["forget", "somebody-to-forget", "--pending", "--game", "g", "--addr", &addrs[0]]).ok()?;
        pending.as_array()?.is_empty().then_some(())
    });
    for (node, addr) in addrs.iter().enumerate() {
        for table in ["taken_out", "made_anew", "taken_out_7d", "made_anew_7d"] {
            let all = support::psql(nodes.pg(node), "g", &format!("select sum(n) from {table}")).expect("answers");
            assert_eq!(all[0][0], Some(LINES.to_string()), "{table} of node {node}");
            let verified = galoo(&["rollup", "verify", "--game", "g", "--addr", addr, table]).expect("is right");
            assert_eq!(verified["events"], LINES, "{verified}");
        }
    }
    // Replaced segment files are deleted at most one minute after a flush, or when the node starts.
    for node in 0..3 {
        assert!(done(nodes.stop(node)).success());
        nodes.restart(node);
        let keyspaces = fs::read_dir(nodes.nodes()[node].data.join("segments")).expect("lists");
        let files = keyspaces.flat_map(|dir| fs::read_dir(dir.expect("lists").path()).expect("lists"));
        let read: Vec<_> = files.map(|file| fs::read(file.expect("lists").path()).expect("reads")).collect();
        let names = |bytes: &Vec<u8>| bytes.windows(18).any(|window| window == b"somebody-to-forget");
        assert!(!read.is_empty() && !read.iter().any(names), "a file names the player");
    }
    wait_until("replicas agree", || {
        let all: Vec<_> = addrs.iter().map(|addr| replicas(addr)).collect();
        (all[0].len() == 1 && all.iter().all(|replica| *replica == all[0])).then_some(())
    });
    (0..3).for_each(|node| assert!(done(nodes.stop(node)).success()));
}

fn append_now(addr: &str) {
    galoo(&["append", "ann", "login", "--game", "g", "--addr", addr]).expect("stored");
}
