//! Converts AppendSlices to appends. A slice has records that their client has grouped by shard, and encoded as the log stores
//! them.
//!
//! ```text
//!  slices ─▶ a local append, with one item per slice ─▶ one verdict per slice
//!                  └── certainly not appended ─▶ an append with one item per record
//! ```
//! Invariant: every record has the outcome that it would have in a put of its slice with `keep_order`. So a slice that is refused
//! whole is sent again as single records, and these get the refusals that the client sees.

use std::sync::Arc;

use braid_env::time::Instant;
use braid_probe::{Mark, reachable};
use braid_stream::Level;
use braid_stream::ids::GroupId;
use braid_stream::limits::{Limits, PUT_RECORDS_MAX};
use braid_stream::name::StreamName;
use braid_stream::record::{Record, RequestError, check_sizes};
use braid_stream::slice::EncodedRecords;
use futures_util::{StreamExt, stream};

use super::append::{Append, Content};
use super::{Writes, shedding};
use crate::call::{Call, Certainty, Error, Numbers, PutOptions, Reason, Run, Slice, SlicesAppended, Verdict};
use crate::routing::{StreamRoutes, Target};

/// Puts that one call has in progress. All of them at once could fill a group's proposer.
const PUTS_AT_ONCE: usize = 4;

impl Writes {
    /// Appends the slices, of which there is at least one. An error means that nothing was appended.
    pub async fn append_slices(
        &self,
        call: &Call,
        name: &StreamName,
        slices: &[Slice],
    ) -> Result<SlicesAppended, Error> {
        let router = &self.cluster.router;
        let routes = router.serving_stream(name).await?;
        check_slice_sizes(slices, &routes.limits)?;
        self.check_allowances(call, &routes.stream, || {
            let all = || slices.iter().map(|slice| &slice.records);
            (all().map(|records| u64::from(records.count())).sum(), all().map(EncodedRecords::size).sum())
        })?;
        if slices.iter().any(|slice| slice.records.has_metadata()) {
            Box::pin(self.cluster.in_force(Level::ZONES)).await?;
        }
        let cost = slices.iter().map(|slice| shedding::slice_cost(&slice.records)).sum();
        let permit = self.shed_or_admit(call, &routes, cost)?;

        let group = first_group(&routes, slices);
        let target = group.and_then(|group| router.target_now(group, call.is_forwarded()).ok());
        let whole = match (group, &target) {
            (Some(group), Some(Target::Here)) if self.may_take_whole(&routes) => {
                self.append_whole(call, &routes, group, slices).await?
            }
            _ => vec![None; slices.len()],
        };
        if let Some(permit) = &permit {
            permit.note(whole.iter().flatten(), Instant::now());
        }

        let left: Vec<&Slice> =
            slices.iter().zip(&whole).filter(|(_, verdict)| verdict.is_none()).map(|(slice, _)| slice).collect();
        let mut leader = match target {
            Some(Target::There { node, .. }) => router.client_address(node),
            _ => None,
        };
        if leader.is_none() && !left.is_empty() {
            leader = self.hint_if_scattered(&routes, slices);
        }
        let mut single = self.append_singly(call, &routes, left).await.into_iter();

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

    /// The same for numbered records. They become one put, because a repeated call is recognized by all its records.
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
        let runs = verdicts.into_iter().map(|verdict| Run { count: 1, verdict }).collect();

        let router = &self.cluster.router;
        let Ok(routes) = router.stream(name) else { return Ok(SlicesAppended { runs, leader: None }) };
        let other_leader =
            first_group(&routes, slices).and_then(|group| router.leader(group)).filter(|node| router.me() != Ok(*node));
        let leader = other_leader.and_then(|node| router.client_address(node));
        Ok(SlicesAppended { runs, leader: leader.or_else(|| self.hint_if_scattered(&routes, slices)) })
    }

    /// Saves the attempt for a stream that is encrypted, or has an exclusive producer. The leader's checks decide anyway.
    fn may_take_whole(&self, routes: &StreamRoutes) -> bool {
        let stream = routes.stream.id;
        self.cluster
            .in_catalog(|catalog| catalog.current_key(stream).is_none() && catalog.only_producer(stream).is_none())
    }

    /// Appends each slice as one item. Returns `None` for a slice that has to be sent again as single records.
    async fn append_whole(
        &self,
        call: &Call,
        routes: &Arc<StreamRoutes>,
        group: GroupId,
        slices: &[Slice],
    ) -> Result<Vec<Option<Verdict>>, Error> {
        let all_hashes = EncodedRecords::hash_keys(slices.iter().map(|slice| &slice.records));
        let mut rest = &all_hashes[..];
        let mut contents = Vec::with_capacity(slices.len());
        for slice in slices {
            let hashes = rest.split_off(..slice.records.count() as usize).expect("each record has a hash key");
            contents.push(Content::Slice { slice, group, hashes });
        }
        let options = PutOptions::default();
        let append = Append { is_local: true, ..Append::new(call, routes.clone(), &options) };
        let verdicts = self.append(append, &contents).await?;
        Ok(verdicts.into_iter().map(keep_if_final).collect())
    }

    /// Returns one verdict per record, in order. A slice stays within one append, which keeps its order.
    async fn append_singly(&self, call: &Call, routes: &Arc<StreamRoutes>, slices: Vec<&Slice>) -> Vec<Verdict> {
        // Each put has the index of its first slice's shard.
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
        let verdicts = self.append_records(call, routes.clone(), &records, &options).await;
        verdicts.unwrap_or_else(|why| vec![Verdict::new(routes.stream.shard_id(shard), Err(why)); records.len()])
    }

    /// This node's own address, if a move has put the slices into several groups. Any hint makes a producer list the shards again.
    fn hint_if_scattered(&self, routes: &StreamRoutes, slices: &[Slice]) -> Option<String> {
        let mut groups =
            slices.iter().filter_map(|slice| routes.stream.shards.get(&slice.shard)).map(|shard| shard.group);
        let first = groups.next()?;
        groups.any(|group| group != first).then(|| self.client_advertise.clone())
    }
}

/// The group of the first slice's shard. A client sends only that group's slices in one call.
fn first_group(routes: &StreamRoutes, slices: &[Slice]) -> Option<GroupId> {
    Some(routes.stream.shards.get(&slices[0].shard)?.group)
}

/// A slice's verdict is final if the slice is appended, or may be. So is the refusal of an overloaded or stopped
/// replica, which single records would get too.
fn keep_if_final(verdict: Verdict) -> Option<Verdict> {
    match &verdict.outcome {
        Ok(_) => reachable!(Mark::SliceAppendedWhole),
        Err(why) if why.certainty == Certainty::Unknown => {}
        Err(why) if matches!(why.reason, Reason::Overloaded | Reason::Stopping) => {}
        Err(_) => return None,
    }
    Some(verdict)
}

/// Looks at single records only if the slices' sums show that a limit is exceeded.
fn check_slice_sizes(slices: &[Slice], limits: &Limits) -> Result<(), RequestError> {
    let all = || slices.iter().map(|slice| &slice.records);
    let fits = all().all(|records| records.largest() <= limits.record_bytes_max)
        && all().map(EncodedRecords::size).sum::<u64>() <= limits.put_bytes_max();
    if fits { Ok(()) } else { check_sizes(all().flat_map(EncodedRecords::iter).map(|record| record.size()), limits) }
}
