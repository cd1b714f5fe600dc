//! The delay between the attempts of a pipe.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(200);
const LONGEST: Duration = Duration::from_secs(60);

/// Returns the delay after `failures` consecutive failures: 200 ms, doubling up to a minute, less up to 25% of jitter.
pub(crate) fn delay(failures: u32) -> Duration {
    let full = FIRST.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(LONGEST);
    full.mul_f64(1.0 - rand::random::<f64>() / 4.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_a_limit() {
        for (failures, full_ms) in [(0, 200), (1, 200), (4, 1_600), (10, 60_000), (u32::MAX, 60_000)] {
            assert!((full_ms * 3 / 4..=full_ms).contains(&delay(failures).as_millis()), "{failures}");
        }
    }
}
