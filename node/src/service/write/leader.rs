//! Appends on the group's leader. All records take these steps, whichever call has brought them.
//!
//! ```text
//!  disk space, exclusive producer ─▶ terms ─▶ the stream's key ─▶ throttle ─▶ the log ─▶ verdicts
//!                                      ▲                                         │
//!                                      └───── an earlier attempt was faster ─────┘
//! ```
//! Invariant: an item that is refused before the log is certainly not appended.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use braid_env::task;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::batch::{Part, Terms};
use braid_stream::group::Refused;
use braid_stream::hash::HashRange;
use braid_stream::ids::{GroupId, ShardId, StreamId};
use braid_stream::name::ProducerName;
use braid_stream::prefetch::prefetch;
use braid_stream::producer::ProducerRefused;
use braid_stream::record::Stored;
use braid_stream::sequence::SequenceNumber;
use braid_stream::shard_map::Route;

use super::append::{Append, Content, Item, Verdicts, all_failed, not_whole};
use super::{Writes, terms};
use crate::call::{Error, Verdict};
use crate::metrics::shards::ShardSeries;
use crate::replication::{AppendOutcome, GroupHandle};
use crate::routing::StreamRoutes;
use crate::sealing::{Cipher, SealError};
use crate::throttle::{Rates, ShardFacts};

/// How often to begin again because an earlier attempt of the same call was faster. After the first time, its records
/// are found.
const ATTEMPTS: usize = 3;

/// The items of one proposal.
pub struct Proposal<'p, 'a> {
    pub items: Cow<'p, [Item<'a>]>,
    /// The slices that are appended on terms, each with the number of its items. If there are any, they cover all items.
    pub terms: Vec<(usize, Terms)>,
}

/// The items that their shards' limits admit.
struct Admitted<'p, 'a> {
    /// Each has the metrics that count it once it is appended.
    items: Vec<(&'p Item<'a>, Arc<ShardSeries>)>,
    /// As in [`Proposal`].
    terms: Vec<(usize, Terms)>,
}

impl Writes {
    pub(super) async fn append_as_leader(&self, append: &Append<'_>, group: GroupId, items: &[Item<'_>]) -> Verdicts {
        let (group, excluded) = match self.check_group(append, group, items).await {
            Ok(checked) => checked,
            Err(why) => return all_failed(items, &why),
        };
        let mut verdicts = Verdicts::new();
        let mut pending = Cow::Borrowed(items);
        for _ in 0..ATTEMPTS {
            let proposal = if append.options.has_terms() {
                terms::plan(&append.options, &group, &pending, &mut verdicts)
            } else {
                Proposal { items: pending, terms: Vec::new() }
            };
            // This comes after the terms: what an earlier call has stored is still found.
            if let Some(why) = &excluded {
                verdicts.extend(all_failed(&proposal.items, why));
                return verdicts;
            }
            let repeated = self.propose(append, &group, proposal, &mut verdicts).await;
            if repeated.is_empty() {
                return verdicts;
            }
            reachable!(Mark::NumberedAgain);
            pending = Cow::Owned(repeated);
        }
        verdicts.extend(all_failed(&pending, &Error::lost("other calls with the same numbers are under way")));
        verdicts
    }

    /// Checks what holds for all items. Returns this node's replica, and why the stream takes no new record of this producer.
    async fn check_group(
        &self,
        append: &Append<'_>,
        group: GroupId,
        items: &[Item<'_>],
    ) -> Result<(GroupHandle, Option<Error>), Error> {
        let group = self.cluster.group(group)?;
        if let Some(why) = self.space.full() {
            return Err(Error::disk_full(why));
        }
        let producer = append.options.numbers.as_ref().map(|numbers| &numbers.producer);
        let excluded = check_exclusive_producer(&group, append.routes.stream.id, producer).await.err();
        if producer.is_none()
            && let Some(refused) = excluded
        {
            return Err(refused.into());
        }
        if append.options.has_terms() {
            Box::pin(self.check_terms(&append.options, &group)).await?;
        }
        if items.iter().any(|item| item.content.has_metadata()) {
            Box::pin(self.cluster.needs_level(&group, Level::ZONES)).await?;
        }
        Ok((group, excluded.map(Error::from)))
    }

    /// Proposes the items that the limits admit. Returns those that an earlier attempt of their call has appended meanwhile;
    /// all others get their verdicts.
    async fn propose<'a>(
        &self,
        append: &Append<'_>,
        group: &GroupHandle,
        proposal: Proposal<'_, 'a>,
        verdicts: &mut Verdicts,
    ) -> Vec<Item<'a>> {
        let Proposal { items, terms } = proposal;
        if items.is_empty() {
            return Vec::new();
        }
        let cipher = match self.cipher(append.routes.stream.id, group, &items).await {
            Ok(cipher) => cipher,
            Err(why) => {
                verdicts.extend(all_failed(&items, &why));
                return Vec::new();
            }
        };
        let admitted = self.admit(append, group, &items, terms, verdicts);
        let parts = admitted.items.iter().map(|(item, _)| to_part(item, cipher.as_ref())).collect();
        let is_compressed = append.routes.is_compressed && group.state(|state| state.level()) >= Level::ZONES;
        let outcomes = match group.append_parts(parts, admitted.terms, is_compressed).await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                let why = self.cluster.not_proposed(group.id(), error);
                verdicts.extend(admitted.items.iter().map(|(item, _)| item.failed(&why)));
                return Vec::new();
            }
        };
        assert!(outcomes.len() == admitted.items.len(), "every item has one outcome");
        for (_, series) in &admitted.items {
            prefetch(&**series);
        }
        verdicts.reserve(outcomes.len());
        let mut repeated = Vec::new();
        for ((item, series), outcome) in admitted.items.into_iter().zip(outcomes) {
            let is_repeated =
                matches!(outcome, AppendOutcome::Refused(Refused::Producer(ProducerRefused::Repeated { .. })));
            if is_repeated && !planted(Bug::RepetitionRefused) {
                repeated.push(*item);
            } else {
                verdicts.push((item.nth, to_verdict(item, &series, outcome)));
            }
        }
        repeated
    }

    /// The cipher for the items, if their stream is encrypted now. It encrypts single records, so it refuses slices.
    ///
    /// Once a change of the stream's key is complete, every group has its revision. So a node whose catalog has that
    /// revision knows the key. A new leader may not have applied the revision yet, and asks the catalog's leader instead.
    pub(super) async fn cipher(
        &self,
        stream: StreamId,
        group: &GroupHandle,
        items: &[Item<'_>],
    ) -> Result<Option<Cipher>, Error> {
        let catalog = self.cluster.catalog()?;
        let is_informed = group.has_caught_up() || Box::pin(catalog.is_current()).await;
        // The revision is read only now: while a new leader catches up, it may apply one.
        let needed = group.state(|state| state.settings_revision(stream)).unwrap_or_default();
        let (revision, key) = catalog.state(|catalog| (catalog.revision(), catalog.current_key(stream)));
        let knows_key = is_informed && revision >= needed;
        if !knows_key && !planted(Bug::SealedOnBelief) {
            return Err(SealError::Behind.into());
        }
        let Some(key) = key else { return Ok(None) };
        if items.iter().any(|item| matches!(item.content, Content::Slice { .. })) {
            return Err(not_whole());
        }
        let look_up = || catalog.state(|catalog| catalog.stream_key(stream, key).cloned());
        Ok(Some(self.sealing.cipher(stream, key, look_up)?))
    }

    /// Asks the shards' token buckets. A slice on terms is admitted whole or not at all. Refused items get their verdicts.
    fn admit<'p, 'a>(
        &self,
        append: &Append<'_>,
        group: &GroupHandle,
        items: &'p [Item<'a>],
        terms: Vec<(usize, Terms)>,
        verdicts: &mut Verdicts,
    ) -> Admitted<'p, 'a> {
        let facts = Facts::new(&append.routes, group, items);
        let mut admitted = Admitted { items: Vec::with_capacity(items.len()), terms: Vec::new() };
        self.throttle.admit(group, |rates| {
            let mut rest = items;
            for (count, terms) in terms {
                let slice = rest.split_off(..count).expect("terms cover items");
                let records = slice.iter().map(|item| (item.content.hash(), item.record()));
                match rates.write(facts.of(slice[0].route.shard), records) {
                    Ok(series) => {
                        admitted.items.extend(slice.iter().map(|item| (item, series.clone())));
                        admitted.terms.push((count, terms));
                    }
                    Err(throttled) => verdicts.extend(all_failed(slice, &throttled.into())),
                }
            }

            let slices = rest.iter().filter(|item| matches!(item.content, Content::Slice { .. }));
            rates.prefetch(slices.map(|item| (item.route.shard, item.content.hash())));
            let mut refused = BTreeSet::new();
            let mut charged: BTreeMap<ShardId, Arc<ShardSeries>> = BTreeMap::new();
            for item in rest {
                let shard = item.route.shard;
                if planted(Bug::ChargedPerRequest)
                    && let Some(series) = charged.get(&shard)
                {
                    admitted.items.push((item, series.clone()));
                    continue;
                }
                if append.options.keep_order && refused.contains(&shard) && !planted(Bug::KeepOrderIgnored) {
                    reachable!(Mark::PredecessorRefused);
                    verdicts.push(item.failed(&Error::predecessor_refused(shard)));
                    continue;
                }
                match charge(rates, facts.of(shard), group, item) {
                    Ok(series) => {
                        if planted(Bug::ChargedPerRequest) {
                            charged.insert(shard, series.clone());
                        }
                        admitted.items.push((item, series));
                    }
                    Err(why) => {
                        refused.insert(shard);
                        verdicts.push((item.nth, Verdict::new(shard, Err(why))));
                    }
                }
            }
        });
        admitted
    }
}

/// Fails if the stream has an exclusive producer, and that is not `producer`. Unlike the log, a leader can only say so if it knows
/// all earlier changes, and still leads: the change may have been undone.
async fn check_exclusive_producer(
    group: &GroupHandle,
    stream: StreamId,
    producer: Option<&ProducerName>,
) -> Result<(), ProducerRefused> {
    let check = || group.state(|state| state.only_producers().admit(stream, producer));
    if check().is_ok() {
        return Ok(());
    }
    let is_sure = group.has_caught_up() && Box::pin(group.ensure_linearizable()).await.is_ok();
    if is_sure { check() } else { Ok(()) }
}

/// Takes one item's tokens. Returns the metrics in which to count it once it is appended.
fn charge(
    rates: &mut Rates<'_>,
    facts: &ShardFacts<'_>,
    group: &GroupHandle,
    item: &Item<'_>,
) -> Result<Arc<ShardSeries>, Error> {
    match *item.content {
        Content::Slice { slice, hashes, .. } => rates.write_slice(facts, &slice.records, hashes).ok_or_else(not_whole),
        Content::Record { record, hash } => rates.write(facts, [(hash, record)].into_iter()).map_err(|throttled| {
            if planted(Bug::ThrottledYetAppended) {
                let group = group.clone();
                let late = vec![(item.route.shard, record.into())];
                task::spawn(async move { group.append(late).await });
            }
            throttled.into()
        }),
    }
}

/// The item as the log gets it.
fn to_part(item: &Item<'_>, cipher: Option<&Cipher>) -> (ShardId, Part) {
    let shard = item.route.shard;
    let part = match (item.content, cipher) {
        (Content::Record { record, .. }, None) => Part::Record((*record).into()),
        (Content::Record { record, .. }, Some(cipher)) => Part::Record(Stored::Sealed(cipher.seal(shard, record))),
        (Content::Slice { slice, .. }, None) => Part::Encoded(slice.records.clone()),
        (Content::Slice { .. }, Some(_)) => unreachable!("an encrypted stream takes no slice whole"),
    };
    (shard, part)
}

/// A slice's verdict has the sequence number of its first record.
fn to_verdict(item: &Item<'_>, series: &ShardSeries, outcome: AppendOutcome) -> Verdict {
    let Route { shard, created_s, .. } = item.route;
    let outcome = match outcome {
        AppendOutcome::Appended { offset, time_ms } => {
            series.incoming(item.content.count(), item.content.size());
            Ok(SequenceNumber { created_s, shard_index: shard.index, offset, arrival_s: time_ms / 1000 })
        }
        AppendOutcome::Refused(refused) => Err(refused.into()),
    };
    Verdict::new(shard, outcome)
}

/// What the throttle needs to know about the items' shards, sorted by shard.
struct Facts<'r>(Vec<ShardFacts<'r>>);

impl<'r> Facts<'r> {
    fn new(routes: &'r StreamRoutes, group: &GroupHandle, items: &[Item<'_>]) -> Facts<'r> {
        let mut shards: Vec<(ShardId, &HashRange)> =
            items.iter().map(|item| (item.route.shard, &item.route.range)).collect();
        shards.sort_unstable_by_key(|(shard, _)| *shard);
        shards.dedup_by_key(|(shard, _)| *shard);
        let stream = routes.stream.name.as_str();
        let has_caught_up = group.has_caught_up();
        Facts(group.state(|state| {
            let stored = state.find_shards(shards.iter().map(|(shard, _)| *shard));
            let facts = shards.iter().zip(stored).map(|(&(shard, range), stored)| {
                let limits = stored.map_or(routes.limits, |stored| stored.limits);
                let untouched = has_caught_up && stored.is_none_or(|stored| stored.last().is_none());
                ShardFacts { shard, range: *range, limits, stream, untouched }
            });
            facts.collect()
        }))
    }

    fn of(&self, shard: ShardId) -> &ShardFacts<'r> {
        &self.0[self.0.binary_search_by_key(&shard, |facts| facts.shard).expect("a shard of the items")]
    }
}
