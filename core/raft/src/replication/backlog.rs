//! The appends that wait for a group's proposer: fair queuing between streams, and admission by queue age.
//!
//! Invariant: the appends of one stream leave in the order in which they came. Streams take turns, so a stream that
//! sends more than the group can write delays only itself, and only its appends are refused.
//!
//! Pure: the caller passes in the time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::StreamId;

/// A batch is full once it has this many bytes. An entry's fixed costs are negligible by then, and a larger one would
/// only delay the appends behind it.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// A stream that has a full batch waiting gets no more room once its oldest append has waited this long. Less than a
/// batch is never refused: however slow the disk is, it all leaves with the next entry.
const AGE_MAX: Duration = Duration::from_millis(100);

pub(super) struct Backlog<T> {
    /// Only streams for which something waits.
    streams: BTreeMap<StreamId, Queue<T>>,
    /// The same streams, the next one first.
    turns: VecDeque<StreamId>,
    bytes: usize,
    stream_bytes_max: usize,
}

struct Queue<T> {
    appends: VecDeque<Queued<T>>,
    bytes: usize,
}

struct Queued<T> {
    append: T,
    bytes: usize,
    since: Instant,
}

impl<T> Backlog<T> {
    /// A stream that has `stream_bytes_max` waiting gets no more room, so that the others find some.
    pub fn new(stream_bytes_max: usize) -> Backlog<T> {
        Backlog { streams: BTreeMap::new(), turns: VecDeque::new(), bytes: 0, stream_bytes_max }
    }

    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub fn has_full_batch(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    /// If the stream has no room: how long its oldest append has waited, which is about how long its queue takes to drain.
    pub fn congestion(&self, stream: StreamId, now: Instant) -> Option<Duration> {
        let queue = self.streams.get(&stream)?;
        let age = now - queue.appends.front()?.since;
        (queue.bytes >= self.stream_bytes_max || queue.bytes >= BATCH_BYTES && age > AGE_MAX).then_some(age)
    }

    pub fn push(&mut self, stream: StreamId, append: T, bytes: usize, now: Instant) {
        let queue = self.streams.entry(stream).or_insert_with(|| {
            self.turns.push_back(stream);
            Queue { appends: VecDeque::new(), bytes: 0 }
        });
        queue.appends.push_back(Queued { append, bytes, since: now });
        queue.bytes += bytes;
        self.bytes += bytes;
    }

    /// Takes one append of each stream in turn, until the batch is full or nothing is left.
    pub fn take_batch(&mut self) -> Vec<T> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(stream) = self.turns.pop_front()
        {
            let queue = self.streams.get_mut(&stream).expect("a stream with a turn has a queue");
            let next = queue.appends.pop_front().expect("no queue is empty");
            queue.bytes -= next.bytes;
            if queue.appends.is_empty() {
                self.streams.remove(&stream);
            } else {
                self.turns.push_back(stream);
            }
            bytes += next.bytes;
            batch.push(next.append);
        }
        self.bytes -= bytes;
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOD: StreamId = StreamId(1);
    const QUIET: StreamId = StreamId(2);

    /// Ten appends of half a batch each, numbered from 0.
    fn flooded(stream_bytes_max: usize, now: Instant) -> Backlog<u32> {
        let mut backlog = Backlog::new(stream_bytes_max);
        (0..10).for_each(|nth| backlog.push(FLOOD, nth, BATCH_BYTES / 2, now));
        backlog
    }

    #[test]
    fn a_quiet_stream_joins_the_next_batch_and_each_stream_keeps_its_order() {
        let now = Instant::now();
        let mut backlog = flooded(usize::MAX, now);
        backlog.push(QUIET, 100, 1, now);
        backlog.push(QUIET, 101, 1, now);
        let batches: Vec<_> = std::iter::from_fn(|| (!backlog.is_empty()).then(|| backlog.take_batch())).collect();
        assert_eq!(batches, [&[0, 100, 1][..], &[101, 2, 3], &[4, 5], &[6, 7], &[8, 9]]);
        assert!(!backlog.has_full_batch());
    }

    #[test]
    fn only_the_stream_whose_queue_is_long_and_old_is_refused() {
        let now = Instant::now();
        let mut backlog = flooded(usize::MAX, now);
        backlog.push(QUIET, 100, 1, now);
        assert_eq!(backlog.congestion(FLOOD, now + AGE_MAX), None);
        assert_eq!(backlog.congestion(FLOOD, now + 2 * AGE_MAX), Some(2 * AGE_MAX));
        assert_eq!(backlog.congestion(QUIET, now + 100 * AGE_MAX), None);
        while backlog.has_full_batch() {
            backlog.take_batch();
        }
        assert_eq!(backlog.congestion(FLOOD, now + 2 * AGE_MAX), None);
    }

    #[test]
    fn a_burst_of_one_stream_leaves_room_for_the_others() {
        let now = Instant::now();
        let backlog = flooded(5 * BATCH_BYTES, now);
        assert_eq!((backlog.congestion(FLOOD, now), backlog.congestion(QUIET, now)), (Some(Duration::ZERO), None));
    }
}
