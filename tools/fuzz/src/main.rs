//! The libFuzzer binary. `GALOO_FUZZ` selects the target, and the arguments go to libFuzzer.

#![no_main]

use std::sync::LazyLock;

static TARGET: LazyLock<galoo_fuzz::Target> = LazyLock::new(|| {
    let name = std::env::var("GALOO_FUZZ").unwrap_or_default();
    let target = galoo_fuzz::TARGETS.iter().find(|(target, _)| *target == name);
    target.unwrap_or_else(|| panic!("GALOO_FUZZ is {name:?}; it must be one of {:?}", galoo_fuzz::names())).1
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| TARGET(bytes));
