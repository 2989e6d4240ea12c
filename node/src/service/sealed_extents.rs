//! What a shard's home and its former homes ask each other after a move.
//!
//! ```text
//!  home: "where do this shard's young records begin?" ─▶ trims the shard
//!  former home: "how far is it trimmed?" ─▶ frees its log
//! ```
//! Invariant: a former home frees only what the home has trimmed, or what belongs to a stream or shard that is gone for good. If
//! either does not respond, records stay longer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::command::{DropStream, ShardTrim};
use braid_stream::extent::ExtentCommand;
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::{GroupCommand, Level, Position};
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::Service;
use super::shard_moves::wrong_reply;
use crate::call::{Call, Error, ExtentCall, ExtentReply, Reason};
use crate::maintenance::trim;
use crate::read::ReadError;
use crate::read::former::AskFormer;
use crate::replication::{CatalogHandle, GroupHandle};

/// How long another group may take to respond: an election, and a read.
const RESPONSE: Duration = Duration::from_secs(4);

/// When the records in sealed extents or objects arrived at which readers are, or with which their shards begin; by home. Only for showing lags.
#[derive(Default)]
pub struct Arrivals(Mutex<BTreeMap<GroupId, ArrivalTimes>>);

type ArrivalTimes = BTreeMap<(ShardId, Offset), u64>;

impl Arrivals {
    /// The arrival of the nearest known record at or before `offset`.
    pub(super) fn near(&self, home: GroupId, shard: ShardId, offset: Offset) -> Option<u64> {
        let known = self.0.lock().expect("no panic while locked");
        known.get(&home)?.range((shard, Offset::ZERO)..=(shard, offset)).next_back().map(|(_, ms)| *ms)
    }
}

impl Service {
    /// How this node's readers reach former homes.
    pub(super) fn ask_former(&self) -> AskFormer {
        let service = self.clone();
        Arc::new(move |group, request| {
            let (service, call) = (service.clone(), Call::of_node(Instant::now() + RESPONSE));
            let asked = async move {
                let error = match service.ask_group(&call, group, &ExtentCall::Former(request)).await {
                    Ok(ExtentReply::Former(reply)) => return Ok(reply),
                    Ok(_) => wrong_reply(group),
                    Err(error) => error,
                };
                Err(match error.reason {
                    Reason::Full => ReadError::NoRoom,
                    Reason::NoStreamKey => ReadError::Sealed { why: error.message },
                    reason => ReadError::Former { group, why: error.message, is_corrupt: reason == Reason::Damaged },
                })
            };
            asked.boxed()
        })
    }

    /// As a group's leader: trims the records that are past retention.
    pub async fn trim(&self, group: GroupId) {
        if let Ok(reader) = self.reader(group) {
            trim::trim(&reader, &self.clock).await;
        }
    }

    /// As a group's leader: frees the records of departed shards that nobody can read any more.
    pub async fn trim_departed(&self, catalog: &CatalogHandle, group: GroupId) {
        let Ok(group) = self.router.group(group) else { return };
        if group.state(|state| state.level() < Level::EXTENTS) {
            return;
        }
        let trimmed = async { self.drop_deleted(catalog, &group).await.and(self.follow_homes(catalog, &group).await) };
        if let Err(error) = trimmed.await {
            tracing::info!(group = group.id().0, "sealed extents not trimmed: {}", error.message);
        }
    }

    /// The catalog tells only a stream's homes that it is deleted.
    async fn drop_deleted(&self, catalog: &CatalogHandle, group: &GroupHandle) -> Result<(), Error> {
        let mut streams: Vec<_> = group.state(|state| state.fenced_streams().collect());
        catalog.state(|c| streams.retain(|stream| c.was_dropped(*stream)));
        for stream in streams {
            let dropped =
                group.propose(GroupCommand::DropStream(DropStream { at_ms: self.clock.now_ms(), stream })).await;
            dropped.map_err(|error| self.not_proposed(group.id(), error))?;
        }
        Ok(())
    }

    async fn follow_homes(&self, catalog: &CatalogHandle, group: &GroupHandle) -> Result<(), Error> {
        // For each shard, the least horizon that changes something. The first trim also drops the shard's hand-over.
        let awaited: BTreeMap<ShardId, Offset> = group.state(|state| {
            let least = state.departed().map(|moved| {
                let is_fresh = !moved.extents.is_empty() || moved.shard.trimmed == moved.shard.next;
                (moved.shard.id, if is_fresh { Offset::ZERO } else { moved.shard.trimmed.advance(1) })
            });
            least.collect()
        });
        let (mut horizons, mut by_home) = (Vec::new(), BTreeMap::<GroupId, Vec<ShardId>>::new());
        let revision = catalog.state(|c| {
            for &shard in awaited.keys().filter(|shard| !c.shard_moves().contains_key(&shard.stream)) {
                let Some(stream) = c.stream_by_id(shard.stream) else { continue };
                if c.has_forgotten(stream, shard.index) || planted(Bug::ExtentTrimmedEarly) {
                    horizons.push(ShardTrim { shard, below: Offset(u64::MAX) });
                } else if let Some(known) = stream.shards.get(&shard.index) {
                    by_home.entry(known.group).or_default().push(shard);
                }
            }
            c.revision()
        });
        let call = &Call::of_node(Instant::now() + RESPONSE);
        let ask = |(home, shards)| async move { self.ask_group(call, home, &ExtentCall::Horizons(shards)).await };
        for reply in join_all(by_home.into_iter().map(ask)).await {
            if let Ok(ExtentReply::Horizons(found)) = reply {
                horizons.extend(
                    found.into_iter().filter(|trim| awaited.get(&trim.shard).is_some_and(|least| trim.below >= *least)),
                );
            }
        }
        if horizons.is_empty() {
            return Ok(());
        }
        reachable!(Mark::SealedExtentTrimmed);
        self.change_extents(group, ExtentCommand::Trim { revision, horizons }).await.map(drop)
    }

    /// As a group's leader: looks up the arrival times that show how far readers are behind.
    pub async fn learn_arrivals(&self, group: GroupId) {
        let Ok(reader) = self.reader(group) else { return };
        let mut wanted = Vec::new();
        for extent in reader.with_distant_records() {
            let (shard, trimmed) = (extent.shard.id, extent.shard.trimmed);
            for offset in self.readers.offsets(shard).into_iter().filter(|offset| *offset > trimmed).chain([trimmed]) {
                wanted.extend(reader.distant_holder(&extent, Position::Offset(offset)));
            }
        }
        let times =
            reader.estimate_all(wanted).await.into_iter().map(|(shard, found)| ((shard, found.first), found.time_ms));
        self.arrivals.0.lock().expect("no panic while locked").insert(group, times.collect());
    }
}
