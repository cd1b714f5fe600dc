//! The `galoo` binary.

use std::process::ExitCode;

use galoo_workspace_hack as _;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    galoo_server::run()
}
