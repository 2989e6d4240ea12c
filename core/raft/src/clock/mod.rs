//! The node's clock. It stamps arrival times, and it measures how old a record is.
//!
//! ```text
//!   wall clocks of all nodes ─▶ `exchange` ─▶ `agree` (the zones' median) ─▶ NodeClock ─▶ stamps, retention
//! ```
//! Invariant: the clock never goes back, and it advances with the monotonic clock. At start it is set to the time that
//! the zones agree on, before the node leads any group. Afterwards the zones' time pulls it gently, by at most one
//! twentieth of the time that passed. The clock is set again only if three zones show that it is far behind. So a
//! single node's wall clock, however wrong, stamps nothing in the future and trims nothing early, neither when it jumps
//! nor when the node restarts.

mod agree;
mod exchange;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, sometimes};

pub use agree::{Heard, agreed};
pub use exchange::{answer, correct, settle};

/// The zones may pull the clock by at most 1/`PULL` of the time that passed.
const PULL: u64 = 20;

/// The node warns if its wall clock and this clock differ by more than this.
const ALARM_MS: u64 = 5_000;

/// How long a clock agreement stays valid; after that the clock runs free.
const STALE: Duration = Duration::from_secs(60);

/// Data is deleted by a clock that may have jumped forward by at most this.
const JUMP_MS: u64 = 3_600_000;

/// How often [`NodeClock::settled`] checks the clock.
const LOOK: Duration = Duration::from_millis(20);

struct Reading {
    at: Instant,
    ms: u64,
    /// The fraction of a millisecond that has passed and is not counted in `ms` yet.
    rest: Duration,
    /// Time that has passed since the last pull, and is too short for a pull of a whole millisecond.
    unpulled: Duration,
    /// The time that the zones agreed on last, and when they did.
    truth: Option<(Instant, u64)>,
    /// Data is deleted by a time that is at most [`JUMP_MS`] ahead of what this clock would show if only time had passed since
    /// then. At first, that is what the clock was set to.
    believed: (Instant, u64),
    settled: bool,
    alarmed: bool,
}

/// How a node's clocks compare with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockStatus {
    /// See [`NodeClock::is_settled`].
    pub settled: bool,
    /// How far the wall clock is ahead of the time that the zones go by; negative if it is behind.
    pub wall_ahead_ms: i64,
    /// How much too late records are deleted, because the zones' time has jumped forward. See
    /// [`NodeClock::deletion_ms`].
    pub deletes_late_ms: u64,
}

/// See the module's documentation. Clones share the reading.
#[derive(Clone)]
pub struct NodeClock(Arc<Mutex<Reading>>);

impl NodeClock {
    /// A clock that starts with this node's wall clock. It is not settled yet.
    pub fn start() -> NodeClock {
        NodeClock::starting_at(Instant::now(), time::wall_ms())
    }

    fn starting_at(at: Instant, ms: u64) -> NodeClock {
        NodeClock(Arc::new(Mutex::new(Reading {
            at,
            ms,
            rest: Duration::ZERO,
            unpulled: Duration::ZERO,
            truth: None,
            believed: (at, ms),
            settled: false,
            alarmed: false,
        })))
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.advance(Instant::now())
    }

    /// The time by which data is old enough to be deleted, in milliseconds since the Unix epoch. It is [`now_ms`], but
    /// never more than an hour ahead of the time that has passed since the clock was first set, on this node or on those that
    /// it has asked. If the clocks of two zones jump forward together, by a wrong time server for example, the third can't
    /// outvote them.
    ///
    /// [`now_ms`]: NodeClock::now_ms
    pub fn deletion_ms(&self) -> u64 {
        let now_ms = self.now_ms();
        if planted(Bug::JumpDeletes) {
            return now_ms;
        }
        let (at, ms) = self.0.lock().expect("no panic while locked").believed;
        now_ms.min(ms + at.elapsed().as_millis() as u64 + JUMP_MS)
    }

    /// Milliseconds since the Unix epoch, if this clock is settled.
    fn settled_ms(&self) -> Option<u64> {
        let now_ms = self.now_ms();
        self.is_settled().then_some(now_ms)
    }

    /// Whether this clock was set to the time that the zones agreed on. Until then the node leads no group, so nothing
    /// is stamped or trimmed by this clock.
    pub fn is_settled(&self) -> bool {
        self.0.lock().expect("no panic while locked").settled
    }

    /// Returns once [`NodeClock::is_settled`].
    pub async fn settled(&self) {
        while !self.is_settled() {
            time::sleep(LOOK).await;
        }
    }

    /// Sets the clock to `ms`, as of `at`. Only allowed before the clock has stamped anything, because it may go back
    /// here. `late_ms`: how late the other nodes delete data.
    fn settle_at(&self, at: Instant, ms: u64, late_ms: u64) {
        let believed_ms = if late_ms > 0 { ms.saturating_sub(late_ms + JUMP_MS) } else { ms };
        let mut r = self.0.lock().expect("no panic while locked");
        (r.at, r.ms, r.believed, r.settled) = (at, ms, (at, believed_ms), true);
    }

    /// Deletes data by this clock from now on, however far it has jumped. Returns the time that it shows.
    pub fn accept(&self) -> u64 {
        let ms = self.now_ms();
        self.0.lock().expect("no panic while locked").believed = (Instant::now(), ms);
        ms
    }

    /// Lets the time that the zones agreed on, as of `at`, pull the clock.
    fn pull_to(&self, at: Instant, ms: u64) {
        self.0.lock().expect("no panic while locked").truth = Some((at, ms));
    }

    fn advance(&self, now: Instant) -> u64 {
        let mut r = self.0.lock().expect("no panic while locked");
        let passed = (now - r.at) + r.rest;
        let passed_ms = passed.as_millis() as u64;
        r.at = r.at.max(now);
        r.rest = passed - Duration::from_millis(passed_ms);
        let free_running = r.ms + passed_ms;
        // Save the pull that this call does not use for the next one: the clock must be corrected equally fast however
        // often it is read.
        r.unpulled += Duration::from_millis(passed_ms);
        let pull_max = r.unpulled.as_millis() as u64 / PULL;
        r.unpulled -= Duration::from_millis(pull_max * PULL);
        let truth = r.truth.filter(|(at, _)| now - *at < STALE);
        let truth_ms = truth.map_or(free_running, |(at, ms)| ms + (now - at).as_millis() as u64);
        let pulled = if truth_ms > free_running {
            free_running + (truth_ms - free_running).min(pull_max)
        } else {
            free_running - (free_running - truth_ms).min(pull_max)
        };
        r.ms = r.ms.max(pulled);
        r.ms
    }

    /// Sets the clock to `ms`, as of `at`, if it is far behind: it was settled wrong, or the machine was suspended and
    /// the monotonic clock stood still.
    fn catch_up(&self, at: Instant, ms: u64) {
        let now_ms = self.advance(at);
        if ms > now_ms + ALARM_MS {
            sometimes!(true, Mark::ClockCaughtUp);
            tracing::warn!("the clock was {} ms behind the time that three zones go by, and is set", ms - now_ms);
            let mut r = self.0.lock().expect("no panic while locked");
            r.ms = r.ms.max(ms);
        }
    }

    /// How this node's clocks compare with each other.
    pub fn status(&self) -> ClockStatus {
        let (now_ms, wall_ms) = (self.now_ms(), time::wall_ms());
        ClockStatus {
            settled: self.is_settled(),
            wall_ahead_ms: wall_ms.cast_signed().saturating_sub(now_ms.cast_signed()),
            deletes_late_ms: now_ms - self.deletion_ms().min(now_ms),
        }
    }

    /// The problem with this node's clocks, if any, for its operator.
    pub fn warning(&self) -> Option<String> {
        let ClockStatus { settled, wall_ahead_ms, deletes_late_ms } = self.status();
        let (apart_ms, side) = (wall_ahead_ms.unsigned_abs(), if wall_ahead_ms > 0 { "ahead of" } else { "behind" });
        match settled {
            true if deletes_late_ms > 0 => Some(format!(
                "the zones' time has jumped forward by more than an hour: records are deleted {} s late. If the new time \
                 is right, run `braid cluster accept-time`",
                deletes_late_ms / 1_000
            )),
            false => Some("too few nodes have said what time it is: this one leads nothing before".into()),
            true if apart_ms <= ALARM_MS => None,
            true => Some(format!("the wall clock is {apart_ms} ms {side} the time that the zones go by: set it")),
        }
    }

    /// Logs that warning once.
    fn compare(&self) {
        let warning = self.warning();
        let mut r = self.0.lock().expect("no panic while locked");
        if let Some(warning) = warning.as_ref().filter(|_| !r.alarmed) {
            tracing::warn!("{warning}");
        }
        r.alarmed = warning.is_some();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Runs the clock for a minute in steps of a second, while the zones agree on a time that differs by `apart_ms`.
    fn minute_with(apart_ms: i64) -> u64 {
        let start = Instant::now();
        let clock = NodeClock::starting_at(start, 10 * DAY_MS);
        let mut last = 10 * DAY_MS;
        for s in 1..=60 {
            let now = start + Duration::from_secs(s);
            clock.pull_to(now, (10 * DAY_MS + s * 1_000).checked_add_signed(apart_ms).unwrap());
            let t = clock.advance(now);
            assert!(t >= last, "the clock went back");
            last = t;
        }
        last - 10 * DAY_MS
    }

    #[test]
    fn follows_the_monotonic_clock_and_is_only_pulled_by_the_zones() {
        assert_eq!(minute_with(0), 60_000);
        let ahead = minute_with(DAY_MS as i64);
        assert!(ahead > 60_000 && ahead <= 60_000 + 60_000 / PULL, "{ahead}");
        let behind = minute_with(-(DAY_MS as i64));
        assert!((60_000 - 60_000 / PULL..60_000).contains(&behind), "{behind}");
        assert_eq!(minute_with(500), 60_500, "a small difference is corrected fully");
    }

    #[test]
    fn runs_free_when_nothing_was_agreed_on_for_long() {
        let start = Instant::now();
        let clock = NodeClock::starting_at(start, 10 * DAY_MS);
        clock.pull_to(start, 11 * DAY_MS);
        assert_eq!(clock.advance(start + STALE), 10 * DAY_MS + 60_000);
    }

    /// Two zones whose clocks jumped to the same time once deleted everything that was stored.
    #[test]
    fn a_jump_of_all_zones_makes_nothing_old() {
        let start = Instant::now();
        let clock = NodeClock::start();
        clock.settle_at(start, 10 * DAY_MS, 0);
        let passed = || clock.deletion_ms() - 10 * DAY_MS;
        assert!(passed() < JUMP_MS / 2, "without a jump, it is the time");
        clock.catch_up(start, 20 * DAY_MS);
        assert!(clock.now_ms() >= 20 * DAY_MS);
        assert!((JUMP_MS..JUMP_MS * 3 / 2).contains(&passed()));
        assert!(clock.warning().unwrap().contains("jumped"));

        // A node that restarts then once took the new time for right, and deleted everything.
        let restarted = NodeClock::start();
        restarted.settle_at(Instant::now(), clock.now_ms(), clock.status().deletes_late_ms);
        assert!((JUMP_MS..JUMP_MS * 3 / 2).contains(&(restarted.deletion_ms() - 10 * DAY_MS)));
        assert!(restarted.accept() >= 20 * DAY_MS);
        assert!(restarted.deletion_ms() >= 20 * DAY_MS);
    }

    #[test]
    fn is_set_once_and_may_go_back_then() {
        let clock = NodeClock::starting_at(Instant::now(), 10 * DAY_MS);
        assert_eq!(clock.settled_ms(), None);
        clock.settle_at(Instant::now(), 9 * DAY_MS, 0);
        assert!(clock.settled_ms().is_some_and(|ms| ms < 10 * DAY_MS));
    }

    /// Found by reading: a node whose clock was read every few milliseconds never corrected it.
    #[test]
    fn is_pulled_as_far_when_it_is_read_often() {
        let start = Instant::now();
        let clock = NodeClock::starting_at(start, 10 * DAY_MS);
        clock.pull_to(start, 10 * DAY_MS + 500);
        for ms in 1..50_000 {
            clock.advance(start + Duration::from_millis(ms));
        }
        assert_eq!(clock.advance(start + Duration::from_millis(50_000)) - 10 * DAY_MS, 50_500);
    }
}
