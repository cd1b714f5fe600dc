//! Integration tests of the `galoo` binary.
//!
//! All modules share one executable, so the server's dependencies are linked once. [`support`] starts the processes.
//! The scripts, queries and fixtures that the tests read are in the sibling directories of this one.

mod access;
mod analytics;
mod apply_failure;
mod backup;
mod clients;
mod cluster;
mod cold;
mod commands;
mod compat;
mod console;
mod consumer_groups;
mod crash;
mod crate_edges;
mod demo;
mod deploy;
mod docs;
mod drivers;
mod escaping;
mod examples;
mod exports;
mod game_metrics;
mod game_name;
mod http_api;
mod idempotent_commands;
mod in_process;
mod invalid_input;
mod kafka;
mod leaderboards;
mod pipe_commands;
mod pipes;
mod player_limit;
mod postgresql;
mod privacy;
mod protocols;
mod query_limit;
mod query_results;
mod recovery;
mod redis;
mod reference;
mod reimport;
mod restore;
mod rollup_types;
mod rust_sdk;
mod scripts;
mod sdks;
mod secure_cli;
mod sinks;
mod split_erasure;
mod sql_writes;
mod statement_limits;
mod support;
mod support_tools;
mod tls;
