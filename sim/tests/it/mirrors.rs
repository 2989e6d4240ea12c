//! Two clusters and a mirror under faults.

use braid_probe::Bug;
use braid_sim::plan::Profile;
use braid_sim::run::{Options, run};

#[test]
fn each_planted_bug_of_mirrors_is_found() {
    for (bug, checker) in [
        (Bug::MirrorTakesWrites, "one record for each number"),
        (Bug::MirrorStampsItsTime, "mirror is a prefix"),
        (Bug::ForcedPromotionKeepsShards, "one record for each number"),
        (Bug::SwitchBeforeDrain, "one record for each number"),
    ] {
        let is_found = |seed| {
            let report =
                run(Options { seed, profile: Profile::Mirrors, bug: Some(bug.name().into()), ..Options::default() });
            report.violations.iter().any(|violation| violation.checker == checker)
        };
        assert!((1..=60).any(is_found), "{}", bug.name());
    }
}
