//! Real workers under faults, with each kind of destination.

use std::process::Command;

use braid_sim::deliveries::Target;
use braid_sim::plan::{Plan, Profile};
use braid_sim::run::{Options, run};

/// Runs the program, because only that replaces the clock and the randomness which the iceberg crate takes from the system.
#[test]
fn each_destination_gets_each_record_once_while_workers_fail() {
    for target in [Target::JsonFiles, Target::Iceberg, Target::Table] {
        let fits =
            |seed: &u64| Plan::draw(*seed, Profile::Deliveries).delivery.is_some_and(|plan| plan.target == target);
        // Not every run has a replay and a fault of a worker.
        let has_both = |seed: u64| {
            let mut simulator = Command::new(env!("CARGO_BIN_EXE_braid-sim"));
            let output = simulator.args(["--profile", "deliveries", "--seed", &seed.to_string()]).output().unwrap();
            let report = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success() && report.contains("nothing was violated"), "{target:?}: {report}");
            report.contains("delivery replayed") && report.contains(" worker ")
        };
        assert!((1..).filter(fits).take(10).any(has_both), "{target:?}");
    }
}

/// A pending batch that expired at the end of a closed shard was counted twice, in about one of ten such runs.
#[test]
fn expired_records_are_counted_once() {
    let expires = |seed: &u64| {
        let plan = Plan::draw(*seed, Profile::Deliveries).delivery.unwrap();
        plan.retention_ms.is_some() && plan.target != Target::Iceberg
    };
    for seed in (1..).filter(expires).take(20) {
        let report = run(Options { seed, profile: Profile::Deliveries, ..Options::default() });
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
    }
}
