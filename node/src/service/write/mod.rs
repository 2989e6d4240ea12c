//! Writing: records → shards → groups → their leaders → one verdict per record.
//!
//! ```text
//!  records ─▶ by group ─┬─▶ group led here: throttle ─▶ GroupHandle::append
//!      ▲                └─▶ group led there: PutRecords to that node, once
//!      └── refused by a shard that was just closed or moved: wait for the new route
//! ```
//! Records that their producer numbers go another way to the log (`on_terms.rs`).
//!
//! Invariant: a record is sent again only if it was certainly not appended. Records of one shard keep their order in
//! the call.
//!
//! Rare steps are boxed: every put would allocate and copy the space for their futures.

mod on_terms;
mod producers;
mod shedding;
mod slices;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::catalog::Stream;
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{GroupId, NodeId, ShardId, StreamId};
use braid_stream::name::{ProducerName, StreamName};
use braid_stream::producer::ProducerRefused;
use braid_stream::record::{Record, Stored, check_request};
use braid_stream::sequence::SequenceNumber;
use braid_stream::shard_map::Route;
use futures_util::future::join_all;

use super::audit::AuditTrail;
use super::cluster::{Cluster, silent};
use crate::call::{Call, Error, PutOptions, Reason, Verdict};
use crate::config::NodeConfig;
use crate::maintenance::space::DiskSpace;
use crate::metrics::shards::ShardSeries;
use crate::remote::CallError;
use crate::replication::{AppendOutcome, CatalogHandle, GroupHandle, Groups};
use crate::routing::{LEADER_WAIT, RouteError, StreamRoutes, Target};
use crate::sealing::{SealError, Sealing};
use crate::throttle::{ShardFacts, ThrottleTable};
use on_terms::find_repeated;
use shedding::{PutPermit, Shedder};

/// How long records wait for the children of a shard that was just closed: far longer than a healthy split or merge
/// takes, shorter than a client's patience.
const RESHARD_WAIT: Duration = Duration::from_secs(3);

/// How long to wait before asking a node again that has not heard of a split or merge yet.
const BEHIND: Duration = Duration::from_millis(10);

/// One record of a call, and its index there.
struct Item<'r> {
    pub nth: usize,
    pub route: Route,
    pub hash: HashKey,
    pub record: &'r Record,
}

/// A record that its shard's limits admit, and the metrics that count it once it is appended.
struct Admitted<'i> {
    pub item: &'i Item<'i>,
    pub series: Arc<ShardSeries>,
}

/// What all records of a call share.
struct Put<'a> {
    pub routes: Arc<StreamRoutes>,
    pub options: Cow<'a, PutOptions>,
    pub call: &'a Call,
}

type Judged = Vec<(usize, Verdict)>;

impl Put<'_> {
    /// Divides the records with these indexes among their Raft groups. Refuses those of shards that the call excludes.
    fn route<'r>(
        &self,
        records: &'r [Record],
        indexes: &[usize],
        refused: &mut Judged,
    ) -> BTreeMap<GroupId, Vec<Item<'r>>> {
        let mut by_group: BTreeMap<GroupId, Vec<Item<'_>>> = BTreeMap::new();
        for &nth in indexes {
            let record = &records[nth];
            let hash = record.hash_key();
            let route = *self.routes.map.lookup(hash);
            if self.options.allows(route.shard, Some(route.range)) {
                by_group.entry(route.group).or_default().push(Item { nth, route, hash, record });
            } else {
                refused.push((nth, Verdict::new(route.shard, Err(Error::shard_not_listed(route.shard)))));
            }
        }
        by_group
    }
}

/// Appends records to shards.
pub struct Writes {
    cluster: Arc<Cluster>,
    throttle: Arc<ThrottleTable>,
    sealing: Sealing,
    space: Arc<DiskSpace>,
    audit: Arc<AuditTrail>,
    shedder: Shedder,
    /// The address at which this node serves clients.
    client_advertise: String,
}

impl Writes {
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        throttle: Arc<ThrottleTable>,
        sealing: Sealing,
        space: Arc<DiskSpace>,
        audit: Arc<AuditTrail>,
    ) -> Writes {
        Writes {
            cluster,
            throttle,
            sealing,
            space,
            audit,
            shedder: Shedder::default(),
            client_advertise: config.client_advertise.clone(),
        }
    }

    /// Notices which groups this node has started to lead: their shards' token buckets fill from then on.
    pub async fn notice_leaderships(&self, groups: &Groups) {
        self.throttle.notice(groups);
    }

    /// Drops the counters of deleted streams and forgotten shards.
    pub async fn clear_counts(&self, catalog: &CatalogHandle) {
        // Copied first, so that only one lock is held at a time.
        let indexes = |it: &Stream| it.shards.keys().copied().collect();
        let streams: BTreeMap<StreamId, (u32, BTreeSet<u32>)> =
            catalog.state(|c| c.streams().map(|it| (it.id, (it.next_shard, indexes(it)))).collect());
        self.sealing.retain(|stream| streams.contains_key(&stream));
        self.throttle.retain(|shard| {
            // An index that this node does not know yet belongs to a new child shard: keep its counters.
            let known = streams.get(&shard.stream);
            known.is_some_and(|(next, indexes)| shard.index >= *next || indexes.contains(&shard.index))
        });
    }

    /// Fails if the stream would refuse these records, as far as this node can tell without storing them.
    pub async fn check_put(&self, name: &StreamName, records: &[Record], options: &PutOptions) -> Result<(), Error> {
        let routes = self.cluster.router.serving_stream(name).await?;
        check_request(records, &routes.limits)?;
        let producer = options.numbers.as_ref().map(|numbers| &numbers.producer);
        match self.cluster.in_catalog(|catalog| catalog.only_producer(routes.stream.id).cloned()) {
            Some(only) if producer != Some(&only) => Err(Error::new(
                Reason::NotTheProducer,
                format!("stream {name} takes records only from producer {only}"),
            )),
            _ => Ok(()),
        }
    }

    /// Appends `records`. Returns one verdict per record, in order. An error means that nothing was appended.
    pub async fn put(
        &self,
        call: &Call,
        name: &StreamName,
        records: Vec<Record>,
        options: &PutOptions,
    ) -> Result<Vec<Verdict>, Error> {
        let routes = self.cluster.router.serving_stream(name).await?;
        check_request(&records, &routes.limits)?;
        if options.all_or_nothing {
            // An older node, to which this one forwards the call, would not see that.
            Box::pin(self.cluster.in_force(Level::ONLY_PRODUCERS)).await?;
        } else if options.has_terms() {
            Box::pin(self.cluster.in_force(Level::PRODUCERS)).await?;
        }
        let mut verdicts = self.admit_and_put(call, routes, &records, options).await?;
        if let Some(numbers) = options.numbers.as_ref().filter(|_| !call.is_forwarded()) {
            find_repeated(&records, numbers, &mut verdicts);
        }
        self.audit.note_use(call, "PutRecords", name, Some(verdicts.iter().filter(|it| it.outcome.is_ok()).count()));
        Ok(verdicts)
    }

    /// Puts valid records, unless their stream overloads this node. Returns one verdict per record, in order.
    async fn admit_and_put(
        &self,
        call: &Call,
        routes: Arc<StreamRoutes>,
        records: &[Record],
        options: &PutOptions,
    ) -> Result<Vec<Verdict>, Error> {
        let permit = self.shed_or_admit(call, &routes, shedding::cost(records))?;
        let mut judged = self.put_across_reshards(call, routes, records, options).await?;
        if !judged.is_sorted_by_key(|(nth, _)| *nth) && !planted(Bug::VerdictsShifted) {
            judged.sort_by_cached_key(|(nth, _)| *nth);
        }
        assert!(judged.len() == records.len(), "every record has one verdict");
        let verdicts: Vec<Verdict> = judged.into_iter().map(|(_, verdict)| verdict).collect();
        permit.iter().for_each(|permit| permit.note(&verdicts, Instant::now()));
        Ok(verdicts)
    }

    /// Sends each record to its shard, and on to that shard's children if it was just closed. The verdicts are in no order.
    async fn put_across_reshards(
        &self,
        call: &Call,
        routes: Arc<StreamRoutes>,
        records: &[Record],
        options: &PutOptions,
    ) -> Result<Judged, Error> {
        let mut put = Put { routes, options: Cow::Borrowed(options), call };
        let mut judged = Judged::new();
        let mut held: Vec<usize> = (0..records.len()).collect();
        let until = call.deadline.min(Instant::now() + RESHARD_WAIT);
        loop {
            let by_group = put.route(records, &held, &mut judged);
            if options.is_whole()
                && let Some(why) = scattered(by_group.values().flatten())
            {
                match Box::pin(self.gathered(call, &put.routes, why)).await {
                    Ok(routes) => {
                        put.routes = routes;
                        continue;
                    }
                    Err(why) if judged.is_empty() => return Err(why),
                    // Earlier calls have stored the others.
                    Err(why) => judged.extend(by_group.into_values().flat_map(|items| all_failed(&items, &why))),
                }
                break;
            }
            let mut groups = by_group.into_iter().map(|(group, items)| Box::pin(self.put_group(&put, group, items)));
            let mut round = if groups.len() == 1 {
                groups.next().expect("there is one").await
            } else {
                join_all(groups).await.into_iter().flatten().collect()
            };
            // Records that a just-closed shard refused wait for its children, and then go to them.
            let may_wait = !call.is_forwarded() && Instant::now() < until;
            let outdated = self.is_outdated(&round, &put.routes);
            let waits =
                |verdict: &Verdict| may_wait && is_moved(verdict, outdated) && options.allows(verdict.shard, None);
            let moved: Judged = round.extract_if(.., |(_, verdict)| waits(verdict)).collect();
            append(&mut judged, round);
            if moved.is_empty() {
                break;
            }
            reachable!(Mark::PutHeld);
            put.options = for_the_rest(options, records, &moved);
            match Box::pin(self.follow(&put.routes, &moved, until)).await {
                Some(routes) => put.routes = routes,
                None => {
                    judged.extend(moved);
                    break;
                }
            }
            held = moved.into_iter().map(|(nth, _)| nth).collect();
            // Restore the order of the call.
            held.sort_unstable();
            if planted(Bug::HeldReordered) {
                held.reverse();
            }
        }
        Ok(judged)
    }

    /// Refuses the whole call if its stream overloads this node. Another node has already admitted a call that it forwards.
    fn shed_or_admit(&self, call: &Call, routes: &StreamRoutes, cost: u64) -> Result<Option<PutPermit<'_>>, Error> {
        if call.is_forwarded() {
            return Ok(None);
        }
        self.shedder.admit(routes.stream.id, cost, Instant::now()).map(Some).map_err(|retry_after| {
            self.cluster.metrics.requests.shed.increment(1);
            let why = format!("stream {} gets more records than the cluster can write; try again", routes.stream.name);
            Error::new(Reason::Overloaded, why).retry(retry_after)
        })
    }

    /// The routes to try for records that must belong to one shard, and don't in `old`. Fails with `why` only if that is certain:
    /// another node may know of a merge that this one has not heard of.
    async fn gathered(&self, call: &Call, old: &StreamRoutes, why: Error) -> Result<Arc<StreamRoutes>, Error> {
        if call.is_forwarded() || !self.cluster.catalog()?.is_current().await {
            return Err(RouteError::NoLeader(GroupId::CATALOG).into());
        }
        match self.cluster.router.has_newer(old) {
            true => Ok(self.cluster.router.serving_stream(&old.stream.name).await?),
            false => Err(why),
        }
    }

    /// Why the stream does not take this producer's records, or those of nobody in particular. Unlike the log, a leader can only
    /// say so if it knows all earlier changes, and still leads: the change may have been undone.
    async fn kept_out(
        &self,
        handle: &GroupHandle,
        stream: StreamId,
        producer: Option<&ProducerName>,
    ) -> Option<ProducerRefused> {
        let refused = || handle.state(|group| group.only_producers().admit(stream, producer)).err();
        refused()?;
        let is_sure = handle.has_caught_up() && Box::pin(handle.ensure_linearizable()).await.is_ok();
        refused().filter(|_| is_sure)
    }

    /// Whether a node refused records as not its own, and this node has since learned of a split or merge.
    fn is_outdated(&self, round: &Judged, routes: &StreamRoutes) -> bool {
        let elsewhere = |(_, verdict): &(usize, Verdict)| verdict.outcome.as_ref().is_err_and(|why| why.is_elsewhere());
        round.iter().any(elsewhere) && self.cluster.router.has_newer(routes)
    }

    /// The routes to try next for records that closed shards refused; `None` if there are none before `until`.
    async fn follow(&self, routes: &Arc<StreamRoutes>, moved: &Judged, until: Instant) -> Option<Arc<StreamRoutes>> {
        let contradicts = |verdict: &Verdict| {
            let left = verdict.outcome.as_ref().err().and_then(|why| why.group);
            routes
                .shard(verdict.shard)
                .is_some_and(|shard| shard.is_open() && left.is_none_or(|left| left == shard.group))
        };
        if self.cluster.router.has_newer(routes) || moved.iter().any(|(_, verdict)| contradicts(verdict)) {
            return self.cluster.router.newer_routes(routes, until).await;
        }
        // The other node has not heard of the split, merge or move yet.
        time::sleep(BEHIND).await;
        Some(routes.clone())
    }

    /// Sends one group's records to its leader. If that node no longer leads the group, sends the records that were
    /// certainly not appended to the next leader.
    async fn put_group(&self, put: &Put<'_>, group: GroupId, mut items: Vec<Item<'_>>) -> Judged {
        let until = put.call.deadline.min(Instant::now() + LEADER_WAIT);
        let mut judged = Vec::new();
        loop {
            let target = match self.cluster.router.target(group, put.call.is_forwarded(), until).await {
                Ok(target) => target,
                Err(error) => {
                    judged.extend(all_failed(&items, &Error::from(error)));
                    return judged;
                }
            };
            let mut round = match &target {
                Target::Here => self.put_here(put, group, &items).await,
                Target::There { node, address } => self.put_there(put, group, (*node, address), &items).await,
            };
            let may_retry = !put.call.is_forwarded() && Instant::now() < until;
            // The other node may know of a split that this node did not, and mean the child's group. `put` handles
            // that.
            let outdated = self.is_outdated(&round, &put.routes);
            let mut again = Vec::new();
            let mut hint = None;
            round.retain(|(nth, verdict)| match &verdict.outcome {
                Err(why) if may_retry && !outdated && why.is_elsewhere() => {
                    hint = why.leader().and_then(|address| self.cluster.router.node_at(address)).or(hint);
                    again.push(*nth);
                    false
                }
                _ => true,
            });
            append(&mut judged, round);
            if again.is_empty() {
                return judged;
            }
            again.sort_unstable();
            items.retain(|item| again.binary_search(&item.nth).is_ok());
            reachable!(Mark::PutLooksAgain);
            self.cluster.router.look_again(group, hint).await;
        }
    }

    /// Appends on this node, which leads the group: limits first, then the log.
    async fn put_here(&self, put: &Put<'_>, group: GroupId, items: &[Item<'_>]) -> Judged {
        let handle = match self.cluster.group(group) {
            Ok(handle) => handle,
            Err(error) => return all_failed(items, &Error::from(error)),
        };
        if let Some(why) = self.space.full() {
            return all_failed(items, &Error::disk_full(why));
        }
        let producer = put.options.numbers.as_ref().map(|it| &it.producer);
        let kept_out = self.kept_out(&handle, put.routes.stream.id, producer).await;
        match kept_out {
            Some(refused) if producer.is_none() => return all_failed(items, &refused.into()),
            // What an earlier call has stored is still found.
            refused if put.options.has_terms() => {
                return Box::pin(self.put_on_terms(put, &handle, items, refused)).await;
            }
            _ => {}
        }
        let (admitted, mut judged) = self.admit(put, &handle, items);
        if admitted.is_empty() {
            return judged;
        }
        let records = match self.stored(put, &handle, &admitted).await {
            Ok(records) => records,
            Err(why) => {
                judged.extend(admitted.iter().map(|it| failed(it.item, &why)));
                return judged;
            }
        };
        match handle.append(records).await {
            Ok(outcomes) => {
                assert!(outcomes.len() == admitted.len(), "every record has one outcome");
                judged.extend(admitted.iter().zip(outcomes).map(|(admitted, outcome)| verdict_on(admitted, outcome)));
            }
            Err(error) => {
                let why = self.cluster.not_proposed(group, error);
                judged.extend(admitted.iter().map(|it| failed(it.item, &why)));
            }
        }
        judged
    }

    /// The records as the log gets them: sealed, if the stream is encrypted.
    async fn stored(
        &self,
        put: &Put<'_>,
        handle: &GroupHandle,
        admitted: &[Admitted<'_>],
    ) -> Result<Vec<(ShardId, Stored)>, Error> {
        let (stream, catalog) = (put.routes.stream.id, self.cluster.catalog()?);
        let number = self.current_key(stream, handle).await?;
        let look = |number| catalog.state(|c| c.stream_key(stream, number).cloned());
        let cipher = number.map(|number| self.sealing.cipher(stream, number, || look(number))).transpose()?;
        let store = |it: &Admitted<'_>| {
            let (shard, record) = (it.item.route.shard, it.item.record);
            (shard, cipher.as_ref().map_or_else(|| record.into(), |cipher| Stored::Sealed(cipher.seal(shard, record))))
        };
        Ok(admitted.iter().map(store).collect())
    }

    /// The number of the key that the stream's records are encrypted with now.
    ///
    /// Once a change of the stream's key is complete, every group has its revision. So a node whose catalog has that
    /// revision knows the key. A new leader may not have applied the revision yet, and asks the catalog's leader instead.
    async fn current_key(&self, stream: StreamId, handle: &GroupHandle) -> Result<Option<u32>, Error> {
        let catalog = self.cluster.catalog()?;
        let knows = handle.has_caught_up() || Box::pin(catalog.is_current()).await || planted(Bug::SealedOnBelief);
        // Only now: while a new leader catches up, it may apply the revision.
        let told = handle.state(|group| group.settings_revision(stream)).unwrap_or_default();
        let (revision, number) = catalog.state(|c| (c.revision(), c.current_key(stream)));
        if !knows || revision < told && !planted(Bug::SealedOnBelief) {
            return Err(SealError::Behind.into());
        }
        Ok(number)
    }

    /// Returns the records that the shards' limits admit, and verdicts for the others.
    fn admit<'i>(&self, put: &Put<'_>, handle: &GroupHandle, items: &'i [Item<'i>]) -> (Vec<Admitted<'i>>, Judged) {
        let facts = Facts::new(put, handle, items);
        let mut refused: BTreeSet<ShardId> = BTreeSet::new();
        let (mut admitted, mut judged) = (Vec::with_capacity(items.len()), Vec::new());
        let mut charged: BTreeMap<ShardId, Arc<ShardSeries>> = BTreeMap::new();
        self.throttle.admit(handle, |rates| {
            for item in items {
                let shard = item.route.shard;
                if planted(Bug::ChargedPerRequest)
                    && let Some(series) = charged.get(&shard)
                {
                    admitted.push(Admitted { item, series: series.clone() });
                    continue;
                }
                if put.options.keep_order && refused.contains(&shard) && !planted(Bug::KeepOrderIgnored) {
                    reachable!(Mark::PredecessorRefused);
                    judged.push(failed(item, &Error::predecessor_refused(shard)));
                    continue;
                }
                match rates.write(facts.of(shard), item.hash, item.record) {
                    Ok(series) => {
                        if planted(Bug::ChargedPerRequest) {
                            charged.insert(shard, series.clone());
                        }
                        admitted.push(Admitted { item, series });
                    }
                    Err(throttled) => {
                        if planted(Bug::ThrottledYetAppended) {
                            let (handle, late) = (handle.clone(), vec![(shard, item.record.clone().into())]);
                            task::spawn(async move { handle.append(late).await });
                        }
                        refused.insert(shard);
                        judged.push(failed(item, &Error::from(throttled)));
                    }
                }
            }
        });
        (admitted, judged)
    }

    /// Sends this group's records, and no others, to the node that leads the group.
    async fn put_there(
        &self,
        put: &Put<'_>,
        group: GroupId,
        (leader, address): (NodeId, &str),
        items: &[Item<'_>],
    ) -> Judged {
        self.cluster.metrics.requests.forwarded.increment(1);
        reachable!(Mark::PutForwarded);
        let records: Vec<(ShardId, &Record)> = items.iter().map(|item| (item.route.shard, item.record)).collect();
        let nth: Vec<usize> = items.iter().map(|item| item.nth).collect();
        let node = self.cluster.nodes.at(leader, address);
        let answer =
            pin!(node.put_coalesced(group, &put.routes.stream.name, &records, &nth, &put.options, put.call.deadline));
        match self.cluster.unless_replaced(group, leader, answer).await {
            Ok(verdicts) => items.iter().map(|item| item.nth).zip(verdicts).collect(),
            Err(CallError::NotSent) => all_failed(items, &not_reached(items)),
            Err(CallError::Lost(_) | CallError::Silent(_)) if planted(Bug::ForwardRetried) => {
                all_failed(items, &not_reached(items))
            }
            Err(CallError::Lost(why)) => {
                reachable!(Mark::ForwardLost);
                all_failed(items, &why)
            }
            Err(CallError::Silent(node)) => all_failed(items, &silent(group, node)),
            Err(CallError::Refused(why)) => all_failed(items, &why),
        }
    }
}

/// Verdicts are large, and most puts need only one round, which is then not copied.
fn append(judged: &mut Judged, round: Judged) {
    match judged.is_empty() {
        true => *judged = round,
        false => judged.extend(round),
    }
}

/// The options for the records that are left of a call.
fn for_the_rest<'o>(options: &'o PutOptions, records: &[Record], left: &Judged) -> Cow<'o, PutOptions> {
    let Some(numbers) = &options.numbers else {
        return Cow::Borrowed(options);
    };
    let held: BTreeSet<HashKey> = left.iter().map(|(nth, _)| records[*nth].hash_key()).collect();
    let numbers = Some(numbers.only_for(&held, records.iter().map(Record::hash_key)));
    Cow::Owned(PutOptions { numbers, ..options.clone() })
}

/// Why these records can't be appended together: they belong to several shards.
fn scattered<'i>(items: impl Iterator<Item = &'i Item<'i>>) -> Option<Error> {
    let mut items: Vec<&Item<'_>> = items.collect();
    items.sort_unstable_by_key(|item| item.nth);
    let first = items.first()?;
    let other = items.iter().find(|item| item.route.shard != first.route.shard)?;
    let why = format!(
        "belongs to {}, and records[{}] to {}: only records of one shard can be appended together, such as those with one \
         partition key",
        other.route.shard.name(),
        first.nth,
        first.route.shard.name()
    );
    Some(Error::invalid(format!("records[{}]", other.nth), why))
}

/// The node that was believed to lead could not be reached. Nothing was sent, and that node will not lead for long.
fn not_reached(items: &[Item<'_>]) -> Error {
    let group = items.first().map_or(GroupId::CATALOG, |item| item.route.group);
    Error::not_leader(group, None)
}

/// What the throttle needs to know about a put's shards, sorted by shard.
struct Facts<'p>(Vec<ShardFacts<'p>>);

impl<'p> Facts<'p> {
    pub fn new<'i>(put: &'p Put<'_>, handle: &GroupHandle, items: impl IntoIterator<Item = &'i Item<'i>>) -> Facts<'p> {
        let mut routes: Vec<(ShardId, &HashRange)> =
            items.into_iter().map(|item| (item.route.shard, &item.route.range)).collect();
        routes.sort_unstable_by_key(|(shard, _)| *shard);
        routes.dedup_by_key(|(shard, _)| *shard);
        Facts(shard_facts(&put.routes, handle, routes.iter().map(|&(shard, range)| (shard, *range))))
    }

    pub fn of(&self, shard: ShardId) -> &ShardFacts<'p> {
        &self.0[self.0.binary_search_by_key(&shard, |facts| facts.shard).expect("a shard of the put")]
    }
}

/// What the throttle needs to know about these shards, in their order.
fn shard_facts<'r>(
    routes: &'r StreamRoutes,
    handle: &GroupHandle,
    shards: impl Iterator<Item = (ShardId, HashRange)> + Clone,
) -> Vec<ShardFacts<'r>> {
    let stream = routes.stream.name.as_str();
    let caught_up = handle.has_caught_up();
    handle.state(|group| {
        let known = group.find_shards(shards.clone().map(|(shard, _)| shard));
        let facts = shards.zip(known).map(|((shard, range), known)| {
            let limits = known.map_or(routes.limits, |it| it.limits);
            let untouched = caught_up && known.is_none_or(|it| it.last().is_none());
            ShardFacts { shard, range, limits, stream, untouched }
        });
        facts.collect()
    })
}

fn verdict_on(Admitted { item, series }: &Admitted<'_>, outcome: AppendOutcome) -> (usize, Verdict) {
    let Route { shard, created_s, .. } = item.route;
    let outcome = match outcome {
        AppendOutcome::Appended { offset, time_ms } => {
            series.incoming(1, item.record.size());
            Ok(SequenceNumber { created_s, shard_index: shard.index, offset, arrival_s: time_ms / 1000 })
        }
        AppendOutcome::Refused(refused) => Err(refused.into()),
    };
    (item.nth, Verdict::new(shard, outcome))
}

/// Whether a record was certainly not appended because its shard was split or merged meanwhile. `outdated`: this node
/// learned of that after it had sent the record to the old shard's group.
fn is_moved(verdict: &Verdict, outdated: bool) -> bool {
    let Err(why) = &verdict.outcome else { return false };
    why.has_moved() || outdated && why.is_elsewhere()
}

fn failed(item: &Item<'_>, why: &Error) -> (usize, Verdict) {
    (item.nth, Verdict::new(item.route.shard, Err(why.clone())))
}

fn all_failed(items: &[Item<'_>], why: &Error) -> Judged {
    items.iter().map(|item| failed(item, why)).collect()
}
