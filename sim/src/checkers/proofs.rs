//! No entry gives up a record too early, whether or not a client then misses it (ADR 40).
//!
//! A record may go once its stream is deleted, or a leader has proposed a deletion at a time past its retention. So unlike
//! **retention**, this checker needs no margin for wrong clocks. It keeps its own list of appends.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::catalog::StreamStatus;
use braid_stream::mirror::MirrorCommand;
use braid_stream::{BatchView, CatalogCommand, Group, GroupCommand, GroupId, Offset, ShardId, StreamId};

use super::transitions::{CatalogStep, GroupStep};

pub const NAME: &str = "proofs";
pub const PROMISE: &str = "no trim, purge or removal of a shard gives up a record that must still be readable";

#[derive(Default)]
pub struct Proofs {
    /// In the order of their offsets.
    appends: BTreeMap<ShardId, Vec<Append>>,
    /// The shortest retention that each stream has had.
    retentions_ms: BTreeMap<StreamId, u64>,
    deleted: BTreeSet<StreamId>,
    /// The latest time by which any leader has judged the age of records.
    deletion_ms: u64,
}

#[derive(Debug)]
struct Append {
    first: Offset,
    end: Offset,
    time_ms: u64,
    group: GroupId,
    log_index: u64,
}

impl Proofs {
    pub fn check_catalog(&mut self, step: &CatalogStep<'_>) -> Result<(), String> {
        if let CatalogCommand::ForgetShards(forget) = step.command {
            self.deletion_ms = self.deletion_ms.max(forget.at_ms);
        }
        for stream in step.after.streams() {
            let shortest_ms = self.retentions_ms.entry(stream.id).or_insert(u64::MAX);
            *shortest_ms = stream.retention_ms.min(*shortest_ms);
            if stream.status == StreamStatus::Deleting {
                self.deleted.insert(stream.id);
            }
        }
        for stream in step.before.streams() {
            let kept = step.after.stream_by_id(stream.id).map(|kept| &kept.shards);
            for &index in stream.shards.keys().filter(|index| kept.is_none_or(|kept| !kept.contains_key(index))) {
                self.check_expired(ShardId { stream: stream.id, index }, Offset(u64::MAX))?;
            }
        }
        Ok(())
    }

    pub fn check_group(&mut self, step: &GroupStep<'_>) -> Result<(), String> {
        match step.command {
            GroupCommand::Append(batch) => self.note_appends(step, batch),
            // An operator has given up the shard's earlier records, or they have expired at the mirror's source.
            GroupCommand::Mirror(MirrorCommand::Skip(stream, skip)) => {
                let shard = ShardId { stream: *stream, index: skip.shard };
                if step.after.shard(shard).is_some_and(|after| after.trimmed == skip.to) {
                    self.appends.entry(shard).or_default().retain(|append| append.first >= skip.to);
                }
            }
            GroupCommand::Trim(trim) => self.deletion_ms = self.deletion_ms.max(trim.at_ms),
            _ => {}
        }
        for shard in step.before.stored_shards() {
            let kept = step.after.stored_shard(shard.id);
            let trimmed = kept.map_or(shard.next, |kept| kept.trimmed);
            if trimmed > shard.trimmed {
                self.check_expired(shard.id, trimmed)?;
            }
            if kept.is_some_and(|kept| step.after.first_local(kept) < step.before.first_local(shard)) {
                return Err(format!("shard {} expects records in the log that were trimmed or evicted", shard.id));
            }
        }
        match step.after.trimmed_through() {
            Some(through) if Some(through) != step.before.trimmed_through() => self.check_purge(step.after, through),
            _ => Ok(()),
        }
    }

    pub fn arrival_ms(&self, shard: ShardId, offset: Offset) -> Option<u64> {
        self.appends_of(shard).iter().find(|append| offset < append.end).map(|append| append.time_ms)
    }

    fn note_appends(&mut self, step: &GroupStep<'_>, batch: &BatchView) {
        for shard in step.after.shards() {
            let mut first = step.before.shard(shard.id).map_or(shard.next, |before| before.next);
            while first < shard.next {
                let (end, time_ms) = mirrored_slice(batch, shard.id, first).unwrap_or((shard.next, shard.last_time_ms));
                let append = Append { first, end, time_ms, group: step.after.id(), log_index: step.index };
                self.appends.entry(shard.id).or_default().push(append);
                first = end;
            }
        }
    }

    fn check_expired(&self, shard: ShardId, below: Offset) -> Result<(), String> {
        let Some(newest) = self.appends_of(shard).iter().rfind(|append| append.first < below) else { return Ok(()) };
        let retention_ms = self.retentions_ms[&shard.stream];
        let age_ms = self.deletion_ms.saturating_sub(newest.time_ms);
        if age_ms < retention_ms && !self.deleted.contains(&shard.stream) {
            return Err(format!("shard {shard} loses {newest:?} after {age_ms} of its {retention_ms} ms"));
        }
        Ok(())
    }

    fn check_purge(&self, group: &Group, through: u64) -> Result<(), String> {
        for shard in group.stored_shards() {
            let first_local = group.first_local(shard);
            let is_needed = |append: &&Append| append.group == group.id() && append.end > first_local;
            if let Some(oldest) = self.appends_of(shard.id).iter().find(is_needed)
                && oldest.log_index <= through
            {
                return Err(format!(
                    "the log may be purged through {through}, but shard {} needs {oldest:?}",
                    shard.id
                ));
            }
        }
        Ok(())
    }

    fn appends_of(&self, shard: ShardId) -> &[Append] {
        self.appends.get(&shard).map_or(&[], Vec::as_slice)
    }
}

/// The end and the time of the mirrored slice at this offset. The slices of one entry may have different times.
fn mirrored_slice(batch: &BatchView, shard: ShardId, first: Offset) -> Option<(Offset, u64)> {
    batch.slices().filter(|slice| slice.shard == shard).find_map(|slice| {
        let terms = batch.terms(&slice).filter(|terms| terms.next == Some(first))?;
        Some((first.advance(slice.count.into()), terms.arrival_ms?))
    })
}
