//! The terms of conditional and idempotent appends: the offset that a slice must get, and the numbers that its producer has given
//! it. Of a slice's records, all are appended or none. `Group::apply` checks the terms again.
//!
//! Invariant: what an earlier call has stored is found before the throttle and before any refusal: it costs nothing, and it
//! stays true.

use std::collections::BTreeMap;

use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::batch::Terms;
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{Offset, ShardId};
use braid_stream::limits::{PRODUCER_AREAS_MAX, PRODUCER_MS};
use braid_stream::producer::{self, Numbered, ProducerRefused, Receipt};
use braid_stream::record::Record;
use braid_stream::sequence::SequenceNumber;
use braid_stream::shard::Shard;
use braid_stream::shard_map::Route;

use super::Writes;
use super::append::{Item, Verdicts, all_failed};
use super::leader::Proposal;
use crate::call::{Error, Numbers, PutOptions, Reason, Verdict};
use crate::replication::GroupHandle;

impl Writes {
    /// Fails if the group does not know such terms yet, or if the producer's epoch is implausible.
    pub(super) async fn check_terms(&self, options: &PutOptions, group: &GroupHandle) -> Result<(), Error> {
        let has_bookmarks = options.numbers.as_ref().is_some_and(|numbers| !numbers.bookmarks.is_empty());
        let level = if has_bookmarks { Level::FENCING } else { Level::PRODUCERS };
        self.cluster.needs_level(group, level).await?;
        // Such an epoch would lock out all later runs that begin with the time.
        if let Some(Numbers { epoch, .. }) = &options.numbers
            && epoch.0 > self.cluster.now_ms() + PRODUCER_MS
        {
            let why = format!("{epoch} is more than a day ahead: it is the time when the run began, in milliseconds");
            return Err(Error::invalid("producer.epoch", why));
        }
        Ok(())
    }
}

/// Divides the items into slices with terms. Those that are stored already, and those that can't be appended, get their verdicts.
pub fn plan<'a>(
    options: &PutOptions,
    group: &GroupHandle,
    items: &[Item<'a>],
    verdicts: &mut Verdicts,
) -> Proposal<'a, 'a> {
    let mut by_shard: BTreeMap<ShardId, Vec<Item<'a>>> = BTreeMap::new();
    for item in items {
        by_shard.entry(item.route.shard).or_default().push(*item);
    }
    let mut planned = Vec::with_capacity(items.len());
    let mut terms = Vec::new();
    for items in by_shard.into_values() {
        let next = match options.after.map(|after| next_after(after, group, &items[0])).transpose() {
            Ok(next) => next,
            Err(why) => {
                verdicts.extend(all_failed(&items, &why));
                continue;
            }
        };
        let Some(numbers) = &options.numbers else {
            terms.push((items.len(), Terms { arrival_ms: None, next, numbered: None }));
            planned.extend(items);
            continue;
        };
        for (range, items) in unstored_slices(group, numbers, options.is_whole(), &items, verdicts) {
            terms.push((
                items.len(),
                Terms { arrival_ms: None, next, numbered: Some(numbered(numbers, range, &items)) },
            ));
            planned.extend(items);
        }
    }
    Proposal { items: planned.into(), terms }
}

/// The offset that a shard's items are for. `first` is the first of them.
fn next_after(after: SequenceNumber, group: &GroupHandle, first: &Item<'_>) -> Result<Offset, Error> {
    let route = &first.route;
    if after.shard_index == route.shard.index && after.created_s == route.created_s {
        return Ok(if after.is_beginning() { Offset::ZERO } else { after.offset.advance(1) });
    }
    // The shard that had it may have been split or merged since. Only a leader that knows all of this one's records can name the last.
    let last = group.state(|state| state.shard(route.shard).filter(|shard| shard.is_open()).map(Shard::last_number));
    if last.is_none() || !group.has_caught_up() {
        return Err(Error::not_leader(group.id(), None));
    }
    let name = route.shard.name();
    let why =
        format!("{after} is not the last record of {name}, where record {} belongs: it is in another shard", first.nth);
    Err(Error::new(Reason::NotLast(last), why).of_field("after_sequence_number"))
}

/// Divides one shard's items by the ranges of hash keys in which their producer counts. The items that it leaves out get their
/// verdicts.
fn unstored_slices<'a>(
    group: &GroupHandle,
    numbers: &Numbers,
    is_whole: bool,
    items: &[Item<'a>],
    verdicts: &mut Verdicts,
) -> Vec<(HashRange, Vec<Item<'a>>)> {
    let Numbers { producer, epoch, each, ranges, .. } = numbers;
    let Route { shard, range, .. } = items[0].route;
    let ranges: Vec<HashRange> = if planted(Bug::WholeShardClaimed) {
        vec![range]
    } else {
        let from = ranges.partition_point(|claimed| claimed.end() < range.start());
        ranges[from..].iter().map_while(|claimed| claimed.intersection(&range)).collect()
    };
    let sent: Vec<(u64, HashKey)> = items.iter().map(|item| (each[item.nth], item.content.hash())).collect();
    let (plan, has_room, may_write) = group.state(|state| {
        let areas = &state.producer_areas(shard, producer);
        let plan = producer::plan(&ranges, areas, &sent);
        let has_room = areas.len() < PRODUCER_AREAS_MAX || plan.as_ref().is_ok_and(|plan| plan.added_areas(areas) == 0);
        (plan, has_room, state.may_write(shard.stream, producer, *epoch))
    });
    let plan = match plan {
        Ok(plan) => plan,
        Err(unordered) => {
            let nth = items[unordered.nth].nth;
            let why = Error::invalid(format!("records[{nth}].number"), format!("{}: {unordered}", each[nth]));
            verdicts.extend(all_failed(items, &why));
            return Vec::new();
        }
    };
    for (nth, receipt) in plan.stored {
        reachable!(Mark::RepetitionFound);
        let outcome = Ok(receipt.sequence_number(0));
        verdicts.push((items[nth].nth, Verdict { shard, outcome, earlier: Some(Box::new(receipt)) }));
    }
    let select =
        |(range, indexes): (HashRange, Vec<usize>)| (range, indexes.into_iter().map(|nth| items[nth]).collect());
    let slices: Vec<(HashRange, Vec<Item<'a>>)> = plan.slices.into_iter().map(select).collect();
    let why = if is_whole && slices.len() > 1 {
        let why = format!(
            "the records for {} are in {} of producer.hash_key_ranges, and would be appended one after the other: name one \
             range for them",
            shard.name(),
            slices.len()
        );
        Error::invalid("producer.hash_key_ranges", why)
    } else if let Err(refused @ ProducerRefused::Fenced { .. }) = may_write {
        // Only this refusal is certain before the command is applied: a new leader may not know the producer yet.
        refused.into()
    } else if !has_room {
        let why = format!(
            "producer {producer} counts in {PRODUCER_AREAS_MAX} ranges of hash keys in {} already, which is the most: name \
             the same hash_key_ranges in each call, or larger ones",
            shard.name()
        );
        Error::new(Reason::LimitExceeded, why)
    } else {
        return slices;
    };
    verdicts.extend(slices.iter().flat_map(|(_, items)| all_failed(items, &why)));
    Vec::new()
}

/// What the group remembers about a slice with these items.
fn numbered(numbers: &Numbers, range: HashRange, items: &[Item<'_>]) -> Numbered {
    let first = items[0].nth;
    let last = items[items.len() - 1].nth;
    Numbered {
        producer: numbers.producer.clone(),
        epoch: numbers.epoch,
        first: numbers.each[first],
        last: numbers.each[last],
        range,
        digest: producer::digest(items.iter().map(Item::record)),
        bookmark: numbers.bookmarks.get(&last).copied(),
    }
}

/// Finds the records that an earlier call has appended, and gives them the sequence numbers that they have there. If the
/// earlier call had other records under these numbers, nobody can say what became of these.
pub fn find_repeated(records: &[Record], numbers: &Numbers, verdicts: &mut [Verdict]) {
    let sent: Vec<(u64, &Record)> = numbers.each.iter().copied().zip(records).collect();
    let receipts: Vec<Receipt> = {
        let mut all: Vec<Receipt> = verdicts.iter().filter_map(|verdict| verdict.earlier.as_deref().copied()).collect();
        all.sort_by_key(|receipt| (receipt.shard, receipt.offset));
        all.dedup();
        all
    };
    for receipt in receipts {
        let positions: BTreeMap<usize, SequenceNumber> = receipt.find(&sent).into_iter().flatten().collect();
        for (nth, verdict) in verdicts.iter_mut().enumerate() {
            if verdict.earlier.as_deref() != Some(&receipt) {
                continue;
            }
            verdict.shard.index = receipt.shard;
            verdict.outcome = positions.get(&nth).copied().ok_or_else(|| {
                let producer = numbers.producer.clone();
                let number = numbers.each[nth];
                let newest = receipt.last;
                Error::from(ProducerRefused::Repeated { producer, number, newest })
            });
        }
    }
}
