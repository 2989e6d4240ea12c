//! Tests of leases and their assignment.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::ids::Offset;

fn member(name: &str) -> MemberName {
    MemberName::parse(name).unwrap()
}

fn members(names: &[&str]) -> BTreeSet<MemberName> {
    names.iter().map(|name| member(name)).collect()
}

fn after(shard: u32, offset: u64) -> Place {
    Place::After(SequenceNumber { created_s: 1, shard_index: shard, offset: Offset(offset), arrival_s: 1 })
}

struct Script {
    groups: ConsumerGroups,
    shards: BTreeMap<u32, ShardFacts>,
}

const STREAM: StreamId = StreamId(1);

impl Script {
    fn new(shards: u32) -> Script {
        let open = |shard| (shard, ShardFacts { parents: vec![], closed_ms: None });
        let mut script = Script { groups: ConsumerGroups::default(), shards: (0..shards).map(open).collect() };
        script.change(Change::Create { at_ms: 1, start: Start::Horizon });
        script
    }

    fn change(&mut self, change: Change) {
        let name = ConsumerName::parse("g").unwrap();
        self.groups.apply(&ConsumerGroupCommand { stream: STREAM, name, change }).unwrap();
        assert_eq!(self.groups.check(), Vec::<String>::new());
    }

    fn group(&self) -> &ConsumerGroup {
        self.groups.of(STREAM).next().unwrap().1
    }

    /// Carries out a plan. Returns what members are asked for.
    fn plan(&mut self, alive: &BTreeSet<MemberName>, overdue: &BTreeSet<u32>) -> BTreeSet<u32> {
        let Plan { given, forgotten, asked } = plan(self.group(), &self.shards, alive, overdue);
        self.change(Change::Assign { given, forgotten });
        asked
    }

    fn report(&mut self, name: &str, shard: u32, epoch: u64, place: Place) {
        let progress = vec![Progress { shard, epoch, place }];
        self.change(Change::Report { member: member(name), progress, released: vec![] });
    }

    fn release(&mut self, shards: &BTreeSet<u32>) {
        for shard in shards {
            let Lease { epoch, holder, .. } = self.group().leases[shard].clone();
            let (member, released) = (holder.unwrap(), vec![(*shard, epoch)]);
            self.change(Change::Report { member, progress: vec![], released });
        }
    }

    fn counts(&self) -> Vec<usize> {
        let mut counts: BTreeMap<&MemberName, usize> = BTreeMap::new();
        for holder in self.group().leases.values().filter_map(|lease| lease.holder.as_ref()) {
            *counts.entry(holder).or_default() += 1;
        }
        counts.into_values().collect()
    }
}

#[test]
fn a_group_keeps_its_first_start_offset_until_it_commits() {
    let mut script = Script::new(1);
    script.plan(&members(&["a"]), &BTreeSet::new());
    let from = |offset| Place::From(Offset(offset));
    for (reported, next) in [(from(3), 3), (from(50), 3), (after(0, 60), 61), (from(70), 61)] {
        script.report("a", 0, 1, reported);
        assert_eq!(script.group().leases[&0].place.next_offset(), Some(Offset(next)), "{reported:?}");
    }
    script.change(Change::Reset { start: Start::Horizon });
    assert_eq!(script.group().leases[&0].place.next_offset(), None);
}

#[test]
fn a_new_member_gets_its_share_and_nobody_elses_shards_move() {
    let (mut script, none) = (Script::new(10), BTreeSet::new());
    assert_eq!(script.plan(&members(&["a", "b"]), &none), none);
    assert_eq!(script.counts(), [5, 5]);
    let asked = script.plan(&members(&["a", "b", "c"]), &none);
    assert_eq!(asked.len(), 3);
    script.release(&asked);
    assert_eq!(script.plan(&members(&["a", "b", "c"]), &none), none);
    let counts = script.counts();
    assert!(counts.iter().all(|count| [3, 4].contains(count)), "{counts:?}");
    script.plan(&members(&["a", "c"]), &none);
    assert_eq!(script.counts(), [5, 5], "the dead member's shards go to the others");
}

#[test]
fn a_member_that_lost_its_lease_moves_nothing() {
    let mut script = Script::new(1);
    script.plan(&members(&["a"]), &BTreeSet::new());
    script.report("a", 0, 1, after(0, 7));
    script.plan(&members(&["b"]), &BTreeSet::new());
    script.report("a", 0, 1, after(0, 9));
    assert_eq!(script.group().leases[&0].place, after(0, 7), "an old epoch");
    script.report("b", 0, 2, after(0, 3));
    assert_eq!(script.group().leases[&0].place, after(0, 7), "places don't go back");
    script.report("b", 0, 2, after(0, 8));
    assert_eq!(script.group().leases[&0].place, after(0, 8));
    script.change(Change::Reset { start: Start::At(5) });
    script.report("b", 0, 2, after(0, 9));
    assert_eq!(script.group().leases[&0].place, Place::Start, "a reset ends all leases");
}

#[test]
fn a_merged_shard_waits_for_both_of_its_parents() {
    let (mut script, all) = (Script::new(2), members(&["a"]));
    for parent in 0..2 {
        script.shards.get_mut(&parent).unwrap().closed_ms = Some(9);
    }
    script.shards.insert(2, ShardFacts { parents: vec![0, 1], closed_ms: None });
    let held = |script: &Script| script.group().leases_of(&member("a")).map(|it| it.0).collect::<Vec<_>>();
    script.plan(&all, &BTreeSet::new());
    script.report("a", 0, 1, Place::End);
    script.plan(&all, &BTreeSet::new());
    assert_eq!(held(&script), [1]);
    script.report("a", 1, 1, Place::End);
    script.plan(&all, &BTreeSet::new());
    assert_eq!(held(&script), [2]);
    script.shards.remove(&0);
    script.plan(&all, &BTreeSet::new());
    assert!(!script.group().leases.contains_key(&0), "what the stream has forgotten is forgotten here");
}

proptest! {
    /// Members come, go, and ignore what they are asked for. In the end, everything is spread evenly, and nothing moves.
    #[test]
    fn any_history_ends_evenly(
        shards in 1..40u32,
        steps in vec((vec(0..6u8, 1..6), any::<bool>()), 1..12),
    ) {
        let mut script = Script::new(shards);
        let mut asked = BTreeSet::new();
        for (alive, obeys) in steps {
            let alive: BTreeSet<MemberName> = alive.iter().map(|nth| member(&format!("m{nth}"))).collect();
            let overdue = if obeys { BTreeSet::new() } else { std::mem::take(&mut asked) };
            if obeys {
                script.release(&std::mem::take(&mut asked));
            }
            asked = script.plan(&alive, &overdue);
            for _ in 0..2 {
                script.release(&std::mem::take(&mut asked));
                asked = script.plan(&alive, &BTreeSet::new());
            }
            prop_assert!(asked.is_empty(), "nothing more to move");
            let counts = script.counts();
            prop_assert_eq!(counts.iter().sum::<usize>(), shards as usize);
            prop_assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{:?}", counts);
        }
    }
}
