//! SQL functions and settings keep their released meanings. `tools/release/sql_replay.py` replays the recorded calls.

use super::interfaces::run_guard;
use crate::scripts::run_script;

#[test]
fn released_sql_functions_and_settings_return_the_same_results() {
    run_guard("sql_replay.py", "import psycopg", &[]);
}

#[test]
fn changed_sql_results_are_reported() {
    run_script("../../tools/release/test_sql_replay.py", "import psycopg", &[]);
}
