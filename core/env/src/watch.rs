//! A channel that holds one value and notifies receivers when it changes.
//!
//! Invariant: waiters are woken in the order in which they began to wait. tokio's channel of the same name wakes them
//! in random order, drawn from a generator that no seed controls, so no run that uses it could be repeated.
//!
//! The interface is tokio's, as far as Braid uses it. This is not a seam: production and simulation use the same code.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker};

/// Creates a channel that holds `value`. The receiver counts it as seen.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        value: RwLock::new(value),
        version: AtomicU64::new(0),
        senders: AtomicUsize::new(1),
        receivers: AtomicUsize::new(1),
        waiting: Mutex::default(),
    });
    (Sender { shared: shared.clone() }, Receiver { shared, seen: 0 })
}

struct Shared<T> {
    value: RwLock<T>,
    /// Incremented by each change, while the value is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    waiting: Mutex<Waiting>,
}

/// Wakers, in the order in which they began to wait.
#[derive(Default)]
struct Waiting {
    next: u64,
    wakers: VecDeque<(u64, Waker)>,
}

impl Waiting {
    fn find(&self, place: u64) -> Result<usize, usize> {
        self.wakers.binary_search_by_key(&place, |(place, _)| *place)
    }

    /// Returns the waiter's place, which is new if it had none.
    fn register(&mut self, place: Option<u64>, waker: &Waker) -> u64 {
        let place = place.unwrap_or_else(|| {
            self.next += 1;
            self.next
        });
        match self.find(place) {
            Ok(at) => self.wakers[at].1.clone_from(waker),
            Err(at) => self.wakers.insert(at, (place, waker.clone())),
        }
        place
    }
}

impl<T> Shared<T> {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_all(&self) {
        let mut waiting = self.waiting();
        // Most channels have one waiter, and then keep their allocation.
        let first = waiting.wakers.pop_front();
        let others = if waiting.wakers.is_empty() { VecDeque::new() } else { std::mem::take(&mut waiting.wakers) };
        drop(waiting);
        for (_, waker) in first.into_iter().chain(others) {
            waker.wake();
        }
    }

    fn borrow(&self) -> Ref<'_, T> {
        Ref(self.value.read().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The value. It can't change while this exists, so don't hold it across an await.
pub struct Ref<'a, T>(RwLockReadGuard<'a, T>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: fmt::Debug> fmt::Debug for Ref<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Changes the value.
pub struct Sender<T> {
    shared: Arc<Shared<T>>,
}

/// There is no receiver. Contains the value that was not sent.
#[derive(Debug, PartialEq, Eq)]
pub struct SendError<T>(pub T);

impl<T> Sender<T> {
    /// Replaces the value. Refuses if there is no receiver.
    pub fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.shared.receivers.load(Ordering::Acquire) == 0 {
            return Err(SendError(value));
        }
        self.send_replace(value);
        Ok(())
    }

    /// Replaces the value, even if there is no receiver. Returns the old one.
    pub fn send_replace(&self, mut value: T) -> T {
        self.send_if_modified(|held| {
            std::mem::swap(held, &mut value);
            true
        });
        value
    }

    /// Changes the value with `change`.
    pub fn send_modify(&self, change: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            change(value);
            true
        });
    }

    /// Changes the value with `change`. Receivers are notified if it returns true.
    pub fn send_if_modified(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let changed = {
            let mut value = self.shared.value.write().unwrap_or_else(PoisonError::into_inner);
            let changed = change(&mut value);
            if changed {
                self.shared.version.fetch_add(1, Ordering::Release);
            }
            changed
        };
        if changed {
            self.shared.wake_all();
        }
        changed
    }

    /// The current value.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.shared.borrow()
    }

    /// Creates a receiver that counts the current value as seen.
    pub fn subscribe(&self) -> Receiver<T> {
        self.shared.receivers.fetch_add(1, Ordering::AcqRel);
        let seen = self.shared.version.load(Ordering::Acquire);
        Receiver { shared: self.shared.clone(), seen }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        self.shared.senders.fetch_add(1, Ordering::AcqRel);
        Sender { shared: self.shared.clone() }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.shared.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.shared.wake_all();
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.borrow()).finish()
    }
}

/// Reads the value, and waits for it to change.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

/// There is no sender any more: the value will not change again.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("every sender is gone")]
pub struct Closed(());

impl<T> Receiver<T> {
    /// The current value.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.shared.borrow()
    }

    /// The current value. Marks it as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.shared.borrow();
        self.seen = self.shared.version.load(Ordering::Acquire);
        value
    }

    /// Waits until the value differs from the last one seen, and marks it as seen.
    ///
    /// # Errors
    ///
    /// If there is no change and no sender any more.
    pub fn changed(&mut self) -> Changed<'_, T> {
        Changed { receiver: self, place: None }
    }

    /// Waits until `is` returns true for the value, and marks it as seen. `is` may be called more than once.
    ///
    /// # Errors
    ///
    /// If `is` returns false and there is no sender any more.
    pub async fn wait_for(&mut self, mut is: impl FnMut(&T) -> bool) -> Result<Ref<'_, T>, Closed> {
        loop {
            let held = is(&self.borrow_and_update());
            if held {
                return Ok(self.shared.borrow());
            }
            self.changed().await?;
        }
    }

    /// Whether the value has changed since it was last seen.
    pub fn has_changed(&self) -> bool {
        self.shared.version.load(Ordering::Acquire) != self.seen
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        self.shared.receivers.fetch_add(1, Ordering::AcqRel);
        Receiver { shared: self.shared.clone(), seen: self.seen }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::AcqRel);
    }
}

impl<T: fmt::Debug> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receiver").field(&self.borrow()).finish()
    }
}

/// See [`Receiver::changed`].
pub struct Changed<'a, T> {
    receiver: &'a mut Receiver<T>,
    /// Its place among the waiters.
    place: Option<u64>,
}

impl<T> Future for Changed<'_, T> {
    type Output = Result<(), Closed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let shared = &this.receiver.shared;
        if !this.receiver.has_changed() {
            // Register, then check the value again: so a change in between wakes this waiter.
            this.place = Some(shared.waiting().register(this.place, cx.waker()));
        }
        let version = shared.version.load(Ordering::Acquire);
        let outcome = if version != this.receiver.seen {
            this.receiver.seen = version;
            Ok(())
        } else if shared.senders.load(Ordering::Acquire) == 0 {
            Err(Closed(()))
        } else {
            return Poll::Pending;
        };
        this.leave();
        Poll::Ready(outcome)
    }
}

impl<T> Changed<'_, T> {
    fn leave(&mut self) {
        if let Some(place) = self.place.take() {
            let mut waiting = self.receiver.shared.waiting();
            if let Ok(at) = waiting.find(place) {
                waiting.wakers.remove(at);
            }
        }
    }
}

impl<T> Drop for Changed<'_, T> {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Wake;

    /// Records its number when woken.
    struct Noting(usize, Arc<Mutex<Vec<usize>>>);

    impl Wake for Noting {
        fn wake(self: Arc<Self>) {
            self.1.lock().unwrap().push(self.0);
        }
    }

    #[test]
    fn waiters_are_woken_in_the_order_of_their_coming() {
        let (tx, rx) = channel(0);
        let woken = Arc::new(Mutex::new(Vec::new()));
        let mut receivers: Vec<_> = (0..50).map(|_| rx.clone()).collect();
        let mut waits: Vec<_> = receivers.iter_mut().map(Receiver::changed).collect();
        for (i, wait) in waits.iter_mut().enumerate() {
            let waker = Arc::new(Noting(i, woken.clone())).into();
            assert!(Pin::new(wait).poll(&mut Context::from_waker(&waker)).is_pending());
        }
        tx.send(1).unwrap();
        assert_eq!(*woken.lock().unwrap(), (0..50).collect::<Vec<_>>());
        for mut wait in waits {
            assert_eq!(Pin::new(&mut wait).poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(())));
        }
    }

    #[tokio::test]
    async fn a_change_is_seen_once_and_an_end_is_told() {
        let (tx, mut rx) = channel(1);
        let mut other = rx.clone();
        assert!(!tx.send_if_modified(|_| false) && !rx.has_changed());
        tx.send(2).unwrap();
        rx.changed().await.unwrap();
        assert_eq!((*rx.borrow(), rx.has_changed()), (2, false));
        assert_eq!(*other.wait_for(|value| *value == 2).await.unwrap(), 2);
        drop(tx);
        assert!(rx.changed().await.is_err() && other.wait_for(|value| *value == 3).await.is_err());
    }

    #[test]
    fn without_receivers_sending_fails_and_replacing_does_not() {
        let (tx, rx) = channel(1);
        drop(rx);
        assert_eq!(tx.send(2), Err(SendError(2)));
        assert_eq!(tx.send_replace(3), 1);
        assert_eq!(*tx.subscribe().borrow(), 3);
    }

    #[tokio::test]
    async fn a_waiting_task_is_woken_from_another_thread() {
        let (tx, mut rx) = channel(0);
        let other = std::thread::spawn(move || {
            for i in 1..=1000 {
                tx.send_replace(i);
            }
        });
        rx.wait_for(|value| *value == 1000).await.unwrap();
        other.join().unwrap();
    }
}
