//! The input side of `galoo import FILE`: turns the bytes of a file or pipe into events.
//!
//! ```text
//! compression -> source -> runs -> mapping -> (batches: built by the caller)
//!   bytes         lines    runs    events
//!      |           |                  \-> dead_letter (rejected lines)
//!    verify    identity
//! ```
//!
//! [`manifest`] and [`read_back`] determine which lines an earlier import has stored.
//!
//! Invariants:
//!
//! - The same content yields the same lines, runs and events, regardless of compression, buffer sizes and machine.
//! - Memory use is bounded by constants in this crate.
//! - Every line is counted, and each one that is not blank becomes an event or is rejected with a reason.
//!
//! The crate has no cluster, client or clock. Sending, retrying and resuming belong to the caller
//! (`cli/src/import.rs`).

pub mod compression;
pub mod dead_letter;
pub mod detect;
pub mod fields;
pub mod identity;
pub mod json;
pub mod manifest;
pub mod mapping;
pub mod read_back;
pub mod runs;
mod scanner;
pub mod source;
pub mod timestamp;
mod verify;

/// Returns the path of a test data set under `GALOO_SHARED` (default: `shared` next to the clone). If the file is
/// missing, prints that the test is skipped and returns `None`.
#[cfg(test)]
fn shared_data(name: &str) -> Option<std::path::PathBuf> {
    let beside = concat!(env!("CARGO_MANIFEST_DIR"), "/../../shared");
    let dir = std::env::var_os("GALOO_SHARED").unwrap_or_else(|| beside.into());
    let path = std::path::Path::new(&dir).join("data").join(name);
    if path.exists() {
        return Some(path);
    }
    println!("SKIPPED: no shared data {} (GALOO_SHARED)", path.display());
    None
}
