//! Nodes inside the test's own process, without client protocols and SQL.
//!
//! Tests in `cluster` run three nodes, and `.config/nextest.toml` limits how many of them run at once. A test that
//! needs SQL, the CLI, a protocol's encoding or a real crash belongs in `server/tests/process`.

mod access;
mod aliases;
mod catalog;
mod changes;
mod cluster;
mod derived;
mod edits;
mod harness;
mod ingest;
mod leaderboards;
mod lifecycle;
mod placement;
mod player_tokens;
mod producers;
mod requests;
mod state;
mod supervisor;
mod topics;
mod writes;
