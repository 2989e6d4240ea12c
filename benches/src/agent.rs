//! `braid agent` beside `braid put --file`: both store the same file in turns, each time in a new stream.

use std::fs;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use braid_jepsen::cluster::{Cluster, cpu_time};
use serde_json::json;

const RATIO_MIN: f64 = 0.8;
const MEMORY_MIB_MAX: f64 = 64.0;

/// How often the stream is asked how much it has.
const POLL: Duration = Duration::from_millis(20);

#[derive(clap::Args)]
pub struct Args {
    /// Lines in the file
    #[arg(long, default_value_t = 2_000_000)]
    lines: u64,
    /// Bytes of a line
    #[arg(long, default_value_t = 200)]
    line_bytes: usize,
    /// Shards of each stream
    #[arg(long, default_value_t = 8)]
    shards: u32,
    /// Rounds for each program
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

struct Run {
    lines_per_s: f64,
    cpu: Duration,
    peak_mib: f64,
}

/// Returns whether the agent meets its targets.
pub async fn run(binary: &Path, args: &Args) -> bool {
    let cluster = Cluster::start(binary, "throttle = false").await;
    let directory = tempfile::tempdir().expect("a directory");
    let log = directory.path().join("app.log");
    let mut file = BufWriter::new(fs::File::create(&log).expect("a file"));
    let width = args.line_bytes.saturating_sub(1);
    (0..args.lines).for_each(|line| writeln!(file, "{line:x<width$}").expect("room for the file"));
    file.into_inner().expect("room for the file").sync_all().expect("a disk");

    let mut table = crate::table(&["round", "program", "lines/s", "CPU µs per line", "peak MiB"]);
    let (mut ratios, mut peak_mib) = (Vec::new(), 0_f64);
    for round in 0..args.rounds {
        let (put_stream, agent_stream) = (format!("put-{round}"), format!("agent-{round}"));
        let config = directory.path().join(format!("{agent_stream}.json"));
        let flow = json!({"filePattern": log, "kinesisStream": agent_stream, "initialPosition": "START_OF_FILE"});
        fs::write(&config, json!({"flows": [flow]}).to_string()).expect("a file");
        let put = ["put", &put_stream, "--file", log.to_str().expect("a path")];
        let agent = ["agent", "--config", config.to_str().expect("a path")];
        let put = measure(&cluster, &put_stream, &put, args).await;
        let agent = measure(&cluster, &agent_stream, &agent, args).await;
        ratios.push(agent.lines_per_s / put.lines_per_s);
        peak_mib = peak_mib.max(agent.peak_mib);
        for (name, run) in [("put --file", put), ("agent", agent)] {
            let cpu_us = run.cpu.as_secs_f64() * 1e6 / args.lines as f64;
            let figures = [format!("{:.0}", run.lines_per_s), format!("{cpu_us:.1}"), format!("{:.0}", run.peak_mib)];
            table.add_row([(round + 1).to_string(), name.into()].into_iter().chain(figures));
        }
    }
    ratios.sort_by(f64::total_cmp);
    let ratio = ratios.get(ratios.len() / 2).copied().unwrap_or_default();
    println!("{table}\n");
    println!("agent / put: {ratio:.2} (median; target: at least {RATIO_MIN})");
    println!("the agent's peak memory: {peak_mib:.0} MiB (target: at most {MEMORY_MIB_MAX})");
    ratio >= RATIO_MIN && peak_mib <= MEMORY_MIB_MAX
}

/// Times a program from its start until the stream has every line.
async fn measure(cluster: &Cluster, stream: &str, arguments: &[&str], args: &Args) -> Run {
    let client = cluster.client().await;
    client.stream(stream).create(args.shards, Default::default()).await.expect("a stream");
    let started = Instant::now();
    let mut child = cluster.braid(arguments).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("braid runs");
    let (mut peak_mib, mut stored, mut progressed) = (0.0, 0, started);
    while stored < args.lines && progressed.elapsed() < braid_jepsen::cluster::BOUND {
        peak_mib = peak_memory_mib(child.id()).unwrap_or(peak_mib);
        tokio::time::sleep(POLL).await;
        let contents = client.stream_contents(stream, None).await.expect("the stream's contents");
        let now = contents.shards.iter().map(|shard| shard.records).sum();
        if std::mem::replace(&mut stored, now) < now {
            progressed = Instant::now();
        }
    }
    let lines_per_s = args.lines as f64 / started.elapsed().as_secs_f64();
    let run = Run { lines_per_s, cpu: cpu_time(child.id()), peak_mib: peak_memory_mib(child.id()).unwrap_or(peak_mib) };
    braid_jepsen::cluster::end_all([&mut child]);
    assert_eq!(stored, args.lines, "records in {stream}");
    run
}

/// `None` once the process has ended.
fn peak_memory_mib(process: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(kib.trim_end_matches("kB").trim().parse::<f64>().ok()? / 1024.0)
}
