//! Counts the bytes that are held in memory for one purpose, against a limit.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// A number of bytes that may be held together. Clones share it.
#[derive(Clone, Debug)]
pub struct Part(Arc<Count>);

#[derive(Debug)]
struct Count {
    held: AtomicU64,
    limit: u64,
}

impl Part {
    /// At most `limit` bytes.
    pub fn new(limit: u64) -> Part {
        Part(Arc::new(Count { held: AtomicU64::new(0), limit }))
    }

    /// Bytes held now.
    pub fn held(&self) -> u64 {
        self.0.held.load(Relaxed)
    }

    /// Bytes that may be held.
    pub fn limit(&self) -> u64 {
        self.0.limit
    }

    /// Holds `bytes`; `None` if there is no room for them.
    pub fn hold(&self, bytes: u64) -> Option<Held> {
        let mut held = self.hold_nothing();
        held.grow_to(bytes).then_some(held)
    }

    /// For bytes that arrive one after the other.
    pub fn hold_nothing(&self) -> Held {
        Held { part: self.clone(), bytes: 0 }
    }
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub struct Held {
    part: Part,
    bytes: u64,
}

impl Held {
    /// Whether no bytes are held.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Holds at least `bytes`. Returns false, and changes nothing, if there is no room for them.
    pub fn grow_to(&mut self, bytes: u64) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let Count { held, limit } = &*self.part.0;
        let fits = |held: u64| held.checked_add(more).filter(|held| held <= limit);
        let has_grown = more == 0 || held.try_update(Relaxed, Relaxed, fits).is_ok();
        if has_grown {
            self.bytes += more;
        }
        has_grown
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.part.0.held.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_held_than_fits() {
        let part = Part::new(10);
        let mut first = part.hold(4).unwrap();
        assert!(part.hold(7).is_none() && !first.grow_to(11) && first.grow_to(2));
        assert_eq!(part.held(), 4, "what was refused holds nothing, and nothing shrinks");
        let second = part.hold(6).unwrap();
        assert!(!first.grow_to(5));
        drop(second);
        assert!(first.grow_to(10));
        drop(first);
        assert_eq!(part.held(), 0);
    }
}
