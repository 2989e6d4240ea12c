//! Falsifies the record indexes after the faults are over. They are derived data, so no record may be destroyed on their word (ADR 40).

use braid_node::index::{IndexEntry, RecordIndex};
use braid_stream::{Group, Offset, Shard};

use super::Director;

impl Director {
    /// Makes the arrival times in each node's index late, by another amount on each node.
    pub fn shift_arrival_times(&self) {
        self.tell("no two record indexes have the same arrival times".to_owned());
        self.edit_indexes(|node, _, _, entries| entries.iter_mut().for_each(|entry| entry.time_ms += node));
    }

    /// Removes one entry of each shard from all indexes: the oldest that its home has appended since its arrival.
    pub fn drop_index_entries(&self) {
        self.tell("all record indexes lack the oldest entry of each shard".to_owned());
        // The nodes' health checks may read those records.
        let alive = self.alive();
        self.state().misread.extend(alive);
        self.edit_indexes(|_, group, shard, entries| {
            let arrived = group.sealed_extents(shard.id).last().map_or(Offset::ZERO, |extent| extent.end);
            if let Some(oldest) = entries.iter().position(|entry| entry.first >= arrived) {
                entries.remove(oldest);
            }
        });
    }

    /// `edit` gets a node's number, and the entries of one of its groups' own shards.
    fn edit_indexes(&self, edit: impl Fn(u64, &Group, &Shard, &mut Vec<IndexEntry>)) {
        for number in self.alive() {
            let Some(node) = self.world.node(number) else { continue };
            let index = self.world.machines()[&number].index.clone();
            for handle in node.groups().all().iter().filter_map(|replica| node.groups().get(replica.id())) {
                let group = handle.state(Group::clone);
                for shard in group.shards() {
                    let mut entries =
                        index.scan(group.id(), shard.id, Offset::ZERO, usize::MAX).expect("it is in memory");
                    edit(number, &group, shard, &mut entries);
                    index.truncate_from(group.id(), shard.id, Offset::ZERO).expect("it is in memory");
                    index.put(group.id(), &entries).expect("it is in memory");
                }
            }
        }
    }
}
