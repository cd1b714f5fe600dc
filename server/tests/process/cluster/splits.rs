//! Shards split during reads, writes and node failures.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use serde_json::Value;

use super::{
    Nodes, done, galoo,
    members::{StopOnDrop, append_until, shards, sums, three_of},
    wait_until,
};

/// A running `galoo tail` process and the thread that collects its events.
struct TailProcess {
    process: Child,
    lines: thread::JoinHandle<Vec<Value>>,
}

impl TailProcess {
    fn begin(addr: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_galoo"));
        command.args(["tail", "--game", "g", "--from-start", "--json", "--addr", addr]).stdout(Stdio::piped());
        let mut process = command.spawn().expect("starts");
        let lines = BufReader::new(process.stdout.take().expect("its output")).lines();
        let read = lines.map_while(Result::ok).filter_map(|line| serde_json::from_str(&line).ok());
        Self { process, lines: thread::spawn(move || read.collect()) }
    }

    fn end(mut self) -> Vec<Value> {
        self.process.kill().expect("ends");
        self.process.wait().expect("ended");
        self.lines.join().expect("lines")
    }
}

/// Repeatedly increases and reads a player's gold until `ended` is set. Panics on a failed call or a stale read.
fn read_until(ended: &AtomicBool, addr: &str) -> u64 {
    let (mut seen, mut reads) = (0, 0);
    while !ended.load(Ordering::Relaxed) {
        let gold = (seen + 1).to_string();
        galoo(&["put", "p7", "s:gold", &gold, "--game", "g", "--addr", addr]).expect("put");
        let cell = galoo(&["get", "p7", "s:gold", "--game", "g", "--addr", addr]).expect("read");
        let gold = cell["value"].as_u64().expect("gold");
        assert!(gold > seen, "{gold} after {seen}");
        (seen, reads) = (gold, reads + 1);
    }
    assert_eq!(seen, reads);
    reads
}

/// Asserts that every node counts `count` events, and waits until all replicas agree.
pub(super) fn expect_events(nodes: &Nodes, count: u64) {
    for node in 0..3 {
        assert_eq!(nodes.events(node, "g").as_ref(), Ok(&count.to_string()));
    }
    let parts = shards(&nodes.grpc(1)).len();
    wait_until("the replicas are the same", || {
        let sums = nodes.addrs().iter().map(|addr| sums(addr)).collect::<Vec<_>>();
        (sums[0].len() == parts && sums.iter().all(|sum| *sum == sums[0])).then_some(())
    });
}

/// Runs `change` on a game's shards while clients write, read and tail the game.
///
/// No call may fail, and each event must appear exactly once, including after all nodes crash and lose their unflushed
/// state. `stopped` runs while the nodes are down. `change` receives a node address and a function that waits until
/// more events are stored.
pub(super) fn beside_players(
    nodes: &mut Nodes,
    game_shards: &str,
    change: impl FnOnce(&str, &dyn Fn()),
    stopped: impl FnOnce(&Nodes),
) {
    let addr = nodes.grpc(1);
    galoo(&["game", "create", "g", "--shards", game_shards, "--addr", &addr]).expect("created");
    galoo(&["append", "p0", "login", "--game", "g", "--addr", &addr]).expect("stored");
    let (ended, stored, addrs) = (AtomicBool::new(false), AtomicU64::new(1), nodes.addrs());
    let followed = TailProcess::begin(&nodes.grpc(2));
    thread::scope(|scope| {
        let writer = scope.spawn(|| append_until(&ended, &stored, &addrs));
        let reader = scope.spawn(|| read_until(&ended, &addrs[0]));
        let end = StopOnDrop(&ended);
        change(&addr, &|| {
            let before = stored.load(Ordering::Relaxed);
            wait_until("events are stored", || (stored.load(Ordering::Relaxed) > before + 10).then_some(()));
        });
        drop(end);
        writer.join().expect("no event was refused");
        assert!(reader.join().expect("no read failed") > 0);
    });
    let count = stored.load(Ordering::Relaxed);
    expect_events(nodes, count);
    // The subscriber received each event exactly once.
    let events = followed.end();
    let positions: BTreeSet<_> = events.iter().map(|event| (event["shard"].as_u64(), event["seq"].as_u64())).collect();
    assert_eq!((events.len() as u64, positions.len() as u64), (count, count));

    done(nodes.kill(&[0, 1, 2]));
    stopped(nodes);
    done(nodes.start_again(&[0, 1, 2]));
    expect_events(nodes, count);
}

#[test]
fn shards_are_split_while_players_are_written_and_read() {
    let (mut nodes, _) = three_of(Nodes::new(3));
    let addr = nodes.grpc(1);
    let change = |addr: &str, more_are_stored: &dyn Fn()| {
        let dry = galoo(&["shard", "split", "s2", "--dry-run", "--addr", addr]).expect("planned");
        assert!(dry["child"] == 0 && shards(addr).len() == 1, "{dry}");
        for (shard, arguments) in [("s2", &["--player", "p7", "--alone"][..]), ("s2", &[]), ("s4", &[])] {
            let shards_before = shards(addr).len();
            galoo(&[&["shard", "split", shard, "--addr", addr], arguments].concat()).expect("split");
            assert!(shards(addr).len() > shards_before);
            more_are_stored();
        }
    };
    beside_players(&mut nodes, "1", change, |_| ());
    for (arguments, words) in
        [(&["--at", "0000000000000000"][..], "not inside the shard's range"), (&["--cancel"], "not being split")]
    {
        let split = [&["shard", "split", "s2", "--addr", &addr], arguments].concat();
        let (code, stderr) = galoo(&split).expect_err("refused");
        assert!(code == Some(3) && stderr.contains(words), "{stderr}");
    }
}

/// Co-located shards share a leader and replicas. They move together, but split individually.
#[test]
#[ignore = "full tier: slow"]
fn shards_of_a_group_are_co_located_and_move_together() {
    let mut nodes = Nodes::formed(4);
    let addr = nodes.grpc(0);
    let shard = |arguments: &[&str]| galoo(&[&["shard"], arguments, &["--addr", &addr]].concat());
    galoo(&["game", "create", "g", "--shards", "6", "--groups", "2", "--addr", &addr]).expect("created");
    let mut stored = 0;
    let mut append = |nodes: &Nodes| {
        for player in 0..20 {
            let player = format!("p{player}");
            galoo(&["append", &player, "login", "--game", "g", "--addr", &nodes.grpc(stored % 3)]).expect("stored");
            stored += 1;
        }
        stored.to_string()
    };
    let of = |key: &str| shards(&addr).iter().map(|shard| shard[key].clone()).collect::<Vec<_>>();
    append(&nodes);
    assert_eq!(of("group"), [2, 2, 2, 5, 5, 5]);
    for key in ["leader", "voters"] {
        let found = of(key);
        assert!(
            found[..3].iter().all(|replica| *replica == found[0])
                && found[3..].iter().all(|replica| *replica == found[3]),
            "{found:?}"
        );
    }

    let voters = of("voters")[0].as_array().expect("nodes").iter().filter_map(Value::as_u64).collect::<Vec<_>>();
    let newcomer = (1..=4).find(|node| !voters.contains(node)).expect("a node without them");
    let (from, to) = (format!("n{}", voters[0]), format!("n{newcomer}"));
    let (code, stderr) = shard(&["move", "s3", "--from", &from, "--to", &to]).expect_err("refused");
    assert!(code == Some(3) && stderr.contains("s2"), "{stderr}");
    shard(&["move", "s2", "--from", &from, "--to", &to]).expect("moved");
    let moved = of("voters");
    assert!(
        moved[..3].iter().all(|voters| *voters == moved[0]) && moved[0].to_string().contains(&newcomer.to_string())
    );
    shard(&["split", "s4"]).expect("split");
    assert_eq!(of("group"), [2, 2, 2, 5, 5, 5, 8]);
    let count = append(&nodes);

    // The leader crashes. Then all nodes crash and lose their unflushed state.
    let leader = of("leader")[0].as_u64().and_then(|node| usize::try_from(node).ok()).expect("a leader") - 1;
    nodes.kill9(leader);
    let other = (0..3).find(|node| *node != leader).expect("another");
    galoo(&["append", "p1", "logout", "--game", "g", "--addr", &nodes.grpc(other)]).expect("stored");
    nodes.restart(leader);
    done(nodes.kill(&[0, 1, 2, 3]));
    done(nodes.start_again(&[0, 1, 2, 3]));
    let count = (count.parse::<u64>().expect("a number") + 1).to_string();
    for node in 0..4 {
        assert_eq!(nodes.events(node, "g").as_ref(), Ok(&count));
    }
}

#[test]
fn a_large_shard_is_split_automatically() {
    let (nodes, _) = three_of(Nodes::with_config(3, "[cluster]\nsplit_bytes = 20000\n"));
    let addr = nodes.grpc(0);
    galoo(&["game", "create", "g", "--shards", "1", "--addr", &addr]).expect("created");
    let (players, text) = (20, format!("{{\"text\":\"{}\"}}", "x".repeat(2_000)));
    for player in 0..players {
        galoo(&["append", &format!("p{player}"), "says", "--properties", &text, "--game", "g", "--addr", &addr])
            .expect("stored");
    }
    wait_until("the shard is split", || (shards(&addr).len() > 1).then_some(()));
    assert_eq!(nodes.events(1, "g"), Ok(players.to_string()));
}
