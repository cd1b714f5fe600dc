//! Case counts and seeds of the two test tiers.
//!
//! The gate (`make test`) runs every kind of test with small case counts and fixed seeds. The full tier
//! (`make test-full`, which sets `GALOO_TEST_TIER=full`) uses large case counts and random seeds. A test that runs only
//! in the full tier is marked `#[ignore = "full tier: ..."]`, so the gate reports it as skipped.
//!
//! An empty environment variable counts as unset. An invalid value panics, so a typo cannot select the smaller tier.

use std::{
    env,
    hash::{BuildHasher, RandomState},
    sync::LazyLock,
};

const TIER_VARIABLE: &str = "GALOO_TEST_TIER";
const SEED_VARIABLE: &str = "GALOO_SEED";

/// Returns `gate` in the gate and `full` in the full tier.
pub fn pick<T>(gate: T, full: T) -> T {
    if is_full(variable(TIER_VARIABLE).as_deref()) { full } else { gate }
}

/// Returns [`fresh_seed`] if there is one, and `fixed` otherwise.
pub fn seed(fixed: u64) -> u64 {
    fresh_seed().unwrap_or(fixed)
}

/// Returns `GALOO_SEED` if it is set, and otherwise a random seed in the full tier and `None` in the gate.
///
/// The seed is drawn once per process. Every call prints it, so it appears in the output of a failed test.
pub fn fresh_seed() -> Option<u64> {
    // 32 bits are short enough to type.
    static RANDOM: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0_u8) >> 32);
    let seed = number(SEED_VARIABLE).or_else(|| pick(None, Some(*RANDOM)))?;
    println!("replay with {TIER_VARIABLE}={} {SEED_VARIABLE}={seed}", pick("gate", "full"));
    Some(seed)
}

/// Returns the number in the environment variable `name`, which overrides a count or seed of the tier.
pub fn number(name: &str) -> Option<u64> {
    let text = variable(name)?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}; it must be a non-negative integer")))
}

fn variable(name: &str) -> Option<String> {
    env::var_os(name).filter(|value| !value.is_empty()).map(|value| value.to_string_lossy().into_owned())
}

fn is_full(tier: Option<&str>) -> bool {
    match tier {
        None | Some("gate") => false,
        Some("full") => true,
        Some(other) => panic!("{TIER_VARIABLE} is {other:?}; it must be \"gate\" or \"full\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gate_is_the_default_tier() {
        assert_eq!([None, Some("gate"), Some("full")].map(is_full), [false, false, true]);
    }

    #[test]
    #[should_panic(expected = "GALOO_TEST_TIER is \"ful\"")]
    fn an_unknown_tier_is_rejected() {
        is_full(Some("ful"));
    }
}
