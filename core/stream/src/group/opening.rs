//! Opens shards in a data group: all shards of a command, or none.
//!
//! Invariant: a shard is never opened if its range overlaps an open shard's, if its parents are still open, or if it
//! was forgotten.

use std::collections::BTreeMap;

use super::OpenRefused;
use super::gone::Gone;
use super::shards::Shards;
use crate::hash::{HashKey, HashRange};
use crate::ids::{ShardId, StreamId};
use crate::sequence::SECOND_MAX;
use crate::shard::{Shard, ShardSpec};

impl Shards {
    /// Returns the shards that were not open before.
    pub(super) fn open(&mut self, specs: &[ShardSpec], at_ms: u64, gone: &Gone) -> Result<Vec<ShardId>, OpenRefused> {
        let mut claims = Claims::default();
        let mut new = BTreeMap::new();
        for spec in specs {
            let known = self.by_id.get(&spec.id).or_else(|| new.get(&spec.id));
            match known {
                Some(shard) if shard.is(spec) => continue,
                Some(_) => return Err(OpenRefused::Conflict { shard: spec.id }),
                None => {}
            }
            gone.may_open(spec.id)?;
            self.may_open(spec, &new)?;
            claims.of(self, spec.id.stream).claim(spec)?;
            new.insert(spec.id, Shard::open(spec, at_ms));
        }
        let opened = new.keys().copied().collect();
        self.by_id.extend(new);
        Ok(opened)
    }

    /// `new` are the shards already accepted from the same command.
    fn may_open(&self, spec: &ShardSpec, new: &BTreeMap<ShardId, Shard>) -> Result<(), OpenRefused> {
        let shard = spec.id;
        if spec.created_s > SECOND_MAX {
            return Err(OpenRefused::Time { shard, created_s: spec.created_s });
        }
        for parent in spec.parents.into_iter().flatten() {
            let id = ShardId { stream: shard.stream, index: parent };
            if parent >= shard.index {
                return Err(OpenRefused::NotAfterParent { shard, parent: id });
            }
            match self.by_id.get(&id).or_else(|| new.get(&id)) {
                Some(it) if it.is_open() => {
                    return Err(OpenRefused::ParentOpen { shard, parent: id });
                }
                Some(it) if it.created_s >= spec.created_s => {
                    return Err(OpenRefused::NotAfterParent { shard, parent: id });
                }
                // The parent is in another group; the catalog checks it.
                _ => {}
            }
        }
        Ok(())
    }
}

/// The existing shards of the streams that a command names. They are collected once per stream, so that opening
/// thousands of shards compares each new one only with its neighbours.
#[derive(Default)]
struct Claims(BTreeMap<StreamId, StreamClaims>);

#[derive(Default)]
struct StreamClaims {
    /// The open ranges by their start. They do not overlap.
    open: BTreeMap<HashKey, (HashRange, ShardId)>,
    /// Each parent's index, with a child that names it. A parent must never be opened again.
    parents: BTreeMap<u32, ShardId>,
}

impl Claims {
    fn of(&mut self, shards: &Shards, stream: StreamId) -> &mut StreamClaims {
        self.0.entry(stream).or_insert_with(|| {
            let mut claims = StreamClaims::default();
            for shard in shards.of(stream) {
                claims.add(shard.id, shard.parents);
                if shard.is_open() {
                    let open = (shard.range, shard.id);
                    claims.open.insert(shard.range.start(), open);
                }
            }
            claims
        })
    }
}

impl StreamClaims {
    fn add(&mut self, child: ShardId, parents: [Option<u32>; 2]) {
        for parent in parents.into_iter().flatten() {
            self.parents.insert(parent, child);
        }
    }

    fn claim(&mut self, spec: &ShardSpec) -> Result<(), OpenRefused> {
        if let Some(&child) = self.parents.get(&spec.id.index) {
            return Err(OpenRefused::ParentOpen { shard: child, parent: spec.id });
        }
        // Open ranges do not overlap each other. So only the last one that starts at or before our end can overlap
        // ours.
        let below = self.open.range(..=spec.range.end()).next_back();
        if let Some((_, (range, other))) = below
            && range.overlaps(&spec.range)
        {
            return Err(OpenRefused::Overlaps { shard: spec.id, other: *other });
        }
        let start = spec.range.start();
        self.open.insert(start, (spec.range, spec.id));
        self.add(spec.id, spec.parents);
        Ok(())
    }
}
