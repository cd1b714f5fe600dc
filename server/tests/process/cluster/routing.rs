//! Request routing: nodes that change address, shards that only some nodes store, and metadata changes that a node
//! missed.

use std::{collections::BTreeSet, thread};

use galoo_proto::data::{GetManyRequest, GetRequest};
use serde_json::Value;

use super::{
    Nodes, galoo, init, leader_of, rows, status,
    support::{self, done},
    wait_until,
};

/// Returns the address of each node as seen from `addr`, or `None` for a node that is unreachable or lagging.
fn reached(addr: &str) -> Vec<Option<String>> {
    let status = status(addr);
    let of = |node: &Value| {
        let up = node["reachable"] == true && node["lag"] == 0;
        up.then(|| node["grpc"].as_str().map(str::to_owned)).flatten()
    };
    rows(&status, "nodes").map(of).collect()
}

/// Waits until every node reports the current address of every node.
fn wait_until_all_are_found(addrs: &[String]) {
    let wanted: Vec<_> = addrs.iter().cloned().map(Some).collect();
    wait_until("all nodes are found", || addrs.iter().all(|addr| reached(addr) == wanted).then_some(()));
}

fn append(player: usize, addr: &str) {
    galoo(&["append", &format!("p{player}"), "login", "--game", "g", "--addr", addr]).expect("stored");
}

/// Reads one cell of several players with `GetMany`. Returns each player's id and number of cells.
fn gold(game: &str, addr: &str, players: &[&str]) -> Vec<String> {
    let (game, family, qualifier) = (game.to_owned(), "s".to_owned(), "gold".to_owned());
    let of_each = Some(GetRequest { game, family, qualifier, ..GetRequest::default() });
    let player_ids = players.iter().map(|player| (*player).to_owned()).collect();
    let read = done(async {
        let client = galoo_client::Client::connect(addr).await?;
        Ok(client.get_many(GetManyRequest { of_each, player_ids }).await?)
    });
    read.iter().map(|player| format!("{} {}", player.player_id, player.cells.len())).collect()
}

/// The cluster finds a single node that changes address. If all addresses change at once, `--join` supplies the new
/// ones.
#[test]
#[ignore = "full tier: slow"]
fn nodes_are_found_after_their_addresses_change() {
    let mut nodes = Nodes::formed(3);
    galoo(&["game", "create", "g", "--shards", "3", "--addr", &nodes.grpc(0)]).expect("created");
    (0..3).for_each(|player| append(player, &nodes.grpc(player)));
    let (formed_of, cluster) = (nodes.addresses(), init(&nodes.grpc(0)).expect("formed")["cluster_id"].clone());
    nodes.kill9(2);
    (3..6).for_each(|player| append(player, &nodes.grpc(player % 2)));
    nodes.relocate(2).expect("free ports");
    nodes.launch_to_join(2, &formed_of);
    done(nodes.ready(2));
    wait_until_all_are_found(&nodes.addrs());
    append(6, &nodes.grpc(2));
    assert!((0..3).all(|node| nodes.events(node, "g").as_deref() == Ok("7")));

    done(nodes.kill(&[0, 1, 2]));
    (0..3).for_each(|node| nodes.relocate(node).expect("free ports"));
    done(nodes.start_again(&[0, 1, 2]));
    wait_until_all_are_found(&nodes.addrs());
    append(7, &nodes.grpc(1));
    for node in 0..3 {
        assert_eq!(wait_until("SQL is answered", || nodes.events(node, "g").ok()), "8");
    }
    let formed = init(&nodes.grpc(0)).expect("formed");
    assert_eq!((&formed["cluster_id"], &formed["formed"]), (&cluster, &Value::from(false)));
    let reported: Vec<_> = rows(&formed, "nodes").map(|node| node["addr"].as_str().expect("an address")).collect();
    assert_eq!(reported, nodes.addrs());
}

/// Runs a CLI command and returns the number of lines that it prints.
fn lines(arguments: &[&str]) -> usize {
    let output = support::galoo(arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).lines().count()
}

/// A node that relays a shard must not also receive that shard's children, which it follows separately.
#[test]
fn a_tail_through_any_node_delivers_the_events_of_split_shards_once() {
    let nodes = Nodes::formed(3);
    let addrs = nodes.addrs();
    let shard = |arguments: &[&str]| galoo(&[&["shard"], arguments, &["--addr", &addrs[0]]].concat()).expect("done");
    galoo(&["game", "create", "g", "--shards", "1", "--replicas", "1", "--addr", &addrs[0]]).expect("created");
    (0..12).for_each(|player| append(player, &addrs[0]));
    // s2 gets two children, and one of them gets a child of its own.
    for parent in ["s2", "s2", "s3"] {
        shard(&["split", parent]);
    }
    (12..24).for_each(|player| append(player, &addrs[0]));

    let expect_each_event_once = || {
        for addr in &addrs {
            // With a filter, a node relays each shard separately even if another node has the whole game.
            for options in [&["--until-now"][..], &["--until-now", "--type", "login"], &["--limit", "24"]] {
                let tail = ["tail", "--from-start", "--game", "g", "--json", "--addr", addr];
                let output = support::galoo(&[&tail, options].concat());
                assert!(output.status.success(), "{addr} {options:?}: {output:?}");
                let events: Vec<_> = str::from_utf8(&output.stdout).expect("text").lines().collect();
                assert_eq!((events.len(), BTreeSet::from_iter(&events).len()), (24, 24), "{addr} {options:?}");
            }
        }
    };
    expect_each_event_once();

    // The node with the parent now lacks one of its children.
    let holder = leader_of("g", &addrs[0]) + 1;
    shard(&["move", "s3", "--from", &holder.to_string(), "--to", &(holder % 3 + 1).to_string()]);
    expect_each_event_once();
}

/// Every node serves reads and writes of players and entire games, even if no node stores all of a game's shards.
#[test]
#[ignore = "full tier: slow"]
fn games_are_served_by_nodes_that_do_not_hold_them() {
    let mut nodes = Nodes::formed(5);
    let addrs = nodes.addrs();
    let create = |game: &str, shards: &str, replicas: &str| {
        galoo(&["game", "create", game, "--shards", shards, "--replicas", replicas, "--addr", &addrs[4]])
    };
    let (code, stderr) = create("all", "1", "7").expect_err("refused");
    assert!(code == Some(3) && stderr.contains("1, 3 or 5"), "{stderr}");
    for (game, shards, replicas) in [("one", "5", "1"), ("three", "1", "3")] {
        create(game, shards, replicas).expect("created");
        for (node, addr) in addrs.iter().enumerate() {
            let player = format!("p{node}");
            for player in [player.as_str(), "ann"] {
                galoo(&["append", player, "login", "--game", game, "--addr", addr]).expect("stored");
            }
            galoo(&["put", &player, "s:gold", "7", "--game", game, "--addr", addr]).expect("put");
            let next = &addrs[(node + 1) % 5];
            assert_eq!(galoo(&["get", &player, "s:gold", "--game", game, "--addr", next]).expect("gets")["value"], 7);
        }
        let select = "SELECT time_bucket('1 hour', event_time) AS bucket, count(*) AS events FROM events GROUP BY 1";
        support::psql(nodes.pg(2), game, &format!("CREATE ROLLUP hourly AS {select}")).expect("made");
        for (node, addr) in addrs.iter().enumerate() {
            let of_game = ["--game", game, "--json", "--addr", addr];
            assert_eq!(lines(&[&["scan", "--player", "ann"], &of_game[..]].concat()), 5);
            assert_eq!(lines(&[&["scan"], &of_game[..]].concat()), 10);
            assert_eq!(lines(&[&["tail", "--from-start", "--until-now"], &of_game[..]].concat()), 10);
            assert_eq!(nodes.events(node, game).as_deref(), Ok("10"));
            let counted = "SELECT event_type, count(*) FROM events WHERE player_id <> 'ann' GROUP BY 1";
            let kinds = support::psql(nodes.pg(node), game, counted).expect("answers");
            assert_eq!(kinds, [["login", "5"].map(|cell| Some(cell.to_owned()))]);
            let counted = support::psql(nodes.pg(node), game, "SELECT sum(events) FROM hourly").expect("answers");
            assert_eq!(counted[0][0].as_deref(), Some("10"));
            let sums = galoo(&["checksum", "--game", game, "--addr", addr]).expect("sums");
            let events = sums.as_array().into_iter().flatten().filter_map(|shard| shard["events"].as_u64());
            assert_eq!(events.sum::<u64>(), 10);
            assert_eq!(
                gold(game, addr, &["p3", "nobody", "p0", "p4", "p0"]),
                ["p3 1", "nobody 0", "p0 1", "p4 1", "p0 1"]
            );
        }
    }
    let voters_of = |game: &str| {
        let status = status(&addrs[0]);
        let of = |shard: &Value| shard["voters"].as_array().expect("voters").clone();
        rows(&status, "shards").filter(|shard| shard["game"] == game).map(of).collect::<Vec<_>>()
    };
    assert!(voters_of("one").iter().all(|voters| voters.len() == 1) && voters_of("one").len() == 5);
    let holders: Vec<_> =
        voters_of("three")[0].iter().map(|node| node.as_u64().expect("a number") as usize - 1).collect();

    // Nodes send partial aggregates instead of events.
    let counted = "EXPLAIN ANALYZE SELECT event_type, count(*) FROM events GROUP BY 1";
    let ran = support::psql(nodes.pg(0), "one", counted).expect("answers");
    let ran = ran.into_iter().flatten().flatten().collect::<Vec<_>>().join("\n");
    assert!(ran.contains("input_tasks=5") && ran.contains("bytes_transferred"), "{ran}");

    // A subscriber also receives the events that are stored on other nodes.
    thread::scope(|scope| {
        let followed = ["tail", "--from-start", "--limit", "15", "--game", "one", "--json", "--addr", &addrs[1]];
        let followed = scope.spawn(move || lines(&followed));
        for (node, addr) in addrs.iter().enumerate() {
            galoo(&["append", &format!("p{node}"), "logout", "--game", "one", "--addr", addr]).expect("stored");
        }
        assert_eq!(followed.join().expect("ends"), 15);
    });

    // After the leader crashes, its group still serves requests that arrive at a node without a replica.
    let leader = leader_of("three", &addrs[0]);
    let remote = (0..5).find(|node| !holders.contains(node)).expect("a node without it");
    nodes.kill9(leader);
    galoo(&["append", "ann", "logout", "--game", "three", "--addr", &addrs[remote]]).expect("stored");
    assert_eq!(nodes.events(remote, "three").as_deref(), Ok("11"));
    // A query that needs a shard with no live replica fails instead of omitting the shard.
    let missed = nodes.events(remote, "one").expect_err("a shard is away");
    assert!(missed.contains("none of its replicas can be reached"), "{missed}");
    nodes.restart(leader);
    assert_eq!(nodes.events(leader, "three").as_deref(), Ok("11"));
    assert!((0..5).all(|node| nodes.events(node, "one").as_deref() == Ok("15")));
    for game in ["one", "three"] {
        galoo(&["game", "drop", game, "--addr", &addrs[remote]]).expect("dropped");
    }
    wait_until("no node knows a game", || {
        addrs.iter().all(|addr| galoo(&["game", "list", "--addr", addr]) == Ok(Value::Array(vec![]))).then_some(())
    });
    // The name can be reused, and the new game has none of the old game's data.
    create("three", "1", "3").expect("created");
    assert_eq!(galoo(&["get", "p1", "s:gold", "--game", "three", "--addr", &addrs[0]]), Ok(Value::Null));
}

/// Creating `ROLLUPS` rollups that each list `EVENT_TYPES` event types writes more to the meta group's log than the
/// leader retains for an absent node.
const ROLLUPS: usize = 20;
const EVENT_TYPES: usize = 1_200;

/// A node that missed catalog changes catches up from a snapshot if the meta group's log has been truncated.
#[test]
#[ignore = "full tier: slow"]
fn a_lagging_node_receives_game_metadata_from_a_snapshot() {
    let mut nodes = Nodes::formed(3);
    let addrs = nodes.addrs();
    let addr = &addrs[0];
    let create = |name: &str| {
        galoo(&["game", "create", name, "--shards", "1", "--replicas", "1", "--addr", addr]).expect("created")
    };
    let games_on = |node: usize| {
        let games = galoo(&["game", "list", "--addr", &addrs[node]]).unwrap_or_default();
        let names = games.as_array().into_iter().flatten().filter_map(|game| game["name"].as_str());
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    let types: Vec<_> =
        (0..EVENT_TYPES).map(|number| format!("'an event type with a rather long name {number}'")).collect();
    let select = format!(
        "SELECT time_bucket('1 minute', event_time) AS bucket, count(*) AS events FROM events WHERE event_type IN ({}) \
         GROUP BY 1",
        types.join(", ")
    );
    let pg = nodes.pg(0);
    ["a", "b", "g"].iter().for_each(|name| _ = create(name));
    append(0, addr);
    // The timing of log truncation is up to the compactor, so repeat until a snapshot is needed.
    wait_until("a snapshot was needed", || {
        nodes.kill9(2);
        for rollup in 0..ROLLUPS {
            let made = format!("CREATE ROLLUP r{rollup} AS {select}");
            support::psql(pg, "g", &made).expect("made");
            support::psql(pg, "g", &format!("DROP ROLLUP r{rollup}")).expect("dropped");
        }
        galoo(&["game", "drop", "a", "--addr", addr]).expect("dropped");
        create("c");
        nodes.restart(2);
        wait_until("the node knows the games", || (games_on(2) == ["b", "c", "g"]).then_some(()));
        let log = nodes.log(2);
        let of_meta = |words: &str| log.lines().any(|line| line.contains(words) && line.contains("group=group 1 "));
        let fetched = of_meta("snapshot fetched") && of_meta("snapshot installed");
        galoo(&["game", "drop", "c", "--addr", addr]).expect("dropped");
        create("a");
        fetched.then_some(())
    });
    // The node takes part in later commits, and its snapshot survives a crash.
    nodes.kill9(1);
    create("d");
    nodes.kill9(2);
    nodes.restart(2);
    wait_until("the node knows the games", || (games_on(2) == ["a", "b", "d", "g"]).then_some(()));
}

/// An operator transfers leadership without any client request failing.
#[test]
fn leadership_is_transferred_on_request() {
    let nodes = Nodes::formed(3);
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "2", "--addr", &addr]).expect("created");
    let shards = galoo(&["shard", "list", "--game", "g", "--addr", &addr]).expect("listed");
    let shard = format!("s{}", shards[1]["shard"]);
    for to in [3, 1, 2, 2] {
        let node = format!("n{to}");
        let done = galoo(&["shard", "transfer-leader", &shard, "--to", &node, "--addr", &addr]).expect("handed over");
        assert_eq!(done["leader"], to);
        append(to, &nodes.grpc(to % 3));
    }
    assert_eq!(nodes.events(0, "g").as_deref(), Ok("4"));
    let listed = galoo(&["node", "list", "--addr", &addr]).expect("listed");
    assert!(listed[1]["leads"].as_u64() >= Some(1), "{listed}");
    for (shard, node, words) in [("s999", "n1", "s999 does not exist"), (shard.as_str(), "n9", "n9 has no replica")] {
        let refused = galoo(&["shard", "transfer-leader", shard, "--to", node, "--addr", &addr]).expect_err("refused");
        assert!(refused.0 == Some(3) && refused.1.contains(words), "{refused:?}");
    }
}
