use std::collections::BTreeSet;

use galoo_proto::{
    admin::{NodeStatus, StatusResponse},
    meta,
};
use proptest::prelude::*;

use super::*;

const GIB: u64 = 1 << 30;

/// Parses a comma-separated description of a cluster.
///
/// - `n1 a` is a live node in zone `a`. A third word sets another state: `drained`, `dead`, `full`, `slow`, `far`,
///   or `cut` for a lost link.
/// - `g1 a` makes game 1 prefer zone `a` for its leaders.
/// - `s2 g1 1 2 3` is a shard of game 1 with these voters. `3>4` is a replica moving to n4, and `1*` is the leader.
///   `2!` is a replica that lags.
fn view(words: &str) -> View {
    let mut view = View::default();
    for line in words.split(',').map(str::trim) {
        let words: Vec<&str> = line.split(' ').collect();
        let id = words[0][1..].parse().expect("a number");
        if line.starts_with('n') {
            let state = match words.get(2) {
                None | Some(&"slow" | &"far" | &"cut") => NodeState::Live,
                Some(&"full") => NodeState::Full,
                Some(&"drained") => NodeState::Draining,
                Some(&"dead") => NodeState::Dead,
                Some(other) => panic!("no state {other}"),
            };
            let is = |word| words.get(2) == Some(&word);
            let slow = is("slow");
            let is_distant = is("far");
            let lost_links = usize::from(is("cut"));
            view.nodes.insert(NodeId(id), NodeLoad { state, slow, is_distant, lost_links, ..live(words[1]) });
        } else if line.starts_with('g') {
            view.leader_zones.insert(GameId(id), words[1].to_owned());
        } else {
            let node = |word: &str| NodeId(word.trim_end_matches(['*', '!']).parse().expect("a number"));
            view.stalled.extend(words.iter().filter(|word| word.ends_with('!')).map(|word| (ShardId(id), node(word))));
            let ends: Vec<_> = words[2..].iter().map(|word| word.split_once('>').unwrap_or((word, word))).collect();
            let voters: Vec<_> = ends.iter().map(|(from, _)| node(from)).collect();
            let wanted = ends.iter().map(|(_, to)| node(to)).collect();
            let game = GameId(words[1][1..].parse().expect("a number"));
            let leader = words.iter().find(|word| word.ends_with('*')).map(|word| node(word));
            view.shards.insert(ShardId(id), ShardLoad { game, leader, voters, wanted, bytes: GIB, load: 10 });
        }
    }
    view
}

fn live(zone: &str) -> NodeLoad {
    NodeLoad { zone: zone.to_owned(), bytes_free: 1_000 * GIB, ..NodeLoad::default() }
}

fn print(steps: &[Step]) -> String {
    let verb = |change| if change == Change::Leader { "led by" } else { "moves from" };
    let line = |step: &Step| match step.change {
        Change::Replica => {
            format!("{} {} {} to {}: {}", step.shard, verb(step.change), step.from, step.to, step.reason)
        }
        Change::Leader => {
            format!("{} {} {}, not {}: {}", step.shard, verb(step.change), step.to, step.from, step.reason)
        }
    };
    steps.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn each_step_has_its_reason() {
    let table = [
        (
            "a dead node's replica is replaced",
            "n1 a, n2 a, n3 a dead, n4 a, s2 g1 1 2 3",
            "s2 moves from n3 to n4: n3 is dead",
        ),
        ("a shard without a majority is left alone", "n1 a, n2 a dead, n3 a dead, n4 a, n5 a, s2 g1 1 2 3", ""),
        (
            "a drained node is left",
            "n1 a, n2 a, n3 a drained, n4 a, s2 g1 1 2 3",
            "s2 moves from n3 to n4: n3 is draining",
        ),
        (
            "its leaderships leave it where its replicas cannot",
            "n1 a drained, n2 a, n3 a, s2 g1 1* 2 3",
            "s2 led by n2, not n1: n1 is draining",
        ),
        (
            "a slow node keeps its replicas, and leads nothing",
            "n1 a slow, n2 a slow, n3 a, s2 g1 1* 2 3, s3 g1 1 2 3*",
            "s2 led by n3, not n1: n1 is slow",
        ),
        ("where all others are slow too it leads on", "n1 a slow, n2 a slow, n3 a slow, s2 g1 1* 2 3", ""),
        (
            "the dead come before the drained",
            "n1 a, n2 a, n3 a drained, n4 a dead, n5 a, s2 g1 1 2 4, s3 g2 1 2 3",
            "s2 moves from n4 to n5: n4 is dead\ns3 moves from n3 to n5: n3 is draining",
        ),
        (
            "zones have one replica each",
            "n1 a, n2 a, n3 b, n4 c, s2 g1 1 2 3",
            "s2 moves from n1 to n4: zone c has fewer replicas than a",
        ),
        ("fewer zones than replicas are no reason to move", "n1 a, n2 a, n3 b, n4 b, s2 g1 1 2 3", ""),
        (
            "a replica stays in its zone when its node is drained",
            "n1 a, n2 b, n3 c drained, n4 a, n5 c, s2 g1 1 2 3",
            "s2 moves from n3 to n5: n3 is draining",
        ),
        (
            "a full node is left",
            "n1 a, n2 a, n3 a full, n4 a, s2 g1 1 2 3",
            "s2 moves from n3 to n4: the disk of n3 is full",
        ),
        (
            "a leader reaches every node",
            "n1 a cut, n2 a cut, n3 a, s2 g1 1* 2 3",
            "s2 led by n3, not n1: n1 cannot reach every node",
        ),
        (
            "a leader is near the others",
            "n1 a far, n2 a, n3 a, s2 g1 1* 2! 3",
            "s2 led by n3, not n1: n1 is far from the other nodes",
        ),
        (
            "no leadership returns for evenness",
            "n1 a far, n2 a cut, n3 a, s2 g1 1 2 3*, s3 g1 1 2 3*, s4 g1 1 2 3*",
            "",
        ),
        (
            "a preferred zone outranks distance",
            "n1 a, n2 b, n3 c far, g1 c, s2 g1 1* 2 3, s3 g1 1 2 3*",
            "s2 led by n3, not n1: game g1 prefers zone c for its leaders",
        ),
        ("but not a slow disk", "n1 a, n2 b, n3 c slow, g1 c, s2 g1 1* 2 3", ""),
        (
            "a preferred zone gets a replica",
            "n1 a, n2 b, n3 c, n4 d, g1 d, s2 g1 1 2 3",
            "s2 moves from n1 to n4: game g1 prefers zone d for its leaders",
        ),
        ("an unknown zone is ignored", "n1 a, n2 b, n3 c, g1 x, s2 g1 1* 2 3", ""),
        ("what moves is not moved again", "n1 a, n2 a, n3 a dead, n4 a, n5 a, s2 g1 1 2 3>4", ""),
        (
            "unless where it goes to has died",
            "n1 a, n2 a, n3 a dead, n4 a dead, n5 a, s2 g1 1 2 3>4",
            "s2 moves from n4 to n5: n4 is dead",
        ),
    ];
    for (promise, cluster, expected) in table {
        let steps = balance(&view(cluster), &Limits::default(), &mut Hysteresis::default());
        assert_eq!(print(&steps), expected, "{promise}: {cluster}");
    }
}

/// Returns the steps for a cluster whose node `down` has just stopped responding to status requests.
fn steps_while_unreachable(cluster: &str, down: u64) -> String {
    let mut view = view(cluster);
    let reported = |(id, node): (&NodeId, &NodeLoad)| {
        let is_draining = node.state == NodeState::Draining;
        let state = if is_draining { meta::NodeState::NodeDraining } else { meta::NodeState::NodeActive };
        let (zone, bytes_free) = (node.zone.clone(), node.bytes_free);
        NodeStatus { id: id.0, zone, bytes_free, state: state.into(), reachable: id.0 != down, ..NodeStatus::default() }
    };
    let status = StatusResponse { nodes: view.nodes.iter().map(reported).collect(), ..StatusResponse::default() };
    view.nodes = super::view(&status, |_| false).nodes;
    print(&balance(&view, &Limits::default(), &mut Hysteresis::default()))
}

#[test]
fn an_unreachable_node_gets_nothing_and_its_shards_keep_their_replicas() {
    let table = [
        ("no move for evenness", "n1 a, n2 a, n3 a, n4 a, s2 g1 1 2 3, s3 g1 1 2 3, s4 g1 1 2 3, s5 g1 1 2 3", ""),
        ("no move for zones", "n1 a, n2 a, n3 b, n4 c, s2 g1 1 2 3", ""),
        ("no move off a draining node", "n1 a drained, n2 a, n3 a, n4 a, s2 g1 1 2 3", ""),
        ("it is no destination", "n1 a drained, n2 a, n3 a, n4 a, s2 g1 1 2 4", ""),
        ("it gets no leadership", "n1 a, n2 a, n3 a, s2 g1 1* 2 3, s3 g1 1* 2 3, s4 g1 1 2* 3, s5 g1 1 2* 3", ""),
        ("it is not asked to transfer leadership", "n1 a, n2 a, n3 a, s2 g1 1 2 3*, s3 g1 1 2 3*", ""),
        (
            "other shards still move",
            "n1 a drained, n2 a, n3 a, n4 a, n5 a, s2 g1 1 2 4",
            "s2 moves from n1 to n5: n1 is draining",
        ),
        (
            "its replicas go first if it is draining",
            "n1 a drained, n2 a, n3 a drained, n4 a, s2 g1 1 2 3",
            "s2 moves from n3 to n4: n3 is dead",
        ),
    ];
    for (rule, cluster, expected) in table {
        assert_eq!(steps_while_unreachable(cluster, 3), expected, "{rule}: {cluster}");
    }
}

#[test]
fn a_move_to_a_dead_node_is_reverted_if_another_replica_is_dead() {
    let cluster = view("n1 a, n2 a dead, n3 a drained, n4 a dead, n5 a, s2 g1 1 2 3>4");
    let steps = balance(&cluster, &Limits::default(), &mut Hysteresis::default());
    assert_eq!(print(&steps), "s2 moves from n4 to n3: n4 is dead");
}

/// Two nodes have two replicas each, but one of them has all the bytes.
#[test]
fn a_small_difference_in_bytes_causes_no_move() {
    let mut view = view("n1 a, n2 a, s2 g1 1, s3 g2 1, s4 g3 2, s5 g4 2");
    let limits = Limits::default();
    let mut moves = |bytes| {
        for shard in view.shards.values_mut() {
            shard.bytes = if shard.voters == [NodeId(1)] { bytes } else { 0 };
        }
        print(&balance(&view, &limits, &mut Hysteresis::default()))
    };
    assert_eq!(moves(2 * GIB), "");
    assert_eq!(moves(40 * GIB), "s2 moves from n1 to n2: n2 has 0 % of n1's bytes");
}

#[test]
fn a_game_spreads_evenly_over_more_nodes() {
    let shards: Vec<_> = (2..14).map(|shard| format!("s{shard} g1 1 2 3")).collect();
    let mut view = view(&format!("n1 a, n2 a, n3 a, n4 a, {}", shards.join(", ")));
    let (limits, mut hysteresis) = (Limits::default(), Hysteresis::default());
    loop {
        let steps = balance(&view, &limits, &mut hysteresis);
        if steps.is_empty() {
            break;
        }
        for step in &steps {
            view.begin(step);
            view.finish(step.shard);
        }
    }
    let replica_counts = |node: &NodeId| view.shards.values().filter(|shard| shard.voters.contains(node)).count();
    assert_eq!(view.nodes.keys().map(replica_counts).collect::<Vec<_>>(), [9, 9, 9, 9]);
}

#[test]
fn a_node_is_dead_at_once_if_a_newer_one_responds_at_its_address() {
    let state = |replaced_by| {
        let node = NodeStatus { id: 1, grpc_addr: "galoo-0:7400".to_owned(), replaced_by, ..NodeStatus::default() };
        super::view(&StatusResponse { nodes: vec![node], ..StatusResponse::default() }, |_| false).nodes[&NodeId(1)]
            .state
    };
    assert_eq!([state(0), state(4)], [NodeState::Unreachable, NodeState::Dead]);
}

#[test]
fn shards_without_a_majority_are_reported() {
    let view = view("n1 a, n2 a dead, n3 a dead, s2 g1 1 2 3, s3 g1 1 2, s4 g1 1");
    assert_eq!(without_majority(&view).collect::<Vec<_>>(), [ShardId(2), ShardId(3)]);
}

/// Computes the balancer's cost tuple independently of the planner.
fn cost(view: &View) -> (usize, usize, usize, usize, f64) {
    let movable: Vec<_> = view.shards.values().filter(|shard| has_majority(view, shard)).collect();
    let on =
        |state| movable.iter().flat_map(|shard| &shard.wanted).filter(|node| view.nodes[node].state == state).count();
    let pairs = |shard: &&ShardLoad| {
        let zones = shard.wanted.iter().map(|node| &view.nodes[node].zone);
        zones.clone().map(|zone| zones.clone().filter(|other| *other == zone).count() - 1).sum::<usize>() / 2
    };
    let live = || view.nodes.iter().filter(|(_, node)| node.state == NodeState::Live).map(|(id, _)| id);
    let lacks_leader_zone = |shard: &&ShardLoad| {
        let preferred = view.leader_zones.get(&shard.game);
        preferred.is_some_and(|zone| shard.wanted.iter().all(|node| view.nodes[node].zone != *zone))
    };
    let replicas = || view.shards.values().flat_map(|shard| shard.wanted.iter().map(|node| (node, shard.bytes as f64)));
    let (count, bytes) = (replicas().count() as f64, replicas().map(|(_, bytes)| bytes).sum::<f64>().max(1.0));
    let squares = |node| {
        let here = || replicas().filter(|(host, _)| *host == node);
        (here().count() as f64 / count).powi(2) + (here().map(|(_, bytes)| bytes).sum::<f64>() / bytes).powi(2)
    };
    (
        on(NodeState::Dead),
        on(NodeState::Draining),
        movable.iter().map(pairs).sum(),
        view.shards.values().filter(lacks_leader_zone).count(),
        live().map(squares).sum(),
    )
}

prop_compose! {
    fn views()(
        nodes in prop::collection::vec((0..4, 0..10), 1..9),
        shards in prop::collection::vec((0..4_u64, 1..6_usize, any::<u64>(), 0..30_u32, 0..1_000_u64), 1..40),
    ) -> View {
        let node = |(index, (zone, state)): (usize, &(i32, i32))| {
            let state = match state { 0 => NodeState::Dead, 1 => NodeState::Draining, _ => NodeState::Live };
            (NodeId(index as u64 + 1), NodeLoad { state, bytes_free: 1 << 50, ..live(&zone.to_string()) })
        };
        let nodes: BTreeMap<_, _> = nodes.iter().enumerate().map(node).collect();
        let shard = |(index, (game, replicas, order, size, load)): (usize, &(u64, usize, u64, u32, u64))| {
            let mut voters: Vec<NodeId> = nodes.keys().copied().collect();
            voters.sort_by_key(|node| order.rotate_left(node.0 as u32 * 7));
            voters.truncate(*replicas);
            let (wanted, leader) = (voters.clone(), voters.first().copied());
            let shard = ShardLoad { game: GameId(*game), voters, wanted, leader, bytes: (1 << size) - 1, load: *load };
            (ShardId(index as u64 + 2), shard)
        };
        let shards = shards.iter().enumerate().map(shard).collect();
        View { nodes, shards, leader_zones: [(GameId(1), "1".to_owned())].into(), ..View::default() }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(galoo_harness::tier::pick(200, 2_000)))]

    /// For any cluster, even if a node dies midway: every move lowers the cost, moves stay within the limits, no
    /// placement repeats, and balancing terminates.
    #[test]
    fn balancing_terminates(mut view in views(), slow in 1..5_usize, (death, dies) in (0..20, 1..9_u64)) {
        let limits = Limits { moves_max: 5, bytes_min: 0, ..Limits::default() };
        let (mut hysteresis, mut seen) = (Hysteresis::default(), BTreeSet::new());
        for round in 0.. {
            prop_assert!(round < 1_000, "no end");
            if round == death {
                view.nodes.entry(NodeId(dies)).and_modify(|node| node.state = NodeState::Dead);
                seen.clear();
            }
            let newcomer = |shard: &ShardLoad| shard.wanted.iter().find(|node| !shard.voters.contains(node)).copied();
            let arrives = |view: &View, shard: &ShardLoad| {
                newcomer(shard).is_some_and(|node| view.nodes[&node].state != NodeState::Dead)
            };
            let steps = balance(&view, &limits, &mut hysteresis);
            for step in &steps {
                let (cost_before, is_moving) = (cost(&view), arrives(&view, &view.shards[&step.shard]));
                prop_assert!(!is_moving, "{}", print(&steps));
                view.begin(step);
                if step.change == Change::Replica {
                    prop_assert!(cost(&view) < cost_before, "{}: {:?} after {cost_before:?}", print(&steps), cost(&view));
                }
                let placement: Vec<_> =
                    view.shards.values().map(|shard| (shard.wanted.clone(), shard.leader)).collect();
                prop_assert!(seen.insert(placement), "again: {}", print(&steps));
            }
            let moving = view.shards.iter().filter(|(_, shard)| arrives(&view, shard)).map(|(id, _)| *id);
            let moving: Vec<_> = moving.collect();
            prop_assert!(moving.len() <= limits.moves_max);
            for node in view.nodes.keys() {
                let arriving = moving.iter().filter(|shard| newcomer(&view.shards[shard]) == Some(*node)).count();
                prop_assert!(arriving <= limits.moves_to_node_max);
            }
            if steps.is_empty() && moving.is_empty() {
                break;
            }
            // Some moves take longer than others.
            moving.into_iter().take(slow).for_each(|shard| view.finish(shard));
        }
    }
}

#[test]
fn a_drain_is_forecast_or_refused_with_numbers() {
    let limits = Limits::default();
    let four = view("n1 a, n2 a, n3 a, n4 a, s2 g1 1* 2 3, s3 g1 1* 2 3");
    let forecast = drain(&four, NodeId(3), &limits).expect("there is a fourth");
    assert_eq!(forecast.bytes, 2 * GIB);
    let steps = [
        "s2 moves from n3 to n4: n3 is draining",
        "s3 moves from n3 to n4: n3 is draining",
        "s2 led by n2, not n1: n2 has 0 % of n1's load",
    ];
    assert_eq!(print(&forecast.steps), steps.join("\n"));
    let refused = |view: &View, node| drain(view, NodeId(node), &limits).expect_err("no room").to_string();
    assert_eq!(refused(&four, 5), "node n5 does not exist");
    assert_eq!(
        refused(&view("n1 a, n2 a, n3 a, s2 g1 1 2 3"), 3),
        "game g1 needs 3 replicas, but only 2 nodes would be left; add a node first"
    );
    assert_eq!(
        refused(&view("n1 a, n2 a dead, n3 a dead, n4 a, n5 a, n6 a, s2 g1 1 2 3"), 1),
        "shard s2 has lost its quorum and cannot move off node n1"
    );
    let mut full = four.clone();
    full.nodes.insert(NodeId(4), NodeLoad { bytes_free: GIB, ..live("a") });
    assert!(
        refused(&full, 3).starts_with("cannot move 1 replicas (1073741824 bytes) off node n3"),
        "{}",
        refused(&full, 3)
    );
}

#[test]
fn a_new_node_gets_its_share() {
    let shards: Vec<_> = (0..300).map(|shard| format!("s{} g{} 1 2 3", shard + 2, shard / 10)).collect();
    let three = view(&format!("n1 a, n2 b, n3 c, {}", shards.join(", ")));
    let node = live("d");
    let forecast = join(&three, NodeId(4), node, &Limits::default());
    let moves = forecast.steps.iter().filter(|step| step.change == Change::Replica);
    assert!(moves.clone().all(|step| step.to == NodeId(4)), "{}", print(&forecast.steps));
    assert!((215..=225).contains(&moves.count()), "{}", print(&forecast.steps));
}
