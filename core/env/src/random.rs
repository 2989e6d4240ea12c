//! Random numbers.
//!
//! Invariant: with a seed in place ([`crate::seam::Seams::with_seed`]), the numbers depend only on the seed and the
//! order of the calls, on every platform and in every later version.
//!
//! In production, each thread has its own ChaCha12 generator, seeded by the operating system. That is good enough for
//! keys and salts. This module offers no distributions, no shuffles and no generator to pass around.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError};

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::seam;

thread_local! {
    static OF_THIS_THREAD: RefCell<ChaCha12Rng> = RefCell::new(seeded_by_the_system());
}

fn seeded_by_the_system() -> ChaCha12Rng {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).expect("the operating system provides randomness");
    ChaCha12Rng::from_seed(seed)
}

/// Fills `buf` with random bytes.
///
/// # Panics
///
/// If the operating system can't provide randomness to seed a thread's generator.
pub fn fill(buf: &mut [u8]) {
    with(|rng| rng.fill_bytes(buf))
}

/// A number, uniformly distributed.
pub fn u64() -> u64 {
    with(|rng| rng.next_u64())
}

/// A number in `0..n`, uniformly distributed.
///
/// # Panics
///
/// If `n` is 0.
pub fn below(n: u64) -> u64 {
    with(|rng| below_with(rng, n))
}

fn with<R>(f: impl FnOnce(&mut ChaCha12Rng) -> R) -> R {
    match seam::random() {
        None => OF_THIS_THREAD.with_borrow_mut(f),
        Some(seeded) => f(&mut seeded.0.lock().unwrap_or_else(PoisonError::into_inner)),
    }
}

/// Multiply-and-shift with rejection, so that all numbers are equally likely (Lemire 2019).
pub(crate) fn below_with(rng: &mut ChaCha12Rng, n: u64) -> u64 {
    assert!(n > 0, "no number is below 0");
    let unfair = n.wrapping_neg() % n;
    loop {
        let wide = u128::from(rng.next_u64()) * u128::from(n);
        if wide as u64 >= unfair {
            return (wide >> 64) as u64;
        }
    }
}

/// A seeded generator, shared by all clones of its seams.
#[derive(Clone)]
pub(crate) struct Seeded(Arc<Mutex<ChaCha12Rng>>);

impl Seeded {
    pub(crate) fn new(seed: u64) -> Seeded {
        Seeded(Arc::new(Mutex::new(ChaCha12Rng::seed_from_u64(seed))))
    }
}
