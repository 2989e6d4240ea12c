//! Decides when to change a stream's number of shards, from the demand on its shards.
//!
//! ```text
//!  lowest demand of the last minute        > HIGH_PERCENT of what the shards may take   ─▶ more shards, at once
//!  highest demand of the last half hour    ≤ TARGET_PERCENT with fewer shards           ─▶ fewer shards
//! ```
//!
//! Invariant: if a load peak repeats within [`DOWN_WINDOW`], the stream is not scaled down between the peaks. The
//! smaller number of shards must be enough for the highest demand in that window. So a sawtooth load causes one change
//! and then no more, whatever its height.
//!
//! Not here: measuring the demand, and changing the shards. Callers pass the monotonic time. A new leader of the
//! catalog has no history. It starts new windows: it can scale up after a minute, and down after half an hour.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::SHARDS_PER_STREAM_MAX;

/// The target after a change: the demand in percent of what the shards may take.
pub const TARGET_PERCENT: u64 = 60;

/// If the demand is above this for a whole [`UP_WINDOW`], there are too few shards.
pub const HIGH_PERCENT: u64 = 80;

/// Do not add shards for a load that lasts less than a minute: writers retry for longer than that.
pub const UP_WINDOW: Duration = Duration::from_secs(60);

/// Remove shards only if the load is gone for good. The next peak would pay a high price for a merge.
pub const DOWN_WINDOW: Duration = Duration::from_secs(30 * 60);

/// After a change, the leaders of the new shards start to count from zero. Wait until they have counted for a minute.
pub const COOL_DOWN: Duration = Duration::from_secs(120);

/// Remove shards only if at least a quarter of them can go, because every change moves the ranges of all shards.
const DOWN_AT_LEAST: u64 = 4;

/// The bounds that a stream's owner sets.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bounds {
    /// Smallest number of open shards.
    pub min: u32,
    /// Largest number of open shards.
    pub max: u32,
}

impl Bounds {
    pub fn check(&self) -> Result<(), BoundsError> {
        let Bounds { min, max } = *self;
        match (1..=max).contains(&min) && max <= SHARDS_PER_STREAM_MAX {
            true => Ok(()),
            false => Err(BoundsError { min, max }),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{min} to {max} shards are no bounds: ascending, 1 to {SHARDS_PER_STREAM_MAX}")]
pub struct BoundsError {
    pub min: u32,
    pub max: u32,
}

/// The demand on a stream's open shards at one moment.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Demand {
    pub open: u32,
    /// The sum over all shards, including refused records, in percent of what one shard may take. 250 means that the
    /// demand would fill two and a half shards.
    pub percent: u64,
}

/// The decision and its reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    Stay(Stay),
    /// Change the number of shards to `to`.
    Scale {
        to: u32,
        why: Why,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stay {
    /// The last change was too recent.
    CoolingDown { left: Duration },
    /// The stream already has the number of shards that its bounds and its demand call for.
    Enough,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Why {
    /// The bounds were changed, or someone changed the number of shards by hand.
    OutOfBounds { open: u32 },
    /// The demand was above [`HIGH_PERCENT`] for the whole last minute.
    High { open: u32, percent: u64 },
    /// The highest demand of the last half hour.
    Low { open: u32, percent: u64 },
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Why::OutOfBounds { open } => write!(f, "its {open} shards are out of the bounds it sets"),
            Why::High { open, percent } => write!(
                f,
                "for {} s, {open} shards were asked for {percent}% of one shard's limits or more, above {HIGH_PERCENT}% of \
                 what they may take",
                UP_WINDOW.as_secs()
            ),
            Why::Low { open, percent } => write!(
                f,
                "for {} min, {open} shards were asked for {percent}% of one shard's limits at most",
                DOWN_WINDOW.as_secs() / 60
            ),
        }
    }
}

/// The history of one stream. Its size is bounded: it drops entries older than [`DOWN_WINDOW`], and entries that can no
/// longer matter.
#[derive(Clone, Debug)]
pub struct Autoscaler {
    since: Duration,
    changed: Option<Duration>,
    /// The demands of the last minute, oldest first.
    recent: VecDeque<(Duration, u64)>,
    /// A falling sequence: those demands of the window that no later demand has reached.
    peaks: VecDeque<(Duration, u64)>,
}

impl Autoscaler {
    pub fn new(now: Duration) -> Autoscaler {
        Autoscaler { since: now, changed: None, recent: VecDeque::new(), peaks: VecDeque::new() }
    }

    /// Records the current demand and decides. If the decision is to scale, the caller must carry it out.
    pub fn decide(&mut self, now: Duration, bounds: Bounds, demand: Demand) -> Decision {
        self.see(now, demand.percent);
        let Demand { open, .. } = demand;
        let left = self.changed.map_or(Duration::ZERO, |changed| (changed + COOL_DOWN).saturating_sub(now));
        if left > Duration::ZERO {
            return Decision::Stay(Stay::CoolingDown { left });
        }
        match self.wanted(now, bounds, open) {
            Some((to, why)) if to != open => {
                self.changed = Some(now);
                Decision::Scale { to, why }
            }
            _ => Decision::Stay(Stay::Enough),
        }
    }

    fn wanted(&self, now: Duration, bounds: Bounds, open: u32) -> Option<(u32, Why)> {
        let within = |shards: u64| (shards.max(1).min(u64::from(u32::MAX)) as u32).clamp(bounds.min, bounds.max);
        if !(bounds.min..=bounds.max).contains(&open) {
            return Some((within(u64::from(open)), Why::OutOfBounds { open }));
        }
        let seen = |window: Duration| now.saturating_sub(self.since) >= window;
        let least = self.recent.iter().map(|(_, percent)| *percent).min().unwrap_or(0);
        if seen(UP_WINDOW) && least > u64::from(open) * HIGH_PERCENT {
            // Use the highest demand of the minute, because a rising load usually keeps rising.
            let peak = self.recent.iter().map(|(_, percent)| *percent).max().unwrap_or(least);
            return Some((within(peak.div_ceil(TARGET_PERCENT)), Why::High { open, percent: least }));
        }
        let peak = self.peaks.front().map_or(0, |(_, percent)| *percent);
        let fewer = peak.div_ceil(TARGET_PERCENT);
        let worth_it = fewer * DOWN_AT_LEAST <= u64::from(open) * (DOWN_AT_LEAST - 1);
        (seen(DOWN_WINDOW) && worth_it).then(|| (within(fewer), Why::Low { open, percent: peak }))
    }

    fn see(&mut self, now: Duration, percent: u64) {
        self.recent.push_back((now, percent));
        while self.recent.front().is_some_and(|(at, _)| now.saturating_sub(*at) > UP_WINDOW) {
            self.recent.pop_front();
        }
        while self.peaks.back().is_some_and(|(_, before)| *before <= percent) {
            self.peaks.pop_back();
        }
        self.peaks.push_back((now, percent));
        while self.peaks.front().is_some_and(|(at, _)| now.saturating_sub(*at) > DOWN_WINDOW) {
            self.peaks.pop_front();
        }
    }
}
