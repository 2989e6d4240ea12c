//! The arrival times of records that are not in this group's log. They only serve to show how far readers are behind.

use std::collections::BTreeMap;
use std::sync::Mutex;

use braid_stream::Position;
use braid_stream::ids::{GroupId, Offset, ShardId};

use super::ShardStats;

/// The arrival times of the records that readers read next, or with which shards begin, for each home.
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

impl ShardStats {
    /// As a group's leader: looks up the arrival times that show how far readers are behind.
    pub async fn learn_arrivals(&self, group: GroupId) {
        let Ok(reader) = self.readers.reader(group) else { return };
        let mut wanted = Vec::new();
        for extent in reader.with_distant_records() {
            let shard = extent.shard.id;
            let trimmed = extent.shard.trimmed;
            for offset in self.positions.offsets(shard).into_iter().filter(|offset| *offset > trimmed).chain([trimmed])
            {
                wanted.extend(reader.distant_lookup(&extent, Position::Offset(offset)));
            }
        }
        let times =
            reader.estimate_all(wanted).await.into_iter().map(|(shard, found)| ((shard, found.first), found.time_ms));
        self.arrivals.0.lock().expect("no panic while locked").insert(group, times.collect());
    }
}
