//! The streams that are [mirrors](crate::mirror): a section of the catalog, and the command that changes it.
//!
//! ```text
//!  Create ─┐             ┌─ Promote ─────────────────────────────────────────▶ takes writes in the same shards
//!          ├─▶ a mirror ─┤
//!  Fence ──┘             └─ Promote, forced ─▶ each shard is split and merged ─▶ takes writes in new shards
//! ```
//! Invariant: a mirror's shards, retention, limits and schema change only by this command. Its groups refuse other writers before a
//! fenced stream is ACTIVE again, and until a forced promotion has closed all mirrored shards.
//!
//! Not here: whether a mirror has all of its source's records. The worker compares the two sites.

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Bug, Mark, planted, reachable};
use serde::{Deserialize, Serialize};

use super::documents::{DocumentKey, DocumentKind, DocumentVersion};
use super::{Catalog, CatalogError, CatalogReply, Change, Scaling, StreamError, StreamShard, StreamStatus, Violation};
use crate::catalog_command::{CreateStream, Reshape, SealedParent, SetSettings};
use crate::hash::{HashKey, HashRange};
use crate::ids::StreamId;
use crate::level::{Level, LevelError};
use crate::limits::{LimitOverrides, SHARDS_PER_STREAM_MAX, STEPS_AT_ONCE, TIME_MS_MAX};
use crate::mirror::calls::Seed;
use crate::mirror::{self, Identity};
use crate::name::{ProducerName, StreamName};
use crate::scale::Step;
use crate::sequence::SECOND_MAX;
use crate::shard::ShardState;

/// Queries mark the shards of a joined stream with this bit.
const SHARD_INDEX_LIMIT: u32 = 1 << 30;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Mirrors {
    streams: BTreeMap<StreamId, Mirror>,
    /// When the source closed the parents of the steps in progress.
    closing_ms: BTreeMap<(StreamId, u32), u64>,
    /// Each stream's last one.
    promotions: BTreeMap<StreamId, Promotion>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Promotion {
    revision: u64,
    /// 0 unless it was forced.
    first_own_shard: u32,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mirror {
    /// The stream that it follows. `None`: an operator has fenced it, and it follows none.
    pub source: Option<Identity>,
    /// The catalog's revision in which it became a mirror. A stream that becomes one again has a higher term.
    pub term: u64,
    pub since_ms: u64,
    /// During a forced promotion: the shards with lower indexes are the mirrored ones.
    pub first_own_shard: Option<u32>,
}

/// The settings that a mirror takes from its source.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FollowedSettings {
    pub retention_ms: u64,
    pub limits: LimitOverrides,
    /// It applies after a promotion.
    pub only_producer: Option<ProducerName>,
    /// The versions of its schema, with revision 0. Records name them by their numbers.
    pub schema: Vec<DocumentVersion>,
}

/// One of a new mirror's shards.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MirroredShard {
    pub range: HashRange,
    pub created_s: u64,
    pub parents: [Option<u32>; 2],
}

/// A split or merge that the source has made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MirroredStep {
    pub shape: Reshape,
    /// As the source has closed them.
    pub parents: Vec<SealedParent>,
    /// The children's creation second.
    pub created_s: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeMirror {
    pub at_ms: u64,
    pub change: MirrorChange,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MirrorChange {
    Create {
        name: StreamName,
        seed: Box<Seed>,
    },
    Settings {
        stream: StreamId,
        settings: FollowedSettings,
    },
    /// The steps' children get consecutive indexes, from `first_child` on.
    Reshard {
        stream: StreamId,
        first_child: u32,
        steps: Vec<MirroredStep>,
    },
    /// Makes a stream a mirror of its `successor`. Refused if it was promoted after `seen_revision`: the command is late.
    Fence {
        stream: StreamId,
        successor: Option<Identity>,
        seen_revision: u64,
    },
    /// Lets a mirror of this term take writes. Unless it is forced, the source must be fenced and wholly copied.
    Promote {
        stream: StreamId,
        term: u64,
        is_forced: bool,
    },
}

/// Why a [`MirrorChange`] was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MirrorError {
    #[error("the stream is not a mirror, or is being promoted")]
    NotFollowing,
    #[error("the stream was promoted after this request was made")]
    Late,
    #[error("the stream is already a mirror of another stream: promote it first")]
    FollowsAnother,
    #[error("the source's shards don't fit the mirror's")]
    Lineage,
    #[error("a forced promotion needs room for one more shard, and the stream has {SHARDS_PER_STREAM_MAX}")]
    TooManyShards,
}

impl Catalog {
    /// `None` if the stream takes writes.
    pub fn mirror(&self, stream: StreamId) -> Option<&Mirror> {
        self.mirrors.streams.get(&stream)
    }

    /// Whether the stream has just stopped being a mirror, and some of its groups may not know that yet.
    pub fn is_promoting(&self, stream: StreamId) -> bool {
        let promoted = self.mirrors.promotions.get(&stream).map(|promotion| promotion.revision);
        matches!(self.change(stream), Some(Change::Settings { revision }) if Some(*revision) == promoted)
    }

    /// If the stream's last promotion was forced: the shards with lower indexes were mirrored. Otherwise 0.
    pub fn first_own_shard(&self, stream: StreamId) -> u32 {
        self.mirrors.promotions.get(&stream).map_or(0, |promotion| promotion.first_own_shard)
    }

    /// What a mirror of this stream would take over. `None` if there is no such stream.
    pub fn followed_settings(&self, id: StreamId) -> Option<FollowedSettings> {
        let stream = self.stream_by_id(id)?;
        let versions = self.documents.get(&schema_key(&stream.name)).into_iter().flatten();
        Some(FollowedSettings {
            retention_ms: stream.retention_ms,
            limits: stream.limits,
            only_producer: self.only_producers.get(id).cloned(),
            schema: versions.map(|version| DocumentVersion { revision: 0, ..version.clone() }).collect(),
        })
    }

    /// Refuses a change that only a mirror's source may make.
    pub(super) fn check_not_mirror(&self, stream: StreamId) -> Result<(), StreamError> {
        if self.mirror(stream).is_some() { Err(StreamError::Mirror { stream }) } else { Ok(()) }
    }

    pub(super) fn change_mirror(&mut self, command: &ChangeMirror) -> Result<CatalogReply, CatalogError> {
        if self.level() < Level::MIRRORS {
            return Err(LevelError::NotInForce { needs: Level::MIRRORS, in_force: self.level() }.into());
        }
        let at_ms = self.head.last_time_ms.max(command.at_ms.min(TIME_MS_MAX));
        match command.change {
            MirrorChange::Create { ref name, ref seed } => self.create_mirror(name, seed, at_ms)?,
            MirrorChange::Settings { stream, ref settings } => self.follow_settings(stream, settings)?,
            MirrorChange::Reshard { stream, first_child, ref steps } => {
                self.follow_steps(stream, first_child, steps, at_ms)?;
            }
            MirrorChange::Fence { stream, successor, seen_revision } => {
                self.fence(stream, successor, seen_revision, at_ms)?;
            }
            MirrorChange::Promote { stream, term, is_forced } => self.promote(stream, term, is_forced, at_ms)?,
        }
        Ok(CatalogReply::MirrorChanged)
    }

    fn create_mirror(&mut self, name: &StreamName, seed: &Seed, at_ms: u64) -> Result<(), CatalogError> {
        let Seed { source, mode, created_ms, settings, is_compressed, shards } = seed;
        if !is_generation(shards) {
            return Err(MirrorError::Lineage.into());
        }
        let schema = self.checked_schema(name, &settings.schema)?;
        self.create_stream(&CreateStream {
            at_ms,
            name: name.clone(),
            shards: u32::try_from(shards.len()).unwrap_or(u32::MAX),
            retention_ms: settings.retention_ms,
            mode: *mode,
            limits: settings.limits,
        })?;

        let id = self.names()[name];
        let stream = self.stream_mut(id)?;
        let groups = std::mem::take(&mut stream.shards).into_values().map(|placed| placed.group);
        for ((&index, &MirroredShard { range, created_s, parents }), group) in shards.iter().zip(groups) {
            stream.shards.insert(index, StreamShard { range, group, created_s, parents, state: ShardState::Open });
            stream.next_shard = index + 1;
        }
        stream.created_ms = at_ms.min(*created_ms);
        self.write_modes.set_compressed(id, *is_compressed);
        self.only_producers.set(id, settings.only_producer.clone());
        self.replace_schema(name, schema);
        self.begin_term(id, Some(*source), at_ms);
        Ok(())
    }

    fn follow_settings(&mut self, id: StreamId, settings: &FollowedSettings) -> Result<(), CatalogError> {
        self.check_following(id)?;
        let name = self.stream_mut(id)?.name.clone();
        let schema = self.checked_schema(&name, &settings.schema)?;
        let FollowedSettings { retention_ms, limits, .. } = *settings;
        self.store_settings(&SetSettings { stream: id, retention_ms: Some(retention_ms), limits: Some(limits) })?;
        self.only_producers.set(id, settings.only_producer.clone());
        self.replace_schema(&name, schema);
        Ok(())
    }

    fn follow_steps(
        &mut self,
        id: StreamId,
        first_child: u32,
        steps: &[MirroredStep],
        at_ms: u64,
    ) -> Result<(), CatalogError> {
        self.check_following(id)?;
        self.check_active(id)?;
        let stream = &self.streams.by_id[&id];
        let is_younger = |step: &MirroredStep| {
            let parents = match step.shape {
                Reshape::Split { shard, .. } => vec![shard],
                Reshape::Merge { shard, adjacent } => vec![shard, adjacent],
            };
            let is_older = |index| stream.shards.get(index).is_some_and(|parent| parent.created_s < step.created_s);
            let names_parents = step.parents.iter().map(|parent| &parent.shard).eq(&parents);
            names_parents && parents.iter().all(is_older) && step.created_s <= SECOND_MAX
        };
        let has_new_ids = (stream.next_shard..SHARD_INDEX_LIMIT).contains(&first_child);
        if !has_new_ids || steps.len() > STEPS_AT_ONCE || !steps.iter().all(is_younger) {
            return Err(MirrorError::Lineage.into());
        }
        let shapes = Vec::from_iter(steps.iter().map(|step| step.shape));
        self.check_growth(id, &shapes)?;

        let before = std::mem::replace(&mut self.stream_mut(id)?.next_shard, first_child);
        if let Err(refused) = self.begin(id, &shapes, at_ms) {
            self.stream_mut(id)?.next_shard = before;
            return Err(refused.into());
        }
        let Some(Change::Reshard(begun)) = self.changes.under_way.get_mut(&id) else { unreachable!("it has begun") };
        for (begun, step) in begun.iter_mut().zip(steps) {
            begun.children.values_mut().for_each(|child| child.created_s = step.created_s);
            self.mirrors.closing_ms.extend(step.parents.iter().map(|parent| ((id, parent.shard), parent.at_ms)));
        }
        reachable!(Mark::MirrorResharded);
        Ok(())
    }

    fn fence(
        &mut self,
        id: StreamId,
        successor: Option<Identity>,
        seen_revision: u64,
        at_ms: u64,
    ) -> Result<(), CatalogError> {
        match self.mirror(id) {
            Some(mirror) if mirror.first_own_shard.is_some() => return Err(MirrorError::Late.into()),
            Some(mirror) if successor.is_none() || mirror.source == successor => return Ok(()),
            Some(_) => return Err(MirrorError::FollowsAnother.into()),
            None => {}
        }
        if self.mirrors.promotions.get(&id).is_some_and(|promotion| promotion.revision > seen_revision) {
            return Err(MirrorError::Late.into());
        }
        self.check_active(id)?;
        reachable!(Mark::SourceFenced);
        self.begin_term(id, successor, at_ms);
        self.head.last_time_ms = at_ms;
        self.tell_groups(id);
        Ok(())
    }

    fn promote(&mut self, id: StreamId, term: u64, is_forced: bool, at_ms: u64) -> Result<(), CatalogError> {
        let mirror = *self.mirror(id).ok_or(MirrorError::NotFollowing)?;
        if mirror.term != term {
            return Err(MirrorError::Late.into());
        }
        if mirror.first_own_shard.is_some() {
            return if is_forced { Ok(()) } else { Err(MirrorError::NotFollowing.into()) };
        }
        self.check_active(id)?;
        if !is_forced || planted(Bug::ForcedPromotionKeepsShards) {
            self.end_term(id);
            return Ok(());
        }

        let stream = self.stream_mut(id)?;
        if stream.shards.values().filter(|shard| shard.is_open()).count() >= SHARDS_PER_STREAM_MAX as usize {
            return Err(MirrorError::TooManyShards.into());
        }
        reachable!(Mark::PromotionForced);
        // The source may have opened shards that the mirror has not heard of.
        stream.skip_shard_ids(at_ms.saturating_sub(mirror.since_ms));
        let first_own_shard = Some(stream.next_shard);
        self.mirrors.streams.insert(id, Mirror { first_own_shard, ..mirror });
        self.continue_promotion(id, at_ms);
        Ok(())
    }

    /// For an ACTIVE stream during a forced promotion: replaces its mirrored shards, or lets it take writes if none is open.
    pub(super) fn continue_promotion(&mut self, id: StreamId, at_ms: u64) {
        let Some(first_own_shard) = self.mirror(id).and_then(|mirror| mirror.first_own_shard) else { return };
        let open = self.streams.by_id[&id].shards.iter().filter(|(_, shard)| shard.is_open());
        let open = Vec::from_iter(open.map(|(index, shard)| (shard.range, *index < first_own_shard)));
        let steps = replacement(&open);
        if steps.is_empty() {
            return self.end_term(id);
        }
        // This fails only if no shard id or creation second is left. Then the stream stays read-only.
        if let Ok(scaling) = self.begin_ready(id, Scaling::of(open.len() as u32, steps), at_ms) {
            self.changes.scalings.insert(id, scaling);
        }
    }

    fn begin_term(&mut self, id: StreamId, source: Option<Identity>, since_ms: u64) {
        let term = self.revision() + 1;
        self.mirrors.streams.insert(id, Mirror { source, term, since_ms, first_own_shard: None });
    }

    fn end_term(&mut self, id: StreamId) {
        reachable!(Mark::MirrorPromoted);
        let first_own_shard = self.mirrors.streams.remove(&id).and_then(|mirror| mirror.first_own_shard).unwrap_or(0);
        self.mirrors.promotions.insert(id, Promotion { revision: self.revision() + 1, first_own_shard });
        self.tell_groups(id);
    }

    /// The stream is UPDATING until all its groups know whether it is a mirror.
    fn tell_groups(&mut self, id: StreamId) {
        self.changes.under_way.insert(id, Change::Settings { revision: self.revision() + 1 });
        self.streams.by_id.get_mut(&id).expect("it was checked").status = StreamStatus::Updating;
    }

    fn check_following(&self, id: StreamId) -> Result<(), MirrorError> {
        match self.mirror(id) {
            Some(Mirror { source: Some(_), first_own_shard: None, .. }) => Ok(()),
            _ => Err(MirrorError::NotFollowing),
        }
    }

    fn check_active(&self, id: StreamId) -> Result<(), StreamError> {
        match self.stream_by_id(id).ok_or(StreamError::NoSuchStream { stream: id })?.status {
            StreamStatus::Active => Ok(()),
            status => Err(StreamError::Status { stream: id, status }),
        }
    }

    /// The only producer that the stream's groups are told.
    pub fn admitted_producer(&self, stream: StreamId) -> Option<ProducerName> {
        if self.mirror(stream).is_some() { Some(mirror::marker()) } else { self.only_producer(stream).cloned() }
    }

    pub(super) fn check_mirrors(&self, found: &mut Vec<Violation>) {
        let Mirrors { streams, closing_ms, promotions } = &self.mirrors;
        let named = streams.keys().chain(promotions.keys());
        let mut wrong = BTreeSet::from_iter(named.filter(|stream| self.stream_by_id(**stream).is_none()));
        wrong.extend(closing_ms.keys().map(|(stream, _)| stream).filter(|stream| self.change(**stream).is_none()));
        found.extend(wrong.into_iter().map(|&stream| Violation::WrongAttributes { stream }));
    }
}

impl Mirrors {
    /// When the source has closed this parent, if its step is a mirrored one.
    pub(super) fn take_closing_ms(&mut self, stream: StreamId, shard: u32) -> Option<u64> {
        self.closing_ms.remove(&(stream, shard))
    }

    pub(super) fn is_mirror(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    pub(super) fn forget_steps(&mut self, stream: StreamId) {
        self.closing_ms.retain(|(known, _), _| *known != stream);
    }

    pub(super) fn forget(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
        self.promotions.remove(&stream);
        self.forget_steps(stream);
    }
}

pub(super) fn schema_key(stream: &StreamName) -> DocumentKey {
    DocumentKey { kind: DocumentKind::Schema, name: stream.clone() }
}

/// Whether these shards can be a stream's only ones.
fn is_generation(shards: &BTreeMap<u32, MirroredShard>) -> bool {
    let is_sound = |(&index, shard): (&u32, &MirroredShard)| {
        let is_gone = |parent: &u32| *parent < index && !shards.contains_key(parent);
        index < SHARD_INDEX_LIMIT && shard.created_s <= SECOND_MAX && shard.parents.iter().flatten().all(is_gone)
    };
    let mut ranges = Vec::from_iter(shards.values().map(|shard| shard.range));
    ranges.sort_unstable();
    let has_no_gap = ranges.windows(2).all(|pair| pair[0].end().0.checked_add(1) == Some(pair[1].start().0));
    let has_both_ends = ranges.first().is_some_and(|first| first.start() == HashKey::MIN)
        && ranges.last().is_some_and(|last| last.end() == HashKey::MAX);
    has_no_gap && has_both_ends && shards.iter().all(is_sound)
}

/// The next steps that replace open shards by new ones with the same ranges. `open` says for each range whether it needs that.
///
/// KCL fails at a shard whose only child has no second parent, so a shard is split and merged again.
fn replacement(open: &[(HashRange, bool)]) -> Vec<Step> {
    let mirrored = || open.iter().filter(|(_, is_mirrored)| *is_mirrored).map(|(range, _)| *range);
    // One hash key can't be split. It is merged with a neighbour first.
    if let Some(single) = mirrored().find(|range| range.start() == range.end()) {
        let (neighbour, _) =
            *open.iter().find(|(other, _)| other.adjacent(&single)).expect("the shards cover all keys");
        let lower = single.min(neighbour);
        let upper = single.max(neighbour);
        let range = HashRange::new(lower.start(), upper.end()).expect("they are sorted");
        return vec![Step::Merge { lower, upper }, Step::Split { range, at: upper.start() }];
    }
    let split_and_merge = |range: HashRange| {
        let at = range.middle();
        let lower = HashRange::new(range.start(), HashKey(at.0 - 1)).expect("the middle is after the start");
        let upper = HashRange::new(at, range.end()).expect("the middle is inside");
        [Step::Split { range, at }, Step::Merge { lower, upper }]
    };
    mirrored().flat_map(split_and_merge).collect()
}
