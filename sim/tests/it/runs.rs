//! Whole runs, without probes: `cargo sim` does the same with them, for much longer.

use braid_sim::plan::{Drops, Plan, Profile};
use braid_sim::run::{Options, run};

#[test]
fn a_seed_replays() {
    for seed in [11, 12] {
        let of = |report: braid_sim::run::Report| (report.fingerprint, report.took, report.events, report.faults);
        let options = Options { seed, ..Options::default() };
        assert_eq!(of(run(options.clone())), of(run(options)), "seed {seed}");
    }
}

#[test]
fn nothing_is_violated_and_much_is_done() {
    let mut acknowledged = 0;
    // Few, because this build is several times slower than that of `cargo sim`.
    for seed in [21, 22, 24, 25] {
        let report = run(Options { seed, ..Options::default() });
        let told: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
        assert!(told.is_empty(), "seed {seed}:\n{}", told.join("\n"));
        acknowledged += report.acknowledged;
    }
    assert!(acknowledged > 1_000, "{acknowledged} records");
}

/// A world that ended before its feature's last step would pass without testing it.
#[cfg(feature = "probe")]
#[test]
fn small_worlds_reach_every_step_of_their_features() {
    for feature in braid_sim::plan::Feature::ALL {
        let mut missing = feature.steps().to_vec();
        let mut seeds = (0..200).filter(|seed| Plan::draw(*seed, Profile::Small).features.contains(feature));
        while !missing.is_empty() {
            let seed = seeds.next().unwrap_or_else(|| panic!("{feature:?} never reaches {missing:?}"));
            let report = run(Options { seed, profile: Profile::Small, ..Options::default() });
            assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
            missing.retain(|step| !report.marks.contains_key(step));
        }
    }
}

#[test]
fn what_is_left_out_of_a_plan_leaves_the_rest_as_it_was() {
    let mut plans = (0..100).map(|seed| Plan::draw(seed, Profile::Swarm));
    let has_some = |plan: &Plan| plan.faults.len() > 3 && plan.clients() > 2;
    let whole = plans.find(has_some).expect("a seed with something to leave out");
    let less = whole.clone().without(&Drops { faults: vec![1], triggers: Vec::new(), clients: vec![0] });
    assert_eq!((less.faults.len(), less.clients()), (whole.faults.len() - 1, whole.clients() - 1));
    assert_eq!((less.faults[0], less.faults[1]), (whole.faults[0], whole.faults[2]));
    assert_eq!(less.topology, whole.topology);
}

/// Few seeds get this far, so no mark can show that the hoarder still works.
#[test]
fn a_full_budget_of_devices_leaves_room_for_leases() {
    let hoarder =
        |plan: &Plan| plan.workload.lessees.iter().find(|lessee| lessee.hoards).map(|lessee| lessee.client.id);
    let plans = (0..1_000).map(|seed| Plan::draw(seed, Profile::Swarm));
    let plans = plans.filter(|plan| hoarder(plan).is_some() && !plan.topology.upgraded && plan.duration_ms >= 30_000);
    let plan = plans.min_by_key(|plan| plan.topology.nodes() * plan.topology.groups).expect("a seed with a hoarder");
    let others = plan.workload.clients().enumerate().filter(|(_, client)| Some(client.id) != hoarder(&plan));
    let drops = Drops {
        faults: (0..plan.faults.len()).collect(),
        triggers: (0..plan.triggers.len()).collect(),
        clients: others.map(|(index, _)| index).collect(),
    };
    let report = run(Options { seed: plan.seed, drops, ..Options::default() });
    assert!(report.has_filled_devices && report.violations.is_empty(), "seed {}: {:?}", plan.seed, report.violations);
}
