//! Runs tools that read PostgreSQL's catalog against a node, and checks the digits of decimal constants.
//!
//! `GALOO_PGTOOLS_PYTHON` is a Python interpreter that has the packages of `.ci/requirements/pgtools.txt`.

use std::{env, fs, path::Path, process::Command};

use crate::clients::{python_that_can, run, server_with_events, skip_without};

/// Runs a script of `tests/clients` against a new node with events.
fn run_against_node(python: &str, script: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = server_with_events(dir.path());
    let mut command = Command::new(python);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script));
    command.arg(server.pg().port().to_string());
    run(command);
}

#[test]
fn long_decimal_constants_keep_their_digits() {
    let Some(python) = python_that_can("long_decimal_constants_keep_their_digits", "import psycopg") else { return };
    run_against_node(&python, "numeric_constants.py");
}

#[test]
#[ignore = "full tier: slow"]
fn the_catalog_shows_keys_indexes_and_types() {
    let needed = "import psycopg, shutil, sqlalchemy; assert shutil.which('psql')";
    let Some(python) = python_that_can("the_catalog_shows_keys_indexes_and_types", needed) else { return };
    run_against_node(&python, "keys.py");
}

#[test]
#[ignore = "full tier: needs ADBC, pgcli and DuckDB's postgres extension"]
fn adbc_duckdb_and_pgcli_work_unmodified() {
    let variable = "GALOO_PGTOOLS_PYTHON";
    let Some(python) = env::var(variable).ok().filter(|python| fs::exists(python).is_ok_and(|exists| exists)) else {
        return skip_without("adbc_duckdb_and_pgcli_work_unmodified", "pgtools", variable);
    };
    run_against_node(&python, "tools.py");
}
