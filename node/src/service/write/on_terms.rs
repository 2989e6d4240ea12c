//! Appends on terms: records that their producer numbers, and records for one place in a shard. Of the records for one
//! shard, all are appended or none.
//!
//! ```text
//!  records of a shard ─▶ stored already? ─▶ limits, as a whole ─▶ log ─▶ compared again when applied
//!                             │                                              │ an earlier attempt was faster
//!                             ▼                                              └─▶ from the beginning
//!                    where the earlier call's records are
//! ```
//! Invariant: what an earlier call has stored is found before the throttle and before any refusal: it costs nothing, and it
//! stays true.

use std::collections::BTreeMap;

use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::batch::Terms;
use braid_stream::group::Refused;
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{Offset, ShardId};
use braid_stream::limits::{PRODUCER_AREAS_MAX, PRODUCER_MS};
use braid_stream::producer::{self, Numbered, ProducerRefused, Receipt};
use braid_stream::record::Record;
use braid_stream::sequence::SequenceNumber;
use braid_stream::shard::Shard;

use super::{Admitted, Facts, Item, Judged, Put, Writes, all_failed, failed, verdict_on};
use crate::call::{Error, Numbers, Reason, Verdict};
use crate::replication::{AppendOutcome, GroupHandle};

/// How often to begin again because an earlier attempt of the same call was faster. After the first time, its records
/// are found.
const ATTEMPTS: usize = 3;

/// Records for one slice of the log entry.
struct Part<'i> {
    shard: ShardId,
    terms: Terms,
    items: Vec<&'i Item<'i>>,
}

impl Writes {
    /// Appends on this node, which leads the group. `kept_out`: why the stream takes none of these records.
    pub(super) async fn put_on_terms(
        &self,
        put: &Put<'_>,
        handle: &GroupHandle,
        items: &[Item<'_>],
        kept_out: Option<ProducerRefused>,
    ) -> Judged {
        let kept_out = kept_out.map(Error::from);
        if let Err(why) = self.may_number(put, handle).await {
            return all_failed(items, &why);
        }
        let mut judged = Judged::new();
        let mut left: Vec<&Item<'_>> = items.iter().collect();
        for _ in 0..ATTEMPTS {
            let mut parts = parts(put, handle, &left, &mut judged);
            if let Some(why) = &kept_out {
                let refused = parts.drain(..).flat_map(|part| part.items);
                judged.extend(refused.map(|item| failed(item, why)));
            }
            let (admitted, terms) = self.admit_parts(put, handle, parts, &mut judged);
            if admitted.is_empty() {
                return judged;
            }
            let records = match self.stored(put, handle, &admitted).await {
                Ok(records) => records,
                Err(why) => {
                    judged.extend(admitted.iter().map(|it| failed(it.item, &why)));
                    return judged;
                }
            };
            let outcomes = match handle.append_on_terms(records, terms).await {
                Ok(outcomes) => outcomes,
                Err(error) => {
                    let why = self.cluster.not_proposed(handle.id(), error);
                    judged.extend(admitted.iter().map(|it| failed(it.item, &why)));
                    return judged;
                }
            };
            left.clear();
            for (admitted, outcome) in admitted.iter().zip(outcomes) {
                match outcome {
                    AppendOutcome::Refused(Refused::Producer(ProducerRefused::Repeated { .. }))
                        if !planted(Bug::RepetitionRefused) =>
                    {
                        left.push(admitted.item);
                    }
                    outcome => judged.push(verdict_on(admitted, outcome)),
                }
            }
            if left.is_empty() {
                return judged;
            }
            reachable!(Mark::NumberedAgain);
        }
        let why = Error::lost("other calls with the same numbers are under way");
        judged.extend(left.into_iter().map(|item| failed(item, &why)));
        judged
    }

    async fn may_number(&self, put: &Put<'_>, handle: &GroupHandle) -> Result<(), Error> {
        let has_bookmarks = put.options.numbers.as_ref().is_some_and(|numbers| !numbers.bookmarks.is_empty());
        self.cluster.needs_level(handle, if has_bookmarks { Level::FENCING } else { Level::PRODUCERS }).await?;
        let latest = self.cluster.now_ms() + PRODUCER_MS;
        match put.options.numbers.as_ref().map(|it| it.epoch) {
            // It would lock out all later runs that begin with the time.
            Some(epoch) if epoch.0 > latest => {
                let why =
                    format!("{epoch} is more than a day ahead: it is the time when the run began, in milliseconds");
                Err(Error::invalid("producer.epoch", why))
            }
            _ => Ok(()),
        }
    }

    /// Returns the records that the shards' limits admit, and the terms of each slice with the number of its records.
    fn admit_parts<'i>(
        &self,
        put: &Put<'_>,
        handle: &GroupHandle,
        parts: Vec<Part<'i>>,
        judged: &mut Judged,
    ) -> (Vec<Admitted<'i>>, Vec<(usize, Terms)>) {
        let facts = Facts::new(put, handle, parts.iter().flat_map(|part| part.items.iter().copied()));
        let (mut admitted, mut terms) = (Vec::new(), Vec::new());
        self.throttle.admit(handle, |rates| {
            for part in parts {
                let records: Vec<(HashKey, &Record)> = part.items.iter().map(|it| (it.hash, it.record)).collect();
                match rates.write_all(facts.of(part.shard), &records) {
                    Ok(series) => {
                        terms.push((part.items.len(), part.terms));
                        admitted.extend(part.items.into_iter().map(|item| Admitted { item, series: series.clone() }));
                    }
                    Err(throttled) => {
                        let why = Error::from(throttled);
                        judged.extend(part.items.into_iter().map(|item| failed(item, &why)));
                    }
                }
            }
        });
        (admitted, terms)
    }
}

/// Divides the records into slices. Those that are stored already, and those that can't be appended, get their verdicts.
fn parts<'i>(put: &Put<'_>, handle: &GroupHandle, items: &[&'i Item<'i>], judged: &mut Judged) -> Vec<Part<'i>> {
    let mut by_shard: BTreeMap<ShardId, Vec<&'i Item<'i>>> = BTreeMap::new();
    for item in items {
        by_shard.entry(item.route.shard).or_default().push(item);
    }
    let mut parts = Vec::new();
    for (shard, items) in by_shard {
        let next = match put.options.after.map(|after| next_after(after, handle, &items)).transpose() {
            Ok(next) => next,
            Err(why) => {
                judged.extend(items.into_iter().map(|item| failed(item, &why)));
                continue;
            }
        };
        match &put.options.numbers {
            None => parts.push(Part { shard, terms: Terms { next, numbered: None }, items }),
            Some(numbers) => {
                let terms = (next, put.options.is_whole());
                parts.extend(numbered_parts(handle, numbers, terms, &items, judged));
            }
        }
    }
    parts
}

/// The offset that the records are for.
fn next_after(after: SequenceNumber, handle: &GroupHandle, items: &[&Item<'_>]) -> Result<Offset, Error> {
    let route = &items[0].route;
    if (after.shard_index, after.created_s) != (route.shard.index, route.created_s) {
        // The shard that had it may have been split or merged since. Only a leader that knows all of this one's records can name the last.
        let last = handle.state(|group| group.shard(route.shard).filter(|it| it.is_open()).map(Shard::last_number));
        if last.is_none() || !handle.has_caught_up() {
            return Err(Error::not_leader(handle.id(), None));
        }
        let name = route.shard.name();
        let why = format!(
            "{after} is not the last record of {name}, where record {} belongs: it is in another shard",
            items[0].nth
        );
        return Err(Error::new(Reason::NotLast(last), why).of_field("after_sequence_number"));
    }
    Ok(if after.is_beginning() { Offset::ZERO } else { after.offset.advance(1) })
}

/// The slices of one shard.
fn numbered_parts<'i>(
    handle: &GroupHandle,
    numbers: &Numbers,
    (next, is_whole): (Option<Offset>, bool),
    items: &[&'i Item<'i>],
    judged: &mut Judged,
) -> Vec<Part<'i>> {
    let Numbers { producer, epoch, each, bookmarks, ranges } = numbers;
    let (shard, range) = (items[0].route.shard, items[0].route.range);
    let from = ranges.partition_point(|it| it.end() < range.start());
    let ranges: Vec<HashRange> = match planted(Bug::WholeShardClaimed) {
        true => vec![range],
        false => ranges[from..].iter().map_while(|it| it.intersection(&range)).collect(),
    };
    let sent: Vec<(u64, HashKey)> = items.iter().map(|item| (each[item.nth], item.hash)).collect();
    let (plan, has_room, may_write) = handle.state(|group| {
        let areas = &group.producer_areas(shard, producer);
        let plan = producer::plan(&ranges, areas, &sent);
        let has_room = areas.len() < PRODUCER_AREAS_MAX || plan.as_ref().is_ok_and(|it| it.added_areas(areas) == 0);
        (plan, has_room, group.may_write(shard.stream, producer, *epoch))
    });
    let plan = match plan {
        Ok(plan) => plan,
        Err(unordered) => {
            let nth = items[unordered.nth].nth;
            let (what, why) = (format!("records[{nth}].number"), format!("{}: {unordered}", each[nth]));
            let why = Error::invalid(what, why);
            judged.extend(items.iter().map(|item| failed(item, &why)));
            return Vec::new();
        }
    };
    for (nth, receipt) in plan.stored {
        reachable!(Mark::RepetitionFound);
        let outcome = Ok(receipt.sequence_number(0));
        judged.push((items[nth].nth, Verdict { shard, outcome, earlier: Some(Box::new(receipt)) }));
    }
    if is_whole && plan.slices.len() > 1 {
        let why = format!(
            "the records for {} are in {} of producer.hash_key_ranges, and would be appended one after the other: name one \
             range for them",
            shard.name(),
            plan.slices.len()
        );
        let why = Error::invalid("producer.hash_key_ranges", why);
        let left = plan.slices.into_iter().flat_map(|(_, nth)| nth);
        judged.extend(left.map(|nth| failed(items[nth], &why)));
        return Vec::new();
    }
    let slice = |(range, nth): (HashRange, Vec<usize>)| {
        let items: Vec<&Item<'_>> = nth.into_iter().map(|nth| items[nth]).collect();
        let digest = producer::digest(items.iter().map(|item| item.record));
        let (first, last) = (each[items[0].nth], each[items[items.len() - 1].nth]);
        let bookmark = bookmarks.get(&items[items.len() - 1].nth).copied();
        let numbered = Numbered { producer: producer.clone(), epoch: *epoch, first, last, range, digest, bookmark };
        Part { shard, terms: Terms { next, numbered: Some(numbered) }, items }
    };
    let parts: Vec<Part<'_>> = plan.slices.into_iter().map(slice).collect();
    // Only a refusal as fenced is certain before the command is applied: a new leader may not know the producer yet.
    let refused = match may_write {
        Err(refused @ ProducerRefused::Fenced { .. }) => Some(Error::from(refused)),
        _ if !has_room => {
            let why = format!(
                "producer {producer} counts in {PRODUCER_AREAS_MAX} ranges of hash keys in {} already, which is the most: name \
                 the same hash_key_ranges in each call, or larger ones",
                shard.name()
            );
            Some(Error::new(Reason::LimitExceeded, why))
        }
        _ => None,
    };
    if let Some(why) = refused {
        judged.extend(parts.into_iter().flat_map(|part| part.items).map(|item| failed(item, &why)));
        return Vec::new();
    }
    parts
}

/// Finds the records that an earlier call has appended, and gives them the sequence numbers that they have there. If the
/// earlier call had other records under these numbers, nobody can say what became of these.
pub(super) fn find_repeated(records: &[Record], numbers: &Numbers, verdicts: &mut [Verdict]) {
    let sent: Vec<(u64, &Record)> = numbers.each.iter().copied().zip(records).collect();
    let receipts: Vec<Receipt> = {
        let mut all: Vec<Receipt> = verdicts.iter().filter_map(|it| it.earlier.as_deref().copied()).collect();
        all.sort_by_key(|it| (it.shard, it.offset));
        all.dedup();
        all
    };
    for receipt in receipts {
        let places: BTreeMap<usize, SequenceNumber> = receipt.find(&sent).into_iter().flatten().collect();
        for (nth, verdict) in verdicts.iter_mut().enumerate() {
            if verdict.earlier.as_deref() != Some(&receipt) {
                continue;
            }
            verdict.shard.index = receipt.shard;
            verdict.outcome = places.get(&nth).copied().ok_or_else(|| {
                let (producer, number, newest) = (numbers.producer.clone(), numbers.each[nth], receipt.last);
                Error::from(ProducerRefused::Repeated { producer, number, newest })
            });
        }
    }
}
