//! `galoo`: the server and its command line, one binary.

mod anew;
mod balancer;
mod changes;
mod cli;
mod compactor;
mod config;
mod coverer;
mod data_folder;
mod disk;
mod door;
mod driver;
mod live;
mod memory;
mod merger;
mod node;
mod pace;
mod protocols;
mod repair;
mod rollup_columns;
mod room;
mod scrubber;
mod sql;
mod successor;
mod telemetry;
mod transport;
mod warmer;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run()
}
