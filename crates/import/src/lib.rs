//! The input side of `galoo import FILE`: turns the bytes of a file or pipe into events.
//!
//! ```text
//! paths -> compression -> source -> format -> runs -> mapper -> (batches: built by the caller)
//! files      bytes        bytes     JSON      runs    events
//!              |            |       lines       |        \-> dead_letter (rejected lines)
//!            verify      identity              plan <- vendor
//! ```
//!
//! [`input`] assembles these stages for one file. [`detect`] has the *basic rules* that find the fields,
//! which [`plan`] extends.
//!
//! [`manifest`] determines which lines an earlier import has stored, by hashes of their events. So a change to the
//! events that a line yields makes the importer refuse the files that were imported before. [`message`] applies the
//! field mapping to the records of a topic. [`state`] maps the same runs to cells instead of events.
//!
//! Invariants:
//!
//! - The same content yields the same lines, runs and events, regardless of compression, buffer sizes and machine.
//! - Memory use is bounded by constants in this crate.
//! - Every line is counted, and each one that is not blank becomes an event or is rejected with a reason.
//!
//! The crate has no cluster, client or clock. Sending, retrying and resuming belong to the caller
//! (`crates/cli/src/import.rs`).

mod aliases;
pub mod compression;
pub mod dead_letter;
pub mod detect;
mod envelope;
pub mod fields;
pub mod format;
pub mod identity;
pub mod input;
pub mod json;
pub mod manifest;
pub mod mapper;
pub mod mapping;
pub mod message;
pub mod names;
mod partitions;
pub mod paths;
pub mod plan;
mod repair;
pub mod runs;
mod sample;
pub mod source;
pub mod state;
pub mod time_format;
pub mod time_zone;
pub mod timestamp;
pub mod vendor;
mod verify;

/// Formats a count with a noun that has a regular plural: `1 line`, `2 lines`.
pub fn counted<N: std::fmt::Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    format!("{count} {noun}{}", if count == N::from(1) { "" } else { "s" })
}

/// Returns the path of a test data set under `GALOO_SHARED`. If the variable is not set or the file is missing, prints
/// that the test is skipped and returns `None`.
#[cfg(test)]
fn shared_data(name: &str) -> Option<std::path::PathBuf> {
    let path = std::env::var_os("GALOO_SHARED").map(|shared| std::path::Path::new(&shared).join("data").join(name));
    if let Some(path) = path.filter(|path| path.exists()) {
        return Some(path);
    }
    println!("SKIPPED: no shared data {name} (GALOO_SHARED)");
    None
}
