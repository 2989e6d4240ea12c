//! Hunts planted bugs: do the checkers find each one, and how soon?

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use braid_probe::Bug;
use braid_sim::plan::Profile;
use braid_sim::run::{Options, Report};

use super::{core_seconds, corpus, many};
use crate::MutantsArgs;

/// A bug that about every tenth run must show.
const CANARY: Bug = Bug::AckBeforeFsync;

/// The canary must be found within this many seeds.
const CANARY_SEEDS: u64 = 200;

/// Prints every bug.
pub fn list() -> bool {
    for bug in Bug::ALL {
        println!("{:<26} {:<9} {}", bug.name(), format!("{:?}", bug.layer()), bug.about());
    }
    true
}

/// Fails in a build that has no planted bugs.
pub fn need_probe() -> Result<(), String> {
    if cfg!(feature = "probe") {
        return Ok(());
    }
    Err("this build has no bugs to plant: use cargo sim, which is built with the feature `probe`".into())
}

/// The hunt for one bug.
#[derive(Default)]
struct Hunt {
    seeds: u64,
    /// How often the code reached the place of the planted bug.
    reached: u64,
    /// The last run that exposed it.
    catch: Option<Report>,
    /// Whether the corpus has a scenario that exposes it.
    is_stored: bool,
}

impl Hunt {
    fn run(bug: Bug, args: &MutantsArgs) -> Result<Hunt, String> {
        let mut hunt = Hunt::default();
        if let Some(plan) = corpus::load(bug)? {
            hunt.is_stored = hunt.until_caught(args.jobs, corpus::replays(bug, &plan));
        }
        let until = core_seconds() + args.minutes * 60.0;
        // Every bug has its own seeds, so that one lucky seed does not catch several bugs.
        let next = AtomicU64::new(args.from.unwrap_or(1_000_000 * (1 + bug as u64)));
        let make = |_| {
            let (seed, bug) = (next.fetch_add(1, Ordering::Relaxed), Some(bug.name().into()));
            (core_seconds() < until).then(|| Options { seed, bug, profile: args.profile, ..Options::default() })
        };
        while !hunt.is_stored && hunt.until_caught(args.jobs, make) && args.store {
            hunt.is_stored = corpus::store(bug, &hunt.catch.as_ref().expect("it was caught").plan, args.jobs)?;
        }
        Ok(hunt)
    }

    /// Returns whether one of the runs exposed the bug.
    fn until_caught(&mut self, jobs: usize, make: impl Fn(u64) -> Option<Options> + Sync) -> bool {
        let mut is_caught = false;
        many(jobs, make, |report| {
            self.seeds += 1;
            self.reached += report.planted;
            is_caught = !report.violations.is_empty();
            if is_caught {
                self.catch = Some(report);
            }
            !is_caught
        });
        is_caught
    }

    /// The last columns of its line in the table.
    fn outcome(&self) -> String {
        let Some(catch) = &self.catch else {
            return format!("{:>10}  NOT CAUGHT (its code was reached {} times)", "-", self.reached);
        };
        let mut checkers: Vec<&str> = catch.violations.iter().map(|violation| violation.checker).collect();
        checkers.dedup();
        let stored = if self.is_stored { " (in the corpus)" } else { "" };
        format!("{:>10}  {}{stored}", catch.options.seed, checkers.join(", "))
    }
}

/// Hunts all bugs, or only some, and prints the table.
pub fn run(args: &MutantsArgs) -> Result<bool, String> {
    need_probe()?;
    let named = |name: &String| Bug::named(name).ok_or_else(|| format!("no bug is called {name:?}; see --list"));
    let bugs =
        if args.bug.is_empty() { Bug::ALL.to_vec() } else { args.bug.iter().map(named).collect::<Result<_, _>>()? };
    println!("{:<26} {:<9} {:>6} {:>9} {:>10}  caught by", "bug", "layer", "seeds", "core-s", "seed");
    let mut by_layer: BTreeMap<_, (u32, u32)> = BTreeMap::new();
    for bug in &bugs {
        let started = core_seconds();
        let hunt = Hunt::run(*bug, args)?;
        let (layer, seconds) = (format!("{:?}", bug.layer()), core_seconds() - started);
        println!("{:<26} {layer:<9} {:>6} {seconds:>9.1} {}", bug.name(), hunt.seeds, hunt.outcome());
        let (caught, of) = by_layer.entry(bug.layer()).or_default();
        (*caught, *of) = (*caught + u32::from(hunt.catch.is_some()), *of + 1);
    }
    let caught: u32 = by_layer.values().map(|(caught, _)| caught).sum();
    for (layer, (caught, of)) in &by_layer {
        println!("{layer:?}: {caught} of {of}");
    }
    println!("{caught} of {} caught", bugs.len());
    Ok(caught as usize == bugs.len())
}

/// Fails unless a planted bug is found: a simulator that finds nothing proves nothing.
pub fn canary() -> Result<bool, String> {
    need_probe()?;
    let mut found = None;
    let mut seeds = 0;
    let make = |nth| {
        (nth < CANARY_SEEDS).then(|| Options {
            seed: 77_000 + nth,
            profile: Profile::Mixed,
            bug: Some(CANARY.name().into()),
            ..Options::default()
        })
    };
    many(std::thread::available_parallelism().map_or(1, usize::from), make, |report| {
        seeds += 1;
        found = report.violations.first().map(|v| (report.options.seed, v.checker));
        found.is_none()
    });
    match &found {
        Some((seed, checker)) => println!("the canary ({}) is found by [{checker}], seed {seed}", CANARY.name()),
        None => println!("the canary ({}) was NOT found in {seeds} seeds: the simulator is blind", CANARY.name()),
    }
    Ok(found.is_some())
}
