//! Chooses what to read ahead while many readers catch up.
//!
//! Readers that start together need the same entries at the same time. If the disk read only on demand, they would all wait for
//! it, and then it would wait for them. So it stays [`AHEAD`] of the first reader.
//!
//! Invariant: this is only a hint. No read depends on it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;

use crate::id::SegmentSeq;

/// How long after its last read a reader still counts, and how long the kernel is trusted to keep what it has read ahead.
const RECENT: Duration = Duration::from_secs(2);

/// The unit of reading ahead.
pub(crate) const WINDOW_BYTES: u64 = 1 << 20;

/// In windows. A subscriber of one in a hundred shards passes about 25 with each event.
const AHEAD: usize = 32;

/// A segment, and the number of a window in it.
pub(crate) type Window = (SegmentSeq, u64);

/// Whose parts were wanted lately, and which windows were read ahead for them.
#[derive(Default)]
pub(crate) struct CatchingUp(Mutex<Wanted>);

#[derive(Default)]
struct Wanted {
    last: BTreeMap<u64, Instant>,
    windows: BTreeMap<Window, Instant>,
    cleaned: Option<Instant>,
}

impl CatchingUp {
    /// Notes a reader. Returns how many there are.
    pub fn note(&self, whose: u64) -> u64 {
        let (now, mut wanted) = (Instant::now(), self.lock());
        wanted.last.insert(whose, now);
        if wanted.cleaned.is_none_or(|at| now - at >= RECENT / 4) {
            wanted.cleaned = Some(now);
            wanted.last.retain(|_, at| now - *at < RECENT);
            wanted.windows.retain(|_, at| now - *at < RECENT);
        }
        wanted.last.len() as u64
    }

    /// The bytes of those windows that nobody has asked for lately.
    pub fn claim(&self, windows: Vec<Window>) -> Vec<(SegmentSeq, Range<u64>)> {
        let (now, mut wanted) = (Instant::now(), self.lock());
        let new = windows.into_iter().filter(|window| wanted.windows.insert(*window, now).is_none());
        new.map(|(seq, nth)| (seq, nth * WINDOW_BYTES..(nth + 1) * WINDOW_BYTES)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Wanted> {
        self.0.lock().expect("no panic while locked")
    }
}

/// Whether `readers` with as many bytes as these ascending parts want at least half of the stretch that they span. The number of parts
/// says nothing: a busy producer fills an entry with long slices of a few shards.
pub(crate) fn is_dense(parts: &[Range<u64>], readers: u64) -> bool {
    let [first, .., last] = parts else { return false };
    let bytes: u64 = parts[1..].iter().map(|part| part.end - part.start).sum();
    2 * readers * bytes >= last.end.saturating_sub(first.end)
}

/// The windows with these ascending `parts` of segment `seq`.
pub(crate) fn windows(seq: SegmentSeq, parts: &[Range<u64>]) -> Vec<Window> {
    let numbers = parts.iter().flat_map(|part| part.start / WINDOW_BYTES..part.end.div_ceil(WINDOW_BYTES));
    let mut windows = Vec::from_iter(numbers.map(|nth| (seq, nth)));
    windows.dedup();
    windows
}

/// The ascending `wanted` windows, those between them, and the next ones, as far as they are in the `full` segments, which come with their lengths.
pub(crate) fn scan(wanted: &[Window], full: &[(SegmentSeq, u64)]) -> Vec<Window> {
    let all = || full.iter().flat_map(|&(seq, bytes)| (0..bytes.div_ceil(WINDOW_BYTES)).map(move |nth| (seq, nth)));
    let Some((first, last)) = wanted.first().zip(wanted.last()) else { return Vec::new() };
    let spanned = all().filter(|window| (first..=last).contains(&window));
    spanned.chain(all().filter(|window| window > last).take(AHEAD)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const THIS: SegmentSeq = SegmentSeq(4);
    const NEXT: SegmentSeq = SegmentSeq(5);

    /// For small parts in these windows, if that many segments of 64 windows are full.
    fn chosen(parts: &[u64], full: usize) -> Vec<Window> {
        let parts = Vec::from_iter(parts.iter().map(|nth| nth * WINDOW_BYTES..nth * WINDOW_BYTES + 100));
        scan(&windows(THIS, &parts), &[THIS, NEXT].map(|seq| (seq, 64 * WINDOW_BYTES))[..full])
    }

    fn span(seq: SegmentSeq, numbers: Range<u64>) -> Vec<Window> {
        numbers.map(|nth| (seq, nth)).collect()
    }

    #[test]
    fn a_scan_has_no_gaps_and_ends_with_the_last_full_segment() {
        assert_eq!(chosen(&[40, 40, 51], 2), [span(THIS, 40..64), span(NEXT, 0..20)].concat());
        assert_eq!(chosen(&[50, 51], 1), span(THIS, 50..64));
        assert_eq!(chosen(&[50, 51], 0), []);
    }

    #[test]
    fn the_readers_share_of_the_bytes_decides_and_not_the_distance_between_parts() {
        for bytes in [5_000, 150_000] {
            let one_in_a_hundred = [0, 100, 200].map(|nth| nth * bytes..(nth + 1) * bytes);
            assert_eq!([49, 50].map(|readers| is_dense(&one_in_a_hundred, readers)), [false, true]);
            assert!(!is_dense(&one_in_a_hundred[..1], 100));
        }
    }

    #[test]
    fn scattered_parts_need_only_their_own_windows() {
        let parts = [10..20, 30..40, 7 * WINDOW_BYTES - 1..7 * WINDOW_BYTES + 1];
        assert_eq!(windows(THIS, &parts), [(THIS, 0), (THIS, 6), (THIS, 7)]);
    }

    #[test]
    fn only_the_first_reader_gets_a_window() {
        let readers = CatchingUp::default();
        assert_eq!(readers.claim(span(THIS, 0..2)).len(), 2);
        assert_eq!(readers.claim(span(THIS, 0..3)), [(THIS, 2 << 20..3 << 20)]);
    }
}
