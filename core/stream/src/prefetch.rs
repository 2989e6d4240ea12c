//! Software prefetching, for loops over the shards of a batch.
//!
//! With thousands of shards, the state of each is outside the CPU's cache, and a loop waits for one cache miss after the other. A short
//! loop that first prefetches all of it lets the misses overlap.

const CACHE_LINE_BYTES: usize = 64;

/// Starts to load a small value into the CPU's cache. It does nothing on processors other than x86-64.
#[inline(always)]
pub fn prefetch<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<i8>();
    for offset in (0..size_of::<T>()).step_by(CACHE_LINE_BYTES) {
        prefetch_line(start.wrapping_add(offset));
    }
    // A value that begins within a line may reach into one more.
    prefetch_line(start.wrapping_add(size_of::<T>().saturating_sub(1)));
}

#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn prefetch_line(address: *const i8) {
    use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and the instruction accepts any address.
    unsafe { _mm_prefetch::<_MM_HINT_T1>(address) }
}

#[cfg(not(target_arch = "x86_64"))]
#[inline(always)]
fn prefetch_line(_: *const i8) {}
