//! A seeded random number generator: xoshiro256**, by Blackman and Vigna.
//!
//! With a good seed it is adequate for IDs and timeouts. Secrets are generated in the shell.

use shoal_proto::model::Id;

/// A deterministic stream of random numbers.
#[derive(Debug, Clone)]
pub(crate) struct Random([u64; 4]);

impl Random {
    pub(crate) fn new(seed: [u64; 4]) -> Self {
        // An all-zero state would produce only zeros.
        Self(if seed == [0; 4] { [1, 2, 3, 4] } else { seed })
    }

    /// Returns the next 64 bits.
    pub(crate) fn next(&mut self) -> u64 {
        let state = &mut self.0;
        let result = state[1].wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = state[1] << 17;
        state[2] ^= state[0];
        state[3] ^= state[1];
        state[1] ^= state[2];
        state[0] ^= state[3];
        state[2] ^= shifted;
        state[3] = state[3].rotate_left(45);
        result
    }

    /// Creates an independent generator for another component.
    pub(crate) fn fork(&mut self) -> Self {
        Self::new([self.next(), self.next(), self.next(), self.next()])
    }

    /// Returns a number below `bound`, which must not be zero.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }

    /// Returns a random ID.
    pub(crate) fn id<T: Id>(&mut self) -> T {
        T::from_random((u128::from(self.next()) << 64) | u128::from(self.next()))
    }
}
