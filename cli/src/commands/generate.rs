//! `braid generate`: puts records like those of many sensors, at a steady rate.
//!
//! Owns the content of the readings. They drift as real ones do, so that charts of them look
//! plausible. `n` counts each device's readings, so that a reader can see a gap.

use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::interrupt::{self, unless_interrupted};
use crate::output::{Format, print_json, print_line, progress};
use crate::records::sender::{Guarantee, RecordSender, watch_throttling};
use crate::units::time::{self, parse_duration};

/// Put sensor-like records into a stream, at a given rate
///
/// Each record is a JSON object such as
///   {"device":"sensor-007","n":41,"at":"2026-01-31T12:00:00.000Z",
///    "temperature_c":21.4,"pressure_hpa":1013.1,"battery":0.97}
/// with the device as its partition key. `n` counts a device's records from 0 without gaps.
/// In SQL, write "at" in double quotes: it is a keyword.
///
/// A shard that is at its write limit slows this down. After --duration, what could not be put is
/// counted, and the exit code is 4.
///
/// Examples:
///   braid generate readings --rate 100 --duration 30s
///   braid generate readings --rate 5 --devices 3            (until Ctrl-C)
///   braid generate - --rate 1000 --duration 1s > readings.ndjson
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The stream, or - to write to standard output instead
    stream: String,

    /// Records per second, all devices together
    #[arg(long, short, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,

    /// Stop after this long, such as 30s [default: until Ctrl-C]
    #[arg(long, short, value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<Duration>,

    /// Number of devices that report in turn
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    devices: u64,

    #[command(flatten)]
    guarantee: Guarantee,
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let mut sensors = Sensors::new(args.devices);
    let count = args.duration.map_or(u64::MAX, |duration| (duration.as_secs_f64() * args.rate as f64).round() as u64);
    let mut pace = Pace::new(args.rate);
    if args.stream == "-" {
        let print = async {
            for _ in 0..count {
                pace.wait().await;
                let mut line = sensors.next().1;
                line.push('\n');
                std::io::stdout().write_all(line.as_bytes())?;
            }
            Ok(())
        };
        return unless_interrupted(print).await;
    }
    let client = unless_interrupted(endpoints.connect()).await?;
    let bar = progress(None);
    let _throttling = watch_throttling(&client, &args.stream, &bar);
    let sender = RecordSender::open(&client, &args.stream, &args.guarantee, DELIVERY, bar);
    let mut sender = unless_interrupted(sender).await?;
    let started = Instant::now();
    let mut put = 0;
    let all = async {
        while put < count {
            let (device, reading) = sensors.next();
            if sender.skip(&device) {
                put += 1;
                continue;
            }
            pace.wait().await;
            // Waits while the device's shard has as much as it can take.
            sender.put(format!("record {put} of {device}"), device, Bytes::from(reading)).await?;
            put += 1;
        }
        Ok::<(), Failure>(())
    };
    let over = async {
        match args.duration {
            Some(duration) => tokio::time::sleep(duration + LATE).await,
            None => std::future::pending().await,
        }
    };
    let interrupted = tokio::select! {
        done = all => done.map(|()| false)?,
        () = over => false,
        () = interrupt::interrupted() => true,
    };
    let tally = sender.finish(interrupted).await?;
    let not_put = if interrupted { 0 } else { count - put };
    match format {
        Format::Json => {
            let mut result = tally.to_json(started.elapsed());
            result["not_put"] = json!(not_put);
            print_json(&result)?;
        }
        Format::Table => print_line(&tally.to_line(started.elapsed()))?,
    }
    match tally.verdict() {
        _ if interrupted => Err(interrupt::failure("interrupted")),
        Ok(()) if not_put > 0 => Err(Failure::new(
            Exit::Refused,
            format!("{not_put} of {count} records were not put: {} takes them more slowly than asked", args.stream),
        )
        .hint(format!("Use a lower --rate or more shards; `braid shard top {}` shows what is full.", args.stream))),
        verdict => verdict,
    }
}

/// How long a reading may wait for its shard. A tenth of it is the most that waits at the end.
const DELIVERY: Duration = Duration::from_secs(30);

/// How late the last records may be on a busy machine.
const LATE: Duration = Duration::from_secs(1);

/// Says when the next of evenly spaced events is due. After a delay it catches up, so that the
/// average rate stays right.
struct Pace {
    started: tokio::time::Instant,
    rate: u64,
    done: u64,
}

impl Pace {
    fn new(rate: u64) -> Pace {
        Pace { started: tokio::time::Instant::now(), rate, done: 0 }
    }

    async fn wait(&mut self) {
        let due = self.started + Duration::from_secs_f64(self.done as f64 / self.rate as f64);
        self.done += 1;
        if due > tokio::time::Instant::now() {
            tokio::time::sleep_until(due).await;
        }
    }
}

struct Sensors {
    devices: u64,
    next: u64,
}

impl Sensors {
    fn new(devices: u64) -> Sensors {
        Sensors { devices, next: 0 }
    }

    /// Returns the next device and its reading.
    fn next(&mut self) -> (String, String) {
        let (device, n) = (self.next % self.devices, self.next / self.devices);
        self.next += 1;
        // Slow waves, of a different length for each device, with a little noise on top.
        let phase = n as f64 / (200.0 + 7.0 * device as f64) + device as f64;
        let noise = |width: f64| (braid_env::random::below(2_001) as f64 / 1_000.0 - 1.0) * width;
        let rounded = |value: f64, digits: i32| (value * 10f64.powi(digits)).round() / 10f64.powi(digits);
        let name = format!("sensor-{device:03}");
        let reading = json!({
            "device": name,
            "n": n,
            "at": time::utc(braid_env::time::wall_ms()),
            "temperature_c": rounded(20.0 + 6.0 * phase.sin() + noise(0.2), 2),
            "pressure_hpa": rounded(1_013.0 + 8.0 * (phase / 3.0).cos() + noise(0.3), 1),
            "battery": rounded(1.0 - (n % 10_000) as f64 / 12_000.0, 3),
        });
        (name, reading.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_device_counts_without_gaps() {
        let mut sensors = Sensors::new(3);
        for n in 0..5u64 {
            for device in 0..3 {
                let (name, reading) = sensors.next();
                let reading: serde_json::Value = serde_json::from_str(&reading).unwrap();
                assert_eq!((reading["n"].as_u64(), name), (Some(n), format!("sensor-{device:03}")));
            }
        }
    }
}
