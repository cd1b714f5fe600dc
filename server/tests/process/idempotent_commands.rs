//! `galoo put`, `append` and `transact` with idempotency keys and conserved sums.

use serde_json::{Value, json};

use crate::support::{self, Server};

/// Runs a command line, split at spaces. Returns its JSON output, or its exit code and standard error.
fn galoo(server: &Server, line: &str) -> Result<Value, (i32, String)> {
    let line = format!("{line} --json --addr {}", server.grpc());
    let output = support::galoo(&line.split(' ').collect::<Vec<_>>());
    match output.status.code().expect("exits") {
        0 => Ok(serde_json::from_slice(&output.stdout).unwrap_or_default()),
        code => Err((code, String::from_utf8_lossy(&output.stderr).into_owned())),
    }
}

#[test]
fn a_repeated_key_changes_nothing() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let run = |line: &str| galoo(&server, line).expect(line);
    run("game create g --shards 2");

    let put = "put --game g ann s:n --increment 5 --event paid --idempotency-key k1";
    let first = run(put);
    assert_eq!(first["duplicate"], false);
    assert_eq!(run(put), json!({"value": 5, "version": first["version"], "duplicate": true}));
    assert_eq!(galoo(&server, &put.replace('5', "6")).expect_err("other content").0, 3);
    // Without the option, each run has its own key.
    for value in [10, 15] {
        assert_eq!(run("put --game g ann s:n --increment 5")["value"], value);
    }

    let append = "append --game g ann login --idempotency-key k2";
    assert_eq!(run(append), json!({"events_stored": 1, "duplicate": false}));
    assert_eq!(run(append), json!({"events_stored": 0, "duplicate": true}));
    assert_eq!(galoo(&server, &format!("{append}é")).expect_err("not ASCII").0, 2);
    let events = support::psql(server.pg().port(), "g", "select count(*) from events");
    assert_eq!(events, Ok(vec![vec![Some("2".to_owned())]]));
}

#[test]
fn a_transaction_applies_all_or_nothing() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let run = |line: &str| galoo(&server, line).expect(line);
    let refused = |line: &str, text: &str| {
        let (code, stderr) = galoo(&server, line).expect_err(line);
        assert!(code == 3 && stderr.contains(text), "{line}: {code}, {stderr}");
    };
    run("game create g --shards 4");
    run("invariant set g economy --cell w:gold --conserved");
    refused("put --game g ann w:gold 70", "economy");
    run("put --game g ann w:gold 70 --source");

    let trade = "transact g --if-at-least ann w:gold 50 --increment ann w:gold -50 --increment bob w:gold 50 \
                 --put ann items:sword true --event ann bought {}";
    let cells = json!([
        {"player_id": "ann", "family": "items", "qualifier": "sword", "value": true},
        {"player_id": "ann", "family": "w", "qualifier": "gold", "value": 20},
        {"player_id": "bob", "family": "w", "qualifier": "gold", "value": 50},
    ]);
    for duplicate in [false, true] {
        let committed = run(&format!("{trade} --idempotency-key t1"));
        assert_eq!((&committed["cells"], &committed["duplicate"]), (&cells, &json!(duplicate)));
    }
    refused(trade, "player \"ann\"");
    refused("transact g --increment bob w:gold -5", "economy");
    refused("transact g --put bob w:gold 1 --delete bob w:gold", "--put and --delete both change w:gold");
    refused("transact g --increment bob w:gold 1.5", "64-bit integer");
    assert_eq!(galoo(&server, "transact g --if-absent bob w:gold").expect_err("no change").0, 2);
    assert_eq!(run("transact g --increment bob w:gold -5 --sink")["cells"][0]["value"], 45);
}
