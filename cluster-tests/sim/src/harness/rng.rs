//! The seeded random number generator, the only source of randomness in a run.

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng as _;

/// A deterministic random number generator.
pub struct Rng(ChaCha8Rng);

impl Rng {
    /// Creates a generator. The same seed always yields the same sequence.
    pub fn new(seed: u64) -> Rng {
        Rng(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns a number in `start..end`, or `start` if the range is empty.
    pub fn between(&mut self, start: u64, end: u64) -> u64 {
        if end <= start { start } else { self.0.random_range(start..end) }
    }

    /// Returns 0 half of the time, and otherwise a number in `start..end`.
    pub fn maybe(&mut self, start: u64, end: u64) -> u64 {
        let enabled = self.coin();
        let value = self.between(start, end);
        if enabled { value } else { 0 }
    }

    /// Returns true with probability `1 / times`, and never if `times` is 0.
    pub fn once_in(&mut self, times: u64) -> bool {
        times != 0 && self.0.random_range(0..times) == 0
    }

    /// Returns true with probability `per_mille / 1000`.
    pub fn per_mille(&mut self, per_mille: u64) -> bool {
        self.0.random_range(0..1000) < per_mille
    }

    /// Flips a fair coin.
    pub fn coin(&mut self) -> bool {
        self.0.random_bool(0.5)
    }

    /// Returns a delay near `mean`, with a long tail: one in ten is up to six times as long.
    pub fn around(&mut self, mean: u64) -> u64 {
        let first = self.between(0, mean + 1);
        if self.once_in(10) { first + self.between(0, 5 * mean + 1) } else { first + mean / 2 }
    }

    /// Returns a random element of a non-empty slice.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.0.random_range(0..items.len())]
    }

    /// Returns a seed for another generator.
    pub fn seed(&mut self) -> u64 {
        self.0.random()
    }
}
