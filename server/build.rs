//! Links a development binary at a fixed address.
//!
//! Unoptimised code has over a million relocations. Applying them takes most of the time of a client command, and the
//! tests run thousands of those. Optimised builds stay position-independent, so that their addresses are randomised.

use std::env;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let is = |name: &str, value: &str| env::var(name).is_ok_and(|found| found == value);
    if is("OPT_LEVEL", "0") && is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
}
