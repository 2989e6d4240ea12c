//! A consumer group skips nothing: what it counts as processed, some member has processed. Its places never go back, nor does a
//! member that gets records, and a shard begins when its parents are finished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Bounds, Checker, Violation};
use crate::history::{At, GroupBatch, History, Note, Ns, ShardKey};

pub const CHECKER: Checker = Checker {
    name: "shared",
    promise: "a consumer group skips no record, never goes back, and finishes a shard before those that follow it",
    check,
};

/// With a shorter retention, records may be gone before a member reads them.
pub(super) const RETENTION_MS: u64 = 3_600_000;

/// What a group has processed, by stream and shard: the ends of the ranges by their starts.
#[derive(Default)]
struct Group {
    processed: BTreeMap<Arc<str>, BTreeMap<u64, u64>>,
    finished: BTreeSet<Arc<str>>,
    /// The highest offset that was reported as processed.
    places: BTreeMap<Arc<str>, (u64, At)>,
    /// The furthest end of a batch that any member got.
    got: BTreeMap<Arc<str>, (u64, At)>,
}

pub fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let parents = parents(history);
    let mut groups: BTreeMap<Arc<str>, Group> = BTreeMap::new();
    let mut wrong = Vec::new();
    for (at, note) in history.notes() {
        let stream = match note {
            Note::GroupGot(it) | Note::GroupProcessed(it) => &it.stream,
            Note::GroupPlaces { stream, .. } => stream,
            _ => continue,
        };
        if bounds.retention_of(history, stream) < RETENTION_MS || history.deletions(stream).next().is_some() {
            continue;
        }
        let group = groups.entry(stream.clone()).or_default();
        match note {
            Note::GroupGot(it) => {
                wrong.extend(too_early(it, &parents, group).map(|it| it.at(at)));
                wrong.extend(group.get(it, at).map(|it| it.at(at)));
            }
            Note::GroupProcessed(it) => group.process(it),
            Note::GroupPlaces { since_ns, places, .. } => {
                for (number, _) in places {
                    let shard: Arc<str> = Arc::from(ShardKey::name_of(number.shard_index));
                    let next = number.offset.0 + 1;
                    wrong.extend(group.report(stream, &shard, next, *since_ns, at));
                }
            }
            _ => {}
        }
    }
    wrong
}

impl Group {
    fn process(&mut self, it: &GroupBatch) {
        if it.to > it.from {
            let end = self.processed.entry(it.shard.clone()).or_default().entry(it.from).or_default();
            *end = it.to.max(*end);
        }
        if it.ended {
            self.finished.insert(it.shard.clone());
        }
    }

    /// A shard has one reader at a time. It begins at the group's place, so it leaves out nothing, and repeats only what was not
    /// reported as processed.
    fn get(&mut self, it: &GroupBatch, at: At) -> Option<Violation> {
        let GroupBatch { stream, client, shard, from, to, .. } = it;
        it.created_s?; // otherwise, the batch only says that the shard has ended
        let (end, before) = self.got.get(shard).copied().unwrap_or((0, at));
        if end < *to {
            self.got.insert(shard.clone(), (*to, at));
        }
        let (place, told) = self.places.get(shard).copied().unwrap_or((0, at));
        let (what, since) = match () {
            () if end < *from => (format!("after another one had got those before {end} only"), before),
            () if place > *from => (format!("when the group had processed those before {place}"), told),
            () => return None,
        };
        let what = format!("{client} got records of {stream}/{shard} from offset {from} on, {what}");
        Some(Violation::new(CHECKER.name, what).because(format!("that was at {since}")))
    }

    /// The first offset that no member has processed.
    fn first_missing(&self, shard: &str) -> u64 {
        let ranges = self.processed.get(shard).into_iter().flatten();
        ranges.fold(0, |next, (from, to)| if *from <= next { next.max(*to) } else { next })
    }

    fn report(&mut self, stream: &str, shard: &Arc<str>, next: u64, since_ns: Ns, at: At) -> Vec<Violation> {
        let mut wrong = Vec::new();
        let missing = self.first_missing(shard);
        if missing < next {
            let what = format!(
                "{stream}/{shard}: offset {missing} counts as processed, as all before {next}, and no member has processed it"
            );
            wrong.push(Violation::new(CHECKER.name, what).at(at));
        }
        let before = self.places.entry(shard.clone()).or_insert((next, at));
        // Of two calls that overlap, the slower one may have the older place.
        if before.0 > next && before.1.ns <= since_ns {
            let what = format!("{stream}/{shard}: the group was at {} before, and is at {next}", before.0);
            wrong.push(Violation::new(CHECKER.name, what).at(at).because(format!("the first time at {}", before.1)));
        }
        if before.0 < next {
            *before = (next, at);
        }
        wrong
    }
}

/// The parents of each shard, by stream and name.
type Parents = BTreeMap<(Arc<str>, Arc<str>), Vec<Arc<str>>>;

fn parents(history: &History) -> Parents {
    let listed = history.listings().flat_map(|(_, stream, listing)| listing.shards.iter().map(move |it| (stream, it)));
    listed.map(|(stream, it)| ((stream.clone(), it.name.clone()), it.parents.clone())).collect()
}

fn too_early(it: &GroupBatch, parents: &Parents, group: &Group) -> Option<Violation> {
    let parents = parents.get(&(it.stream.clone(), it.shard.clone()))?;
    let parent = parents.iter().find(|parent| !group.finished.contains(*parent))?;
    let what =
        format!("{} got records of {}/{} before the group had finished {parent}", it.client, it.stream, it.shard);
    Some(Violation::new(CHECKER.name, what))
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;
    use crate::history::GroupBatch;

    fn batch(script: &Script, from: u64, to: u64) -> GroupBatch {
        let shard = script.recorder.intern(&shard_name(0));
        let (client, created_s) = (ClientId(3), Some(CREATED_S));
        GroupBatch { stream: script.stream.clone(), client, shard, created_s, from, to, ended: false }
    }

    fn places(script: &Script, offset: u64) -> Note {
        places_since(script, offset, script.recorder.now_ns())
    }

    fn places_since(script: &Script, offset: u64, since_ns: u64) -> Note {
        let places = vec![(number(0, offset, script.now_ms()), false)];
        Note::GroupPlaces { stream: script.stream.clone(), since_ns, places }
    }

    #[test]
    fn a_slow_call_may_report_an_older_place() {
        let script = Script::new(1);
        script.recorder.note(Note::GroupProcessed(batch(&script, 0, 6)));
        let since_ns = script.recorder.now_ns();
        script.tick(1);
        script.recorder.note(places(&script, 5));
        script.recorder.note(places_since(&script, 3, since_ns));
        only(&[], script.finish(&[]));
    }

    #[test]
    fn a_member_that_gets_too_little_or_old_records_is_seen() {
        for (batches, place, wrong) in
            [(vec![(0, 3), (3, 6), (2, 7)], 1, false), (vec![(0, 3), (4, 6)], 0, true), (vec![(0, 6), (3, 6)], 4, true)]
        {
            let script = Script::new(1);
            for (from, to) in batches {
                script.recorder.note(Note::GroupGot(batch(&script, from, to)));
                script.recorder.note(Note::GroupProcessed(batch(&script, from, to)));
                script.recorder.note(places(&script, place));
            }
            only(if wrong { &["shared"] } else { &[] }, script.finish(&[]));
        }
    }

    #[test]
    fn a_group_that_skips_or_goes_back_is_seen() {
        for (ranges, offsets, wrong) in [
            (vec![(0, 3), (2, 5)], vec![2, 4], false),
            (vec![(0, 3), (4, 6)], vec![5], true),
            (vec![(0, 6)], vec![5, 3], true),
        ] {
            let script = Script::new(1);
            for (from, to) in ranges {
                script.recorder.note(Note::GroupProcessed(batch(&script, from, to)));
            }
            for offset in offsets {
                script.recorder.note(places(&script, offset));
            }
            only(if wrong { &["shared"] } else { &[] }, script.finish(&[]));
        }
    }
}
