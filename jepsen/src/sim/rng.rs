//! The simulator's only source of randomness: one sequence of numbers derived from the seed.

/// splitmix64 (Steele et al. 2014).
pub(crate) struct SimRng(u64);

impl SimRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut state = self.0;
        state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        state ^ (state >> 31)
    }

    /// Returns a number in `0..end` without a division (Lemire 2019).
    pub(crate) fn next_below(&mut self, end: u64) -> u64 {
        let product = u128::from(self.next()) * u128::from(end);
        u64::try_from(product >> 64).unwrap_or_default()
    }

    /// Returns a random element of `values`.
    pub(crate) fn of<'a, T>(&mut self, values: &'a [T]) -> &'a T {
        &values[usize::try_from(self.next_below(values.len() as u64)).unwrap_or_default()]
    }

    pub(crate) fn one_in(&mut self, times: u64) -> bool {
        self.next_below(times) == 0
    }
}
