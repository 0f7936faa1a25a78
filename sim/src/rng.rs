//! All randomness of a simulation, as one stream from one seed.

use std::ops::Range;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// The only source of randomness in a simulation.
#[derive(Debug)]
pub(crate) struct SimRng {
    stream: ChaCha8Rng,
}

impl SimRng {
    #[must_use]
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            stream: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    /// Creates an independent stream, so that one component's draws do not shift another's.
    #[must_use]
    pub(crate) fn fork(&mut self) -> Self {
        Self {
            stream: ChaCha8Rng::seed_from_u64(self.bits()),
        }
    }

    /// Returns 64 random bits.
    pub(crate) fn bits(&mut self) -> u64 {
        self.stream.random()
    }

    /// Returns 128 random bits.
    pub(crate) fn wide_bits(&mut self) -> u128 {
        self.stream.random()
    }

    /// Returns true with the given probability, in thousandths.
    pub(crate) fn chance(&mut self, per_mille: u32) -> bool {
        per_mille > 0 && self.stream.random_range(0..1000) < per_mille
    }

    /// Returns a number in the range, which must not be empty.
    pub(crate) fn number(&mut self, range: Range<u64>) -> u64 {
        self.stream.random_range(range)
    }

    /// Returns an index below `length`, which must not be zero.
    pub(crate) fn index(&mut self, length: usize) -> usize {
        self.stream.random_range(0..length)
    }

    /// Picks one element, or returns `None` if there are none.
    pub(crate) fn one_of<'a, T>(&mut self, choices: &'a [T]) -> Option<&'a T> {
        if choices.is_empty() {
            None
        } else {
            choices.get(self.index(choices.len()))
        }
    }

    /// Returns a duration in a range of microseconds.
    pub(crate) fn micros(&mut self, range: Range<u64>) -> Duration {
        Duration::from_micros(self.number(range))
    }

    /// Returns a duration in a range of milliseconds, with microsecond resolution.
    pub(crate) fn millis(&mut self, range: Range<u64>) -> Duration {
        self.micros(range.start * 1000..range.end * 1000)
    }
}
