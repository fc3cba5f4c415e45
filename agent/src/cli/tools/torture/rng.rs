//! The random choices of a trial. A seed gives the same ones on every machine.

use quorate_primitives::SplitMix64;

#[derive(Clone, Debug)]
pub(super) struct Rng {
    numbers: SplitMix64,
}

impl Rng {
    pub(super) fn new(seed: u64) -> Self {
        Self { numbers: SplitMix64::new(seed) }
    }

    /// Returns an independent generator, so that drawing from one does not affect the other.
    pub(super) fn fork(&mut self) -> Self {
        Self::new(self.next())
    }

    pub(super) fn next(&mut self) -> u64 {
        self.numbers.next_u64()
    }

    /// Returns a number in `0..n`, or 0 if `n` is 0.
    pub(super) fn below(&mut self, n: u64) -> u64 {
        // Scale by multiplication. The result is not perfectly uniform, but the bias is below n / 2^64.
        ((u128::from(self.next()) * u128::from(n)) >> 64) as u64
    }

    /// Returns a number in `from..=to`.
    pub(super) fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from).saturating_add(1))
    }

    /// Returns true with a probability of `per_mille / 1000`.
    pub(super) fn chance(&mut self, per_mille: u32) -> bool {
        self.below(1_000) < u64::from(per_mille)
    }

    pub(super) fn shuffle<T>(&mut self, all: &mut [T]) {
        for i in (1..all.len()).rev() {
            all.swap(i, self.below(i as u64 + 1) as usize);
        }
    }

    /// Returns a log-uniform number in `from..=to`: every order of magnitude is equally likely.
    pub(super) fn log_between(&mut self, from: u64, to: u64) -> u64 {
        let (low, high) = ((from.max(1) as f64).ln(), (to.max(1) as f64).ln());
        let share = self.below(1 << 32) as f64 / (1_u64 << 32) as f64;
        ((low + (high - low) * share).exp() as u64).clamp(from, to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A seed in a bug report is useless if a later version generates different numbers from it.
    #[test]
    fn rng_output_for_a_seed_is_stable_across_versions() {
        let mut rng = Rng::new(7);
        let numbers: Vec<_> = (0..4).map(|_| rng.next()).collect();
        assert_eq!(numbers[0], 0x63cb_e1e4_5932_0dd7);
        let again: Vec<_> = {
            let mut rng = Rng::new(7);
            (0..4).map(|_| rng.next()).collect()
        };
        assert_eq!(numbers, again);
    }

    #[test]
    fn random_numbers_stay_within_bounds() {
        let mut rng = Rng::new(1);
        for _ in 0..10_000 {
            assert!(rng.below(3) < 3);
            assert!((5..=9).contains(&rng.between(5, 9)));
            assert!((50..=30_000).contains(&rng.log_between(50, 30_000)));
        }
        assert_eq!((rng.below(0), rng.between(4, 4), rng.log_between(4, 4)), (0, 4, 4));
        assert!(!rng.chance(0) && rng.chance(1_000));
        let mut all = [0, 1, 2, 3];
        rng.shuffle(&mut all);
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2, 3]);
    }
}
