//! A replica's log, record index, checkpoints and state agree.
//!
//! ```text
//!  checkpoint ─┬─▶ replay of the log ─▶ == state, and == every later checkpoint on the way
//!              └─────────────────────▶ index entries: exactly the readable slices, each in the log
//! ```
//! Use it at the end of a run, when replicas apply nothing any more. Invariant: the checker judges only the facts it is
//! given; it reads no disk.

use std::collections::BTreeMap;

use braid_log::{Entry, EntryKind, LogId, LogIndex};
use braid_node::index::{IndexEntry, RecordIndex};
use braid_stream::batch::BatchView;
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::command::GroupCommand;
use braid_stream::group::Applied;
use braid_stream::{Catalog, Group, Offset, Shard, ShardId};

use super::Violation;

pub const NAME: &str = "agreement";
pub const PROMISE: &str = "a replica's log, record index, checkpoints and state agree";

/// What the checker knows of one replica.
pub struct ReplicaFacts<'a, S> {
    pub node: u64,
    pub group: u32,
    /// The log, from its first kept entry to the last applied entry or further.
    pub entries: &'a [Entry],
    /// Checkpoints in order; each is the state after its entry. The log continues after the first checkpoint. Without a
    /// checkpoint, the log must begin with the group's very first entry.
    pub checkpoints: &'a [(LogId, S)],
    /// The index of the last applied entry.
    pub applied: Option<LogIndex>,
    pub state: &'a S,
}

/// Checks a replica of a data group against the node's record index. Pass no index if the replica has not applied
/// everything that other replicas have: a trim or a deletion may remove index entries durably before the log entry that
/// caused it is durable.
pub fn check(facts: &ReplicaFacts<'_, Group>, index: Option<&dyn RecordIndex>) -> Vec<Violation> {
    let judge = Judge { node: facts.node, group: facts.group };
    let mut wrong = judge.log(facts.entries);
    let fresh = Group::new(facts.state.id());
    let step = |state: &mut Group, entry: &Entry| -> Result<Vec<IndexEntry>, String> {
        if entry.kind() != EntryKind::Normal {
            state.pass(entry.id().index.0);
            return Ok(Vec::new());
        }
        let command = GroupCommand::decode(entry.payload().clone()).map_err(|error| error.to_string())?;
        Ok(slices(entry, &state.apply(entry.id().index.0, &command)))
    };
    let (replayed, written) = match replay(&judge, facts, fresh, |state| state.encode().to_vec(), step) {
        Ok(replayed) => replayed,
        Err(violation) => {
            wrong.push(violation);
            return wrong;
        }
    };
    wrong.extend(judge.same("the state", &replayed.encode(), &facts.state.encode()));
    let broken = facts.state.check();
    wrong.extend(broken.iter().map(|it| judge.violation(format!("the state breaks an invariant: {it}"))));
    let log: BTreeMap<LogIndex, &Entry> = facts.entries.iter().map(|entry| (entry.id().index, entry)).collect();
    for (index, shard) in index.into_iter().flat_map(|index| facts.state.shards().map(move |shard| (index, shard))) {
        let expected: BTreeMap<Offset, &IndexEntry> =
            written.iter().filter(|it| it.shard == shard.id).map(|it| (it.first, it)).collect();
        // Readers check the sealed extents, whose offsets have gaps in this group.
        let trimmed = facts.state.sealed_extents(shard.id).last().map_or(shard.trimmed, |sealed| sealed.end);
        let trimmed = trimmed.max(facts.state.tier().evicted(shard.id));
        wrong.extend(judge.index(index, &Shard { trimmed, ..shard.clone() }, &log, &expected).err());
    }
    wrong
}

/// Checks a replica of the catalog, which has no records.
pub fn check_catalog(facts: &ReplicaFacts<'_, Catalog>) -> Vec<Violation> {
    let judge = Judge { node: facts.node, group: facts.group };
    let mut wrong = judge.log(facts.entries);
    let step = |state: &mut Catalog, entry: &Entry| -> Result<Vec<IndexEntry>, String> {
        if entry.kind() == EntryKind::Normal {
            let command = CatalogCommand::decode(entry.payload()).map_err(|error| error.to_string())?;
            // The state machine may refuse a command. The replica got the same refusal.
            let _ = state.apply(&command);
        }
        Ok(Vec::new())
    };
    match replay(&judge, facts, Catalog::new(), |state| state.encode().to_vec(), step) {
        Ok((replayed, _)) => wrong.extend(judge.same("the state", &replayed.encode(), &facts.state.encode())),
        Err(violation) => wrong.push(violation),
    }
    let broken = facts.state.check();
    wrong.extend(broken.iter().map(|it| judge.violation(format!("the state breaks an invariant: {it}"))));
    wrong
}

/// Returns the state after `facts.applied`, and the index entries written on the way.
fn replay<S: Clone>(
    judge: &Judge,
    facts: &ReplicaFacts<'_, S>,
    fresh: S,
    encode: impl Fn(&S) -> Vec<u8>,
    mut step: impl FnMut(&mut S, &Entry) -> Result<Vec<IndexEntry>, String>,
) -> Result<(S, Vec<IndexEntry>), Violation> {
    // A group's first entry has index 0 or 1.
    let (mut next, mut state) = match (facts.checkpoints.first(), facts.entries.first()) {
        (Some((last, state)), _) => (last.index.next(), state.clone()),
        (None, Some(first)) => (first.id().index.min(LogIndex(1)), fresh),
        (None, None) => (LogIndex(0), fresh),
    };
    let mut later = facts.checkpoints.iter().skip(1).peekable();
    let mut written = Vec::new();
    for entry in facts.entries.iter().filter(|entry| Some(entry.id().index) <= facts.applied) {
        let index = entry.id().index;
        if index < next {
            continue;
        }
        if index > next {
            return Err(judge.violation(format!("the log lacks entry {next} behind what its checkpoint holds")));
        }
        let slices = step(&mut state, entry);
        written.extend(slices.map_err(|why| judge.violation(format!("entry {index} cannot be applied: {why}")))?);
        next = index.next();
        while let Some((last, checkpoint)) = later.next_if(|(last, _)| last.index <= index) {
            let what = format!("the checkpoint after entry {index}");
            let differs = || judge.same(&what, &encode(&state), &encode(checkpoint));
            if let Some(violation) = (last.index == index).then(differs).flatten() {
                return Err(violation);
            }
        }
    }
    match facts.applied.filter(|applied| next <= *applied) {
        Some(applied) => Err(judge.violation(format!("the log has no entry {next}, and {applied} was applied"))),
        None => Ok((state, written)),
    }
}

/// The index entries that the state machine writes for an append.
fn slices(entry: &Entry, applied: &Applied) -> Vec<IndexEntry> {
    let Applied::Appended(appended) = applied else { return Vec::new() };
    IndexEntry::of_append(entry, appended).collect()
}

struct Judge {
    node: u64,
    group: u32,
}

impl Judge {
    fn violation(&self, what: String) -> Violation {
        Violation::new(NAME, format!("node {}, group {}: {what}", self.node, self.group))
    }

    fn same(&self, what: &str, replayed: &[u8], found: &[u8]) -> Option<Violation> {
        let differs =
            || replayed.iter().zip(found).position(|(a, b)| a != b).unwrap_or(replayed.len().min(found.len()));
        (replayed != found).then(|| {
            let violation = self.violation(format!("{what} is not what the log makes"));
            let sizes = (replayed.len(), found.len());
            violation.because(format!("{} and {} encoded bytes, from byte {} on", sizes.0, sizes.1, differs()))
        })
    }

    /// Checks that entries have no gaps, terms never decrease and payloads are intact.
    fn log(&self, entries: &[Entry]) -> Vec<Violation> {
        let mut wrong = Vec::new();
        for pair in entries.windows(2) {
            let (before, after) = (pair[0].id(), pair[1].id());
            if after.index != before.index.next() || after.term < before.term {
                wrong.push(self.violation(format!("log entry {before:?} is followed by {after:?}")));
            }
        }
        let torn = entries.iter().filter(|entry| crc32fast::hash(entry.payload()) != entry.payload_crc());
        wrong.extend(torn.map(|entry| self.violation(format!("the payload of entry {} is damaged", entry.id().index))));
        wrong
    }

    /// Checks that the index holds exactly the shard's readable slices, and that the log has each where the index says.
    fn index(
        &self,
        index: &dyn RecordIndex,
        shard: &Shard,
        log: &BTreeMap<LogIndex, &Entry>,
        expected: &BTreeMap<Offset, &IndexEntry>,
    ) -> Result<(), Violation> {
        let group = braid_stream::GroupId(self.group);
        let wrong = |what: String| self.violation(format!("index of shard {}: {what}", shard.id));
        let found = scan(index, group, shard.id, shard.trimmed).map_err(wrong)?;
        let mut due = shard.trimmed;
        for (nth, entry) in found.iter().enumerate() {
            let holds_the_first = nth == 0 && entry.holds(due);
            if entry.first != due && !holds_the_first {
                return Err(wrong(format!("offset {due} is due, and {entry:?} comes")));
            }
            // Contents are known only of log entries that still have all records, and those may change.
            let content =
                |expected: &IndexEntry| entry.content.filter(|_| expected.content.is_some()).or(expected.content);
            if let Some(expected) = expected.get(&entry.first)
                && **expected != (IndexEntry { content: content(expected), ..*entry })
            {
                return Err(wrong("an entry is not what the log makes".to_owned())
                    .because(format!("{entry:?}"))
                    .because(format!("{expected:?}")));
            }
            let Some(logged) = log.get(&entry.log_index) else {
                return Err(wrong(format!("the log lacks the entry of {entry:?}")));
            };
            let slice = BatchView::slice_at(logged.payload(), entry.pos);
            match slice {
                Ok(slice) if slice.is_zeroed(logged.payload()) => {
                    return Err(wrong(format!("{entry:?} points to erased records")));
                }
                Ok(slice) if (slice.shard, slice.count) == (entry.shard, entry.count) => {}
                Ok(slice) => {
                    let other = (slice.shard, slice.count);
                    return Err(wrong(format!("{entry:?} points to {} records of shard {}", other.1, other.0)));
                }
                Err(error) => return Err(wrong(format!("{entry:?} points to no slice: {error}"))),
            }
            due = entry.end();
        }
        match due == shard.next {
            true => Ok(()),
            false => Err(wrong(format!("it ends at offset {due}, and the shard at {}", shard.next))),
        }
    }
}

/// Reads all index entries of a shard, from the entry that holds `from`.
fn scan(
    index: &dyn RecordIndex,
    group: braid_stream::GroupId,
    shard: ShardId,
    from: Offset,
) -> Result<Vec<IndexEntry>, String> {
    const PAGE: usize = 1_024;
    let (mut found, mut next): (Vec<IndexEntry>, Offset) = (Vec::new(), from);
    loop {
        let page = index.scan(group, shard, next, PAGE).map_err(|error| error.to_string())?;
        // If the last page is full, an empty page follows it.
        if !page.is_empty() && found.last().map(IndexEntry::end) > page.last().map(IndexEntry::end) {
            return Err(format!("a scan from {next} on went back"));
        }
        let Some(last) = page.last() else { return Ok(found) };
        next = last.end();
        let more = page.len() == PAGE;
        found.extend(page);
        if !more {
            return Ok(found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_log::Term;
    use braid_node::index::ordered::OrderedIndex;
    use braid_stream::batch::BatchBuilder;
    use braid_stream::command::{OpenShards, ShardTrim, Trim};
    use braid_stream::name::PartitionKey;
    use braid_stream::{GroupId, HashRange, Limits, Record, ShardSpec, StreamId};
    use bytes::Bytes;

    const SHARD: ShardId = ShardId { stream: StreamId(1), index: 0 };

    fn id(index: u64) -> LogId {
        LogId { term: Term(1), index: LogIndex(index) }
    }

    /// A correct replica: two appends, a trim, and a checkpoint in the middle.
    struct Fixture {
        entries: Vec<Entry>,
        checkpoints: Vec<(LogId, Group)>,
        state: Group,
        index: OrderedIndex,
    }

    impl Fixture {
        fn new() -> Fixture {
            let mut fixture = Fixture {
                entries: Vec::new(),
                checkpoints: Vec::new(),
                state: Group::new(GroupId(1)),
                index: OrderedIndex::default(),
            };
            let spec = ShardSpec {
                id: SHARD,
                range: HashRange::FULL,
                created_s: 1,
                parents: [None, None],
                retention_ms: 1_000,
                limits: Limits::DEFAULT,
            };
            fixture.apply(GroupCommand::OpenShards(OpenShards {
                at_ms: 1_000,
                shards: vec![spec],
                producers: Vec::new(),
                only_producer: None,
            }));
            fixture.append(&["a", "b"]);
            fixture.checkpoints.push((id(2), fixture.state.clone()));
            fixture.append(&["c"]);
            fixture.append(&["d", "e"]);
            fixture.checkpoints.push((id(4), fixture.state.clone()));
            let trim = ShardTrim { shard: SHARD, below: Offset(1) };
            fixture.apply(GroupCommand::Trim(Trim { at_ms: 9_000, through: None, shards: vec![trim] }));
            fixture
        }

        fn append(&mut self, data: &[&str]) {
            let mut batch = BatchBuilder::new(1_000 * (self.entries.len() as u64 + 1));
            for text in data {
                let partition_key = PartitionKey::parse("k").unwrap();
                let data = Bytes::copy_from_slice(text.as_bytes());
                batch.push(SHARD, Record::new(partition_key, data));
            }
            self.apply(GroupCommand::decode(batch.finish().payload).unwrap());
        }

        fn apply(&mut self, command: GroupCommand) {
            let index = self.entries.len() as u64 + 1;
            self.entries.push(Entry::new(id(index), EntryKind::Normal, command.encode()));
            let applied = self.state.apply(index, &command);
            self.index.put(GroupId(1), &slices(self.entries.last().unwrap(), &applied)).unwrap();
        }

        fn check(&self) -> Vec<Violation> {
            let facts = ReplicaFacts {
                node: 1,
                group: 1,
                entries: &self.entries,
                checkpoints: &self.checkpoints,
                applied: Some(LogIndex(5)),
                state: &self.state,
            };
            check(&facts, Some(&self.index))
        }
    }

    #[test]
    fn a_sound_replica_passes() {
        assert_eq!(Fixture::new().check(), []);
        let mut whole = Fixture::new();
        whole.checkpoints.clear();
        assert_eq!(whole.check(), []);
    }

    #[test]
    fn each_part_that_differs_is_seen() {
        type Spoil = fn(&mut Fixture);
        let spoil: [(&str, Spoil); 7] = [
            ("the state is not", |it| it.state.pass(9)),
            ("checkpoint after entry 4", |it| it.checkpoints[1].1.pass(9)),
            ("lacks entry 3", |it| drop(it.entries.remove(2))),
            ("has no entry 5", |it| drop(it.entries.pop())),
            ("offset 2 is due", |it| {
                it.index.truncate_from(GroupId(1), SHARD, Offset(2)).unwrap();
                let entry = IndexEntry {
                    shard: SHARD,
                    first: Offset(3),
                    count: 2,
                    log_index: LogIndex(4),
                    pos: 16,
                    time_ms: 4_000,
                    content: None,
                };
                it.index.put(GroupId(1), &[entry]).unwrap();
            }),
            ("ends at offset 2", |it| it.index.truncate_from(GroupId(1), SHARD, Offset(2)).unwrap()),
            ("not what the log makes", |it| {
                let entry = IndexEntry {
                    shard: SHARD,
                    first: Offset(2),
                    count: 1,
                    log_index: LogIndex(3),
                    pos: 16,
                    time_ms: 9,
                    content: None,
                };
                it.index.put(GroupId(1), &[entry]).unwrap();
            }),
        ];
        for (words, spoil) in spoil {
            let mut fixture = Fixture::new();
            spoil(&mut fixture);
            let wrong = fixture.check();
            assert!(wrong.iter().any(|it| it.to_string().contains(words)), "{words}: {wrong:?}");
        }
    }
}
