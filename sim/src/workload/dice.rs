//! One client's random choices, from its own seed. Leaving out another client does not change them.

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// A seeded generator with the few distributions that workloads need.
#[derive(Clone, Debug)]
pub struct Dice(ChaCha12Rng);

impl Dice {
    pub fn of(seed: u64) -> Dice {
        Dice(ChaCha12Rng::seed_from_u64(seed))
    }

    pub fn u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub fn u128(&mut self) -> u128 {
        u128::from(self.u64()) << 64 | u128::from(self.u64())
    }

    /// A uniform number in `from..=to`, exact to within one in 2^64.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        assert!(from <= to, "{from} to {to} is empty");
        let wide = u128::from(self.u64()) * (u128::from(to - from) + 1);
        from + (wide >> 64) as u64
    }

    /// A number below `n`.
    pub fn below(&mut self, n: usize) -> usize {
        self.between(0, n as u64 - 1) as usize
    }

    pub fn percent(&mut self, chance: u32) -> bool {
        self.between(0, 99) < u64::from(chance)
    }

    pub fn one_of<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len())]
    }

    pub fn pick_mut<'a, T>(&mut self, choices: &'a mut [T]) -> &'a mut T {
        let nth = self.below(choices.len());
        &mut choices[nth]
    }

    /// A duration around `mean_us`, in microseconds: often shorter, and sometimes several times as long.
    pub fn about(&mut self, mean_us: u64) -> u64 {
        // The sum of two uniform numbers is close enough to a bell curve, and needs no floats.
        self.between(0, mean_us) + self.between(0, mean_us)
    }
}
