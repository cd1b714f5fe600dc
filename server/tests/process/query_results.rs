//! Compares Galoo's query results with DuckDB's on the shared data sets and on a generated one.
//!
//! The tests check two properties on realistic, irregular events: SQL through psql is exact, and a repeated import
//! stores nothing. `*.answers.json` contains the queries and DuckDB's results. `answers/queries.sql` translates the
//! queries to Galoo's SQL.
//!
//! - `GALOO_SHARED` is the directory of the shared data sets (see [`support::shared_data`]).
//! - `GALOO_PYTHON` is a Python interpreter that has duckdb.
//! - `GALOO_SEED` selects another generated data set.

use std::{collections::BTreeMap, env, fs, path::Path, process::Command, time::Duration};

use galoo_harness::tier;
use serde_json::{Map, Value};

use crate::support::{self, Row, done};

/// Galoo's SQL for each entry of the expected results. The file's header describes its layout.
const QUERIES: &str = include_str!("../answers/queries.sql");
/// Alternative queries for the entries that can be computed from the game metrics.
const METRICS: &str = include_str!("../answers/metrics.sql");
const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/answers/generate.py");
/// The generator normally finishes within seconds.
const GENERATOR_WAIT_MAX: Duration = Duration::from_secs(300);
/// The tolerance for floats, because the two engines sum them in different orders.
const FLOAT_ERROR_RELATIVE_MAX: f64 = 1e-9;

#[test]
#[ignore = "full tier: real data set"]
fn sc2_queries_give_the_expected_results() {
    check_shared_data("sc2_queries_give_the_expected_results", "sc2", 1);
}

/// Imports through one of three nodes and queries through another.
#[test]
#[ignore = "full tier: real data set"]
fn sc2_queries_give_the_expected_results_on_three_nodes() {
    check_shared_data("sc2_queries_give_the_expected_results_on_three_nodes", "sc2", 3);
}

#[test]
#[ignore = "full tier: real data set"]
fn w3g_queries_give_the_expected_results() {
    check_shared_data("w3g_queries_give_the_expected_results", "w3g", 1);
}

#[test]
fn generated_queries_give_the_expected_results() {
    let python = env::var("GALOO_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let (seed, count) = (tier::seed(20_240_229), tier::pick(10_000, 60_000));
    if Command::new(&python).args(["-c", "import duckdb"]).output().is_ok_and(|output| output.status.success()) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new(&python);
        command.arg(GENERATOR).arg(dir.path()).arg(seed.to_string()).arg(count.to_string());
        let output = support::output(command.into(), GENERATOR_WAIT_MAX);
        assert!(output.status.success(), "{GENERATOR}: {}", String::from_utf8_lossy(&output.stderr));
        eprintln!("the same data again: GALOO_SEED={seed}");
        let (events, expected_results) =
            (dir.path().join("generated.ndjson"), dir.path().join("generated.answers.json"));
        check("generated", &events, &expected_results, 1);
        check("generated", &events, &expected_results, 3);
    } else {
        assert!(env::var("CI").as_deref() != Ok("true"), "{python} cannot import duckdb (GALOO_PYTHON)");
        support::skipped(
            "generated_queries_give_the_expected_results",
            &format!("{python} cannot import duckdb (GALOO_PYTHON)"),
        );
    }
}

/// Checks a shared data set, or skips the test if the shared data is missing.
fn check_shared_data(test: &str, game: &str, nodes: usize) {
    match support::shared_data() {
        Some(data) => {
            let (events, expected_results) = (format!("{game}.ndjson.zst"), format!("{game}.answers.json"));
            check(game, &data.join(events), &data.join(expected_results), nodes);
        }
        None => support::skipped(test, "no shared data (GALOO_SHARED)"),
    }
}

/// Imports `events` twice into a new cluster and compares its query results with those in the file `expected_results`.
///
/// The import goes to the first node and the queries go to the last.
fn check(game: &str, events: &Path, expected_results: &Path, nodes: usize) {
    let text = fs::read_to_string(expected_results)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", expected_results.display()));
    let expected_results: Map<String, Value> = serde_json::from_str(&text).expect("the answers are a JSON object");
    let count = expected_results["events"]["rows"][0][0].as_u64().expect("the entry 'events' holds their count");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = support::cluster(dir.path(), nodes);
    done(cluster.form());
    let (loaded, pg_port) = (cluster.grpc(0), cluster.nodes()[nodes - 1].pg.port());

    for (run, events_stored) in [("first", count), ("second", 0)] {
        let report = import(&loaded, game, events);
        for (key, expected) in [("events_stored", events_stored), ("lines", count), ("bad_lines", 0)] {
            assert_eq!(report[key].as_u64(), Some(expected), "{key} of the {run} import: {report}");
        }
        let stored = support::psql(pg_port, game, "select count(*) from events");
        assert_eq!(stored, Ok(vec![vec![Some(count.to_string())]]), "events after the {run} import");
    }

    let (of_metrics, translations) = (translations(METRICS), translations(QUERIES));
    let query = |sql: &str| support::psql(pg_port, game, sql);
    let mut wrong: Vec<String> = expected_results
        .iter()
        .filter(|(name, _)| *name != "engine")
        .flat_map(|(name, entry)| query_cases(name, entry))
        .filter_map(|case| case.check(&translations, query).err())
        .collect();
    query("create game metrics").expect("made");
    let again = of_metrics.keys().filter_map(|name| Some(query_cases(name, expected_results.get(*name)?))).flatten();
    wrong.extend(again.filter_map(|case| case.check(&of_metrics, query).err()));
    assert!(wrong.is_empty(), "{} wrong answers about {game}\n{}", wrong.len(), wrong.join("\n"));
    for node in 0..nodes {
        assert!(done(cluster.stop(node)).success(), "the server ends well");
    }
}

/// Runs `galoo import` and returns the JSON object that it prints last.
fn import(address: &str, game: &str, events: &Path) -> Value {
    let events = events.to_str().expect("a path in UTF-8");
    let output = support::galoo(&["import", "--addr", address, "--game", game, events, "--json"]);
    let (printed, complaints) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "galoo import {events}: {}\n{printed}\n{complaints}", output.status);
    let start = printed.rfind("\n{").map_or(0, |line_end| line_end + 1);
    serde_json::from_str(&printed[start..]).unwrap_or_else(|error| panic!("no JSON object ends '{printed}': {error}"))
}

/// Parses a file of translated queries. Each query starts with a line `-- name: NAME`.
fn translations(text: &str) -> BTreeMap<&str, &str> {
    let mut found = BTreeMap::new();
    for part in text.split("-- name: ").skip(1) {
        let (name, sql) = part.split_once('\n').expect("a line ends after a name");
        assert!(found.insert(name.trim(), sql.trim()).is_none(), "two translations of '{name}'");
    }
    found
}

/// A query and its expected rows.
struct QueryCase<'a> {
    /// The name of the translated query.
    name: String,
    /// The SQL text that replaces each `$NAME` placeholder in the query.
    parameters: Vec<(&'static str, String)>,
    rows: Vec<&'a [Value]>,
}

/// Returns the queries for an entry of the expected results: two for a player's time range, otherwise one.
fn query_cases<'a>(name: &str, entry: &'a Value) -> Vec<QueryCase<'a>> {
    let rows = |key: &str| -> Vec<&'a [Value]> {
        let rows = entry[key].as_array().unwrap_or_else(|| panic!("entry '{name}' has no {key}"));
        rows.iter()
            .map(|row| row.as_array().unwrap_or_else(|| panic!("entry '{name}': {row} is no row")))
            .map(Vec::as_slice)
            .collect()
    };
    let Some(player) = entry["player_id"].as_str() else {
        return vec![QueryCase { name: name.to_owned(), parameters: Vec::new(), rows: rows("rows") }];
    };
    // The player is substituted last, so that a placeholder inside its id is not replaced.
    let parameters = vec![
        ("$from_ms", entry["from_ms"].to_string()),
        ("$to_ms", entry["to_ms"].to_string()),
        ("$player", format!("'{}'", player.replace('\'', "''"))),
    ];
    vec![
        QueryCase {
            name: format!("{name}.count"),
            parameters: parameters.clone(),
            rows: vec![std::slice::from_ref(&entry["count"])],
        },
        QueryCase { name: format!("{name}.by_type"), parameters, rows: rows("by_type") },
    ]
}

impl QueryCase<'_> {
    /// Runs the query. The error describes how the result differs from the expected rows.
    fn check(
        &self,
        translations: &BTreeMap<&str, &str>,
        query: impl Fn(&str) -> Result<Vec<Row>, String>,
    ) -> Result<(), String> {
        let name = &self.name;
        let translation = translations.get(name.as_str()).ok_or(format!("{name}: no translation in queries.sql"))?;
        let fill = |sql: String, (key, value): &(&str, String)| sql.replace(key, value);
        let sql = self.parameters.iter().fold((*translation).to_owned(), fill);
        let actual = query(&sql).map_err(|error| format!("{name}: {error}\n  {sql}"))?;
        if actual.len() != self.rows.len() {
            return Err(format!("{name}: {} rows instead of {}\n  {sql}", actual.len(), self.rows.len()));
        }
        for (index, (row, expected)) in actual.iter().zip(&self.rows).enumerate() {
            if !same_row(row, expected) {
                return Err(format!("{name}: row {index} is {row:?} instead of {expected:?}\n  {sql}"));
            }
        }
        Ok(())
    }
}

fn same_row(row: &Row, expected: &[Value]) -> bool {
    row.len() == expected.len() && row.iter().zip(expected).all(|(cell, value)| same_cell(cell.as_deref(), value))
}

/// Returns whether a cell printed by psql matches the expected value. Floats are compared with a tolerance and all
/// other values exactly. An integer must be printed as an integer.
fn same_cell(cell: Option<&str>, expected: &Value) -> bool {
    match (cell, expected) {
        (None, Value::Null) => true,
        (Some(text), Value::String(expected)) => text == expected,
        (Some(text), Value::Bool(expected)) => text == if *expected { "t" } else { "f" },
        (Some(text), Value::Number(expected)) if expected.is_f64() => {
            let (Ok(found), Some(expected)) = (text.parse::<f64>(), expected.as_f64()) else { return false };
            (found - expected).abs() <= FLOAT_ERROR_RELATIVE_MAX * found.abs().max(expected.abs())
        }
        (Some(text), Value::Number(expected)) => text == expected.to_string(),
        _ => false,
    }
}

#[test]
fn cells_are_compared_by_type() {
    let cases = [
        (None, Value::Null, true),
        (Some(""), Value::Null, false),
        (None, Value::from(""), false),
        (Some("1.0"), Value::from(1), false),
        (Some("1"), Value::from(1.0), true),
        (Some("1.0000000001"), Value::from(1.0), true),
        (Some("1.00000001"), Value::from(1.0), false),
        (Some("NaN"), Value::from(1.0), false),
        (Some("0"), Value::from("0"), true),
        (Some("t"), Value::from(true), true),
    ];
    for (cell, expected, same) in cases {
        assert_eq!(same_cell(cell, &expected), same, "{cell:?} and {expected}");
    }
}
