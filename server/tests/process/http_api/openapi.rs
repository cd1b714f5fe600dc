//! Checks the OpenAPI document against a node, with `tests/clients/openapi.py`.
//!
//! `tests/generated_clients` checks the clients that OpenAPI Generator writes from the document.

use std::{env, path::PathBuf, process::Command};

use serde_json::json;

use super::Api;
use crate::{
    clients::{python_that_can, run, skip_without},
    scripts::run_script,
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/openapi.py");
const ROLLUP: &str = "CREATE ROLLUP per_hour AS SELECT time_bucket('1 hour', event_time) AS bucket, count(*) AS n \
    FROM events GROUP BY 1";

#[test]
fn the_document_describes_every_route() {
    let needed = "import jsonschema, openapi_spec_validator";
    let Some(python) = python_that_can("the_document_describes_every_route", needed) else { return };
    let api = Api::start("");
    api.galoo(&["game", "create", "rpg", "--shards", "2"]);
    api.galoo(&["leaderboard", "create", "rpg", "arena", "--cell", "scores:arena"]);
    api.post("/v1/games/rpg/sql", json!({"query": ROLLUP})).ok();
    let mut command = Command::new(python);
    command.arg(SCRIPT).arg(api.server.http().to_string());
    run(command);
}

#[test]
#[ignore = "full tier: needs Java and OpenAPI Generator"]
fn generated_clients_work() {
    let default = || env::home_dir().unwrap_or_default().join(".cache/galoo");
    let cache = env::var_os("GALOO_CACHE").map_or_else(default, PathBuf::from);
    if cache.join("openapi-java/libs").is_dir() {
        run_script("generated_clients/run.py", "import json", &[]);
    } else {
        skip_without("generated_clients_work", "openapi-generator", "GALOO_CACHE");
    }
}
