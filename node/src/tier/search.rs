//! Decides which object or manifest a [lookup](super::lookup) reads next. It does no I/O.
//!
//! Invariant: each step looks at the state anew, so rows may be folded, unfolded or expire during a search.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use braid_stream::tier::loss::Losses;
use braid_stream::tier::manifest::{Listing, Manifest, Rows};
use braid_stream::tier::{Object, ObjectId};

use super::ObjectError;

/// Lost objects that one search steps around.
const LOST_MAX: usize = 32;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Read this object's index, and compare it with the wanted position.
    Compare(Object),
    /// Read this manifest.
    Open(Manifest),
}

/// The first object with a record that arrived at `ms` or later, or the manifest that lists it.
pub(super) fn step_to_time(rows: Rows<'_>, ms: u64) -> Option<Step> {
    oldest(Rows {
        objects: &rows.objects[rows.objects.partition_point(|object| object.last_ms < ms)..],
        manifests: &rows.manifests[rows.manifests.partition_point(|manifest| manifest.file.last_ms < ms)..],
    })
}

fn oldest(rows: Rows<'_>) -> Option<Step> {
    rows.leading_manifest().map(Step::Open).or_else(|| rows.objects.first().copied().map(Step::Compare))
}

/// A bisection of one stream's objects.
pub(super) struct Search {
    candidates: Range<ObjectId>,
    /// The oldest candidate is compared first, because a reader that continues needs that one.
    has_compared: bool,
    /// By the manifest's id.
    opened: BTreeMap<ObjectId, Arc<Listing>>,
    /// A lost manifest stands here as its last object.
    lost: BTreeMap<ObjectId, ObjectError>,
    /// The search leaves out the objects that are wholly lost.
    accepted: Arc<Losses>,
}

/// Why a search has found no object with the wanted record.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Miss {
    /// It is in no object.
    Absent,
    /// Its place is among objects whose loss is accepted.
    GivenUp,
}

impl Search {
    pub fn new(first_candidate: ObjectId, accepted: Arc<Losses>) -> Search {
        Search {
            candidates: first_candidate..ObjectId(u64::MAX),
            has_compared: false,
            opened: BTreeMap::new(),
            lost: BTreeMap::new(),
            accepted,
        }
    }

    /// `None` when no readable candidate is left. `state`: the stream's rows in the group's state.
    pub fn next_step(&mut self, state: Rows<'_>) -> Option<Step> {
        let all = [state].into_iter().chain(self.opened.values().map(|listing| listing.rows()));
        let remaining = self.accepted.remaining(&self.candidates);
        let all = Vec::from_iter(all.flat_map(|rows| remaining.iter().map(move |ids| rows.within(ids))));
        let is_unread = |manifest: &&Manifest| {
            !self.opened.contains_key(&manifest.file.id) && !self.lost.contains_key(&manifest.last)
        };
        let manifests = all.iter().flat_map(|rows| rows.manifests).filter(is_unread);
        let manifest = manifests.min_by_key(|manifest| manifest.first).copied();
        if self.has_compared {
            return self.middle(&all).map(Step::Compare).or(manifest.map(Step::Open));
        }
        let object = all.iter().filter_map(|rows| rows.objects.first()).min_by_key(|object| object.id).copied();
        let step = oldest(Rows { objects: object.as_slice(), manifests: manifest.as_slice() });
        self.has_compared = matches!(step, Some(Step::Compare(_)));
        step
    }

    /// Lost objects come in runs, so this takes the middle of the longest run between them.
    fn middle(&self, all: &[Rows<'_>]) -> Option<Object> {
        let borders = || self.lost.range(self.candidates.clone()).map(|(id, _)| *id);
        let starts = [self.candidates.start].into_iter().chain(borders().map(ObjectId::next));
        let gaps = starts.zip(borders().chain([self.candidates.end]));
        let runs = gaps.flat_map(|(start, end)| all.iter().map(move |rows| rows.within(&(start..end)).objects));
        let run = runs.max_by_key(|run| run.len())?;
        run.get(run.len() / 2).copied()
    }

    pub fn continue_after(&mut self, id: ObjectId) {
        self.candidates.start = id.next();
    }

    pub fn continue_before(&mut self, id: ObjectId) {
        self.candidates.end = id;
    }

    pub fn note_listing(&mut self, manifest: &Manifest, listing: Arc<Listing>) {
        self.opened.insert(manifest.file.id, listing);
    }

    /// Returns the error, unless the search can go on without this object.
    pub fn note_failure(&mut self, id: ObjectId, error: ObjectError) -> Result<(), ObjectError> {
        if !matches!(error, ObjectError::Lost { .. }) || self.lost.len() >= LOST_MAX {
            return Err(error);
        }
        self.lost.insert(id, error);
        Ok(())
    }

    /// Fails if a lost object is still a candidate: it may have the wanted record.
    pub fn finish(self) -> Result<Miss, ObjectError> {
        if let Some((_, error)) = self.lost.range(self.candidates.clone()).next() {
            return Err(error.clone());
        }
        let remaining = self.accepted.remaining(&self.candidates);
        let is_complete = self.candidates.is_empty() || remaining.first() == Some(&self.candidates);
        Ok(if is_complete { Miss::Absent } else { Miss::GivenUp })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Objects 1 to `count`, each with records of the millisecond that is its id, and their manifests.
    struct Stream {
        state: Listing,
        listings: BTreeMap<ObjectId, Arc<Listing>>,
    }

    impl Stream {
        fn new(count: u64, fan_out: usize) -> Stream {
            let mut stream = Stream { state: Listing::default(), listings: BTreeMap::new() };
            for id in 1..=count {
                stream.state.objects.push(Object { id: ObjectId(id), first_ms: id, last_ms: id, ..Object::default() });
                while let Some(listing) = stream.state.rows().next_fold(fan_out) {
                    let manifest = listing.describe(ObjectId(count + 1 + stream.listings.len() as u64)).unwrap();
                    stream.state.objects.retain(|object| !listing.objects.contains(object));
                    stream.state.manifests.retain(|nested| !listing.manifests.contains(nested));
                    stream.state.manifests.push(manifest);
                    stream.listings.insert(manifest.file.id, Arc::new(listing));
                }
            }
            stream
        }

        /// Returns the number of requests that found the object, or the id of the file that was in the way.
        fn find(&self, from: u64, wanted: u64, lost: &BTreeSet<ObjectId>) -> Result<usize, ObjectId> {
            let mut search = Search::new(ObjectId(from), Arc::default());
            let mut requests = 0;
            while let Some(step) = search.next_step(self.state.rows()) {
                requests += 1;
                let missing = |file| ObjectError::missing(String::new(), file);
                match &step {
                    Step::Open(manifest) if lost.contains(&manifest.file.id) => {
                        search.note_failure(manifest.last, missing(&manifest.file)).unwrap();
                    }
                    Step::Open(manifest) => search.note_listing(manifest, self.listings[&manifest.file.id].clone()),
                    Step::Compare(object) if lost.contains(&object.id) => {
                        search.note_failure(object.id, missing(object)).unwrap();
                    }
                    Step::Compare(object) if object.id.0 < wanted => search.continue_after(object.id),
                    Step::Compare(object) if object.id.0 > wanted => search.continue_before(object.id),
                    Step::Compare(_) => return Ok(requests),
                }
            }
            match search.finish() {
                Err(ObjectError::Lost { object, .. }) => Err(object.id),
                other => panic!("object {wanted} was skipped: {other:?}"),
            }
        }
    }

    #[test]
    fn a_search_takes_few_requests_and_a_reader_that_continues_compares_once() {
        let stream = Stream::new(5_000, 16);
        let height = 3;
        // The oldest object; then at most six of the state's rows, and four of each manifest's.
        let comparisons = 1 + 6 + 4 * height;
        for wanted in (1..=5_000).step_by(7) {
            assert!(stream.find(0, wanted, &BTreeSet::new()).unwrap() <= comparisons + height);
            assert!(stream.find(wanted, wanted, &BTreeSet::new()).unwrap() <= 1 + height);
        }
    }

    #[test]
    fn a_time_leads_to_its_object() {
        let stream = Stream::new(100, 3);
        for ms in 0..=101 {
            let mut step = step_to_time(stream.state.rows(), ms);
            while let Some(Step::Open(manifest)) = step {
                step = step_to_time(stream.listings[&manifest.file.id].rows(), ms);
            }
            let expected =
                Object { id: ObjectId(ms.max(1)), first_ms: ms.max(1), last_ms: ms.max(1), ..Object::default() };
            assert_eq!(step, (ms <= 100).then_some(Step::Compare(expected)));
        }
    }

    #[test]
    fn a_lost_file_fails_only_the_searches_that_need_it() {
        let stream = Stream::new(40, 3);
        for lost in (1..=40).map(ObjectId).chain(stream.listings.keys().copied()) {
            let manifest = stream.listings.get(&lost).and_then(|listing| listing.describe(lost));
            let hidden = manifest.map_or(lost..=lost, |manifest| manifest.first..=manifest.last);
            for wanted in 1..=40 {
                for from in [0, wanted] {
                    let expected = hidden.contains(&ObjectId(wanted)).then_some(lost);
                    assert_eq!(stream.find(from, wanted, &[lost].into()).err(), expected);
                }
            }
        }
    }
}
