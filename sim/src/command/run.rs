//! Replays one seed, or explores many.

use std::time::{Duration, Instant};

use braid_sim::plan::{Drops, Profile};
use braid_sim::run::{Options, Report, run as simulate};

use super::tally::Tally;
use super::{core_seconds, many};
use crate::RunArgs;

/// How often an exploration prints its progress.
const PROGRESS: Duration = Duration::from_secs(10);

/// An exploration stops after this many failures.
const FAILURES_MAX: usize = 10;

/// Replays or explores.
pub fn run(args: RunArgs) -> Result<bool, String> {
    let drops = drops(&args.without).map_err(|why| format!("--without: {why}"))?;
    let common = Options { trace: args.trace, drops, ..args.subject.options()? };
    let options = |seed| Options { seed, ..common.clone() };
    Ok(match (args.seed, args.seeds, args.minutes) {
        (Some(seed), ..) => replay(options(seed)),
        (None, Some(seeds), _) => explore(&args, options, Some(seeds), None),
        (None, None, Some(minutes)) => explore(&args, options, None, Some(Duration::from_secs_f64(minutes * 60.0))),
        (None, None, None) => return Err("say what to run: --seed S, --seeds N or --minutes N; or see --help".into()),
    })
}

/// Parses a number, or derives one from any other text.
pub fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| {
        // Few enough digits to type.
        text.bytes().fold(0xcbf2_9ce4_8422_2325, |h: u64, b| (h ^ u64::from(b)).wrapping_mul(0x100_0000_01b3)) >> 24
    })
}

fn drops(without: &[String]) -> Result<Drops, String> {
    let mut drops = Drops::default();
    for item in without {
        let (kind, nth) = item.split_at(1.min(item.len()));
        let nth = nth.parse().map_err(|_| format!("{item:?} is not f, t or c and a number"))?;
        match kind {
            "f" => drops.faults.push(nth),
            "t" => drops.triggers.push(nth),
            "c" => drops.clients.push(nth),
            _ => return Err(format!("{item:?} is not f, t or c and a number")),
        }
    }
    Ok(drops)
}

fn replay(options: Options) -> bool {
    let report = simulate(options.clone());
    println!("seed {}\n{}", options.seed, report.plan);
    println!(
        "{:.1} simulated seconds in {:.2} core-seconds; {} events, {} records acknowledged; \
         fingerprint {:016x} after {} polls",
        report.took as f64 / 1e9,
        core_seconds(),
        report.events,
        report.acknowledged,
        report.fingerprint.0,
        report.fingerprint.1,
    );
    for (name, count) in report.faults.iter().filter(|(_, count)| **count > 0) {
        println!("  {count:>4} {name}");
    }
    if report.violations.is_empty() {
        println!("nothing was violated");
        return true;
    }
    tell_failure(&report);
    false
}

fn explore(
    args: &RunArgs,
    options: impl Fn(u64) -> Options + Sync,
    seeds: Option<u64>,
    time: Option<Duration>,
) -> bool {
    let from = number(&args.from);
    let started = Instant::now();
    println!("exploring from seed {from}, {} at a time", args.jobs);
    let mut tally = Tally::default();
    let mut said = Instant::now();
    let mut failures = 0;
    let make = |nth| {
        let over = seeds.is_some_and(|seeds| nth >= seeds) || time.is_some_and(|time| started.elapsed() >= time);
        (!over).then(|| options(from.wrapping_add(nth)))
    };
    many(args.jobs, make, |report| {
        tally.add(&report);
        if !report.violations.is_empty() {
            failures += 1;
            tell_failure(&report);
        }
        if said.elapsed() >= PROGRESS {
            said = Instant::now();
            println!("{}", tally.progress(started.elapsed()));
        }
        failures < FAILURES_MAX
    });
    println!("{}", tally.progress(started.elapsed()));
    print!("{}", tally.summary(core_seconds()));
    failures == 0
}

/// Prints a failure: the violations, the story, and the commands to replay and shrink it.
pub fn tell_failure(report: &Report) {
    let options = &report.options;
    println!("\n=== seed {} FAILED: {} violations", options.seed, report.violations.len());
    for violation in &report.violations {
        println!("  {violation}");
    }
    println!("--- the last lines");
    for line in &report.last_lines {
        println!("{line}");
    }
    println!("--- replay with:   {}", command(options));
    println!("--- shrink with:   cargo sim shrink --seed {}{}{}\n", options.seed, profile(options), bug(options));
}

fn profile(options: &Options) -> String {
    match (&options.scenario, options.profile) {
        (Some((bug, _)), _) => format!(" --scenario {}", bug.name()),
        (None, Profile::Mixed) => String::new(),
        (None, other) => format!(" --profile \"{other}\""),
    }
}

fn bug(options: &Options) -> String {
    options.bug.as_ref().map_or(String::new(), |bug| format!(" --bug {bug}"))
}

/// The command that repeats this run.
pub fn command(options: &Options) -> String {
    let d = &options.drops;
    let numbered = |letter: char, list: &[usize]| list.iter().map(move |n| format!("{letter}{n}")).collect::<Vec<_>>();
    let dropped = [numbered('f', &d.faults), numbered('t', &d.triggers), numbered('c', &d.clients)].concat();
    let without = if dropped.is_empty() { String::new() } else { format!(" --without {}", dropped.join(",")) };
    format!("cargo sim --seed {}{}{}{without}", options.seed, profile(options), bug(options))
}
