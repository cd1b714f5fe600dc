//! Compatibility with earlier releases: the data of every release still opens, and programs of the last one still work.
//!
//! Every test compares the current build with what `tools/release/make_fixtures.py` recorded in
//! `server/tests/fixtures`. Additions always pass, and no test depends on the wording of a message. An interface may
//! break only if the [`changelog`] lists it. See `docs/contributing/compatibility.md`.

mod changelog;
mod cli;
mod config;
mod deployment;
mod fixtures;
mod http;
mod interfaces;
mod proto;
mod release;
mod source;
mod sql;
mod system_tables;
mod transcript;

// The compiler checks that the last release's Rust driver and examples still build with `galoo-client`.
#[allow(unused, deprecated, clippy::all, reason = "a recording that is compiled but never runs")]
#[path = "../../fixtures/fbc1263/surface/programs.rs"]
#[rustfmt::skip]
mod released_rust_programs;

use self::{deployment::Deployment, release::Release};

/// These guards share a node, which the exit code transcript prepares with the game `g` and the rollup `days`.
#[test]
fn exit_codes_routes_metrics_and_system_tables_are_unchanged() {
    let release = Release::last();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut node = Deployment::create(directory.path(), 1);
    let mut regressions = transcript::replay(&release, "exit-codes", directory.path(), Some(&mut node));
    regressions.extend(http::route_regressions(&release, node.http(0)));
    regressions.extend(http::metric_regressions(&release, node.http(0)));
    regressions.extend(system_tables::regressions(&release, node.pg(0)));
    release.assert_compatible(&regressions);
}
