//! Commands take their game from a positional argument, `--game` or `GALOO_GAME`.

use serde_json::Value;

use crate::support::{self, Server};

#[test]
fn galoo_game_supplies_a_required_game_but_never_selects_data_to_destroy() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let galoo = support::binary().with_variable("GALOO_GAME", "rpg");
    let output = |line: &str| {
        let line = format!("{line} --json --addr {}", server.grpc());
        support::done(galoo.output(&line.split(' ').collect::<Vec<_>>()))
    };
    let run = |line: &str| -> Value {
        let output = output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    };
    let count = |line: &str| run(line).as_array().expect("a list").len();
    let assert_usage_error = |line: &str, expected: &str| {
        let output = output(line);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && stderr.contains(expected), "{line}: {output:?}");
    };

    // A game on the command line takes precedence over the variable.
    assert_eq!(run("game create --shards 1")["name"], "rpg");
    assert_eq!(run("game create sc2 --shards 1")["name"], "sc2");
    run("invariant set gold --cell wallet:gold --floor 0");
    assert_eq!(count("invariant list rpg"), 1);
    assert_eq!(count("invariant list sc2"), 0);
    assert_eq!(count("invariant list --game sc2"), 0);
    assert_usage_error("invariant list rpg --game sc2", r#"game "rpg", but --game names "sc2""#);

    // The variable does not fill in an optional game.
    assert_eq!(run("key create --scope ingest")["game"], "rpg");
    assert_eq!(count("key list --game rpg"), 1);
    assert_eq!(count("key list"), 0);
    assert!(count("shard list") > count("shard list --game rpg"));

    for line in ["game drop", "game alter --retention 1s", "forget ann", "invariant drop gold"] {
        assert_usage_error(line, "ignores GALOO_GAME");
    }
    assert_eq!(run("game drop --game sc2")["dropped"], "sc2");
    assert_eq!(count("invariant list"), 1);
}
