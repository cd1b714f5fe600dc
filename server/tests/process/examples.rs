//! Runs the programs in `examples` as `make example-NAME` does, and compares the printed answers with the known ones.

use std::{path::Path, time::Duration};

use tokio::process::Command;

use crate::{
    clients::{python_that_can, skip_without},
    scripts::run_script,
    support,
};

const HOSTS: &str = "\
What do each provider's customers buy? (provider, knife, helmet, shield, sword, gauntlets)
  att | 4 | 2 | 5 | 2 | 1
  comcast | 6 | 3 | 6 | 3 | 1
  cox | 8 | 20 | 6 | 3 | 1
  earthlink | 25 | 3 | 6 | 3 | 1
  frontier | 3 | 1 | 3 | 2 | 1
  google | 3 | 1 | 3 | 2 | 0
Which items are the most popular?
  knife purchased | 49
  helmet purchased | 30
  shield purchased | 29
";

const SHOP: &str = "\
How many events are there? (all, purchases, swords, guild events)
  1144 | 364 | 260 | 780
Who spends the most? (player, purchases, money)
  user1.comcast.com | 156 | 2808
  user2.att.com | 156 | 1248
  user2.comcast.com | 52 | 260
Which items sell best?
  estoc | 104
  sabre | 104
How large are the guilds?
  grubs | 156
  secret_club | 104
  house_stark | 52
How large are they according to Redis?
  grubs | 156
  secret_club | 104
  house_stark | 52
";

const TRADE: &str = "\
How many trades were made? (trades, events)
  10000 | 20000
Which items are traded the most?
  6 | Milk | 1986
  8 | Leather | 1955
  7 | Venison | 1917
Who first had the most diverse inventory? (player, distinct items, trade)
  565 | 11 | 5979
Who first had the most valuable inventory? (player, value, trade)
  858 | 80904950 | 387
What does Redis hold? (players, gold, fewest and most items of a player)
  1000 | 753125000 | 899 | 899
What is the SHA-256 of the final state?
  a7d80021c271e1de95403f84711cddc588b280b218ea6cd002fdac7834088e44
";

fn assert_output(example: &str, expected: &str) {
    let Some(python) = python_that_can(example, "import flask, kafka, redis") else { return };
    assert_eq!(run(python, &format!("drivers/{example}")), expected);
}

/// Runs a script that must succeed, and returns its standard output.
fn run(python: String, script: &str) -> String {
    let mut command = Command::new(python);
    command.arg(format!("{}/../examples/{script}.py", env!("CARGO_MANIFEST_DIR")));
    command.env("GALOO_BIN", env!("CARGO_BIN_EXE_galoo"));
    let output = support::output(command, Duration::from_secs(galoo_harness::tier::pick(540, 3300)));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn the_store_reports_purchases_by_provider() {
    assert_output("hosts", HOSTS);
}

#[test]
#[ignore = "full tier: slow"]
fn the_shop_reports_sales_and_guilds() {
    assert_output("shop", SHOP);
}

#[test]
#[ignore = "full tier: 10,000 trades, one at a time"]
fn the_trade_engine_reports_items_and_its_final_state() {
    assert_output("trade", TRADE);
}

/// Runs a scenario of the example game's own test, which starts its nodes.
fn play_game(scenario: &str) {
    run_script("../../examples/game/tests/run.py", "import httpx", &[scenario]);
}

#[test]
fn the_game_matches_its_oracle() {
    play_game("quick");
}

#[test]
#[ignore = "full tier: kills and restarts each of three nodes"]
fn the_game_matches_its_oracle_under_kills_and_splits() {
    play_game("faults");
}

/// Runs an analytics example, which compares its answers with its planted ground truth.
fn assert_checks(example: &str, checks: usize) {
    let Some(python) = python_that_can(example, "import vaderSentiment") else { return };
    if example == "lakehouse" && !std::env::var("GALOO_ICEBERG_JAR").is_ok_and(|jar| Path::new(&jar).exists()) {
        return skip_without(example, "spark", "GALOO_ICEBERG_JAR");
    }
    let output = run(python, &format!("analytics/{example}"));
    assert_eq!(output.lines().last(), Some(format!("{checks} checks passed").as_str()), "{output}");
}

macro_rules! analytics {
    ($($example:ident: $checks:literal),*) => {
        $(#[test]
        #[ignore = "full tier: needs the analytics packages"]
        fn $example() {
            assert_checks(stringify!($example), $checks);
        })*
    };
}

analytics!(pipeline: 17, churn: 4, recommend: 5, fraud: 5, rewards: 4, chat: 6, experiment: 9);
analytics!(weather: 6, schedule: 3, dbt: 9, lakehouse: 3, dashboard: 5);
