//! Throughput and latency over links that are distant or narrow.

use std::cell::Cell;
use std::time::{Duration, Instant};

use braid_jepsen::cluster::NODES;
use bytes::Bytes;

use super::{Deployment, Width};
use crate::comparison::load::{Outcome, Pace, Publisher, drive, noise};
use crate::comparison::results::Column;
use crate::comparison::writes::{FULL_SPEED, RECORD_BYTES, System, WARM_UP};
use crate::json_logs;

/// The first one is the baseline of the others.
const ROUND_TRIPS_MS: [u64; 3] = [0, 2, 20];

const NARROW_LINK_BYTES_PER_S: f64 = 20e6;

/// A record waits for its shard's call in flight, and then for its own. Each takes two round trips, so this is enough for 1.6 million
/// records/s at 20 ms.
const DISTANT_FULL_SPEED: Pace = Pace::Window(131_072);

/// Braid's nodes go by the shortest round trip of the last five seconds.
const DISTANCE_NOTICED: Duration = Duration::from_millis(5_500);

/// Without proxies.
pub async fn on_loopback(system: &impl System, duration: Duration, column: &mut Column<'_>) {
    let publisher = system.publisher("json").await;
    column.add("JSON on loopback: records/s", run(&publisher, FULL_SPEED, duration, json()).await.per_second());
}

pub(super) async fn measure(system: &impl Deployment, duration: Duration, column: &mut Column<'_>) {
    let network = system.network();
    let leader = system.create("lone", Width::Narrow).await;
    let publisher = system.publisher("lone", Width::Narrow, leader).await;
    for round_trip_ms in ROUND_TRIPS_MS {
        network.set_links(Duration::from_millis(round_trip_ms), None);
        let p50_ms = run(&publisher, Pace::Window(1), duration, json()).await.latencies.quantile_ms(0.5);
        column.add(&format!("a lone put from the leader's zone, at {round_trip_ms} ms: p50 ms"), p50_ms);
        let measured_ms = network.measure_round_trip().expect("sockets on loopback").as_secs_f64() * 1e3;
        column
            .add(&format!("a lone put at {round_trip_ms} ms, beyond the proxy's round trip: ms"), p50_ms - measured_ms);
    }

    // Like two of three producers, this one is not in the leader's zone.
    let leader = system.create("full-speed", Width::Wide).await;
    let publisher = system.publisher("full-speed", Width::Wide, (leader + 1) % NODES).await;
    over_distances(system, &publisher, duration, column).await;
    network.set_links(Duration::ZERO, Some(NARROW_LINK_BYTES_PER_S));
    let outcome = run(&publisher, FULL_SPEED, duration, json()).await;
    column.add("JSON over links of 20 MB/s: records/s", outcome.per_second());
}

async fn over_distances(
    system: &impl Deployment,
    publisher: &impl Publisher,
    duration: Duration,
    column: &mut Column<'_>,
) {
    let loads: [(&str, &dyn Fn(Instant) -> Bytes); 2] = [("JSON", &json()), ("random, 1 KiB", &noise(RECORD_BYTES))];
    let mut baselines = [None; 2];
    for round_trip_ms in ROUND_TRIPS_MS {
        system.network().set_links(Duration::from_millis(round_trip_ms), None);
        if round_trip_ms > 0 {
            tokio::time::sleep(DISTANCE_NOTICED).await;
        }
        for ((name, data), baseline) in loads.iter().zip(&mut baselines) {
            let rate = run(publisher, DISTANT_FULL_SPEED, duration, data).await.per_second();
            column.add(&format!("{name}, at {round_trip_ms} ms: records/s"), rate);
            match *baseline {
                Some(baseline) => column.add(&format!("{name}, at {round_trip_ms} ms: against 0 ms"), rate / baseline),
                None => *baseline = Some(rate),
            }
        }
    }
}

/// Warms up, then measures.
async fn run(publisher: &impl Publisher, pace: Pace, duration: Duration, data: impl Fn(Instant) -> Bytes) -> Outcome {
    drive(publisher, pace, WARM_UP, &data).await;
    drive(publisher, pace, duration, &data).await
}

/// The lines of the log in a cycle, for [`drive`].
fn json() -> impl Fn(Instant) -> Bytes {
    let lines = json_logs::lines();
    let next = Cell::new(0);
    move |_| Bytes::from_static(&lines[next.replace((next.get() + 1) % lines.len())])
}
