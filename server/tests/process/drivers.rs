//! Runs the JDBC driver, psycopg and pandas against a node: metadata, parameters, cursors, time zones and writes.
//!
//! `GALOO_JDBC_JAR` is PostgreSQL's JDBC driver, and `java` must belong to a JDK.

use std::{env, fs, process::Command};

use crate::{
    clients::{python_that_can, run, server_with_events, skip_without},
    scripts::run_script,
};

const JDBC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/Jdbc.java");
const SESSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/sessions.py");

#[test]
#[ignore = "full tier: slow"]
fn the_jdbc_driver_reads_metadata_binds_and_writes() {
    let Some(jar) = env::var("GALOO_JDBC_JAR").ok().filter(|jar| fs::exists(jar).is_ok_and(|exists| exists)) else {
        return skip_without("the_jdbc_driver_reads_metadata_binds_and_writes", "jdbc", "GALOO_JDBC_JAR");
    };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = server_with_events(dir.path());
    let mut command = Command::new("java");
    command.args(["-XX:TieredStopAtLevel=1", "-Duser.timezone=GMT+01:00", "-cp", &jar, JDBC]);
    command.arg(server.pg().port().to_string());
    run(command);
}

#[test]
fn psycopg_uses_cursors_prepared_statements_time_zones_and_writes() {
    let test = "psycopg_uses_cursors_prepared_statements_time_zones_and_writes";
    let Some(python) = python_that_can(test, "import pandas, psycopg, sqlalchemy") else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = server_with_events(dir.path());
    let mut command = Command::new(python);
    command.arg(SESSIONS).arg(server.pg().port().to_string());
    run(command);
}

#[test]
fn a_lagging_node_finds_a_game_that_was_just_created() {
    run_script("clients/new_game.py", "import adbc_driver_flightsql, psycopg", &[]);
}
