//! Tests the checkers of player state with known anomalies, and against a search of all orders.

mod model;

use galoo_checkers::{
    Anomaly, bank, counter,
    history::{Operation, Outcome},
    leaderboard, list_append, registers, snapshot,
};
use model::{Model, REGISTERS, State, int, plans};
use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};
use serde_json::{Value, json};

type Checker = fn(&[Operation]) -> Vec<Anomaly>;

const COUNTER: Model = Model {
    draw: |_, [kind, key, _]| (if kind < 2 { "read" } else { "increment" }, json!(key / 5)),
    apply: |state, f, input| {
        let increments = state.entry(int(input)).or_default();
        increments.extend((f == "increment").then_some(1));
        json!(increments.len())
    },
};

const LISTS: Model = Model {
    draw: |id, [reads, appends, _]| {
        let keys = |mask: i64| (0..3i64).filter(move |key| (mask >> key) & 1 == 1).map(move |key| id / 16 + key);
        let appends: Vec<_> = keys(appends).map(|key| (key, id)).collect();
        ("transact", json!({"reads": keys(reads).collect::<Vec<_>>(), "appends": appends}))
    },
    apply: |state, _, input| {
        let input: list_append::Transaction = serde_json::from_value(input.clone()).expect("a transaction");
        let lists: Vec<_> = input.reads.iter().map(|key| state.entry(*key as i64).or_default().clone()).collect();
        for (key, element) in input.appends {
            state.entry(key as i64).or_default().push(element);
        }
        json!(lists)
    },
};

/// Serves two checkers, each of which ignores the reads of the other.
const SCORES: Model = Model {
    draw: |id, [kind, player, bonus]| match kind {
        0 => ("read", Value::Null),
        1 => ("top", json!(1 + player)),
        _ => ("write", json!([player % 3, id + bonus])),
    },
    apply: |state, f, input| {
        if f == "write" {
            let best = &mut state.entry(int(&input[0])).or_insert_with(|| vec![0])[0];
            *best = int(&input[1]).max(*best);
            return Value::Null;
        }
        let mut scores: Vec<_> = state.iter().map(|(player, best)| (*player, best[0])).collect();
        scores.sort_by_key(|(_, score)| -score);
        let Some(limit) = input.as_u64() else { return json!(scores) };
        let entries: Vec<_> = (1..=limit).zip(&scores).map(|(rank, (player, score))| (rank, player, score)).collect();
        json!({"entries": entries, "total": scores.len()})
    },
};

/// Each transfer moves as much gold as its id.
const BANK: Model = Model {
    draw: |id, [kind, ..]| match (id, kind) {
        (6, _) => ("audit", Value::Null),
        (_, 0) => ("read", Value::Null),
        _ => ("transfer", json!({"id": id, "from": 0, "to": 1, "amounts": [[0, id]]})),
    },
    apply: |state, f, input| {
        let ids = state.entry(0).or_default();
        ids.extend(input["id"].as_i64());
        match f {
            "read" => totals(200, 0, 2 * ids.len(), 2 * ids.len()),
            "audit" => {
                ids.sort_unstable();
                ledger(ids.iter().sum(), &ids.repeat(2))
            }
            _ => Value::Null,
        }
    },
};

fn totals(sum: i64, overdrawn: i64, events: usize, counted: usize) -> Value {
    json!({"sums": [sum], "overdrawn": overdrawn, "events": events, "counted": counted})
}

fn ledger(moved: i64, events: &[i64]) -> Value {
    json!({"balances": [[0, 0, 100 - moved], [1, 0, 100 + moved]], "events": events})
}

fn check_bank(history: &[Operation]) -> Vec<Anomaly> {
    bank::check(history, bank::Economy { players: 2, endowment: &[100] })
}

/// Returns whether some order of the operations respects real time and gives their outputs.
fn has_order(model: &Model, state: &State, pending: &[&Operation]) -> bool {
    pending.iter().all(|operation| operation.output().is_none())
        || (0..pending.len()).any(|index| {
            let (mut state, mut rest) = (state.clone(), pending.to_vec());
            let next = rest.remove(index);
            if next.failed() || rest.iter().any(|other| other.precedes(next)) {
                return false;
            }
            let result = (model.apply)(&mut state, &next.f, &next.input);
            next.output().is_none_or(|output| *output == result) && has_order(model, &state, &rest)
        })
}

/// A checker must accept every valid history. If `is_exact`, it must also reject every other one.
fn compare(model: &Model, check: Checker, history: &[Operation], is_exact: bool) {
    let is_valid = has_order(model, &State::new(), &history.iter().collect::<Vec<_>>());
    let anomalies = check(history);
    assert!(anomalies.is_empty() == is_valid || !(is_valid || is_exact), "{anomalies:?} in {history:?}");
    assert!(anomalies.iter().all(|anomaly| !anomaly.operations.is_empty()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn linearizability_checkers_agree_with_brute_force(plans in plans(7, true)) {
        compare(&REGISTERS, registers::check, &REGISTERS.history(&plans), true);
        compare(&COUNTER, counter::check, &COUNTER.history(&plans), true);
        compare(&LISTS, list_append::check, &LISTS.history(&plans), true);
    }

    /// These checkers do not order concurrent reads, so they are exact only for one read of all players.
    #[test]
    fn snapshot_checkers_agree_with_brute_force(plans in plans(7, true)) {
        for (f, check) in [("read", snapshot::check as Checker), ("top", leaderboard::check)] {
            let mut history = SCORES.history(&plans);
            history.retain(|operation| operation.f == f || operation.f == "write");
            let limits: Vec<_> = history.iter().filter(|read| read.f == f).map(|read| read.input.as_u64()).collect();
            compare(&SCORES, check, &history, matches!(limits[..], [None | Some(3..)]));
        }
    }

    /// The checker is exact for an audit that begins last.
    #[test]
    fn the_bank_checker_agrees_with_brute_force(plans in plans(7, true)) {
        let history = BANK.history(&plans);
        compare(&BANK, check_bank, &history, history.iter().all(|operation| operation.f != "read"));
    }
}

#[test]
#[ignore = "full tier: long histories"]
fn long_histories_are_accepted() {
    let mut runner = TestRunner::deterministic();
    let plans = plans(10_000, false).new_tree(&mut runner).unwrap().current().repeat(50);
    let rotating = Model { draw: |id, [kind, _, age]| (REGISTERS.draw)(id, [kind, id / 200 * 5, age]), ..REGISTERS };
    for (model, check) in [
        (rotating, registers::check as Checker),
        (COUNTER, counter::check),
        (LISTS, list_append::check),
        (SCORES, snapshot::check),
        (SCORES, leaderboard::check),
        (BANK, check_bank),
    ] {
        assert_eq!(check(&model.history(&plans)).first(), None);
    }
}

/// Checks that a history of `[began, ended, f, input, output]` has exactly one anomaly. The outputs `"fail"` and
/// `"info"` stand for those outcomes.
#[track_caller]
fn convicts(check: Checker, history: Value, kind: &str, operations: &[usize]) {
    let rows: Vec<(u64, u64, String, Value, Value)> = serde_json::from_value(history).expect("a history");
    let history = rows.into_iter().enumerate().map(|(process, (began_ns, ended_ns, f, input, output))| {
        let outcome = match output.as_str() {
            Some("fail") => Outcome::Fail(String::new()),
            Some("info") => Outcome::Unknown(String::new()),
            _ => Outcome::Ok(output),
        };
        Operation { process, f, input, began_ns, ended_ns, outcome }
    });
    let anomalies = check(&history.collect::<Vec<_>>());
    let found: Vec<_> = anomalies.iter().map(|anomaly| (anomaly.kind, anomaly.operations.as_slice())).collect();
    assert_eq!(found, [(kind, operations)]);
}

#[test]
fn register_anomalies_are_detected() {
    let write = |time: i64| json!([time, time, "write", {"key": 0, "to": time}, null]);
    let stale = json!([write(0), write(1), write(2), [3, 3, "read", {"key": 0}, 1]]);
    convicts(registers::check, stale, "not-linearizable", &[1, 2, 3]);
    convicts(registers::check, json!(vec![write(0); 200]), "undecided", &[0]);
    convicts(registers::check, json!([[0, 0, "read", {"key": 0}, []]]), "malformed-operation", &[0]);
    // Writes with unknown outcomes that no read observed do not exhaust the search.
    let mut outage = vec![json!([0, 0, "write", {"key": 0, "to": 9}, "info"]); 200];
    outage.extend([write(1), json!([2, 2, "read", {"key": 0}, null])]);
    convicts(registers::check, json!(outage), "not-linearizable", &[200, 201]);
}

#[test]
fn counter_anomalies_are_detected() {
    for (f, value, kind) in
        [("increment", 1, "lost-increment"), ("read", 2, "extra-increment"), ("read", 0, "stale-value")]
    {
        convicts(counter::check, json!([[0, 1, "increment", 0, 1], [2, 3, f, 0, value]]), kind, &[0, 1]);
    }
}

#[test]
fn list_anomalies_are_detected() {
    let run = |time: u64, reads: &[u64], appends: &[(u64, i64)], output: Value| {
        let input = json!({"reads": reads, "appends": appends});
        json!([time, time, "transact", input, output])
    };
    let append = |element: i64| run(0, &[], &[(0, element), (1, element)], json!([]));
    let read = |first: &[i64], second: &[i64]| run(0, &[0, 1], &[], json!([first, second]));
    let crossed = |seen: Value| json!([run(0, &[0], &[(1, 1)], seen.clone()), run(0, &[1], &[(0, 1)], seen)]);
    let mut lost = vec![append(1)];
    lost.extend((1..50).map(|time| run(time, &[0], &[], json!([[1]]))));
    lost.push(run(50, &[0], &[], json!([[]])));
    for (history, kind, operations) in [
        (json!([read(&[1], &[])]), "unwritten-value", vec![0]),
        (json!([run(0, &[], &[(0, 1)], json!("fail")), read(&[1], &[])]), "aborted-read", vec![0, 1]),
        (json!([append(1), read(&[1, 1], &[1])]), "duplicate-element", vec![0, 1]),
        (json!([run(0, &[0], &[(0, 1)], json!([[1]]))]), "future-read", vec![0]),
        (json!([append(1), append(2), read(&[1], &[]), read(&[2], &[])]), "incompatible-order", vec![2, 3]),
        (json!([append(1), append(2), read(&[1, 2], &[2, 1])]), "write-cycle", vec![0, 1]),
        (crossed(json!([[1]])), "circular-information-flow", vec![0, 1]),
        (crossed(json!([[]])), "anti-dependency-cycle", vec![0, 1]),
        (json!([append(1), read(&[1], &[])]), "anti-dependency-cycle", vec![0, 1]),
        (json!(lost), "real-time-cycle", vec![0, 50]),
    ] {
        convicts(list_append::check, history, kind, &operations);
    }
}

#[test]
fn snapshot_anomalies_are_detected() {
    let history = |seen: Value| {
        json!([
            [0, 0, "write", [0, 1], null],
            [1, 9, "read", null, seen],
            [2, 3, "write", [0, 2], null],
            [4, 5, "write", [1, 1], "info"]
        ])
    };
    convicts(snapshot::check, history(json!([[0, 1], [1, 1]])), "torn-snapshot", &[2, 3, 1]);
    convicts(snapshot::check, history(json!([])), "stale-read", &[0, 1]);
    convicts(snapshot::check, history(json!([[0, 3]])), "unwritten-value", &[1]);
    convicts(snapshot::check, history(json!([[0, 1], [0, 2]])), "duplicate-player", &[1]);
    let reverted = json!([[0, 0, "write", [0, 1], "info"], [1, 1, "read", null, [[0, 1]]], [2, 2, "read", null, []]]);
    convicts(snapshot::check, reverted, "stale-read", &[1, 2]);
}

#[test]
fn leaderboard_anomalies_are_detected() {
    let history = |limit: u64, entries: Value| {
        let standings = json!({"entries": entries, "total": 2});
        json!([[0, 0, "write", [0, 5], null], [0, 0, "write", [1, 7], null], [1, 1, "top", limit, standings]])
    };
    convicts(leaderboard::check, history(1, json!([[1, 0, 5]])), "stale-read", &[1, 2]);
    for entries in [json!([[1, 0, 5], [2, 1, 7]]), json!([[1, 1, 7], [3, 0, 5]]), json!([[1, 1, 7]])] {
        convicts(leaderboard::check, history(2, entries), "wrong-ranking", &[2]);
    }
}

#[test]
fn bank_anomalies_are_detected() {
    let transfer = json!([0, 1, "transfer", {"id": 7, "from": 0, "to": 1, "amounts": [[0, 5]]}, null]);
    for (f, output, kind, operations) in [
        ("read", totals(195, 0, 2, 2), "not-conserved", vec![1]),
        ("read", totals(200, 1, 2, 2), "overdraft", vec![1]),
        ("read", totals(200, 0, 2, 0), "partial-transfer", vec![1]),
        ("read", totals(200, 0, 0, 0), "wrong-transfer-count", vec![1]),
        ("audit", ledger(0, &[]), "lost-transfer", vec![0, 1]),
        ("audit", ledger(5, &[7]), "partial-transfer", vec![0, 1]),
        ("audit", ledger(10, &[7; 4]), "duplicate-transfer", vec![0, 1]),
        ("audit", ledger(5, &[7, 7, 8]), "unexpected-transfer", vec![1]),
        ("audit", ledger(10, &[7, 7]), "wrong-balance", vec![1]),
    ] {
        convicts(check_bank, json!([transfer, [2, 3, f, null, output]]), kind, &operations);
    }
}
