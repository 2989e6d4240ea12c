//! Runs each seed in two processes. If the runs differ, the simulator is broken.

use std::process::{Command, Stdio};

use braid_sim::plan::Profile;
use braid_sim::run::{Options, run as simulate};

use super::many;

/// Prints the fingerprints of some seeds, in order.
pub fn print(from: u64, seeds: u64, profile: Option<Profile>) -> bool {
    let mut found = Vec::new();
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let make = |nth| (nth < seeds).then(|| options(from + nth, profile));
    many(jobs, make, |report| {
        // Libraries seed their global hashers once, in the first run that needs them. So only the clock's count must repeat.
        let (_, clock_reads) = report.leaks;
        found.push((report.options.seed, report.fingerprint, report.took, report.events, clock_reads));
        true
    });
    found.sort_unstable();
    for (seed, (trace, polls), took, events, clock_reads) in found {
        println!("{seed} {trace:016x} {polls} {took} {events} {clock_reads}");
    }
    true
}

/// Compares two processes, one of which has another working directory and another environment. The first few seeds run
/// a third time, here in this process.
pub fn run(from: u64, seeds: u64, profile: Option<Profile>) -> bool {
    let program = std::env::current_exe().expect("this program has a path");
    let mut arguments = vec!["fingerprints".to_owned(), format!("--from={from}"), format!("--seeds={seeds}")];
    arguments.extend(profile.map(|profile| format!("--profile={profile}")));
    let mut there = Command::new(&program);
    there.args(&arguments).env_clear().env("SOMETHING", "else").current_dir("/").stdout(Stdio::piped());
    let mut here = Command::new(&program);
    here.args(&arguments).stdout(Stdio::piped());
    let (first, second) = (here.output(), there.output());
    let (Ok(first), Ok(second)) = (first, second) else {
        println!("the simulator could not be started a second time");
        return false;
    };
    let lines = |output: &[u8]| String::from_utf8_lossy(output).lines().map(str::to_owned).collect::<Vec<_>>();
    let (first, second) = (lines(&first.stdout), lines(&second.stdout));
    let mut mismatches = 0;
    if first.len() as u64 != seeds || second.len() as u64 != seeds {
        println!("{seeds} seeds were asked for; the processes ran {} and {}", first.len(), second.len());
        mismatches += 1;
    }
    for (a, b) in first.iter().zip(&second) {
        if a != b {
            mismatches += 1;
            println!("differs:\n  {a}\n  {b}");
        }
    }
    // This process has another state of its allocator and threads, and another order of runs.
    for (nth, line) in first.iter().take(3).enumerate() {
        let report = simulate(options(from + nth as u64, profile));
        let expected = format!("{} {:016x} {} ", report.options.seed, report.fingerprint.0, report.fingerprint.1);
        if !line.starts_with(&expected) {
            mismatches += 1;
            println!("differs:\n  {line}\n  {expected}");
        }
    }
    println!("{seeds} seeds run twice, in two processes: {mismatches} mismatches");
    mismatches == 0
}

/// By default, small and large worlds take turns, because each reaches code that the other does not.
fn options(seed: u64, profile: Option<Profile>) -> Options {
    let profile = profile.unwrap_or(if seed.is_multiple_of(2) { Profile::Small } else { Profile::Swarm });
    Options { seed, profile, ..Options::default() }
}
