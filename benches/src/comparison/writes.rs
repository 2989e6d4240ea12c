//! The measurements that every system gets: batched writes at full speed and at fixed rates, and a lone writer.

use std::time::Duration;

use braid_jepsen::cluster::cpu_time;

use super::load::{Noise, Outcome, Pace, Publisher, drive, noise};
use super::results::Column;
use super::{Part, Plan};

pub const RECORD_BYTES: usize = 1 << 10;
pub const SMALL_RECORD_BYTES: usize = 100;

/// Enough to keep every Raft group of either system busy.
pub const FULL_SPEED: Pace = Pace::Window(16_384);

/// The records of one `put_all`.
pub const BATCH_RECORDS: u64 = 2_000;

/// Calls in progress. A call ends with its slowest shard, so it takes more records to keep the nodes busy.
const WHOLE_BATCHES: Pace = Pace::Window(32);

/// Records per second of an ordinary load: a fraction of what any of the systems takes.
pub const ORDINARY_RATE: u32 = 15_000;

/// The rates of the latency curve, which stops at the first rate that a system cannot sustain.
const RATES: [u32; 5] = [1_000, ORDINARY_RATE, 30_000, 60_000, 120_000];

/// The longest measurement that is only drawn.
const CURVE_POINT: Duration = Duration::from_secs(3);

/// Opens connections and files, and fills the allocator's pools.
pub const WARM_UP: Duration = Duration::from_secs(1);

/// Three servers.
pub trait System {
    type Publisher: Publisher;

    /// Creates a stream.
    async fn publisher(&self, name: &str) -> Self::Publisher;

    /// The CPU time of all servers so far.
    fn cpu(&self) -> Duration;
}

/// Publishes [`BATCH_RECORDS`] records for each that the load generator asks for.
pub struct WholeBatches<P>(pub P, pub Noise);

/// CPU time, in microseconds.
pub struct Cpu {
    servers: f64,
    /// Of this process.
    client: f64,
}

impl Cpu {
    pub fn now(system: &impl System) -> Cpu {
        Cpu { servers: system.cpu().as_micros() as f64, client: cpu_time(std::process::id()).as_micros() as f64 }
    }

    pub fn per_record(&self, before: &Cpu, records: u64) -> Cpu {
        let each = |used: f64| used / records as f64;
        Cpu { servers: each(self.servers - before.servers), client: each(self.client - before.client) }
    }

    pub fn add_to(&self, column: &mut Column<'_>, measure: &str) {
        column.add(&format!("{measure}: servers' CPU µs per record"), self.servers);
        column.add(&format!("{measure}: client's CPU µs per record"), self.client);
    }
}

/// Full speed, with a put for each record.
pub async fn batched(system: &impl System, measure: &str, bytes: usize, duration: Duration, column: &mut Column<'_>) {
    let publisher = system.publisher(&format!("batched-{bytes}")).await;
    let (outcome, cpu) = run(system, &publisher, FULL_SPEED, bytes, duration).await;
    column.add(&format!("{measure}: records/s"), outcome.per_second());
    cpu.add_to(column, measure);
}

/// Full speed, with one outcome for many records.
pub async fn whole_batches<S: System>(system: &S, duration: Duration, column: &mut Column<'_>)
where
    WholeBatches<S::Publisher>: Publisher,
{
    let publisher = WholeBatches(system.publisher("whole-batches").await, Noise::new(SMALL_RECORD_BYTES));
    let (outcome, cpu) = run(system, &publisher, WHOLE_BATCHES, 0, duration).await;
    column.add("whole batches, 100 B: records/s", outcome.per_second() * BATCH_RECORDS as f64);
    cpu.per_record(&Cpu { servers: 0.0, client: 0.0 }, BATCH_RECORDS).add_to(column, "whole batches, 100 B");
}

pub async fn measure(system: &impl System, plan: &Plan, column: &mut Column<'_>) {
    // First, so that the others find the servers' caches full, as they are in steady state.
    if plan.has(Part::Batched) {
        batched(system, "batched, 1 KiB", RECORD_BYTES, plan.duration, column).await;
        batched(system, "batched, 100 B", SMALL_RECORD_BYTES, plan.duration, column).await;
    }
    if plan.has(Part::Lone) {
        let publisher = system.publisher("lone").await;
        let (outcome, _) = run(system, &publisher, Pace::Window(1), RECORD_BYTES, plan.duration).await;
        column.add("a lone put: p50 ms", outcome.latencies.quantile_ms(0.5));
    }
    if plan.has(Part::Rates) {
        let publisher = system.publisher("rates").await;
        for rate in RATES {
            let duration = if rate == ORDINARY_RATE { plan.duration } else { plan.duration.min(CURVE_POINT) };
            let (outcome, cpu) = run(system, &publisher, Pace::Rate(rate), RECORD_BYTES, duration).await;
            let (p50_ms, p99_ms) = (outcome.latencies.quantile_ms(0.5), outcome.latencies.quantile_ms(0.99));
            column.add_point(rate, outcome.per_second(), p99_ms);
            if rate == ORDINARY_RATE {
                column.add("15,000/s: p50 ms", p50_ms);
                column.add("15,000/s: p99 ms", p99_ms);
                cpu.add_to(column, "15,000/s");
            }
            if rate >= ORDINARY_RATE && outcome.per_second() < 0.9 * f64::from(rate) {
                break;
            }
        }
    }
}

/// Warms up, then measures. Also returns the CPU time per acknowledged record.
pub async fn run(
    system: &impl System,
    publisher: &impl Publisher,
    pace: Pace,
    bytes: usize,
    duration: Duration,
) -> (Outcome, Cpu) {
    drive(publisher, pace, WARM_UP, noise(bytes)).await;
    let before = Cpu::now(system);
    let outcome = drive(publisher, pace, duration, noise(bytes)).await;
    let cpu = Cpu::now(system).per_record(&before, outcome.latencies.count());
    (outcome, cpu)
}
