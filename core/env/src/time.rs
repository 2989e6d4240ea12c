//! Clocks and timers.
//!
//! Invariant: [`Instant`] never goes back, and sleeping uses the same clock as reading the time: either tokio's clock,
//! which a test may pause, or a simulated host's.
//!
//! The wall clock may jump, and is only ever a number of milliseconds. There is no arithmetic between the two clocks
//! here. Group time (DESIGN §5) is computed from both, elsewhere.

use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pin_project_lite::pin_project;
use tokio::task::coop;

use crate::host::Host;
use crate::seam;

/// The clock's value at process start. Not 0, so that "an hour ago" exists soon after the start: subtraction saturates
/// at 0, and a saturated deadline would look more recent than it is.
const AT_START: Duration = Duration::from_secs(24 * 3600);

/// The longest sleep requested from tokio, about a century. No process runs long enough to notice the difference.
const FAR: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A point on this process's monotonic clock: the time since one day before the process first read it. It means nothing
/// to another process. Sums and differences saturate instead of failing.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Instant(Duration);

impl Instant {
    /// The current time.
    pub fn now() -> Instant {
        if let Some(host) = seam::host() {
            return Instant(AT_START + host.now());
        }
        let (start, now) = (start(), tokio::time::Instant::now());
        // A paused clock may be behind.
        Instant(
            now.checked_duration_since(start)
                .map_or_else(|| AT_START.saturating_sub(start - now), |since| AT_START + since),
        )
    }

    /// The time since this instant; zero if it is in the future.
    pub fn elapsed(&self) -> Duration {
        Instant::now() - *self
    }

    /// `None` where the sum would saturate.
    pub fn checked_add(self, duration: Duration) -> Option<Instant> {
        self.0.checked_add(duration).map(Instant)
    }

    /// `None` where the difference would saturate.
    pub fn checked_sub(self, duration: Duration) -> Option<Instant> {
        self.0.checked_sub(duration).map(Instant)
    }

    /// Rounds down to a multiple of `period`, which must not be zero. Timers that use the same period expire together.
    pub fn round_down(self, period: Duration) -> Instant {
        self - Duration::from_nanos((self.0.as_nanos() % period.as_nanos()) as u64)
    }

    fn to_tokio(self) -> tokio::time::Instant {
        let start = start();
        match self.0.checked_sub(AT_START) {
            Some(since) => start + since.min(FAR),
            None => start.checked_sub(AT_START - self.0).unwrap_or(start),
        }
    }
}

/// Uses the real clock, even if the first caller's runtime has a paused and advanced clock. Otherwise, time would stand
/// still for every other runtime in the process until it caught up.
fn start() -> tokio::time::Instant {
    static START: OnceLock<std::time::Instant> = OnceLock::new();
    (*START.get_or_init(std::time::Instant::now)).into()
}

impl Add<Duration> for Instant {
    type Output = Instant;
    #[inline]
    fn add(self, d: Duration) -> Instant {
        Instant(self.0.saturating_add(d))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, d: Duration) {
        *self = *self + d;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;
    fn sub(self, d: Duration) -> Instant {
        Instant(self.0.saturating_sub(d))
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, d: Duration) {
        *self = *self - d;
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;
    /// Zero if `earlier` is later than `self`.
    fn sub(self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// Ready after `duration`. Granularity 1 ms.
///
/// # Panics
///
/// Outside of a tokio runtime with timers. This also applies to all functions below.
#[track_caller]
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant::now() + duration)
}

/// Ready at `deadline`; at once if it has passed.
#[track_caller]
pub fn sleep_until(deadline: Instant) -> Sleep {
    Sleep(Box::pin(Deadline::new(deadline)))
}

/// See [`sleep`]. `Unpin`, so that a loop can hold one and poll it by reference.
#[derive(Debug)]
pub struct Sleep(Pin<Box<Deadline>>);

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(cx, false)
    }
}

/// A simulated host's timer. It is set at the first poll.
struct HostTimer {
    host: Arc<dyn Host>,
    at: Duration,
    set: Option<(u64, Waker)>,
}

impl HostTimer {
    fn new(host: Arc<dyn Host>, deadline: Instant) -> HostTimer {
        HostTimer { host, at: deadline.0.saturating_sub(AT_START), set: None }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.host.now() >= self.at {
            self.cancel();
            return Poll::Ready(());
        }
        if !self.set.as_ref().is_some_and(|(_, waker)| waker.will_wake(cx.waker())) {
            self.cancel();
            self.set = Some((self.host.set_timer(self.at, cx.waker().clone()), cx.waker().clone()));
        }
        Poll::Pending
    }

    fn cancel(&mut self) {
        if let Some((timer, _)) = self.set.take() {
            self.host.cancel_timer(timer);
        }
    }
}

impl Drop for HostTimer {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl fmt::Debug for HostTimer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostTimer").field("at", &self.at).finish_non_exhaustive()
    }
}

/// Waits for `future`, or returns [`Elapsed`] if it is not ready within `duration`. Dropping the [`Timeout`] drops the
/// future.
#[track_caller]
pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    timeout_at(Instant::now() + duration, future)
}

/// Waits for `future`, or returns [`Elapsed`] if it is not ready by `deadline`. If the future is ready, its result wins
/// over an expired deadline.
#[track_caller]
pub fn timeout_at<F: Future>(deadline: Instant, future: F) -> Timeout<F> {
    Timeout { future, deadline: Deadline::new(deadline) }
}

pin_project! {
    /// See [`timeout`].
    #[derive(Debug)]
    pub struct Timeout<F> {
        #[pin]
        future: F,
        #[pin]
        deadline: Deadline,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let (this, had_budget) = (self.project(), coop::has_budget_remaining());
        match this.future.poll(cx) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => {
                // A future that spends the task's whole budget must still time out.
                let is_unconstrained = had_budget && !coop::has_budget_remaining();
                this.deadline.poll(cx, is_unconstrained).map(|()| Err(Elapsed(())))
            }
        }
    }
}

pin_project! {
    /// A timer without an allocation. With tokio's `Timeout` for real time, each future would be compiled twice (ADR 3).
    #[derive(Debug)]
    #[project = PinnedDeadline]
    enum Deadline {
        Tokio { #[pin] sleep: tokio::time::Sleep },
        Host { timer: HostTimer },
    }
}

impl Deadline {
    #[track_caller]
    fn new(at: Instant) -> Deadline {
        match seam::host() {
            None => Deadline::Tokio { sleep: tokio::time::sleep_until(at.to_tokio()) },
            Some(host) => Deadline::Host { timer: HostTimer::new(host, at) },
        }
    }

    /// `is_unconstrained`: whether to ignore tokio's budget for the task.
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>, is_unconstrained: bool) -> Poll<()> {
        match self.project() {
            PinnedDeadline::Tokio { sleep } if is_unconstrained => Pin::new(&mut coop::unconstrained(sleep)).poll(cx),
            PinnedDeadline::Tokio { sleep } => sleep.poll(cx),
            PinnedDeadline::Host { timer } => timer.poll(cx),
        }
    }
}

/// The time was up before the future was ready. The outcome of its operation is unknown.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out: the outcome is unknown")]
pub struct Elapsed(());

/// Milliseconds since the Unix epoch, from a clock that may jump in either direction; 0 if it is set before 1970.
pub fn wall_ms() -> u64 {
    match seam::wall() {
        Some(wall) => wall.now_ms(),
        None => unix_ms(SystemTime::now()),
    }
}

/// Converts a time to milliseconds since the Unix epoch, the form in which it is stored and sent; 0 before 1970.
pub fn unix_ms(at: SystemTime) -> u64 {
    at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Converts milliseconds since the Unix epoch to a time.
pub fn from_unix_ms(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms)
}

/// A wall clock for tests. It follows the monotonic clock (so a paused runtime pauses it too) or a clock that the test
/// provides, and it can jump. Clones share it.
#[derive(Clone)]
pub struct WallClock {
    /// Returns how long the clock has been running.
    running: Arc<dyn Fn() -> Duration + Send + Sync>,
    started_ms: u64,
    jumped_ms: Arc<AtomicI64>,
}

impl WallClock {
    /// Creates a clock that shows `now_ms` now, in milliseconds since the Unix epoch.
    pub fn starting_at(now_ms: u64) -> WallClock {
        let started = Instant::now();
        WallClock::running_for(now_ms, move || started.elapsed())
    }

    /// Creates a clock that showed `started_ms` when it started. `running` returns how long ago that was.
    pub fn running_for(started_ms: u64, running: impl Fn() -> Duration + Send + Sync + 'static) -> WallClock {
        WallClock { running: Arc::new(running), started_ms, jumped_ms: Arc::default() }
    }

    /// Moves the clock forward, or back if `by_ms` is negative.
    pub fn jump(&self, by_ms: i64) {
        self.jumped_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// The clock's current value in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        let ran_ms = (self.running)().as_millis() as u64;
        self.started_ms.saturating_add(ran_ms).saturating_add_signed(self.jumped_ms.load(Ordering::Relaxed))
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WallClock({} ms)", self.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_future_that_always_spends_the_tasks_budget_times_out() {
        let busy = async {
            loop {
                coop::consume_budget().await;
            }
        };
        let bounded = tokio::time::timeout(Duration::from_secs(60), timeout(Duration::from_millis(1), busy));
        assert_eq!(bounded.await.expect("the inner timeout ends").err(), Some(Elapsed(())));
    }
}
