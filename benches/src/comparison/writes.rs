//! The measurements that every system gets: batched writes at full speed and at fixed rates, and a lone writer.

use std::time::Duration;

use super::load::{Outcome, Pace, Publisher, constant, drive};
use super::results::Column;
use super::{Part, Plan};

pub const RECORD_BYTES: usize = 1 << 10;
pub const SMALL_RECORD_BYTES: usize = 100;

/// Enough to keep every Raft group of either system busy.
pub const FULL_SPEED: Pace = Pace::Window(16_384);

/// Records per second of an ordinary load: a fraction of what any of the systems takes.
pub const ORDINARY_RATE: u32 = 15_000;

/// The rates of the latency curve, which stops at the first rate that a system cannot sustain.
const RATES: [u32; 5] = [1_000, ORDINARY_RATE, 30_000, 60_000, 120_000];

/// Opens connections and files, and fills the allocator's pools.
pub const WARM_UP: Duration = Duration::from_secs(1);

/// Three servers.
pub trait System {
    type Publisher: Publisher;

    /// Creates a stream.
    async fn publisher(&self, name: &str) -> Self::Publisher;

    /// A publisher that does not wait for further records.
    async fn eager_publisher(&self, name: &str) -> Self::Publisher {
        self.publisher(name).await
    }

    /// The CPU time of all servers so far.
    fn cpu(&self) -> Duration;
}

pub async fn measure(system: &impl System, plan: &Plan, column: &mut Column<'_>) {
    // First, so that the others find the servers' caches full, as they are in steady state.
    if plan.has(Part::Batched) {
        for (size, bytes) in [("1 KiB", RECORD_BYTES), ("100 B", SMALL_RECORD_BYTES)] {
            let publisher = system.publisher(&format!("batched-{bytes}")).await;
            let (outcome, cpu_us) = run(system, &publisher, FULL_SPEED, bytes, plan.duration).await;
            column.add(&format!("batched, {size}: records/s"), outcome.per_second());
            column.add(&format!("batched, {size}: CPU µs per record"), cpu_us);
        }
    }
    if plan.has(Part::Lone) {
        let publisher = system.eager_publisher("lone").await;
        let (outcome, _) = run(system, &publisher, Pace::Window(1), RECORD_BYTES, plan.duration).await;
        column.add("a lone put: p50 ms", outcome.latencies.quantile_ms(0.5));
    }
    if plan.has(Part::Rates) {
        let publisher = system.publisher("rates").await;
        for rate in RATES {
            let (outcome, cpu_us) = run(system, &publisher, Pace::Rate(rate), RECORD_BYTES, plan.duration).await;
            let (p50_ms, p99_ms) = (outcome.latencies.quantile_ms(0.5), outcome.latencies.quantile_ms(0.99));
            column.add_point(rate, outcome.per_second(), p99_ms);
            if rate == ORDINARY_RATE {
                column.add("15,000/s: p50 ms", p50_ms);
                column.add("15,000/s: p99 ms", p99_ms);
                column.add("15,000/s: CPU µs per record", cpu_us);
            }
            if rate >= ORDINARY_RATE && outcome.per_second() < 0.9 * f64::from(rate) {
                break;
            }
        }
    }
}

/// Warms up, then measures. Also returns the servers' CPU time per acknowledged record, in microseconds.
pub async fn run(
    system: &impl System,
    publisher: &impl Publisher,
    pace: Pace,
    bytes: usize,
    duration: Duration,
) -> (Outcome, f64) {
    drive(publisher, pace, WARM_UP, constant(bytes)).await;
    let before = system.cpu();
    let outcome = drive(publisher, pace, duration, constant(bytes)).await;
    if outcome.failed > 0 {
        eprintln!("  {} records failed, and count in no figure", outcome.failed);
    }
    let cpu_us = (system.cpu() - before).as_micros() as f64 / outcome.latencies.count() as f64;
    (outcome, cpu_us)
}
