//! Commits with metadata under a consumer group's lease.

use braid_stream::command::{GroupCommand, SetLevel};
use braid_stream::consumer_group::{
    Change, Commit, ConsumerGroupCommand, ConsumerGroupRefused as Refused, Given, Place, Start,
};
use braid_stream::group::{Applied, Group};
use braid_stream::ids::StreamId;
use braid_stream::limits::{CLUSTER_METADATA_BYTES_MAX, GROUP_METADATA_BYTES_MAX};
use braid_stream::name::{ConsumerName, MemberName};
use braid_stream::{GroupId, Level, Offset, SequenceNumber};

struct Fixture {
    group: Group,
    stream: StreamId,
}

fn name() -> ConsumerName {
    ConsumerName::parse("g").unwrap()
}

fn member() -> MemberName {
    MemberName::parse("m").unwrap()
}

fn number(offset: u64) -> SequenceNumber {
    SequenceNumber { created_s: 1, shard_index: 0, offset: Offset(offset), arrival_s: 1 }
}

fn after(offset: u64) -> Place {
    Place::After(number(offset))
}

impl Fixture {
    /// The member holds shard 0 with epoch 101.
    fn new() -> Fixture {
        let mut fixture = Fixture { group: Group::new(GroupId::PLACES), stream: StreamId(1) };
        fixture.group.apply(0, &GroupCommand::SetLevel(SetLevel { level: Level::FENCING }));
        fixture.create(100);
        fixture
    }

    fn create(&mut self, at_ms: u64) {
        self.apply(Change::Create { at_ms, start: Start::Horizon }).unwrap();
        self.grant(0);
    }

    fn grant(&mut self, epoch: u64) {
        self.apply(Change::Assign { given: vec![Given { shard: 0, epoch, to: member() }], forgotten: vec![] }).unwrap();
    }

    fn apply(&mut self, change: Change) -> Result<(), Refused> {
        let command = GroupCommand::ConsumerGroup(ConsumerGroupCommand { stream: self.stream, name: name(), change });
        let applied = self.group.apply(self.group.applied().unwrap() + 1, &command);
        assert_eq!(self.group.check(), []);
        let Applied::ConsumerGroup(result) = applied else { panic!("{applied:?}") };
        result
    }

    fn commit(&mut self, epoch: u64, number: u64, place: Option<Place>, metadata: &str) -> Result<(), Refused> {
        self.apply(Change::Commit(Commit {
            member: member(),
            shard: 0,
            epoch,
            number,
            place,
            metadata: metadata.into(),
        }))
    }

    fn metadata(&self) -> &str {
        assert_eq!(Group::decode(&self.group.encode()).as_ref(), Ok(&self.group));
        str::from_utf8(self.group.consumers().commits().metadata(self.stream, &name(), 0)).unwrap()
    }

    fn stored(&self) -> (Place, &str) {
        (self.group.consumers().get(self.stream, &name()).unwrap().leases[&0].place, self.metadata())
    }
}

#[test]
fn a_delayed_commit_never_overwrites_a_later_one() {
    let mut fixture = Fixture::new();
    fixture.commit(101, 1, Some(after(5)), "one").unwrap();
    fixture.commit(101, 2, None, "two").unwrap();
    fixture.commit(101, 2, None, "two").unwrap();
    for (number, place) in [(1, Some(after(5))), (2, None), (3, Some(after(4)))] {
        assert_eq!(fixture.commit(101, number, place, "one"), Err(Refused::StaleCommit { shard: 0 }));
    }
    assert_eq!(fixture.stored(), (after(5), "two"));
}

#[test]
fn only_the_current_lease_commits() {
    let (mut fixture, lost) = (Fixture::new(), Err(Refused::LeaseLost { shard: 0 }));
    fixture.commit(101, 7, Some(after(5)), "old").unwrap();
    fixture.apply(Change::Report { member: member(), progress: vec![], released: vec![(0, 1)] }).unwrap();
    assert_eq!(fixture.commit(101, 8, Some(after(6)), "released"), lost);
    fixture.grant(1);
    assert_eq!(fixture.commit(101, 8, Some(after(6)), "granted again"), lost);
    assert_eq!(fixture.stored(), (after(5), "old"));
    fixture.commit(102, 1, None, "new").unwrap();
    fixture.apply(Change::Delete).unwrap();
    fixture.create(200);
    assert_eq!(fixture.commit(101, 9, None, "deleted group"), lost);
}

#[test]
fn a_finished_shard_keeps_its_metadata_and_accepts_the_retry() {
    let mut fixture = Fixture::new();
    fixture.commit(101, 1, Some(Place::End), "totals").unwrap();
    fixture.commit(101, 1, Some(Place::End), "totals").unwrap();
    assert_eq!(fixture.commit(101, 2, None, "more"), Err(Refused::LeaseLost { shard: 0 }));
    assert_eq!(fixture.stored(), (Place::End, "totals"));
}

#[test]
fn metadata_goes_with_its_position() {
    let forget = Change::Assign { given: vec![], forgotten: vec![0] };
    for change in [Change::Reset { start: Start::Horizon }, Change::GoOn { after: number(1) }, Change::Delete, forget] {
        let mut fixture = Fixture::new();
        fixture.commit(101, 1, Some(after(5)), "batch").unwrap();
        fixture.apply(change).unwrap();
        assert!(fixture.commit(101, 1, Some(after(5)), "batch").is_err());
        assert_eq!(fixture.metadata(), "");
    }
}

#[test]
fn metadata_is_bounded_per_group_and_per_cluster() {
    let (mut fixture, full) = (Fixture::new(), "x".repeat(GROUP_METADATA_BYTES_MAX));
    let refused = fixture.commit(101, 1, Some(after(5)), &format!("{full}x"));
    assert!(matches!(refused, Err(Refused::TooMuchMetadata { .. })));
    assert_eq!(fixture.stored(), (Place::Start, ""));
    for _ in 0..CLUSTER_METADATA_BYTES_MAX / GROUP_METADATA_BYTES_MAX {
        fixture.commit(101, 1, None, &full).unwrap();
        fixture.commit(101, 2, None, &full).unwrap();
        fixture.stream.0 += 1;
        fixture.create(100);
    }
    assert!(matches!(fixture.commit(101, 1, None, &full), Err(Refused::TooMuchMetadata { .. })));
}
