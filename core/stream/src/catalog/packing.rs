//! Chooses the groups of new shards: a section of the catalog.
//!
//! A busy group costs about the same CPU time whatever it carries. So a stream gets only as many groups as its limits need.
//!
//! Invariant: the rule is replicated state, never a node's setting, so a replayed log places every shard where it was.

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Mark, always};
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogReply};
use crate::catalog_command::SetPacking;
use crate::ids::GroupId;
use crate::limits::LimitOverrides;
use crate::placement;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Packing {
    shards_per_group: u32,
}

impl Catalog {
    /// How many shards with the default limits a stream puts into one group before it takes another. 0: every stream is
    /// spread over all groups.
    pub fn shards_per_group(&self) -> u32 {
        self.packing.shards_per_group
    }

    pub(super) fn set_packing(&mut self, command: &SetPacking) -> CatalogReply {
        self.packing.shards_per_group = command.shards_per_group;
        CatalogReply::PackingSet
    }

    /// One group for each of a stream's `new` shards. `kept`: the groups of its open shards that stay. `closing`: the groups of
    /// those that the new ones replace. `None` if there are no groups.
    pub(super) fn place(
        &self,
        limits: LimitOverrides,
        kept: impl Iterator<Item = GroupId>,
        closing: impl Iterator<Item = GroupId>,
        new: u32,
    ) -> Option<Vec<GroupId>> {
        let (mut load, mut own) = (self.load(), BTreeMap::new());
        for group in closing {
            load.entry(group).and_modify(|shards| *shards -= 1);
            own.insert(group, 0);
        }
        load.retain(|group, _| !self.is_retired(*group));
        if self.shards_per_group() == 0 {
            return placement::place_shards(&load, new);
        }
        kept.for_each(|group| *own.entry(group).or_insert(0) += 1);
        let capacity = (self.shards_per_group() / self.shard_weight(limits)).max(1);
        let places = placement::pack_shards(&load, &placement::place_leaders(self.groups()), &own, capacity, new)?;
        let (shards, used) = (own.values().sum::<u32>() + new, || BTreeSet::from_iter(&places).len() as u32);
        always!((used() - 1) * capacity < shards, Mark::ShardsPacked, "{shards} shards in {places:?}");
        Some(places)
    }
}
