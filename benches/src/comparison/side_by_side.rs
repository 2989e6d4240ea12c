//! Compares the CPU time of several builds under the same load, at the same time.
//!
//! Taking turns hides small differences, for two reasons. A shared machine's speed drifts within seconds. And a producer sends more
//! and smaller batches to faster nodes, which spends what they have saved. So all clusters run at once, and get fixed batches.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_client::{Producer, PutRecord};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep_until};

use super::braid::Braid;
use super::load::{Noise, drive, noise};
use super::writes::{FULL_SPEED, RECORD_BYTES, System};

/// About what a producer sends at 15,000 records/s, but so rarely that two cores suffice for five clusters.
const BATCH_RECORDS: u32 = 50;
const BATCHES_PER_S: u32 = 50;

/// Long enough to fill a node's cache, after which it reuses its memory.
const WARM_UP: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub struct Args {
    /// One to four programs to compare with --braid; a script that ends in `exec braid "$@"` can set variables
    #[arg(value_name = "PROGRAM", required = true, num_args = 1..=4, action = clap::ArgAction::Set)]
    others: Vec<PathBuf>,
    /// Seconds to measure, 1 to 600
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
}

pub async fn run(baseline: &Path, args: &Args) -> Result<(), Box<dyn Error>> {
    let programs = Vec::from_iter([baseline].into_iter().chain(args.others.iter().map(PathBuf::as_path)));
    for program in &programs {
        super::version(program)?;
        Braid::check(program, "")?;
    }
    let clusters = join_all(programs.iter().map(|program| Braid::start(program, ""))).await;
    let producers = join_all(clusters.iter().map(|cluster| cluster.publisher("side-by-side"))).await;
    for producer in &producers {
        drive(producer, FULL_SPEED, WARM_UP, noise(RECORD_BYTES)).await;
    }
    let (batches, began) = (args.seconds * BATCHES_PER_S, Instant::now());
    let before = Vec::from_iter(clusters.iter().map(System::cpu));
    // Evenly staggered, so that no cluster is always the first.
    let stagger = Duration::from_secs(1) / BATCHES_PER_S / producers.len() as u32;
    try_join_all(producers.iter().zip(0..).map(|(producer, nth)| write(producer, began + stagger * nth, batches)))
        .await?;
    let used = Vec::from_iter(clusters.iter().zip(before).map(|(cluster, before)| cluster.cpu() - before));
    let mut table = crate::table(&["program", "nodes' CPU µs per batch", "as a multiple of the first"]);
    for (program, cpu) in programs.iter().zip(&used) {
        let (each, ratio) = (*cpu / batches, cpu.div_duration_f64(used[0]));
        table.add_row([program.display().to_string(), each.as_micros().to_string(), format!("{ratio:.2}")]);
    }
    println!("{table}");
    Ok(())
}

/// One batch at a time, so that two never share a log entry.
async fn write(producer: &Producer, start: Instant, batches: u32) -> Result<(), Box<dyn Error>> {
    let noise = Noise::new(RECORD_BYTES);
    for batch in 0..batches {
        sleep_until(start + Duration::from_secs(batch.into()) / BATCHES_PER_S).await;
        producer.put_all((0..BATCH_RECORDS).map(|nth| PutRecord::new(format!("{batch}-{nth}"), noise.next()))).await?;
    }
    Ok(())
}
