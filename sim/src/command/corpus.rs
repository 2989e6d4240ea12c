//! The corpus: for a planted bug, a stored plan that exposes it with many seeds.
//!
//! A seed alone does not last. Any change to the simulator alters the plan that it draws, and any change to a node alters the
//! order of events. So a scenario stores the plan, and is replayed with new seeds until it finds its bug again.

use std::fs;
use std::io;
use std::path::PathBuf;

use braid_probe::Bug;
use braid_sim::plan::Plan;
use braid_sim::run::Options;

use super::many;
use super::run::tell_failure;

/// A scenario that finds its bug with none of so many seeds is stale.
const SEEDS_MAX: u64 = 100;

/// A plan is worth storing once so many further seeds have found the bug…
const HITS: u64 = 3;

/// …each within so many, on average.
const SEEDS_PER_HIT: u64 = 10;

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

fn path(bug: Bug) -> PathBuf {
    directory().join(format!("{}.json", bug.name()))
}

/// The bug's scenario, if it has one.
pub fn load(bug: Bug) -> Result<Option<Plan>, String> {
    let path = path(bug);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| format!("{}: {error}", path.display())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

/// The scenario that `--scenario` names.
pub fn named(name: &str) -> Result<(Bug, Plan), String> {
    let bug = Bug::named(name).ok_or_else(|| format!("no bug is called {name:?}; see `mutants --list`"))?;
    Ok((
        bug,
        load(bug)?.ok_or_else(|| format!("{name} has no scenario; `mutants --store --bug {name}` looks for one"))?,
    ))
}

/// Stores `plan`, which has exposed `bug` once, unless that was luck. Returns whether it did.
pub fn store(bug: Bug, plan: &Plan, jobs: usize) -> Result<bool, String> {
    let (mut hits, mut seeds) = (0, 0);
    let make = |nth| Some(planted(bug, plan, nth + 1));
    many(jobs, make, |report| {
        (hits, seeds) = (hits + u64::from(!report.violations.is_empty()), seeds + 1);
        hits < HITS && seeds < SEEDS_PER_HIT * (hits + 1)
    });
    if hits < HITS {
        return Ok(false);
    }
    let text = serde_json::to_string(plan).expect("a plan can be encoded") + "\n";
    fs::write(path(bug), text).map_err(|error| format!("{}: {error}", path(bug).display()))?;
    Ok(true)
}

/// The scenario's `nth` run with its bug. The first has the seed that it was found with.
pub fn planted(bug: Bug, plan: &Plan, nth: u64) -> Options {
    Options { seed: plan.seed + nth, bug: Some(bug.name().into()), ..clean(bug, plan) }
}

fn clean(bug: Bug, plan: &Plan) -> Options {
    Options { seed: plan.seed, scenario: Some((bug, plan.clone())), ..Options::default() }
}

/// The runs of a scenario with its bug.
pub fn replays(bug: Bug, plan: &Plan) -> impl Fn(u64) -> Option<Options> + Sync {
    move |nth| (nth < SEEDS_MAX).then(|| planted(bug, plan, nth))
}

fn all() -> Result<Vec<(Bug, Plan)>, String> {
    let failed = |error: io::Error| format!("{}: {error}", directory().display());
    let mut scenarios = Vec::new();
    for entry in fs::read_dir(directory()).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        scenarios.push(named(&path.file_stem().unwrap_or_default().to_string_lossy())?);
    }
    scenarios.sort_by_key(|(bug, _)| *bug);
    Ok(scenarios)
}

/// Runs each scenario without its bug, which must pass, and with it, which must fail with some seed.
pub fn run(quarter: Option<u64>, jobs: usize) -> Result<bool, String> {
    super::mutants::need_probe()?;
    let (first, step) = quarter.map_or((0, 1), |seed| (seed % 4, 4));
    let scenarios = Vec::from_iter(all()?.into_iter().skip(first as usize).step_by(step));
    let mut failed = 0;
    let clean_run = |nth: u64| scenarios.get(nth as usize).map(|(bug, plan)| clean(*bug, plan));
    many(jobs, clean_run, |report| {
        if !report.violations.is_empty() {
            failed += 1;
            tell_failure(&report);
        }
        true
    });
    // Most find their bug at once. Only the others are worth several seeds at a time.
    let mut missed = Vec::new();
    let first_run = |nth: u64| scenarios.get(nth as usize).map(|(bug, plan)| planted(*bug, plan, 0));
    many(jobs, first_run, |report| {
        missed.extend(report.options.scenario.filter(|_| report.violations.is_empty()));
        true
    });
    let mut stale = 0;
    for (bug, plan) in &missed {
        let mut is_found = false;
        let replay = replays(*bug, plan);
        many(
            jobs,
            |nth| replay(nth + 1),
            |report| {
                is_found = !report.violations.is_empty();
                !is_found
            },
        );
        if !is_found {
            stale += 1;
            println!("the scenario of {0} is stale: `cargo sim mutants --store --bug {0}` replaces it", bug.name());
        }
    }
    let (count, later) = (scenarios.len(), missed.len() - stale);
    println!("{count} scenarios: {failed} failed without their bug, {stale} are stale, {later} needed another seed");
    Ok(failed == 0 && stale == 0)
}

#[cfg(test)]
mod tests {
    /// A new field of a plan needs `#[serde(default)]`.
    #[test]
    fn every_scenario_is_read_and_names_a_planted_bug() {
        assert!(!super::all().unwrap().is_empty());
    }
}
