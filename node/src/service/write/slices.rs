//! Writing slices: records that their client has grouped by shard and encoded as the log stores them.
//!
//! ```text
//!  slice ─▶ led here, in its shard's range, within the limits? ─▶ the log, as it is ─▶ one outcome
//!                  │ no                                              │ certainly not appended
//!                  └──────────────▶ record by record, as a put (`mod.rs`) ◀──┘
//! ```
//! Invariant: every record has the outcome that it would have in a put of its slice with `keep_order`. The short path only appends; every
//! refusal that needs a decision comes from the put.

use std::sync::Arc;

use braid_env::time::Instant;
use braid_probe::{Mark, reachable};
use braid_stream::catalog::StreamShard;
use braid_stream::hash::HashKey;
use braid_stream::ids::GroupId;
use braid_stream::limits::{Limits, PUT_RECORDS_MAX};
use braid_stream::name::StreamName;
use braid_stream::prefetch::prefetch;
use braid_stream::record::{Record, RequestError, check_sizes};
use braid_stream::sequence::SequenceNumber;
use braid_stream::shard_map::Route;
use braid_stream::slice::EncodedRecords;
use futures_util::{StreamExt, stream};

use super::{Writes, shard_facts, shedding};
use crate::call::{Call, Error, Numbers, PutOptions, Run, Slice, SlicesAppended, Verdict};
use crate::replication::{AppendOutcome, GroupHandle};
use crate::routing::{StreamRoutes, Target};

/// Puts that one call has in progress. All of them at once could fill a group's proposer.
const PUTS_AT_ONCE: usize = 4;

/// A slice whose records all belong to its shard.
struct Checked<'a> {
    /// Its index in the call.
    nth: usize,
    route: &'a Route,
    hashes: &'a [HashKey],
}

impl Writes {
    /// Appends the slices, of which there is at least one. An error means that nothing was appended.
    pub async fn append_slices(
        &self,
        call: &Call,
        name: &StreamName,
        slices: &[Slice],
    ) -> Result<SlicesAppended, Error> {
        let routes = self.cluster.router.serving_stream(name).await?;
        check_slice_sizes(slices, &routes.limits)?;
        let cost = slices.iter().map(|slice| shedding::slice_cost(&slice.records)).sum();
        let permit = self.shed_or_admit(call, &routes, cost)?;
        let (mut whole, mut leader) = (vec![None; slices.len()], None);
        if let Some(&StreamShard { group, .. }) = routes.stream.shards.get(&slices[0].shard) {
            match self.cluster.router.target_now(group, call.is_forwarded()) {
                Ok(Target::Here) => self.append_whole(&routes, group, slices, &mut whole).await,
                Ok(Target::There { node, .. }) => leader = self.cluster.router.client_address(node),
                Err(_) => {}
            }
        }
        permit.iter().for_each(|permit| permit.note(whole.iter().flatten(), Instant::now()));
        let others = slices.iter().zip(&whole).filter(|(_, verdict)| verdict.is_none()).map(|(slice, _)| slice);
        if leader.is_none() && whole.iter().any(Option::is_none) {
            leader = self.hint_if_scattered(&routes, slices);
        }
        let mut single = self.put_slices(call, &routes, others.collect()).await.into_iter();
        let mut runs = Vec::with_capacity(slices.len());
        for (slice, verdict) in slices.iter().zip(whole) {
            let count = slice.records.count();
            match verdict {
                Some(verdict) => runs.push(Run { count, verdict }),
                None => runs.extend(single.by_ref().take(count as usize).map(|verdict| Run { count: 1, verdict })),
            }
        }
        let appended = runs.iter().filter(|run| run.verdict.outcome.is_ok()).map(|run| run.count as usize).sum();
        self.audit.note_use(call, "PutRecords", name, Some(appended));
        Ok(SlicesAppended { runs, leader })
    }

    /// The same for numbered records. They take the long path as one put, because a repeated call is recognized by all its records.
    pub async fn append_numbered(
        &self,
        call: &Call,
        name: &StreamName,
        slices: &[Slice],
        numbers: Numbers,
    ) -> Result<SlicesAppended, Error> {
        let records = slices.iter().flat_map(|slice| slice.records.records()).collect();
        let options = PutOptions { keep_order: true, numbers: Some(numbers), ..PutOptions::default() };
        let verdicts = self.put(call, name, records, &options).await?;
        let routes = self.cluster.router.stream(name).ok();
        let group = routes.as_ref().and_then(|routes| Some(routes.stream.shards.get(&slices[0].shard)?.group));
        let leader = group
            .and_then(|group| self.cluster.router.leader(group))
            .filter(|node| self.cluster.router.me() != Ok(*node));
        let runs = verdicts.into_iter().map(|verdict| Run { count: 1, verdict }).collect();
        let leader = leader.and_then(|node| self.cluster.router.client_address(node));
        Ok(SlicesAppended { runs, leader: leader.or_else(|| self.hint_if_scattered(routes.as_ref()?, slices)) })
    }

    /// This node's own address, if a move has put the slices into several groups. Any hint makes a producer list the shards again.
    fn hint_if_scattered(&self, routes: &StreamRoutes, slices: &[Slice]) -> Option<String> {
        let mut groups =
            slices.iter().filter_map(|slice| routes.stream.shards.get(&slice.shard)).map(|shard| shard.group);
        let first = groups.next()?;
        groups.any(|group| group != first).then(|| self.client_advertise.clone())
    }

    /// The short path. Gives a verdict to each slice that it appends or may have appended.
    async fn append_whole(
        &self,
        routes: &StreamRoutes,
        group: GroupId,
        slices: &[Slice],
        verdicts: &mut [Option<Verdict>],
    ) {
        let Some(handle) = self.takes_encoded(routes, group).await else { return };
        let hashes = EncodedRecords::hash_keys(slices.iter().map(|slice| &slice.records));
        let checked = check_ranges(routes, group, slices, &hashes);
        let facts =
            shard_facts(routes, &handle, checked.iter().map(|checked| (checked.route.shard, checked.route.range)));
        let admitted: Vec<_> = self.throttle.admit(&handle, |rates| {
            rates.prefetch(checked.iter().map(|checked| (checked.route.shard, checked.hashes[0])));
            let admit = |(checked, facts): (&'_ Checked<'_>, _)| {
                let series = rates.write_slice(facts, &slices[checked.nth].records, checked.hashes)?;
                Some((checked.nth, checked.route.shard, checked.route.created_s, series))
            };
            let mut admitted = Vec::with_capacity(checked.len());
            admitted.extend(checked.iter().zip(&facts).filter_map(admit));
            admitted
        });
        let parts: Vec<_> = admitted.iter().map(|(nth, shard, ..)| (*shard, slices[*nth].records.clone())).collect();
        let outcomes = match handle.append_encoded(parts.into_iter()).await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                let why = self.cluster.not_proposed(group, error);
                for (nth, shard, ..) in admitted.iter().filter(|_| !why.is_elsewhere()) {
                    verdicts[*nth] = Some(Verdict::new(*shard, Err(why.clone())));
                }
                return;
            }
        };
        admitted.iter().for_each(|(.., series)| prefetch(&**series));
        for ((nth, shard, created_s, series), outcome) in admitted.into_iter().zip(outcomes) {
            if let AppendOutcome::Appended { offset, time_ms } = outcome {
                reachable!(Mark::SliceAppendedWhole);
                series.incoming(slices[nth].records.count().into(), slices[nth].records.size());
                let first = SequenceNumber { created_s, shard_index: shard.index, offset, arrival_s: time_ms / 1000 };
                verdicts[nth] = Some(Verdict::new(shard, Ok(first)));
            }
        }
    }

    /// This node's replica of the group, if the stream's records can enter its log as clients encode them.
    async fn takes_encoded(&self, routes: &StreamRoutes, group: GroupId) -> Option<GroupHandle> {
        let (handle, stream) = (self.cluster.group(group).ok()?, routes.stream.id);
        let is_open =
            self.space.full().is_none() && handle.state(|state| state.only_producers().admit(stream, None).is_ok());
        (is_open && matches!(self.current_key(stream, &handle).await, Ok(None))).then_some(handle)
    }

    /// The long path. Returns one verdict per record, in order. A slice stays within one put, which keeps its order.
    async fn put_slices(&self, call: &Call, routes: &Arc<StreamRoutes>, slices: Vec<&Slice>) -> Vec<Verdict> {
        let mut puts: Vec<(u32, Vec<Record>)> = Vec::new();
        for slice in slices {
            reachable!(Mark::SlicePutSingly);
            match puts.last_mut() {
                Some((_, put)) if put.len() + slice.records.count() as usize <= PUT_RECORDS_MAX => {
                    put.extend(slice.records.records());
                }
                _ => puts.push((slice.shard, slice.records.records().collect())),
            }
        }
        let puts = puts.into_iter().map(|(shard, records)| Box::pin(self.put_singly(call, routes, shard, records)));
        stream::iter(Vec::from_iter(puts)).buffered(PUTS_AT_ONCE).concat().await
    }

    /// Single records cost the node more than a slice, so they are admitted again, at their own price.
    async fn put_singly(
        &self,
        call: &Call,
        routes: &Arc<StreamRoutes>,
        shard: u32,
        records: Vec<Record>,
    ) -> Vec<Verdict> {
        let options = PutOptions { keep_order: true, ..PutOptions::default() };
        let verdicts = self.admit_and_put(call, routes.clone(), &records, &options).await;
        verdicts.unwrap_or_else(|why| vec![Verdict::new(routes.stream.shard_id(shard), Err(why)); records.len()])
    }
}

/// Looks at single records only if the slices' sums show that a limit is exceeded.
fn check_slice_sizes(slices: &[Slice], limits: &Limits) -> Result<(), RequestError> {
    let all = || slices.iter().map(|slice| &slice.records);
    let fits = all().all(|records| records.largest() <= limits.record_bytes_max)
        && all().map(EncodedRecords::size).sum::<u64>() <= limits.put_bytes_max();
    if fits { Ok(()) } else { check_sizes(all().flat_map(EncodedRecords::iter).map(|record| record.size()), limits) }
}

/// The slices of the group's open shards that hold only their own shard's records. `hashes` are those of all records.
fn check_ranges<'a>(
    routes: &'a StreamRoutes,
    group: GroupId,
    slices: &[Slice],
    mut hashes: &'a [HashKey],
) -> Vec<Checked<'a>> {
    let mut checked = Vec::with_capacity(slices.len());
    for (nth, slice) in slices.iter().enumerate() {
        let hashes = hashes.split_off(..slice.records.count() as usize).expect("each record has a hash key");
        let route = routes.map.lookup(hashes[0]);
        if (route.shard.index, route.group) == (slice.shard, group)
            && hashes.iter().all(|hash| route.range.contains(*hash))
        {
            checked.push(Checked { nth, route, hashes });
        }
    }
    checked
}
