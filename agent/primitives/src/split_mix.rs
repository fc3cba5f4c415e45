//! A seeded random number generator.

/// SplitMix64 (Steele, Lea and Flood, 2014). A seed gives the same numbers on every machine and in every version.
///
/// It is not cryptographically secure.
#[derive(Clone, Debug)]
pub struct SplitMix64 {
    state: u64,
}

impl SplitMix64 {
    /// Creates the generator for `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Returns a uniformly distributed number.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `n`, or zero if `n` is zero. The bias is less than `n / 2^64`.
    #[inline]
    pub fn below(&mut self, n: u64) -> u64 {
        self.next_u64() % n.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seeds in regression tests and bug reports depend on these numbers.
    #[test]
    fn numbers_of_a_seed_never_change() {
        let mut random = SplitMix64::new(0);
        let numbers = [(); 3].map(|()| random.next_u64());
        assert_eq!(numbers, [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f]);
        assert_eq!([0, 1_000].map(|n| SplitMix64::new(0).below(n)), [0, numbers[0] % 1_000]);
    }
}
