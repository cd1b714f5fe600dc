//! SQL functions and settings keep their released meanings. `tools/release/sql_replay.py` replays the recorded calls.

use crate::scripts::run_script;

#[test]
fn released_sql_functions_and_settings_return_the_same_results() {
    run_script("../../tools/release/sql_replay.py", "import psycopg", &[]);
}

#[test]
fn changed_sql_results_fail_unless_they_are_listed_as_corrected() {
    run_script("../../tools/release/test_sql_replay.py", "import psycopg", &[]);
}
