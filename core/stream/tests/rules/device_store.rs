//! The device store against a table in memory, and its compaction, expiry and limits.

use std::collections::BTreeMap;
use std::ops::Range;

use braid_stream::command::Trim;
use braid_stream::device_store::{
    self, Conflict, IndexUpdate, ItemsError, OrderedBytes, Page, Rows, RowsError, StoreWrite, Visit,
};
use braid_stream::limits::{STORE_ITEM_BYTES_MAX, STORE_PARTITION_BYTES_MAX};
use braid_stream::slot::Slot;
use braid_stream::tables::*;
use braid_stream::{Applied, Group, GroupCommand, GroupId, Level};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

pub const STORE: &str = "111122223333.us-east-1/braid-devices/store";
const NOW_S: u64 = 1_800_000_000;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Index(pub BTreeMap<Vec<u8>, Vec<u8>>);

impl OrderedBytes for Index {
    fn scan(&self, keys: Range<&[u8]>, backwards: bool, visit: Visit<'_>) -> Result<(), RowsError> {
        let mut entries = self.0.range(keys.start.to_vec()..keys.end.to_vec());
        let mut next = || if backwards { entries.next_back() } else { entries.next() };
        while next().is_some_and(|(key, value)| visit(key, value).is_continue()) {}
        Ok(())
    }
}

/// A group with its index and its log.
#[derive(Clone)]
pub struct Replica {
    pub group: Group,
    pub index: Index,
    pub log: Vec<GroupCommand>,
}

impl Replica {
    pub fn new(id: u32) -> Replica {
        let mut group = Group::new(GroupId(id));
        group.apply_next(&GroupCommand::SetLevel(braid_stream::command::SetLevel { level: Level::SLOTS }));
        Replica { group, index: Index::default(), log: Vec::new() }
    }

    /// The group then restarts from its checkpoint.
    pub fn apply(&mut self, command: GroupCommand) -> Applied {
        let applied = self.group.apply_next(&GroupCommand::decode(command.encode()).unwrap());
        let update = IndexUpdate::new(self.group.applied().unwrap(), &command, &applied).unwrap_or_default();
        update.cleared.iter().for_each(|keys| self.index.0.retain(|key, _| !keys.contains(key)));
        for (key, value) in update.entries {
            self.index.0.remove(&key);
            self.index.0.extend(value.map(|value| (key, value)));
        }
        assert_eq!(self.group.check(), []);
        self.group = Group::decode(&self.group.encode()).unwrap();
        self.log.push(command);
        applied
    }

    pub fn rows(&self) -> Rows<'_> {
        Rows { index: &self.index, applied: self.group.applied().unwrap() }
    }

    pub fn prepare(
        &self,
        writes: &[Write],
        token: Option<&str>,
        now_s: u64,
    ) -> Result<(Option<StoreWrite>, Vec<Written>), ItemsError> {
        let partition = self.group.device_store().partition(device_store::slot_of_write(writes)?);
        self.rows().transact(&partition, writes, token, now_s)
    }

    pub fn transact(&mut self, writes: &[Write], token: Option<&str>) -> Result<Vec<Written>, ItemsError> {
        let (write, written) = self.prepare(writes, token, NOW_S)?;
        write.into_iter().for_each(|write| self.commit(write));
        Ok(written)
    }

    fn commit(&mut self, write: StoreWrite) {
        assert_eq!(self.apply(GroupCommand::DeviceStore(write)), Applied::DeviceStore(Ok(())));
    }

    fn compact(&mut self, slot: Slot) {
        let mut after = None;
        loop {
            let (write, next) = self.rows().compact(slot, after.as_ref()).unwrap();
            self.commit(write);
            let Some(next) = next else { return };
            after = Some(next);
        }
    }

    /// How far a trim of the whole log gets.
    fn trim(&mut self) -> u64 {
        self.apply(GroupCommand::Trim(Trim { at_ms: 0, through: self.group.applied(), shards: Vec::new() }));
        self.group.trimmed_through().unwrap()
    }
}

fn text(value: &str) -> Value {
    Value::S(value.into())
}

pub fn key(partition: &str, name: &str) -> Item {
    [("p".into(), text(partition)), ("n".into(), text(name))].into()
}

pub fn write(table: &str, what: What) -> Write {
    Write { table: table.into(), what, condition: Condition::All(Vec::new()) }
}

pub fn put(table: &str, partition: &str, name: &str, bytes: usize) -> Write {
    write(table, What::Put(key(partition, name).into_iter().chain([("d".into(), text(&"x".repeat(bytes)))]).collect()))
}

pub fn create(table: &str) -> TableCommand {
    let schema = KeySchema { hash: ("p".into(), "S".into()), range: Some(("n".into(), "S".into())) };
    TableCommand::Create {
        at_ms: 0,
        table: table.into(),
        spec: TableSpec { schema, indexes: BTreeMap::new(), is_protected: false },
    }
}

pub fn slot(partition: &str) -> Slot {
    device_store::slot_of(STORE, &key(partition, "any")).unwrap()
}

fn expiring(name: &str, expires_s: u64) -> Write {
    write(
        STORE,
        What::Update(
            key("a", name),
            vec![Action::Set(Path::of("x"), Term::Operand(Operand::Value(Value::N((expires_s as usize).into()))))],
        ),
    )
}

fn compare(attribute: &str, comparison: Comparison, value: &str) -> Condition {
    Condition::Compare(Operand::Path(Path::of(attribute)), comparison, Operand::Value(text(value)))
}

const NAME: &str = "[\u{0}aé\u{10ffff}]{1,2}";

fn writes() -> impl Strategy<Value = Vec<Write>> {
    ("a|aa", prop::collection::vec((NAME, 0..8usize), 1..4)).prop_map(|(partition, parts)| {
        let one = |(name, kind): (String, usize)| match kind {
            0 => write(STORE, What::Delete(key(&partition, &name))),
            1 => {
                write(STORE, What::Update(key(&partition, &name), vec![Action::Add(Path::of("c"), Value::N(1.into()))]))
            }
            2 => Write { condition: compare("d", Comparison::Greater, "xxxx"), ..put(STORE, &partition, &name, 1) },
            _ => put(STORE, &partition, &name, kind),
        };
        parts.into_iter().map(one).collect()
    })
}

fn query() -> impl Strategy<Value = Scan> {
    (NAME, 0..6usize, prop::option::of(NAME), 1..9usize, any::<bool>()).prop_map(
        |(name, kind, after, limit, backwards)| {
            use Comparison::*;
            let range = match [Equal, Less, LessOrEqual, Greater, GreaterOrEqual].into_iter().nth(kind) {
                Some(comparison) => compare("n", comparison, &name),
                None => Condition::BeginsWith(Operand::Path(Path::of("n")), Operand::Value(text(&name))),
            };
            let (keys, filter) =
                (Some(Condition::All(vec![compare("p", Equal, "a"), range])), compare("d", Greater, "xxx"));
            Scan {
                table: STORE.into(),
                index: None,
                keys,
                filter,
                after: after.map(|name| key("a", &name)),
                limit,
                bytes: 1 << 20,
                backwards,
            }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(11), ..ProptestConfig::default() })]

    #[test]
    fn it_responds_as_a_table_in_memory_does(steps in prop::collection::vec((writes(), query(), 0..8), 1..40)) {
        let (mut replica, mut model) = (Replica::new(1), Tables::default());
        model.apply(&create(STORE), Level::NEWEST).unwrap();
        for (writes, query, chore) in steps {
            let expected = model.apply(&TableCommand::Write(writes.clone()), Level::NEWEST);
            prop_assert_eq!(replica.transact(&writes, None), expected.map_err(ItemsError::Refused));
            if chore == 0 {
                replica.compact(slot("a"));
            }
            let mut page = Page::default();
            replica.rows().fill(&mut page, slot("a"), &query).unwrap();
            let Page { items, seen, last, .. } = page;
            prop_assert_eq!(model.read(&TableRead::Scan(Box::new(query))), Ok(TableAnswer::Page { items, seen, last }));
        }
        // An index that is rebuilt from the trim point, and one that is ahead of its checkpoint.
        let trimmed = replica.trim() as usize;
        for index in [Index::default(), replica.index.clone()] {
            let mut restarted = Replica::new(1);
            replica.log[..trimmed].iter().for_each(|command| drop(restarted.apply(command.clone())));
            restarted.index = index;
            replica.log[trimmed..].iter().for_each(|command| drop(restarted.apply(command.clone())));
            prop_assert_eq!(&restarted.index, &replica.index);
        }
    }
}

#[test]
fn a_write_has_its_golden_bytes() {
    let (write, _) = Replica::new(1).prepare(&[expiring("b", NOW_S)], Some("t"), NOW_S).unwrap();
    let hex =
        String::from_iter(GroupCommand::DeviceStore(write.unwrap()).encode().iter().map(|byte| format!("{byte:02x}")));
    assert_eq!(hex, include_str!("../../golden/device-store-write.txt").trim());
}

#[test]
fn the_checkpoint_does_not_grow_with_the_items_and_only_a_whole_compaction_frees_the_log() {
    let mut replica = Replica::new(1);
    (0..12).for_each(|name| drop(replica.transact(&[put(STORE, "a", &name.to_string(), 100_000)], None).unwrap()));
    assert!(replica.group.encode().len() < 100 && replica.group.device_store().usage().bytes > 1_200_000);
    let mut forgetful = replica.clone();
    forgetful.index.0.pop_last();
    forgetful.compact(slot("a"));
    replica.compact(slot("a"));
    assert_eq!((forgetful.trim(), replica.trim()), (0, 12));
}

#[test]
fn a_write_after_an_outdated_read_changes_nothing() {
    let mut replica = Replica::new(1);
    let [first, second, other] =
        ["a", "a", "b"].map(|partition| replica.prepare(&[put(STORE, partition, "n", 1)], None, 0).unwrap().0.unwrap());
    [first, other].into_iter().for_each(|write| replica.commit(write));
    let index = replica.index.clone();
    assert_eq!(replica.apply(GroupCommand::DeviceStore(second)), Applied::DeviceStore(Err(Conflict)));
    assert_eq!((replica.index, replica.group.device_store().usage().entries), (index, 2));
}

#[test]
fn items_and_tokens_expire_at_their_time() {
    let mut replica = Replica::new(1);
    let writes = [expiring("soon", NOW_S + 1), expiring("postponed", NOW_S + 1), expiring("never", 0)];
    replica.transact(&writes, Some("t")).unwrap();
    replica.transact(&[expiring("postponed", NOW_S + 900)], None).unwrap();
    assert_eq!(replica.prepare(&writes, Some("t"), NOW_S + 600), Ok((None, Vec::new())));
    assert_eq!(replica.transact(&writes[1..], Some("t")), Err(TableError::TokenReused.into()));
    assert!(replica.prepare(&writes, Some("t"), NOW_S + 601).unwrap().0.is_some());
    for (after_s, rows, next_s) in [(1, 4, Some(1)), (2, 3, Some(600)), (601, 2, Some(900)), (901, 1, None)] {
        let from_s = replica.group.device_store().partition(slot("a")).next_expiry_s.unwrap();
        replica.commit(replica.rows().expire(slot("a"), from_s, NOW_S + after_s).unwrap());
        let partition = replica.group.device_store().partition(slot("a"));
        assert_eq!((partition.rows, partition.next_expiry_s), (rows, next_s.map(|next_s| NOW_S + next_s)));
    }
    assert_eq!(replica.index.0.len(), 1);
}

#[test]
fn a_full_partition_refuses_only_what_grows_its_accounts_rows() {
    let (mut replica, bytes) = (Replica::new(1), STORE_ITEM_BYTES_MAX - 100);
    let many = Vec::from_iter((0..26).map(|name| put(STORE, "a", &name.to_string(), bytes)));
    assert!(replica.transact(&many, None).unwrap_err().to_string().ends_with("the limit is 4194304"));
    let mut fill = (0..500).map(|name| replica.transact(&[put(STORE, "a", &name.to_string(), bytes)], None));
    let refused = fill.position(|result| matches!(result, Err(ItemsError::Refused(TableError::Full(_)))));
    assert_eq!(refused, Some(STORE_PARTITION_BYTES_MAX as usize / bytes));
    replica.transact(&[put(STORE, "a", "0", bytes - 1)], Some("t")).unwrap();
    let mut others =
        (0..).map(|partition| [put("444455556666.us-east-1/braid-devices/store", &partition.to_string(), "n", bytes)]);
    replica.transact(&others.find(|other| device_store::slot_of_write(other) == Ok(slot("a"))).unwrap(), None).unwrap();
}

#[test]
fn a_salvaged_log_counts_only_the_rows_that_it_has() {
    let mut replica = Replica::new(1);
    replica.transact(&["lost", "replaced", "deleted"].map(|name| put(STORE, "a", name, 1)), None).unwrap();
    let mut salvaged = Replica { index: Index::default(), ..replica.clone() };
    salvaged.group.forget_rows();
    assert_eq!(salvaged.group.device_store().partition(slot("a")).floor, 2);
    replica.transact(&[put(STORE, "a", "replaced", 2), write(STORE, What::Delete(key("a", "deleted")))], None).unwrap();
    salvaged.apply(replica.log[1].clone());
    let partition = salvaged.group.device_store().partition(slot("a"));
    assert_eq!(((partition.rows, partition.floor), salvaged.rows().census(slot("a"))), ((1, 2), Ok((1, Some(2)))));
}
