//! Compatibility with earlier releases: their data still opens, and nothing that programs rely on has disappeared.
//!
//! Every test compares the current build with what `tools/release/make_fixtures.py` recorded from each release in
//! `server/tests/fixtures`. Additions always pass, and no test depends on the wording of a message. If a test fails,
//! restore the old name or behaviour instead of editing the recording. See `docs/operating/upgrades.md`.

mod cli;
mod client_api;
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

use self::{deployment::Deployment, release::Release};

/// These guards share a node, which the exit code transcript prepares with the game `g` and the rollup `days`.
#[test]
fn exit_codes_routes_metrics_and_system_tables_are_unchanged() {
    for release in Release::all() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut node = Deployment::create(directory.path(), 1);
        let mut regressions = transcript::replay(&release.surface("exit-codes"), directory.path(), Some(&mut node));
        regressions.extend(http::route_regressions(&release, node.http(0)));
        regressions.extend(http::metric_regressions(&release, node.http(0)));
        regressions.extend(system_tables::regressions(&release, node.pg(0)));
        release.assert_compatible(&regressions);
    }
}
