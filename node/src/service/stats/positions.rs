//! Where the readers of each shard are.
//!
//! Invariant: only positions are stored, so a reader's lag grows while it is silent, whoever else reads and whichever node
//! leads. The memory is bounded: [`READERS_MAX`] readers per shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::{GroupId, Offset, ShardId};

use crate::call::{Reader, ReaderAt, ReaderPlace};

/// How often replicas are told all positions, and not only the new ones: some may have missed what was said.
pub const TELL_ALL: Duration = Duration::from_secs(60);

/// Enough for all registered consumers, and some programs. A further reader takes the place of the one that has been
/// silent for the longest time.
const READERS_MAX: usize = 32;

/// How long to remember readers without a name. Tools that look into a stream once have none.
const PASSING: Duration = Duration::from_secs(60);

/// How long to remember a consumer group that is not told any more: it was deleted.
const UNTOLD: Duration = Duration::from_secs(5 * TELL_ALL.as_secs());

/// Where the readers are, in the shards of which this node has a replica.
#[derive(Default)]
pub struct Positions {
    shards: Mutex<BTreeMap<ShardId, OfShard>>,
    /// For each group: when its other replicas were told about all readers, and when about the last ones.
    told: Mutex<BTreeMap<GroupId, (Instant, Instant)>>,
}

/// The readers of one shard.
struct OfShard {
    group: GroupId,
    places: BTreeMap<Reader, Place>,
}

/// Where a reader is.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The first offset that it has not read.
    pub next: Offset,
    /// When this node learned of it, and how long the reader had been silent then.
    pub noted: Instant,
    pub silent: Duration,
    /// Another node has told this one, and tells the group's other replicas, too.
    pub heard: bool,
    pub is_group: bool,
}

impl OfShard {
    /// Forgets readers that have been silent for too long: after `retention`, a reader has lost everything that it had not
    /// read. A consumer group stays until it is deleted.
    fn forget_silent(&mut self, retention: Duration) {
        self.places.retain(|reader, place| {
            if place.is_group {
                return place.noted.elapsed() < UNTOLD;
            }
            let remembered = if *reader == Reader::Client(String::new()) { PASSING } else { retention.max(PASSING) };
            place.silence() < remembered
        });
    }
}

impl Place {
    fn told(&self, shard: ShardId, reader: &Reader) -> ReaderPlace {
        let at = ReaderAt::Next(self.next);
        let silent = self.silence();
        ReaderPlace { shard, reader: reader.clone(), at, is_group: self.is_group, silent }
    }

    pub(super) fn silence(&self) -> Duration {
        self.silent + self.noted.elapsed()
    }
}

impl Positions {
    /// Notes that `reader` has just read everything before `next`.
    pub fn note(&self, group: GroupId, shard: ShardId, reader: &Reader, next: Offset) {
        let place = Place { next, noted: Instant::now(), silent: Duration::ZERO, heard: false, is_group: false };
        self.learn(group, shard, reader.clone(), place);
    }

    /// Takes over a place, unless a newer one of the same reader is known.
    pub(super) fn learn(&self, group: GroupId, shard: ShardId, reader: Reader, place: Place) {
        let mut shards = self.shards.lock().expect("no panic while locked");
        let of_shard = shards.entry(shard).or_insert_with(|| OfShard { group, places: BTreeMap::new() });
        of_shard.group = group;
        let places = &mut of_shard.places;
        if let Some(known) = places.get_mut(&reader) {
            if place.is_group || place.silent <= known.silence() {
                *known = place;
            }
            return;
        }
        if places.len() >= READERS_MAX {
            let silent = places.iter().max_by_key(|(_, place)| place.silence()).map(|(reader, _)| reader.clone());
            places.remove(&silent.expect("the shard has readers"));
        }
        places.insert(reader, place);
    }

    /// The reader does not exist any more.
    pub(super) fn forget_reader(&self, shard: ShardId, reader: &Reader) {
        if let Some(of_shard) = self.shards.lock().expect("no panic while locked").get_mut(&shard) {
            of_shard.places.remove(reader);
        }
    }

    /// The places of a shard's readers.
    pub(super) fn of(&self, shard: ShardId, retention: Duration) -> Vec<(Reader, Place)> {
        let mut shards = self.shards.lock().expect("no panic while locked");
        let Some(of_shard) = shards.get_mut(&shard) else { return Vec::new() };
        of_shard.forget_silent(retention);
        of_shard.places.iter().map(|(reader, place)| (reader.clone(), *place)).collect()
    }

    /// The first offset that the slowest of a shard's readers has not read.
    pub(super) fn slowest(&self, shard: ShardId, retention: Duration) -> Option<Offset> {
        let mut shards = self.shards.lock().expect("no panic while locked");
        let of_shard = shards.get_mut(&shard)?;
        of_shard.forget_silent(retention);
        of_shard.places.values().map(|place| place.next).min()
    }

    /// Where the named readers are that this node has served in a group's shards since the last call. Now and then, a leader
    /// gets all named readers: some replicas may have missed what was said.
    pub(super) fn news(&self, group: GroupId, leads: bool) -> Vec<ReaderPlace> {
        let now = Instant::now();
        let since = {
            let mut told = self.told.lock().expect("no panic while locked");
            let known = told.get(&group).copied().filter(|(all, _)| !leads || all.elapsed() < TELL_ALL);
            told.insert(group, (known.map_or(now, |(all, _)| all), now));
            known.map(|(_, last)| last)
        };
        let shards = self.shards.lock().expect("no panic while locked");
        let of_group = shards.iter().filter(|(_, readers)| readers.group == group);
        let places =
            of_group.flat_map(|(shard, readers)| readers.places.iter().map(|(reader, place)| (*shard, reader, place)));
        let own = places.filter(|(_, _, place)| !place.is_group);
        let news = own.filter(|(_, _, place)| since.is_none_or(|last| place.noted >= last && !place.heard));
        let named = news.filter(|(_, reader, _)| **reader != Reader::Client(String::new()));
        named.map(|(shard, reader, place)| place.told(shard, reader)).collect()
    }

    /// Where the readers of these shards are.
    pub fn of_shards(&self, wanted: &BTreeSet<ShardId>) -> Vec<ReaderPlace> {
        let shards = self.shards.lock().expect("no panic while locked");
        let known = wanted.iter().filter_map(|shard| shards.get_key_value(shard));
        known.flat_map(|(shard, known)| known.places.iter().map(|(reader, place)| place.told(*shard, reader))).collect()
    }

    /// The first offset that each of a shard's readers has not read.
    pub(super) fn offsets(&self, shard: ShardId) -> Vec<Offset> {
        let shards = self.shards.lock().expect("no panic while locked");
        shards.get(&shard).into_iter().flat_map(|known| known.places.values()).map(|place| place.next).collect()
    }

    /// The shards that have readers, with their groups.
    pub(super) fn shards(&self) -> Vec<(ShardId, GroupId)> {
        let shards = self.shards.lock().expect("no panic while locked");
        shards.iter().map(|(shard, readers)| (*shard, readers.group)).collect()
    }

    pub(super) fn forget(&self, shard: ShardId) {
        self.shards.lock().expect("no panic while locked").remove(&shard);
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time;
    use braid_stream::ids::StreamId;

    use super::*;

    const SHARD: ShardId = ShardId { stream: StreamId(1), index: 0 };
    const DAY: Duration = Duration::from_secs(86_400);

    fn named(name: &str) -> Reader {
        Reader::Client(name.to_string())
    }

    fn places(readers: &Positions) -> Vec<(Reader, u64)> {
        readers.of(SHARD, DAY).into_iter().map(|(reader, place)| (reader, place.next.0)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn no_reader_hides_another_and_only_those_without_a_name_pass_by() {
        let readers = Positions::default();
        readers.note(GroupId(1), SHARD, &named("billing"), Offset(5));
        readers.note(GroupId(1), SHARD, &named(""), Offset(9));
        readers.note(GroupId(1), SHARD, &Reader::Consumer("billing".into()), Offset(7));
        let both = [(named("billing"), 5), (Reader::Consumer("billing".into()), 7)];
        assert_eq!(places(&readers), [vec![(named(""), 9)], both.to_vec()].concat());
        time::sleep(PASSING).await;
        assert_eq!(places(&readers), both);
        time::sleep(DAY).await;
        assert_eq!(places(&readers), [], "there is nothing left that they could read");
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_has_so_many_readers_and_the_most_silent_one_makes_room() {
        let readers = Positions::default();
        for nth in 0..=READERS_MAX {
            readers.note(GroupId(1), SHARD, &named(&format!("{nth:02}")), Offset(0));
            time::sleep(Duration::from_secs(1)).await;
        }
        let found = places(&readers);
        assert_eq!((found.len(), &found[0].0), (READERS_MAX, &named("01")));
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_leader_knows_a_dead_reader_and_believes_the_newer_place() {
        let old = Positions::default();
        let new = Positions::default();
        old.note(GroupId(1), SHARD, &named("dead"), Offset(5));
        old.note(GroupId(1), SHARD, &named("alive"), Offset(5));
        old.note(GroupId(1), SHARD, &named(""), Offset(5));
        time::sleep(Duration::from_secs(8)).await;
        new.note(GroupId(1), SHARD, &named("alive"), Offset(9));
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(old.news(GroupId(2), true), []);
        for ReaderPlace { shard, reader, at, is_group, silent } in old.news(GroupId(1), true) {
            let ReaderAt::Next(next) = at else { panic!("{reader:?} is at {at:?}") };
            new.learn(GroupId(1), shard, reader, Place { next, noted: Instant::now(), silent, heard: true, is_group });
        }
        assert_eq!(places(&new), [(named("alive"), 9), (named("dead"), 5)]);
        time::sleep(Duration::from_secs(1)).await;
        let dead = new.of(SHARD, DAY).into_iter().find(|(reader, _)| *reader == named("dead"));
        assert_eq!(dead.map(|(_, place)| place.silence()), Some(Duration::from_secs(10)));
    }

    /// A group without members would have been forgotten just when it began to lose records.
    #[tokio::test(start_paused = true)]
    async fn a_dead_group_is_known_for_as_long_as_it_is_told() {
        let readers = Positions::default();
        for minutes in 0..3 * 24 * 60 {
            let silent = Duration::from_secs(60 * minutes);
            let place = Place { next: Offset(5), noted: Instant::now(), silent, heard: true, is_group: true };
            readers.learn(GroupId(1), SHARD, named("billing"), place);
            assert_eq!(places(&readers), [(named("billing"), 5)]);
            time::sleep(TELL_ALL).await;
        }
        assert_eq!(readers.news(GroupId(1), true), [], "the consumer groups' leader tells all replicas");
        time::sleep(UNTOLD).await;
        assert_eq!(places(&readers), [], "it was deleted");
    }

    /// Ten thousand shards with three readers each once cost a tenth of a core, although nobody read.
    #[tokio::test(start_paused = true)]
    async fn replicas_are_told_what_is_new_and_now_and_then_everything() {
        let readers = Positions::default();
        readers.note(GroupId(1), SHARD, &named("a"), Offset(1));
        readers.note(GroupId(1), SHARD, &named("b"), Offset(1));
        let told = async || {
            time::sleep(Duration::from_secs(1)).await;
            readers.news(GroupId(1), true).into_iter().map(|place| place.at).collect::<Vec<_>>()
        };
        let [one, two] = [1, 2].map(|next| ReaderAt::Next(Offset(next)));
        assert_eq!(told().await, [one, one]);
        readers.note(GroupId(1), SHARD, &named("b"), Offset(2));
        assert_eq!((told().await, told().await), (vec![two], vec![]));
        time::sleep(TELL_ALL).await;
        assert_eq!(told().await, [one, two]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_former_leader_tells_its_last_reads_once() {
        let readers = Positions::default();
        assert_eq!(readers.news(GroupId(1), true), []);
        time::sleep(Duration::from_secs(1)).await;
        readers.note(GroupId(1), SHARD, &named("a"), Offset(1));
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(readers.news(GroupId(1), false).len(), 1);
        time::sleep(TELL_ALL).await;
        assert_eq!(readers.news(GroupId(1), false), []);
    }
}
