//! The simulator's only source of randomness: a small, reproducible generator with independent streams.
//!
//! It never uses system entropy.

use quorate_primitives::SplitMix64;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// One stream of random numbers.
#[derive(Clone, Debug)]
pub(super) struct Random(SplitMix64);

impl Random {
    /// Creates the stream for `seed`.
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Creates an independent random number stream for the simulator component `part` and one agent. The stream is
    /// unaffected by how many numbers other components consume.
    pub(super) fn of(seed: u64, part: &str, agent: usize) -> Self {
        let agent = (agent as u64).to_le_bytes();
        Self::new(xxh3_64_with_seed(&agent, xxh3_64_with_seed(part.as_bytes(), seed)))
    }

    /// Returns a uniformly distributed `u64`.
    pub(super) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `n`, or zero if `n` is zero.
    pub(super) fn below(&mut self, n: u64) -> u64 {
        self.0.below(n)
    }

    /// Returns a number in `low..=high`.
    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns a roughly log-uniform number in `low..=high`: 1 to 2 is as likely as 10 to 20.
    pub(super) fn log_between(&mut self, low: u64, high: u64) -> u64 {
        let (low, high) = (low.max(1), high.max(low.max(1)));
        let doublings = (high / low).ilog2();
        let from = low << self.below(u64::from(doublings) + 1);
        self.between(from, (from * 2).min(high))
    }

    /// Returns `true` with probability `in_thousand / 1000`.
    pub(super) fn chance(&mut self, in_thousand: u64) -> bool {
        self.below(1000) < in_thousand
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        let at = usize::try_from(self.below(from.len() as u64)).unwrap_or(0);
        from.get(at).copied()
    }
}

/// Returns a random index below `n`.
pub(super) fn random_index(random: &mut Random, n: usize) -> usize {
    usize::try_from(random.below(n as u64)).unwrap_or(0)
}

/// The random number streams of a simulation run. Each component and agent has its own stream. Removing a fault from a
/// plan then changes the rest of the run as little as possible.
#[derive(Clone, Debug)]
pub(super) struct RandomStreams {
    seed: u64,
    /// Streams for the delay and loss of each agent's outgoing packets.
    pub(super) network: Vec<Random>,
    /// Streams for the duration of each agent's disk operations and ticks.
    pub(super) timing: Vec<Random>,
    /// Streams for each agent's node, boot, log and segment IDs.
    pub(super) ids: Vec<Random>,
    /// The stream for the choices of the operator who manages topics.
    pub(super) operator: Random,
    /// The stream for keys, tokens and everything else that concerns access.
    pub(super) access: Random,
}

impl RandomStreams {
    pub(super) fn new(seed: u64, agents: usize) -> Self {
        let (operator, access) = (Random::of(seed, "topic operator", 0), Random::of(seed, "access clients", 0));
        let mut streams = Self { seed, network: Vec::new(), timing: Vec::new(), ids: Vec::new(), operator, access };
        (0..agents).for_each(|_| streams.add_machine());
        streams
    }

    /// Adds the streams for a new machine.
    pub(super) fn add_machine(&mut self) {
        let agent = self.ids.len();
        self.network.push(Random::of(self.seed, "network", agent));
        self.timing.push(Random::of(self.seed, "pace", agent));
        self.ids.push(Random::of(self.seed, "ids", agent));
    }
}
