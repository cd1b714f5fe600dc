//! The `galoo` program: configuration, telemetry, and the wiring of a node to its protocols and to SQL.
//!
//! [`run`] is the command line. [`Server`] runs a complete node inside the calling process, for example in a test.

mod allocator;
mod cli;
pub mod config;
mod debug;
mod generate;
mod http_sql;
mod recover;
mod serve;
mod server;
mod telemetry;

pub use self::{
    cli::run,
    server::{Server, Threads},
};
