//! Depends on third-party crates with the union of the features that the workspace uses.
//!
//! Cargo resolves features for the selected packages only, so `cargo test -p galoo-storage` would otherwise rebuild
//! Arrow and Tokio with fewer features. Every library has this crate as a dev-dependency, which keeps it out of the
//! builds of `galoo-client`'s users. DataFusion is left out; the root `Cargo.toml` lists all of its features instead.
//!
//! After a change of dependencies, run `cargo install --locked cargo-hakari` and `cargo hakari generate`. A test in
//! `server/tests/process/crate_edges.rs` fails when that is needed.
