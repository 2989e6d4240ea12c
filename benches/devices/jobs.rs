//! Measures how long `braid job create` takes for a whole fleet, and what its rollout costs the puts.

use std::time::{Duration, Instant};

use braid_devices::jobs::Job;
use braid_devices::registry::Registry;
use braid_jepsen::cluster::command;
use tokio::process::Command;

use crate::{Arguments, Result, Site, compare_puts, peak_mib};

const CREATE_TARGET: Duration = Duration::from_secs(10);

pub async fn measure(arguments: &Arguments) -> Result<()> {
    let (bare, full) = (Site::start(arguments, 1).await?, Site::start(arguments, arguments.things).await?);
    let braid = async |line: &str| -> Result<()> {
        let mut braid = Command::from(command(arguments.programs.join("braid")));
        let output =
            braid.args(line.split(' ')).env("BRAID_ENDPOINT", full.cluster.endpoints().join(",")).output().await?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
    };
    println!("without a job:");
    compare_puts(&bare.client, &full.client, arguments).await?;
    for (name, flags) in [("default", ""), ("fastest", " --rate 1000/s")] {
        let started = Instant::now();
        braid(&format!("job create {name} --things * --operation reboot{flags}")).await?;
        let (creation, started) = (started.elapsed(), Instant::now());
        println!("a job for {} things is created in {creation:.1?}; at the {name} rate:", arguments.things);
        compare_puts(&bare.client, &full.client, arguments).await?;
        let progress = Registry::new(full.client.clone())?.get::<Job>(name).await?.document.report.progress;
        let rate = progress.queued as f64 / started.elapsed().as_secs_f64();
        println!("it has reached {rate:.0} things/s; the gateway has had {} MiB", peak_mib(full.gateway.id())?);
        if creation > CREATE_TARGET
            || progress.queued == 0
            || progress.queued + progress.waiting != arguments.things as u64
        {
            return Err(format!("the job was late, or has lost things: {progress:?}").into());
        }
        braid(&format!("job cancel {name} --force")).await?;
        braid(&format!("job delete {name} --timeout 10m")).await?;
    }
    Ok(())
}
